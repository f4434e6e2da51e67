use super::*;
use crate::controller::placement::{missing_shards, shard_changes};
use crate::controller::voter_balancer::move_to_cancel;
use crate::metadata::{NewTopic, RootEntry, sample};

/// Runs the controller until nothing changes.
fn settle(view: &mut RootState) {
    for _ in 0..20 {
        let before = view.clone();
        shard_changes(view).into_iter().for_each(|entry| _ = view.apply(entry));
        raise_internal_factor(view).map(|entry| view.apply(entry));
        if let Some((shard, entry)) = resizing_moves(view).into_iter().next() {
            view.apply(entry);
            view.apply(RootEntry::CompleteVoterChange { shard, change: view.shard(shard).unwrap().voters_version });
        }
        if *view == before {
            return;
        }
    }
    panic!("the shards never stop changing");
}

fn create(view: &mut RootState, name: &str, id: u8, replication_factor: u16) {
    missing_shards(view, replication_factor).into_iter().for_each(|entry| _ = view.apply(entry));
    let (id, name, configs) = (sample::topic_id(id), name.to_owned(), BTreeMap::new());
    let assignments = Vec::new();
    view.apply(RootEntry::CreateTopic(NewTopic { id, name, partitions: 4, replication_factor, configs, assignments }));
    settle(view);
}

/// The factor that clients see, and the number of voters.
fn replicas(view: &RootState, name: &str) -> (u16, usize) {
    let topic = view.topic_by_name(name).unwrap();
    (topic.replication_factor, view.fewest_voters(topic))
}

fn join(view: &mut RootState, broker: i32, zone: &str) {
    sample::join_upgraded(view, broker, zone);
    settle(view);
}

#[test]
fn all_topics_of_a_single_broker_get_three_voters_with_the_third_broker() {
    let mut view = sample::upgraded_brokers(&["a"]);
    create(&mut view, CONSUMER_OFFSETS, 1, 1);
    create(&mut view, "t", 2, 1);
    join(&mut view, 1, "b");
    assert_eq!([CONSUMER_OFFSETS, "t"].map(|name| replicas(&view, name)), [(1, 1), (1, 1)]);
    create(&mut view, "u", 3, 2);
    join(&mut view, 2, "c");
    assert_eq!([CONSUMER_OFFSETS, "t", "u"].map(|name| replicas(&view, name)), [(3, 3), (1, 3), (2, 3)]);
    assert!(view.shards().all(|shard| shard.voters.len() == 3));
    let shards = view.shards().count();
    create(&mut view, "later", 4, 1);
    assert_eq!((replicas(&view, "later"), view.shards().count()), ((1, 3), shards));
}

#[test]
fn a_higher_factor_waits_for_enough_brokers_and_creates_no_shards_for_itself() {
    let mut view = sample::upgraded_brokers(&["a", "b", "c", "a"]);
    create(&mut view, "t", 1, 3);
    view.apply(RootEntry::SetReplicationFactor { topic: sample::topic_id(1), factor: 5 });
    settle(&mut view);
    assert_eq!(replicas(&view, "t"), (5, 3));
    join(&mut view, 4, "b");
    assert_eq!((replicas(&view, "t"), view.shards().count()), ((5, 5), 5));
}

#[test]
fn a_shard_returns_to_three_zones_when_no_topic_needs_a_fourth_voter() {
    for first_factor in [3, 4] {
        let mut view = sample::upgraded_brokers(&["a", "a", "b", "c"]);
        create(&mut view, "t", 1, first_factor);
        for factor in [4, 2] {
            view.apply(RootEntry::SetReplicationFactor { topic: sample::topic_id(1), factor });
            settle(&mut view);
            assert_eq!(replicas(&view, "t"), (factor, factor.max(3).into()));
        }
        assert!(view.tolerates_zone_loss(&view.shard(view.topic_by_name("t").unwrap().placement[0]).unwrap().voters));
    }
}

#[test]
fn a_second_voter_is_added_and_removed_on_request() {
    let mut view = sample::upgraded_brokers(&["a"]);
    create(&mut view, "t", 1, 1);
    view.apply(RootEntry::SetReplicationFactor { topic: sample::topic_id(1), factor: 2 });
    join(&mut view, 1, "b");
    assert_eq!(replicas(&view, "t"), (2, 2));
    view.apply(RootEntry::SetReplicationFactor { topic: sample::topic_id(1), factor: 1 });
    settle(&mut view);
    assert_eq!(replicas(&view, "t"), (1, 1));
}

#[test]
fn assigned_replicas_shrink_to_a_running_broker_if_the_named_one_is_down() {
    let (mut view, shard) = (sample::upgraded_brokers(&["a", "b", "c"]), ShardId(1));
    let topic = sample::assigned_topic(&mut view, "t", 1, vec![sample::nodes([3, 1, 2])]);
    let from = view.shard(shard).unwrap().voters.clone();
    view.apply(RootEntry::MoveShard { shard, from, to: sample::nodes([3]), by_operator: true });
    view.apply(RootEntry::SetReplicationFactor { topic, factor: 1 });
    sample::set_dead(&mut view, 2);
    assert_eq!(move_to_cancel(&view, &[shard].into()), Some(shard));
    view.apply(RootEntry::CancelMove { shard });
    view.apply(RootEntry::CompleteVoterChange { shard, change: view.shard(shard).unwrap().voters_version });
    settle(&mut view);
    assert_eq!(view.shard(shard).unwrap().voters, sample::nodes([1]));
}

#[test]
fn assigned_replicas_stay_and_new_voters_are_in_other_zones() {
    let mut view = sample::upgraded_brokers(&["a", "a", "b", "c"]);
    let topic = sample::assigned_topic(&mut view, "t", 1, vec![vec![NodeId(1)]]);
    settle(&mut view);
    assert_eq!(replicas(&view, "t"), (1, 1));
    view.apply(RootEntry::SetReplicationFactor { topic, factor: 3 });
    settle(&mut view);
    assert_eq!(view.shard(ShardId(1)).unwrap().voters, sample::nodes([1, 3, 4]));
}

#[test]
fn nothing_grows_below_the_fourth_level() {
    let mut view = sample::brokers(&["a", "b", "c"]);
    create(&mut view, CONSUMER_OFFSETS, 1, 1);
    assert_eq!(replicas(&view, CONSUMER_OFFSETS), (1, 1));
}
