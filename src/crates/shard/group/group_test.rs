use std::sync::Arc;

use crate::group::{
    Assignment, ClassicMemberMetadata, CommittedOffset, ConsumerGroupChange, ConsumerMemberChange,
    ConsumerMemberMetadata, CurrentAssignment, GroupChange, GroupEntry, GroupExpiration, GroupExpirationBatch,
    GroupOffsetCommit, MemberEpochs, MemberState, OffsetCommitBatch, OwnedPartitions, ShareGroupChange,
    ShareMemberChange, ShareMemberMetadata, StoredClassicGroup, StoredClassicMember,
};
use crate::{CreatePartitions, EntryOutcome, Rejection, ShardEntry, ShardState, TxnMarkerTarget, WriteTxnMarkers};
use milepost_types::{LeaderEpoch, Offset, Partition, Producer, Slot, TopicId};

/// `__consumer_offsets`.
pub(super) const OFFSETS: TopicId = TopicId::ZERO;
pub(super) const TERM: u64 = 3;

pub(super) fn topic(n: u8) -> TopicId {
    TopicId::from_bytes([n; 16])
}

pub(super) fn at(topic: TopicId, index: i32) -> Partition {
    Partition { topic, index }
}

/// A shard with one partition of `__consumer_offsets`, which has slot 0.
pub(super) fn shard() -> ShardState {
    let mut state = ShardState::default();
    let create = CreatePartitions { topic: OFFSETS, partitions: vec![7], ..CreatePartitions::default() };
    state.apply(TERM, &ShardEntry::CreatePartitions(create).encode()).unwrap();
    state
}

pub(super) fn entry(term: u64, clock_ms: u64, change: GroupChange) -> ShardEntry {
    ShardEntry::Group(GroupEntry { slot: Slot(0), term, clock_ms, group_id: "g".into(), change })
}

fn offset(partition: Partition, offset: i64) -> (Partition, CommittedOffset) {
    (
        partition,
        CommittedOffset {
            offset: Offset(offset),
            leader_epoch: LeaderEpoch(4),
            metadata: "m".into(),
            ..CommittedOffset::default()
        },
    )
}

pub(super) fn commit(partition: Partition, at: i64) -> GroupChange {
    GroupChange::CommitOffsets { retention_ms: None, offsets: vec![offset(partition, at)] }
}

const PRODUCER: Producer = Producer { id: 7, epoch: 1 };

fn commit_in(producer: Producer, txn_no: u64, partition: Partition, at: i64) -> ShardEntry {
    entry(TERM, 5, GroupChange::CommitTransactionalOffsets { producer, txn_no, offsets: vec![offset(partition, at)] })
}

/// Ends a transaction in the slot with the groups.
fn end(state: &mut ShardState, producer: Producer, txn_no: u64, commit: bool) -> Result<(), Rejection> {
    let targets = vec![TxnMarkerTarget { slot: Slot(0), has_groups: true }];
    let markers =
        WriteTxnMarkers { append_time: 9, producer, txn_no, commit, coordinator_epoch: LeaderEpoch(1), targets };
    match apply(state, ShardEntry::WriteTxnMarkers(markers)) {
        Some(EntryOutcome::PartitionResults(results)) => results[0],
        other => panic!("{other:?}"),
    }
}

fn pending(state: &ShardState) -> Vec<Partition> {
    state.groups().pending_partitions(Slot(0), "g").copied().collect()
}

pub(super) fn save_classic(members: usize) -> GroupChange {
    let members = (0..members).map(|n| StoredClassicMember {
        id: format!("m{n}"),
        instance_id: (n == 0).then(|| "static".into()),
        client_id: "c".into(),
        client_host: "/127.0.0.1".into(),
        rebalance_timeout_ms: 60_000,
        session_timeout_ms: 45_000,
        metadata: vec![0, 1, 2],
        assignment: vec![n as u8; 20],
    });
    GroupChange::SaveClassic(StoredClassicGroup {
        generation: 5,
        protocol_type: "consumer".into(),
        protocol_name: Some("range".into()),
        leader: Some("m0".into()),
        members: members.collect(),
        saved_at_ms: 0,
    })
}

