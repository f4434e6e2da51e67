use milepost_test_support::golden;
use milepost_types::TopicId;

use super::*;
use crate::metadata::{
    ANY_ZONE, ConfigResourceId, Configs, DRAIN_CONFIG, Impairment, Incarnation, RootEntry, RootStateMachine, SLICES,
    sample, to_ranges, write_state,
};

const SHARD: ShardId = ShardId(1);

fn cluster_at(level: FormatLevel) -> (RootState, TopicId) {
    let mut view = sample::brokers_at(level, &["a", "b", "c", "c"]);
    sample::create_shard(&mut view, [1, 2, 3]);
    let topic = sample::topic(&mut view, "t", 1, 1, 1);
    (view, topic)
}

fn assign(view: &mut RootState, zone: &str, shard: ShardId, broker: i32) {
    let shards = vec![(shard, to_ranges(&[BrokerId(broker); SLICES]))];
    view.apply(RootEntry::SetServing { zone: zone.into(), shards });
}

fn configure(view: &mut RootState, broker: i32, name: &str) {
    let resource = ConfigResourceId::Broker(BrokerId(broker));
    let after = [(name.to_owned(), "true".to_owned())].into();
    view.apply(RootEntry::AlterConfigs { resource, before: Configs::new(), after });
}

fn impair(view: &mut RootState, broker: i32) {
    let impairment = Impairment { cause: Impairment::LINK.into(), text: "it reaches nobody".into() };
    view.apply(view.set_impaired(&[(BrokerId(broker), impairment)].into(), &BTreeSet::new()).unwrap());
}

/// In Raft term 1.
fn advertised(view: &RootState, topic: TopicId) -> LeaderEpoch {
    let topic = view.topic(topic).unwrap();
    topic.epoch_base.in_term(1).plus(view.leader_changes(topic, SHARD))
}

fn leaders(view: &RootState) -> [Option<BrokerId>; 4] {
    [None, Some("a"), Some("b"), Some("c")].map(|zone| view.serving_brokers(zone)(view.shard(SHARD).unwrap(), 0))
}

#[test]
fn the_epoch_rises_with_every_other_leader_from_the_fifth_level_on() {
    let steps: [fn(&mut RootState); 7] = [
        |view| assign(view, ANY_ZONE, SHARD, 0),
        |view| assign(view, "c", SHARD, 3),
        |view| sample::set_dead(view, 3),
        |view| configure(view, 2, DRAIN_CONFIG),
        |view| impair(view, 1),
        |view| _ = sample::join_upgraded(view, 4, "c"),
        |view| _ = sample::stop(view, BrokerId(0)),
    ];
    for (level, rise) in [(FormatLevel::FOURTH, 0), (FormatLevel::FIFTH, 1)] {
        let (mut view, topic) = cluster_at(level);
        for (number, step) in steps.iter().enumerate() {
            let before = view.clone();
            step(&mut view);
            assert_ne!(leaders(&view), leaders(&before), "step {number}");
            assert_eq!(advertised(&view, topic), advertised(&before, topic).plus(rise), "step {number}");
        }
    }
}

#[test]
fn other_entries_and_the_leaders_of_other_shards_leave_the_epoch() {
    let (mut view, topic) = cluster_at(FormatLevel::FIFTH);
    assign(&mut view, "c", SHARD, 3);
    let before = advertised(&view, topic);
    sample::create_shard(&mut view, [2, 3, 4]);
    assign(&mut view, "c", ShardId(2), 2);
    assign(&mut view, "c", SHARD, 3);
    configure(&mut view, 3, "log.preallocate");
    assert_eq!(advertised(&view, topic), before);
}

#[test]
fn a_topic_that_is_created_again_begins_just_above_the_epochs_of_the_deleted_one() {
    let (mut view, mut topic) = cluster_at(FormatLevel::FIFTH);
    (0..100).for_each(|round| assign(&mut view, "c", SHARD, 2 + round % 2));
    for id in 2..5 {
        let before = advertised(&view, topic);
        view.apply(RootEntry::DeleteTopic { topic, epoch: view.topic(topic).unwrap().epoch_base.in_term(1) });
        topic = sample::topic(&mut view, "t", id, 1, 1);
        assert_eq!((view.topic(topic).unwrap().epoch_base, advertised(&view, topic)), (before, before.plus(1)));
    }
}

#[test]
fn a_restore_begins_above_all_advertised_epochs_also_those_after_its_restore_point() {
    let (earlier, topic) = cluster_at(FormatLevel::FIFTH);
    let mut newest = earlier.clone();
    (0..100).for_each(|round| assign(&mut newest, "c", SHARD, 2 + round % 2));
    let mut to_earlier_time = earlier;
    to_earlier_time.keep_from_newer(&newest);
    for mut restored in [newest.clone(), to_earlier_time] {
        assert!(restored.begin_incarnation(Incarnation(1), 2) > advertised(&newest, topic));
    }
}

#[test]
fn the_changes_keep_their_bytes_in_a_snapshot() {
    let (mut view, topic) = cluster_at(FormatLevel::FIFTH);
    view.assign_replicas(topic, vec![(0, sample::nodes([3, 2, 1]))]);
    assign(&mut view, "c", SHARD, 3);
    sample::topic(&mut view, "later", 2, 1, 1);
    let mut snapshot = Vec::new();
    write_state(&view, &mut snapshot).unwrap();
    assert_eq!(RootStateMachine::read_snapshot(&snapshot[..]).unwrap(), view);
    let later = view.topic_by_name("later").unwrap();
    golden::check("metadata/leader_changes", &rmp_serde::to_vec(&(&**view.shard(SHARD).unwrap(), &**later)).unwrap());
}
