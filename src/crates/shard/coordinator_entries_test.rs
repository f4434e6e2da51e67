//! Streams groups, the records of `__consumer_offsets`, and dead letters.

use std::collections::BTreeMap;
use std::sync::Arc;

use milepost_test_support::golden;
use milepost_types::{Offset, Partition, Slot, TopicId};
use proptest::prelude::*;

use crate::group::streams::*;
use crate::group::*;
use crate::share::*;
use crate::{CreatePartitions, EntryOutcome, ShardEntry, ShardState};

const SLOT: Slot = Slot(0);

fn shard() -> ShardState {
    let mut state = ShardState::default();
    let create = CreatePartitions { partitions: vec![0], ..CreatePartitions::default() };
    state.apply(1, &ShardEntry::CreatePartitions(create).encode()).unwrap();
    state
}

fn partition(topic: u8) -> Partition {
    Partition { topic: TopicId::from_bytes([topic + 1; 16]), index: 0 }
}

fn change(state: &mut ShardState, group: &str, change: GroupChange) {
    let entry = GroupEntry { slot: SLOT, term: 1, clock_ms: 0, group_id: group.into(), change };
    state.apply(1, &ShardEntry::Group(entry).encode()).unwrap();
}

fn commit(topic: u8, offset: i64) -> GroupChange {
    let committed = CommittedOffset { offset: Offset(offset), ..CommittedOffset::default() };
    GroupChange::CommitOffsets { retention_ms: None, offsets: vec![(partition(topic), committed)] }
}

fn expire(state: &mut ShardState, group: &str, topic: u8) {
    let partitions = vec![partition(topic)];
    let groups =
        vec![GroupExpiration { slot: SLOT, group_id: group.into(), partitions, until_ms: 0, removes_group: true }];
    state.apply(1, &ShardEntry::ExpireGroups(GroupExpirationBatch { term: 1, clock_ms: 0, groups }).encode()).unwrap();
}

/// Only this topic exists, with the name `t`.
fn name(topic: u8) -> ShardEntry {
    ShardEntry::NameTopics { slots: vec![(SLOT, [(partition(topic).topic, "t".into())].into())] }
}

fn join() -> ShardEntry {
    let mut group = StoredStreamsGroup::default();
    let assigned = [(Task { subtopology: 0, partition: 1 }, Role::Standby)].into();
    group.members.insert("m".into(), Arc::new(StreamsMember { assigned, epoch: 2, ..StreamsMember::default() }));
    let changelogs = [("log".into(), InternalTopic::default())].into();
    group.topology =
        Arc::new(Topology { epoch: 3, subtopologies: vec![Subtopology { changelogs, ..Default::default() }] });
    let change = group.revise(&StoredStreamsGroup::default()).unwrap();
    ShardEntry::ChangeStreamsGroup { slot: SLOT, term: 1, group: "g".into(), change }
}

/// Offsets 0 to 9, in a share partition with state epoch 1.
fn reject(state_epoch: u64) -> ShardEntry {
    let records =
        DeliveryRange { first_offset: Offset(0), last_offset: Offset(9), delivery_count: 1, is_terminal: true };
    let changes = [
        SharePartitionChange::Initialize { state_epoch: 1, start_offset: Offset(0) },
        SharePartitionChange::Update { state_epoch, start_offset: Offset(0), ranges: vec![records] },
    ];
    let updates = changes.map(|change| SharePartitionUpdate { slot: SLOT, group_id: "s".into(), change }).into();
    let letters = vec![vec![], vec![DeadRange { records, is_rejected: true }]];
    ShardEntry::AddDeadLetters { entry: SharePartitionEntry { term: 1, updates }, letters }
}

fn written(first: i64, last: i64) -> ShardEntry {
    ShardEntry::RemoveDeadLetters { slot: SLOT, group: "s".into(), written: vec![(Offset(first), Offset(last))] }
}

#[test]
fn entries_and_their_state_keep_their_bytes() {
    let mut state = shard();
    change(&mut state, "g", commit(0, 5));
    change(&mut state, "g", GroupChange::SaveClassic(StoredClassicGroup::default()));
    let names = ["name_topics", "change_streams_group", "add_dead_letters", "remove_dead_letters"];
    for (name, entry) in names.into_iter().zip([name(0), join(), reject(1), written(0, 3)]) {
        let bytes = entry.encode();
        golden::check(&format!("shard/{name}"), &bytes);
        assert_eq!(ShardEntry::decode(&bytes), Ok(entry));
        assert!((0..bytes.len()).all(|end| shard().apply(1, &bytes[..end]).is_err()));
        state.apply(1, &bytes).unwrap();
    }
    golden::check("shard/snapshot_level_3", &state.to_snapshot());
    assert_eq!(ShardState::from_snapshot(&state.to_snapshot()).unwrap(), state);
}