fn assignment(partitions: &[i32]) -> Assignment {
    Assignment::from([(topic(1), partitions.iter().copied().collect())])
}

/// Sets all fields of member `a`, changes the target of `b` and removes `c`.
fn change_consumer(revision: u64) -> GroupChange {
    let metadata = ConsumerMemberMetadata {
        instance_id: Some("i".into()),
        rack: Some("az1".into()),
        client_id: "c".into(),
        client_host: "/127.0.0.1".into(),
        rebalance_timeout_ms: 60_000,
        topics: ["t".to_owned(), "u".to_owned()].into(),
        topic_pattern: Some("t.*".into()),
        assignor: Some("uniform".into()),
        classic: Some(ClassicMemberMetadata {
            session_timeout_ms: 1,
            protocols: vec![("range".into(), vec![1, 2].into())],
        }),
    };
    let mut assigned = OwnedPartitions::from_assignment(3, &assignment(&[0, 3]));
    assigned.insert(at(topic(1), 900), i32::MAX);
    let pending_revocation = OwnedPartitions::from_assignment(0, &assignment(&[4]));
    let state = MemberState::Unrevoked;
    let current = CurrentAssignment { epoch: -2, previous_epoch: 3, state, assigned, pending_revocation };
    let all = ConsumerMemberChange { metadata: Some(metadata), target: Some(assignment(&[1])), current: Some(current) };
    let target = ConsumerMemberChange { target: Some(Assignment::new()), ..ConsumerMemberChange::default() };
    let members = vec![("a".into(), Some(all)), ("b".into(), Some(target)), ("c".into(), None)];
    let change = ConsumerGroupChange { revision, epoch: 4, assignment_epoch: 3, topics_digest: u32::MAX, members };
    GroupChange::Consumer(Box::new(change))
}

/// Sets all fields of member `a`, changes the epochs of `b` and removes `c`.
fn change_share(revision: u64) -> GroupChange {
    let metadata = ShareMemberMetadata {
        rack: Some("az1".into()),
        client_id: "c".into(),
        client_host: "/127.0.0.1".into(),
        topics: ["t".to_owned(), "u".to_owned()].into(),
    };
    let epochs = Some(MemberEpochs { current: 9, previous: 7 });
    let a = ShareMemberChange { metadata: Some(metadata), epochs, assigned: Some(assignment(&[0, 3, 900])) };
    let b = ShareMemberChange { epochs, ..ShareMemberChange::default() };
    let members = vec![("a".to_owned(), Some(a)), ("b".to_owned(), Some(b)), ("c".to_owned(), None)];
    let change = ShareGroupChange { revision, epoch: 9, assignment_epoch: 8, topics_digest: 7, members };
    GroupChange::Share(Box::new(change))
}

pub(super) fn apply(state: &mut ShardState, entry: ShardEntry) -> Option<EntryOutcome> {
    state.apply(TERM, &entry.encode()).unwrap().outcome
}

pub(super) fn committed(state: &ShardState, partition: Partition) -> Option<(Offset, u64)> {
    let group = state.groups().get(Slot(0), "g")?;
    group.offsets.get(&partition).map(|c| (c.offset, c.committed_at_ms))
}

