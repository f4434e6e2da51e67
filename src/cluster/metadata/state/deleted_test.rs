use milepost_types::BrokerId;

use super::*;
use crate::metadata::{Checkpoint, FORMAT_FEATURE, RootEntry, SegmentId, sample};

const UNKNOWN: RootResponse = RootResponse::Rejected(RootRejection::UnknownTopic);

fn cluster_with_topic() -> (RootState, TopicId) {
    let mut state = sample::cluster(&["a"]);
    state.features.insert(FORMAT_FEATURE.name.into(), 2);
    let topic = sample::topic(&mut state, "t", 1, 2, 2);
    (state, topic)
}

/// Retains the topic for 100 ms. Its highest leader epoch equals `time`.
fn delete(state: &mut RootState, topic: TopicId, time: i32) -> Vec<(TopicId, Deletion)> {
    let deletion = Deletion { time: time.into(), retention_ms: 100, purge_time: (time + 100).into() };
    state.apply(RootEntry::DeleteAndRetainTopic { topic, epoch: LeaderEpoch(time), deletion });
    vec![(topic, deletion)]
}

fn undelete(state: &mut RootState, topic: TopicId, name: &str) -> RootResponse {
    state.apply(RootEntry::UndeleteTopic { topic, name: name.into() })
}

#[test]
fn the_controller_has_no_work_for_a_retained_topic_until_its_time_ends() {
    let (mut state, topic) = cluster_with_topic();
    let deleted = delete(&mut state, topic, 1);
    delete(&mut state, topic, 50);
    // The creation is repeated late.
    sample::topic(&mut state, "t", 1, 2, 2);
    assert!(state.topic_by_name("t").is_none() && state.pending_topics().next().is_none());
    let before = state.clone();
    state.rebuild_indexes();
    assert_eq!(state, before);
    assert_eq!((state.topics_to_purge(100, None), state.topics_to_purge(101, None)), (Vec::new(), deleted));
}

#[test]
fn a_purged_topic_is_never_undeleted() {
    let (mut retained, topic) = cluster_with_topic();
    let topics = delete(&mut retained, topic, 1);
    for purge in [RootEntry::PurgeTopics { topics }, RootEntry::DeleteTopic { topic, epoch: LeaderEpoch(0) }] {
        let mut state = retained.clone();
        state.apply(purge);
        delete(&mut state, topic, 2);
        assert_eq!(undelete(&mut state, topic, "t"), UNKNOWN);
        assert_eq!(state.pending_topics().count(), 1);
    }
}

#[test]
fn a_late_purge_has_no_effect_after_an_undelete() {
    let (mut state, topic) = cluster_with_topic();
    let purge = RootEntry::PurgeTopics { topics: delete(&mut state, topic, 1) };
    undelete(&mut state, topic, "t");
    state.apply(purge.clone());
    assert!(state.active_topic(topic).is_some());
    delete(&mut state, topic, 2);
    state.apply(purge);
    assert!(state.is_retained(topic));
}

#[test]
fn an_undeleted_topic_needs_a_free_name_and_is_live_only_with_its_new_epochs() {
    let (mut state, topic) = cluster_with_topic();
    delete(&mut state, topic, 1);
    let other = sample::topic(&mut state, "a_b", 2, 1, 1);
    assert_eq!(undelete(&mut state, topic, "a.b"), RootResponse::Rejected(RootRejection::TopicExists));
    delete(&mut state, other, 7);
    for (epoch, live_partitions) in [(0, 0), (7, 2), (0, 2)] {
        assert_eq!(undelete(&mut state, topic, "a.b"), RootResponse::Done);
        state.apply(RootEntry::CompleteCreation { topic, partitions: 2, epoch_base: LeaderEpoch(epoch) });
        assert_eq!(state.topic_by_name("a.b").unwrap().live_partitions, live_partitions);
    }
    assert_eq!(undelete(&mut state, topic, "c"), UNKNOWN, "an active topic is not renamed");
}

#[test]
fn a_lost_shard_ends_the_retention_but_a_stopped_or_restored_one_does_not() {
    let (mut state, topic) = cluster_with_topic();
    let deleted = delete(&mut state, topic, 1);
    let mut restored = state.clone();
    let checkpoint = Checkpoint { index: 1, started: SegmentId::default(), unique: 1, parts: 1, bytes: 1 };
    restored.complete_restore(SegmentId { time: 500, ..SegmentId::default() }, &[(ShardId(1), checkpoint)].into());
    assert_eq!([599, 600].map(|now| restored.topics_to_purge(now, None).len()), [0, 1], "the retention begins again");
    let epoch = sample::stop(&mut state, BrokerId(0));
    assert_eq!(state.topics_to_purge(2, None), []);
    let removed = state.apply(RootEntry::RemoveBroker { broker: BrokerId(0), epoch });
    assert_eq!(removed, RootResponse::Rejected(RootRejection::MajorityWouldBeLost));
    // The brokers of `sample` support only the first level.
    state.features.clear();
    sample::join_with_directory(&mut state, 0, "a", "empty");
    assert_eq!(state.topics_to_purge(2, None), deleted);
    assert_eq!(undelete(&mut state, topic, "t"), UNKNOWN);
}

#[test]
fn near_a_limit_only_the_oldest_topics_that_make_room_are_purged() {
    let (mut state, newer) = cluster_with_topic();
    let older = sample::topic(&mut state, "u", 2, 2, 2);
    let topics = delete(&mut state, older, 1);
    delete(&mut state, newer, 2);
    state.config_bytes = CONFIG_BYTES_MAX;
    assert_eq!(state.topics_to_purge(3, None), [], "these topics have no configs");
    Arc::make_mut(state.shards.get_mut(&ShardId(1)).unwrap()).partition_count = CLUSTER_PARTITIONS_MAX / 10 * 9 + 2;
    assert_eq!(state.topics_to_purge(3, None), topics);
    state.apply(RootEntry::PurgeTopics { topics });
    assert_eq!(state.topics_to_purge(3, None), []);
}

#[test]
fn near_the_limit_of_shards_a_topic_stays_if_an_active_one_needs_its_shard() {
    let mut state = sample::brokers(&["a", "b"]);
    sample::assigned_topic(&mut state, "active", 1, vec![sample::nodes([1])]);
    let sharing = sample::assigned_topic(&mut state, "sharing", 2, vec![sample::nodes([1])]);
    let alone = sample::assigned_topic(&mut state, "alone", 3, vec![sample::nodes([2])]);
    let voters = sample::nodes([1, 2]);
    while state.shards.len() < SHARDS_MAX {
        state.create_shard(voters.clone(), voters[0], true);
    }
    delete(&mut state, sharing, 1);
    let purged = delete(&mut state, alone, 2);
    assert_eq!(state.topics_to_purge(3, None), purged);
}

#[test]
fn the_oldest_topics_are_purged_until_the_others_fit_into_their_memory() {
    let (mut state, newer) = cluster_with_topic();
    let older = sample::topic(&mut state, "u", 2, 2, 2);
    let oldest = delete(&mut state, older, 1);
    delete(&mut state, newer, 2);
    let bytes = state.size()[crate::metadata::StateKind::DeletedTopics];
    assert_eq!(state.topics_to_purge(3, Some(bytes)), []);
    assert_eq!(state.topics_to_purge(3, Some(bytes - 1)), oldest);
    assert_eq!(state.topics_to_purge(3, Some(0)).len(), 2);
    state.apply(RootEntry::PurgeTopics { topics: oldest });
    assert_eq!(state.topics_to_purge(3, Some(bytes - 1)), [], "the purged topic is about to be removed");
}