#[test]
fn a_streams_group_is_fenced_and_expires_only_without_members() {
    let mut state = shard();
    for (term, is_fenced) in [(2, true), (1, false), (1, true)] {
        assert_eq!(state.apply(term, &join().encode()).unwrap().outcome, is_fenced.then_some(EntryOutcome::Fenced));
    }
    expire(&mut state, "g", 0);
    assert!(state.groups.has_members(SLOT, "g"));
    state.groups.restore_streams_and_records(1);
    expire(&mut state, "g", 0);
    assert_eq!(state.groups, StoredGroups::default());
}

#[test]
fn letters_exist_from_an_applied_update_until_they_are_written() {
    let mut state = shard();
    let steps = [
        (reject(2), None),
        (reject(1), Some(0)),
        (written(0, 3), Some(4)),
        (written(0, 5), Some(4)),
        (written(4, 9), None),
    ];
    for (entry, first) in steps {
        state.apply(1, &entry.encode()).unwrap();
        let waiting =
            state.share_partitions.dead_letters().all().find_map(|(.., ranges)| Some(ranges.keys().next()?.0));
        assert_eq!(waiting, first);
    }
    assert_eq!(state.share_partitions.get(SLOT, "s").unwrap().start_offset, Offset(10));
}

/// Keeps the latest value of each key, like a monitor.
#[derive(Default)]
struct Reader {
    position: Offset,
    values: BTreeMap<(String, bool), Option<Offset>>,
}

impl Reader {
    fn read(&mut self, log: GroupLog) {
        for record in BTreeMap::from_iter(log.records_from(self.position).map(|of| (of.offset, of))).into_values() {
            let key = (record.group.to_owned(), record.partition.is_some());
            self.values.remove(&key);
            if record.committed.is_some() || record.members.is_some() {
                self.values.insert(key, record.committed.map(|committed| committed.offset));
            }
            self.position = record.offset + 1;
        }
        assert_eq!(self.position, log.end(), "the last record is readable");
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 100, rng_seed: proptest::test_runner::RngSeed::Fixed(1), ..Default::default() })]

    #[test]
    fn readers_from_the_start_and_at_the_end_see_the_state(steps in prop::collection::vec((0..11, "[ab]", 0..2u8), 40)) {
        let (mut state, mut tail, mut live) = (shard(), Reader::default(), 0);
        for (time, (step, group, topic)) in (0..).zip(steps) {
            match step {
                0 => change(&mut state, &group, GroupChange::Delete),
                1 => change(&mut state, &group, GroupChange::DeleteOffsets { partitions: vec![partition(topic)] }),
                2 => change(&mut state, &group, GroupChange::SaveClassic(StoredClassicGroup::default())),
                3 => expire(&mut state, &group, topic),
                4 => state.groups.remove_topic(partition(topic).topic),
                5 => state.groups.restore_streams_and_records(time),
                6 => live = topic,
                _ => change(&mut state, &group, commit(topic, time)),
            }
            if time < 5 {
                continue;
            }
            state.apply(1, &name(live).encode()).unwrap();
            let expected = BTreeMap::from_iter(state.groups.in_slot(SLOT).flat_map(|(id, group)| {
                let offset = group.offsets.get(&partition(live)).map(|of| ((id.clone(), true), Some(of.offset)));
                offset.into_iter().chain(group.classic().map(|_| ((id.clone(), false), None)))
            }));
            for reader in [&mut tail, &mut Reader::default()] {
                reader.read(state.groups.log(SLOT).unwrap());
                prop_assert_eq!(&reader.values, &expected);
            }
        }
    }
}

#[test]
fn share_groups_start_at_zero_only_where_they_have_no_state() {
    let mut state = shard();
    let change = SharePartitionChange::Initialize { state_epoch: 1, start_offset: Offset(7) };
    let updates = vec![SharePartitionUpdate { slot: SLOT, group_id: "old".into(), change }];
    state.apply(1, &ShardEntry::SharePartitions(SharePartitionEntry { term: 1, updates }).encode()).unwrap();
    let groups = vec!["new".to_owned(), "old".to_owned()];
    let entry = ShardEntry::StartShareGroups { topic: TopicId::ZERO, partitions: vec![0, 9], groups };
    golden::check("shard/start_share_groups", &entry.encode());
    state.apply(1, &entry.encode()).unwrap();
    let starts = state.share_partitions().all().map(|(_, of)| of.start_offset.0);
    assert_eq!(Vec::from_iter(starts), [0, 7]);
}