#[test]
fn entries_decode_to_the_encoded_value() {
    let many = (0..3).map(|i| {
        (at(topic(1 + i % 2), i.into()), CommittedOffset { offset: Offset(-1), ..CommittedOffset::default() })
    });
    let changes = [
        commit(at(topic(1), 0), 1 << 40),
        GroupChange::CommitOffsets { retention_ms: Some(0), offsets: many.collect() },
        save_classic(2),
        save_classic(0),
        change_consumer(1),
        change_consumer(u64::MAX),
        change_share(1),
        change_share(u64::MAX),
        GroupChange::CommitTransactionalOffsets {
            producer: PRODUCER,
            txn_no: 300,
            offsets: vec![offset(at(topic(1), 2), 9)],
        },
        GroupChange::Delete,
        GroupChange::DeleteOffsets { partitions: vec![at(topic(1), 0), at(topic(1), 9), at(topic(2), 1)] },
    ];
    for change in changes {
        let entry = entry(9, 12, change);
        let bytes = entry.encode();
        assert_eq!(ShardEntry::decode(&bytes), Ok(entry));
        for cut in 0..bytes.len() {
            assert!(ShardEntry::decode(&bytes[..cut]).is_err(), "cut at {cut}");
        }
    }
    let clock = ShardEntry::AdvanceClock { term: 1, clock_ms: 5 };
    assert_eq!(ShardEntry::decode(&clock.encode()), Ok(clock));
}

/// Removes the offsets of the group `g` that were committed at `until_ms` or earlier, and the group if it is unused.
pub(super) fn expire(term: u64, partitions: &[Partition], until_ms: u64) -> ShardEntry {
    let group = |group_id: &str| GroupExpiration {
        slot: Slot(0),
        group_id: group_id.into(),
        partitions: partitions.to_vec(),
        until_ms,
        removes_group: true,
    };
    ShardEntry::ExpireGroups(GroupExpirationBatch { term, clock_ms: 1, groups: vec![group("g"), group("unknown")] })
}

/// Commits of the groups `g` and `h`.
fn commits(term: u64) -> ShardEntry {
    let commit = |group: &str, offset| GroupOffsetCommit {
        slot: Slot(0),
        group_id: group.into(),
        retention_ms: Some(5),
        offsets: vec![(at(topic(1), 0), CommittedOffset { offset, ..CommittedOffset::default() })],
    };
    ShardEntry::OffsetCommits(OffsetCommitBatch {
        term,
        clock_ms: 9,
        commits: vec![commit("g", Offset(1)), commit("h", Offset(2)), commit("g", Offset(3))],
    })
}

#[test]
fn batched_commits_are_applied_together_or_not_at_all() {
    let mut state = shard();
    let bytes = commits(TERM).encode();
    assert_eq!(ShardEntry::decode(&bytes), Ok(commits(TERM)));
    assert!((0..bytes.len()).all(|cut| ShardEntry::decode(&bytes[..cut]).is_err()));
    let before = state.clone();
    assert_eq!(apply(&mut state, commits(TERM + 1)), Some(EntryOutcome::Fenced));
    let ShardEntry::OffsetCommits(mut other_slot) = commits(TERM) else { unreachable!() };
    other_slot.commits[1].slot = Slot(7);
    assert_eq!(apply(&mut state, ShardEntry::OffsetCommits(other_slot)), Some(EntryOutcome::Fenced));
    assert_eq!(state, before);
    assert_eq!(apply(&mut state, commits(TERM)), None);
    assert_eq!(committed(&state, at(topic(1), 0)), Some((Offset(3), 9)), "the last commit wins");
    let other = state.groups().get(Slot(0), "h").unwrap().offsets[&at(topic(1), 0)].clone();
    assert_eq!((other.offset, other.retention_ms), (Offset(2), Some(5)));
}

#[test]
fn an_offset_commit_takes_less_than_fifty_bytes() {
    assert!(entry(1, 1 << 32, commit(at(topic(1), 3), 1 << 30)).encode().len() < 50);
}

