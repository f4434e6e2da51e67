//! Root entries of mirrors.

use milepost_shard::Writer;
use milepost_test_support::golden;
use milepost_types::{LeaderEpoch, Offset};

use crate::metadata::sample::{self, topic_id};
use crate::metadata::*;

const CHANGED: RootResponse = RootResponse::Rejected(RootRejection::ConfigsChanged);

fn create_copy(id: u8, name: &str) -> MirrorChange {
    let (id, configs, assignments) = (topic_id(id), Configs::new(), Vec::new());
    let topic = NewTopic { id, name: name.into(), partitions: 1, replication_factor: 3, configs, assignments };
    let copy =
        MirrorTopic { mirror: "old".into(), version: 1, revision: 1, is_applied: true, ..MirrorTopic::default() };
    MirrorChange::CreateTopic { topic, copy, epoch_base: LeaderEpoch(EPOCH_MARGIN) }
}

fn create_mirror() -> MirrorChange {
    let settings = MirrorSettings { topics: ".*".into(), bytes_per_second: Some(5), ..MirrorSettings::default() };
    MirrorChange::Set { name: "old".into(), before: None, after: Some(settings) }
}

/// The copies `a` and `b`. Only the first is live.
fn with_copies() -> RootState {
    let mut view = sample::cluster(&["x", "y", "z"]);
    assert_eq!(view.apply(RootEntry::Mirror(create_copy(1, "a"))), CHANGED);
    for change in [create_mirror(), create_copy(1, "a"), create_copy(2, "b")] {
        view.apply(RootEntry::Mirror(change));
    }
    view.apply(RootEntry::SetLivePartitions { topic: topic_id(1), partitions: 1 });
    view
}

fn update(view: &RootState, ids: &[u8], state: MirrorState) -> RootEntry {
    let next = |id: &u8| (topic_id(*id), view.mirror_topic(topic_id(*id)).unwrap().with_state(state.clone()));
    RootEntry::Mirror(MirrorChange::Update { topics: ids.iter().map(next).collect(), epoch_base: LeaderEpoch(0) })
}

#[test]
fn topics_change_together_and_only_from_the_version_that_was_seen() {
    let mut view = with_copies();
    assert_eq!(view.apply(update(&view, &[1, 2], MirrorState::Promoted)), CHANGED);
    assert_eq!(view.writer(topic_id(1)), Writer::Mirror);
    let late = update(&view, &[1], MirrorState::Failed("late".into()));
    assert_eq!(view.apply(update(&view, &[1], MirrorState::Promoted)), RootResponse::Done);
    assert_eq!(view.apply(late), CHANGED);
    // Until the shards have applied it.
    assert_eq!(view.writer(topic_id(1)), Writer::Nobody);
}

#[test]
fn a_promoted_topic_is_not_created_again_and_new_topics_have_higher_epochs() {
    let mut view = with_copies();
    view.apply(update(&view, &[1], MirrorState::Promoted));
    for id in [1, 2].map(topic_id) {
        view.apply(RootEntry::DeleteTopic { topic: id, epoch: LeaderEpoch(0) });
        view.apply(RootEntry::RemoveTopic { topic: id });
        assert_eq!(view.mirror_topic(id), None);
    }
    assert_eq!(view.apply(RootEntry::Mirror(create_copy(3, "a"))), CHANGED);
    assert_eq!(view.apply(RootEntry::Mirror(create_copy(4, "b"))), RootResponse::Topic(topic_id(4)));
    let other = sample::topic(&mut view, "other", 5, 1, 1);
    assert_eq!(view.topic(other).unwrap().epoch_base, LeaderEpoch(EPOCH_MARGIN));
}

#[test]
fn entries_and_state_of_mirrors_keep_their_bytes() {
    let mut view = with_copies();
    let promotion = Promotion { started_at: 1, quiet_ms: 2, ignored_groups: vec!["g".into()] };
    let states = [
        MirrorState::Failed("f".into()),
        MirrorState::Promoting(promotion),
        MirrorState::Promoted,
        MirrorState::ReadOnly,
    ];
    let mut entries = Vec::from(states.map(|state| update(&view, &[1], state)));
    let ended = MirrorTopic { end_offsets: vec![Offset(1 << 33)], promoted_at: 3, ..MirrorTopic::demoted() };
    let changes = [
        create_mirror(),
        create_copy(3, "c"),
        MirrorChange::Update { topics: vec![(topic_id(9), ended)], epoch_base: LeaderEpoch(4) },
        MirrorChange::CaughtUp(vec![(topic_id(1), 5)]),
        MirrorChange::ChangeAcls { mirror: "old".into(), created: Vec::new(), deleted: Vec::new() },
    ];
    entries.extend(changes.map(RootEntry::Mirror));
    let mut bytes = Vec::new();
    for entry in entries {
        assert_eq!(RootEntry::decode(&entry.encode()).unwrap(), entry);
        bytes.extend_from_slice(&entry.encode());
        view.apply(entry);
    }
    bytes.extend(rmp_serde::to_vec(&view.mirrors).unwrap());
    golden::check("metadata/mirrors", &bytes);
    let mut snapshot = Vec::new();
    write_state(&view, &mut snapshot).unwrap();
    assert_eq!(RootStateMachine::read_snapshot(&snapshot[..]).unwrap(), view);
}

#[test]
fn a_restored_topic_is_created_whatever_the_state_knows_of_the_archive() {
    let mut view = with_copies();
    let at = |time| SegmentId { term: 1, time, number: 2 };
    let MirrorChange::CreateTopic { topic, copy, epoch_base } = create_copy(3, "c") else { unreachable!() };
    let restored_from = Some(Box::new(PointId { incarnation: 1, segment: at(10) }));
    let copy = MirrorTopic { mirror: String::new(), restored_from, ..copy };
    let entry = RootEntry::Mirror(MirrorChange::CreateTopic { topic, copy, epoch_base });
    let mut later = view.clone();
    later.apply(RootEntry::AdvanceArchive(ArchiveHead { segment: at(20), horizon: at(20), ..ArchiveHead::default() }));
    assert_eq!(later.apply(entry.clone()), RootResponse::Topic(topic_id(3)));
    assert_eq!(entry.min_level(), milepost_types::FormatLevel::THIRD);
    golden::check("metadata/restored_topic", &entry.encode());
    view.apply(RootEntry::decode(&entry.encode()).unwrap());
    let mut snapshot = Vec::new();
    write_state(&view, &mut snapshot).unwrap();
    let read = RootStateMachine::read_snapshot(&snapshot[..]).unwrap();
    assert_eq!(Vec::from_iter(read.unfinished_restores().map(|point| point.segment)), [at(10)]);
}
