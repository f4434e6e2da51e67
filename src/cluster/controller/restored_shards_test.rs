use super::*;
use crate::metadata::{Checkpoint, Incarnation, RegistrationRequest, SegmentId, sample};

/// The brokers of a shard that was on the brokers 1, 0 and 2, after these have joined its restored cluster.
fn placed_on(joined: &[(i32, &str)]) -> Vec<i32> {
    let mut view = sample::brokers(&["a", "b", "c"]);
    sample::create_shard(&mut view, [2, 1, 3]);
    view.begin_incarnation(Incarnation(2), 1);
    let segment = SegmentId::default();
    view.complete_restore(segment, &BTreeMap::from([(ShardId(1), Checkpoint::new(1, segment))]));
    for (broker, zone) in joined {
        let node = sample::join(&mut view, *broker, zone);
        let start = RegistrationRequest {
            broker: BrokerId(*broker),
            node,
            zone: (*zone).into(),
            start_count: 1,
            ..Default::default()
        };
        view.apply(RootEntry::RegisterBroker(start));
    }
    if view.broker(BrokerId(1)).is_none() {
        // It never starts.
        sample::join(&mut view, 1, "b");
    }
    placement(&view)[0].1.iter().map(|node| view.broker_by_node(*node).unwrap().id.0).collect()
}

#[test]
fn a_shard_returns_to_its_brokers_with_the_same_leader() {
    assert_eq!(placed_on(&[(7, "d"), (2, "c"), (0, "a"), (1, "b")]), [1, 0, 2]);
}

#[test]
fn a_broker_in_an_unused_zone_replaces_a_missing_one() {
    assert_eq!(placed_on(&[(0, "a"), (2, "c"), (7, "a"), (8, "b")]), [0, 2, 8]);
}