#[test]
fn an_entry_of_another_term_or_slot_is_fenced() {
    let mut state = shard();
    let before = state.clone();
    for term in [TERM - 1, TERM + 1] {
        assert_eq!(apply(&mut state, entry(term, 50, commit(at(topic(1), 0), 10))), Some(EntryOutcome::Fenced));
        assert_eq!(apply(&mut state, ShardEntry::AdvanceClock { term, clock_ms: 50 }), Some(EntryOutcome::Fenced));
    }
    let ShardEntry::Group(other_slot) = entry(TERM, 0, commit(at(topic(1), 0), 10)) else { unreachable!() };
    assert_eq!(
        apply(&mut state, ShardEntry::Group(GroupEntry { slot: Slot(1), ..other_slot })),
        Some(EntryOutcome::Fenced)
    );
    assert_eq!(state, before);
    assert_eq!(apply(&mut state, entry(TERM, 50, commit(at(topic(1), 0), 10))), None);
    assert_eq!(committed(&state, at(topic(1), 0)), Some((Offset(10), 50)));
}

#[test]
fn the_clock_never_decreases() {
    let mut state = shard();
    apply(&mut state, ShardEntry::AdvanceClock { term: TERM, clock_ms: 100 });
    apply(&mut state, entry(TERM, 40, commit(at(topic(1), 0), 10)));
    assert_eq!(committed(&state, at(topic(1), 0)), Some((Offset(10), 100)));
}

#[test]
fn members_and_offsets_do_not_affect_each_other() {
    let mut state = shard();
    apply(&mut state, entry(TERM, 1, commit(at(topic(1), 0), 10)));
    apply(&mut state, entry(TERM, 2, save_classic(2)));
    let group = state.groups().get(Slot(0), "g").cloned().unwrap();
    assert!(group.has_members());
    assert_eq!((group.classic().unwrap().generation, group.classic().unwrap().saved_at_ms), (5, 2));
    apply(&mut state, entry(TERM, 3, commit(at(topic(1), 0), 11)));
    apply(&mut state, expire(TERM, &[], 4));
    assert_eq!(committed(&state, at(topic(1), 0)), Some((Offset(11), 3)));
    assert_eq!(state.groups().get(Slot(0), "g").unwrap().kind, group.kind);
    apply(&mut state, entry(TERM, 5, GroupChange::Delete));
    assert_eq!(state.groups().all().count(), 0);
}

#[test]
fn a_change_of_a_consumer_group_is_applied_once_and_in_order() {
    let mut state = shard();
    assert_eq!(apply(&mut state, entry(TERM, 1, change_consumer(2))), Some(EntryOutcome::Fenced));
    assert_eq!(state.groups().all().count(), 0, "the group was not created");
    assert_eq!(apply(&mut state, entry(TERM, 1, change_consumer(1))), None);
    assert_eq!(apply(&mut state, entry(TERM, 1, change_consumer(1))), Some(EntryOutcome::Fenced));
    apply(&mut state, entry(TERM, 1, commit(at(topic(1), 0), 10)));
    let removal =
        ConsumerGroupChange { revision: 2, members: vec![("b".into(), None)], ..ConsumerGroupChange::default() };
    assert_eq!(apply(&mut state, entry(TERM, 1, GroupChange::Consumer(Box::new(removal)))), None);
    let group = state.groups().get(Slot(0), "g").unwrap();
    let consumer = group.consumer().unwrap();
    assert_eq!((consumer.revision, consumer.members.len()), (2, 1));
    let assigned = &consumer.members["a"].current.assigned;
    assert_eq!(assigned.assignment(), assignment(&[0, 3, 900]));
    assert_eq!(
        [0, 900, 4].map(|index| assigned.assignment_epoch(&at(topic(1), index))),
        [Some(3), Some(i32::MAX), None]
    );
    assert_eq!((group.has_members(), group.offsets.len()), (true, 1));
    let restored = ShardState::from_snapshot(&state.to_snapshot()).unwrap();
    assert_eq!(restored, state);
    // Converting the group to another kind and back keeps its offsets.
    apply(&mut state, entry(TERM, 1, save_classic(0)));
    assert!(state.groups().get(Slot(0), "g").unwrap().consumer().is_none());
    assert_eq!(apply(&mut state, entry(TERM, 1, change_consumer(1))), None);
    assert_eq!(state.groups().get(Slot(0), "g").unwrap().offsets.len(), 1);
}

#[test]
fn a_change_of_a_share_group_is_applied_once_and_in_order() {
    let mut state = shard();
    assert_eq!(apply(&mut state, entry(TERM, 1, change_share(2))), Some(EntryOutcome::Fenced));
    assert_eq!(state.groups().all().count(), 0, "the group was not created");
    assert_eq!(apply(&mut state, entry(TERM, 1, change_share(1))), None);
    assert_eq!(apply(&mut state, entry(TERM, 1, change_share(1))), Some(EntryOutcome::Fenced));
    assert_eq!(apply(&mut state, entry(TERM - 1, 1, change_share(2))), Some(EntryOutcome::Fenced), "another term");
    let group = state.groups().get(Slot(0), "g").unwrap();
    let share = group.share().unwrap();
    assert_eq!((share.revision, share.epoch, share.members.len(), group.has_members()), (1, 9, 2, true));
    assert_eq!(share.members["a"].assigned, assignment(&[0, 3, 900]));
    assert_eq!(share.members["b"].epochs, MemberEpochs { current: 9, previous: 7 });
    let restored = ShardState::from_snapshot(&state.to_snapshot()).unwrap();
    assert_eq!((&restored, restored.digest()), (&state, state.digest()));
    let members = ["a", "b"].map(|id| (id.to_owned(), None)).into();
    let removal = ShareGroupChange { revision: 2, members, ..ShareGroupChange::default() };
    assert_eq!(apply(&mut state, entry(TERM, 1, GroupChange::Share(Box::new(removal)))), None);
    apply(&mut state, entry(TERM, 1, GroupChange::DeleteOffsets { partitions: vec![] }));
    assert!(!state.groups().get(Slot(0), "g").unwrap().has_members(), "the group still exists, without members");
    apply(&mut state, entry(TERM, 1, GroupChange::Delete));
    assert_eq!(state.groups().all().count(), 0);
}

#[test]
fn a_change_of_one_member_takes_less_than_a_hundred_bytes() {
    let assigned = OwnedPartitions::from_assignment(90, &assignment(&[1, 2, 3]));
    let current = CurrentAssignment { epoch: 100, previous_epoch: 99, assigned, ..CurrentAssignment::default() };
    let change = ConsumerMemberChange { current: Some(current), ..ConsumerMemberChange::default() };
    // Member ids are UUIDs.
    let members = vec![("x".repeat(36), Some(change))];
    let change = ConsumerGroupChange { revision: 1000, epoch: 100, members, ..ConsumerGroupChange::default() };
    assert!(entry(1, 1 << 32, GroupChange::Consumer(Box::new(change))).encode().len() < 100);
    // For a share group only the epochs change.
    let change =
        ShareMemberChange { epochs: Some(MemberEpochs { current: 100, previous: 99 }), ..ShareMemberChange::default() };
    let members = vec![("x".repeat(36), Some(change))];
    let change = ShareGroupChange { revision: 1000, epoch: 100, members, ..ShareGroupChange::default() };
    assert!(entry(1, 1 << 32, GroupChange::Share(Box::new(change))).encode().len() < 100);
}

#[test]
fn offsets_are_deleted_with_their_topic_and_groups_with_the_offsets_topic() {
    let mut state = shard();
    apply(&mut state, entry(TERM, 1, commit(at(topic(1), 0), 1)));
    apply(&mut state, entry(TERM, 1, commit(at(topic(2), 0), 2)));
    apply(&mut state, ShardEntry::DeleteTopic { topic: topic(1) });
    assert_eq!(committed(&state, at(topic(1), 0)), None);
    assert_eq!(committed(&state, at(topic(2), 0)), Some((Offset(2), 1)));
    apply(&mut state, ShardEntry::DeleteTopic { topic: OFFSETS });
    assert_eq!(state.groups().all().count(), 0);
}

#[test]
fn transactional_offsets_become_visible_when_the_transaction_is_committed() {
    let mut state = shard();
    let partition = at(topic(1), 0);
    apply(&mut state, entry(TERM, 1, commit(partition, 1)));
    assert_eq!(apply(&mut state, commit_in(PRODUCER, 1, partition, 2)), None);
    assert_eq!(apply(&mut state, commit_in(PRODUCER, 1, partition, 3)), None);
    assert_eq!((committed(&state, partition), pending(&state)), (Some((Offset(1), 1)), vec![partition]));
    let restored = ShardState::from_snapshot(&state.to_snapshot()).unwrap();
    assert_eq!(restored, state);
    assert_eq!(end(&mut state, PRODUCER, 1, true), Ok(()));
    assert_eq!((committed(&state, partition), pending(&state)), (Some((Offset(3), 5)), vec![]));
    apply(&mut state, commit_in(PRODUCER, 2, partition, 4));
    assert_eq!(end(&mut state, PRODUCER, 2, false), Ok(()));
    assert_eq!((committed(&state, partition), pending(&state)), (Some((Offset(3), 5)), vec![]));
}

#[test]
fn late_commits_are_rejected_and_repeated_markers_have_no_effect() {
    let mut state = shard();
    let partition = at(topic(1), 0);
    let rejected = |rejection| Some(EntryOutcome::Rejected(rejection));
    assert_eq!(end(&mut state, PRODUCER, 1, false), Ok(()), "nothing was committed here");
    assert_eq!(apply(&mut state, commit_in(PRODUCER, 1, partition, 2)), rejected(Rejection::InvalidTxnState));
    assert_eq!(apply(&mut state, commit_in(PRODUCER, 2, partition, 3)), None);
    assert_eq!(apply(&mut state, commit_in(PRODUCER, 3, partition, 3)), rejected(Rejection::InvalidTxnState));
    assert_eq!(end(&mut state, PRODUCER, 1, false), Ok(()));
    assert_eq!(pending(&state), [partition]);
    let zombie = Producer { epoch: 0, ..PRODUCER };
    assert_eq!(apply(&mut state, commit_in(zombie, 2, partition, 9)), rejected(Rejection::StaleProducerEpoch));
    assert_eq!(end(&mut state, zombie, 2, true), Err(Rejection::StaleProducerEpoch));
    assert_eq!(end(&mut state, PRODUCER, 2, true), Ok(()));
    assert_eq!(committed(&state, partition), Some((Offset(3), 5)));
    assert_eq!(apply(&mut state, commit_in(PRODUCER, 2, partition, 9)), rejected(Rejection::InvalidTxnState));
}

#[test]
fn the_later_commit_wins_even_if_the_earlier_one_becomes_visible_after_it() {
    let mut state = shard();
    let partition = at(topic(1), 0);
    apply(&mut state, commit_in(PRODUCER, 1, partition, 10));
    apply(&mut state, entry(TERM, 6, commit(partition, 20)));
    let other = Producer { id: 8, epoch: 0 };
    apply(&mut state, commit_in(other, 1, partition, 30));
    assert_eq!(end(&mut state, PRODUCER, 1, true), Ok(()));
    assert_eq!(committed(&state, partition), Some((Offset(20), 6)));
    assert_eq!(end(&mut state, other, 1, true), Ok(()));
    assert_eq!(committed(&state, partition), Some((Offset(30), 6)));
}

#[test]
fn pending_offsets_are_deleted_with_their_group_or_topic_and_keep_the_group_in_use() {
    let mut state = shard();
    let one = at(topic(1), 0);
    let two = at(topic(2), 0);
    apply(&mut state, entry(TERM, 1, save_classic(0)));
    apply(&mut state, commit_in(PRODUCER, 1, one, 1));
    apply(&mut state, commit_in(PRODUCER, 1, two, 1));
    apply(&mut state, entry(TERM, 2, commit(one, 1)));
    apply(&mut state, expire(TERM, &[one], 9));
    assert_eq!(committed(&state, one), Some((Offset(1), 5)), "the transaction may be aborted");
    apply(&mut state, entry(TERM, 2, GroupChange::DeleteOffsets { partitions: vec![one] }));
    apply(&mut state, commit_in(PRODUCER, 1, one, 1));
    apply(&mut state, expire(TERM, &[], 2));
    assert!(state.groups().get(Slot(0), "g").is_some());
    apply(&mut state, ShardEntry::DeleteTopic { topic: topic(1) });
    assert_eq!(pending(&state), [two]);
    apply(&mut state, entry(TERM, 2, GroupChange::Delete));
    assert!(pending(&state).is_empty());
    assert_eq!(end(&mut state, PRODUCER, 1, true), Ok(()));
    assert_eq!(state.groups().all().count(), 0);
    apply(&mut state, ShardEntry::ExpireProducers { before: 9, slots: vec![Slot(0)] });
    assert_eq!(
        apply(&mut state, commit_in(PRODUCER, 1, one, 1)),
        Some(EntryOutcome::Rejected(Rejection::InvalidTxnState))
    );
    apply(&mut state, ShardEntry::ExpireProducers { before: 10, slots: vec![Slot(0)] });
    assert_eq!(apply(&mut state, commit_in(PRODUCER, 1, one, 1)), None);
}

#[test]
fn groups_are_in_snapshots() {
    let mut state = shard();
    apply(&mut state, entry(TERM, 1, commit(at(topic(1), 0), 1)));
    apply(&mut state, entry(TERM, 2, save_classic(3)));
    let restored = ShardState::from_snapshot(&state.to_snapshot()).unwrap();
    assert_eq!(restored, state);
    assert_eq!(restored.digest(), state.digest());
}

#[test]
fn a_group_that_was_read_is_not_changed_by_later_entries() {
    let mut state = shard();
    apply(&mut state, entry(TERM, 1, commit(at(topic(1), 0), 1)));
    let read: Arc<_> = state.groups().get(Slot(0), "g").cloned().unwrap();
    apply(&mut state, entry(TERM, 1, commit(at(topic(1), 0), 2)));
    assert_eq!(read.offsets[&at(topic(1), 0)].offset, Offset(1));
}

#[test]
fn a_transactional_commit_of_many_partitions_replaces_earlier_ones() {
    let mut state = shard();
    let many = |from: i32, at_offset: i64| {
        let offsets = (from..from + 50_000).map(|index| offset(at(topic(1), index), at_offset)).collect();
        entry(TERM, 5, GroupChange::CommitTransactionalOffsets { producer: PRODUCER, txn_no: 1, offsets })
    };
    assert_eq!(apply(&mut state, many(0, 1)), None);
    assert_eq!(apply(&mut state, many(25_000, 2)), None);
    // Older brokers may have written a partition several times: the last offset counts.
    let committed_at = |index, at_offset| offset(at(topic(1), index), at_offset);
    let offsets = vec![committed_at(1, 3), committed_at(0, 4), committed_at(1, 5)];
    apply(
        &mut state,
        entry(TERM, 5, GroupChange::CommitTransactionalOffsets { producer: PRODUCER, txn_no: 1, offsets }),
    );
    let pending = pending(&state);
    assert_eq!(pending.len(), 75_000);
    assert_eq!(pending[pending.len() - 2..], [at(topic(1), 0), at(topic(1), 1)]);
    assert_eq!(end(&mut state, PRODUCER, 1, true), Ok(()));
    let offsets = [0, 1, 2, 24_999, 25_000, 74_999].map(|index| committed(&state, at(topic(1), index)).unwrap().0);
    assert_eq!(offsets, [Offset(4), Offset(5), Offset(1), Offset(1), Offset(2), Offset(2)]);
}
