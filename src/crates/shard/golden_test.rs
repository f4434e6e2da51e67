//! Golden bytes of log entries and snapshots, which replicas store on their disks and send to each other.

use bytes::BytesMut;
use milepost_test_support::golden;

use super::group::{
    Assignment, ClassicMemberMetadata, CommittedOffset, ConsumerGroupChange, ConsumerMemberChange,
    ConsumerMemberMetadata, CurrentAssignment, GroupChange, GroupEntry, GroupExpiration, GroupExpirationBatch,
    GroupOffsetCommit, MemberEpochs, MemberState, OffsetCommitBatch, OwnedPartitions, ShareGroupChange,
    ShareMemberChange, ShareMemberMetadata, StoredClassicGroup, StoredClassicMember,
};
use super::share::{DeliveryRange, SharePartitionChange, SharePartitionEntry, SharePartitionUpdate};
use super::transaction::{TransactionChange, TransactionEntry};
use super::*;
use milepost_types::varint::{self, VarintReader};
use milepost_types::{
    BrokerEpoch, BrokerId, LeaderEpoch, ObjectId, ObjectKind, Offset, Partition, Producer, ShardId, StorageClass,
    TopicId,
};

const TERM: u64 = 5;
const TIME: i64 = 1_700_000_000_000;

fn topic(number: u8) -> TopicId {
    TopicId::from_bytes([number; 16])
}

fn at(number: u8, index: i32) -> Partition {
    Partition { topic: topic(number), index }
}

fn create(number: u8, partitions: &[i32], log_append_time: bool) -> ShardEntry {
    ShardEntry::CreatePartitions(CreatePartitions {
        topic: topic(number),
        partitions: partitions.to_vec(),
        epoch_base: LeaderEpoch(2),
        log_append_time,
    })
}

fn batch(id: i64, epoch: i16, base_sequence: i32, transaction: Option<(u64, bool)>) -> BatchMetadata {
    let transaction = transaction.map(|(number, bumps_epoch)| BatchTransaction { number, bumps_epoch });
    let sequence = Some(ProducerSequence { producer: Producer { id, epoch }, base_sequence, transaction });
    BatchMetadata { len: 1000, offset_count: 2, max_timestamp: TIME + i64::from(base_sequence), sequence }
}

fn appends() -> [ShardEntry; 2] {
    let plain = BatchMetadata { sequence: None, ..batch(0, 0, 0, None) };
    let batches = vec![
        plain,
        batch(7, 1, 0, None),
        batch(7, 1, 2, None),
        // A duplicate, and a batch of an older epoch.
        batch(7, 1, 0, None),
        batch(7, 0, 0, None),
        batch(8, 0, 0, Some((3, false))),
        batch(9, 0, 0, Some((300, true))),
        // Held.
        batch(10, 0, 4, None),
        batch(12, 0, 4, None),
    ];
    let parts = vec![
        PartitionBatches { slot: Slot(0), start: 16, batches },
        PartitionBatches { slot: Slot(1), start: 10_000, batches: vec![plain] },
        PartitionBatches { slot: Slot(77), start: 20_000, batches: vec![plain] },
    ];
    let first = ObjectId {
        broker: BrokerId(1),
        epoch: BrokerEpoch(2),
        sequence: 9,
        attempt: 3,
        class: StorageClass::Zonal,
        ..ObjectId::default()
    };
    let second = ObjectId { sequence: 12, attempt: 1, class: StorageClass::Regional, ..first };
    let next = vec![PartitionBatches { slot: Slot(1), start: 16, batches: vec![plain] }];
    [
        ShardEntry::Append {
            append_time: TIME + 500,
            append: ObjectAppend { object: first, previous_sequence: 0, parts },
        },
        ShardEntry::Append {
            append_time: TIME + 600,
            append: ObjectAppend { object: second, previous_sequence: 9, parts: next },
        },
    ]
}

fn markers() -> [ShardEntry; 2] {
    let aborted = WriteTxnMarkers {
        append_time: TIME + 700,
        producer: Producer { id: 8, epoch: 1 },
        txn_no: 3,
        commit: false,
        coordinator_epoch: LeaderEpoch(4),
        targets: vec![
            TxnMarkerTarget { slot: Slot(0), has_groups: false },
            TxnMarkerTarget { slot: Slot(2), has_groups: true },
        ],
    };
    let targets = vec![TxnMarkerTarget { slot: Slot(1), has_groups: false }];
    let committed =
        WriteTxnMarkers { producer: Producer { id: 20, epoch: 0 }, commit: true, targets, ..aborted.clone() };
    [ShardEntry::WriteTxnMarkers(aborted), ShardEntry::WriteTxnMarkers(committed)]
}

fn assignment(partitions: &[i32]) -> Assignment {
    Assignment::from([(topic(1), partitions.iter().copied().collect())])
}

fn classic_group() -> StoredClassicGroup {
    let member = StoredClassicMember {
        id: "m".into(),
        instance_id: Some("static".into()),
        client_id: "c".into(),
        client_host: "/127.0.0.1".into(),
        rebalance_timeout_ms: 60_000,
        session_timeout_ms: 45_000,
        metadata: vec![1, 2, 3],
        assignment: vec![4, 5],
    };
    StoredClassicGroup {
        generation: 6,
        protocol_type: "consumer".into(),
        protocol_name: Some("range".into()),
        leader: Some("m".into()),
        members: vec![member],
        saved_at_ms: 0,
    }
}

fn consumer_group() -> ConsumerGroupChange {
    let metadata = ConsumerMemberMetadata {
        instance_id: Some("static".into()),
        rack: Some("az1".into()),
        client_id: "c".into(),
        client_host: "/127.0.0.1".into(),
        rebalance_timeout_ms: 60_000,
        topics: ["t".to_owned(), "u".to_owned()].into(),
        topic_pattern: Some("t.*".into()),
        assignor: Some("uniform".into()),
        classic: Some(ClassicMemberMetadata {
            session_timeout_ms: 7,
            protocols: vec![("range".into(), vec![1, 2].into())],
        }),
    };
    let mut members = vec![("gone".to_owned(), None)];
    for state in [MemberState::Stable, MemberState::Unrevoked, MemberState::Unreleased] {
        let assigned = OwnedPartitions::from_assignment(3, &assignment(&[0, 300]));
        let pending_revocation = OwnedPartitions::from_assignment(2, &assignment(&[4]));
        let current = CurrentAssignment { epoch: 4, previous_epoch: 3, state, assigned, pending_revocation };
        let member = ConsumerMemberChange {
            metadata: Some(metadata.clone()),
            target: Some(assignment(&[1, 2])),
            current: Some(current),
        };
        members.push((format!("{state:?}"), Some(member)));
    }
    ConsumerGroupChange { revision: 1, epoch: 4, assignment_epoch: 3, topics_digest: 0x0102_0304, members }
}

fn share_group() -> ShareGroupChange {
    let metadata = ShareMemberMetadata {
        rack: Some("az1".into()),
        client_id: "c".into(),
        client_host: "/127.0.0.1".into(),
        topics: ["t".to_owned(), "u".to_owned()].into(),
    };
    let epochs = Some(MemberEpochs { current: 9, previous: 7 });
    let member = ShareMemberChange { metadata: Some(metadata), epochs, assigned: Some(assignment(&[0, 3])) };
    let members = vec![("m".to_owned(), Some(member)), ("gone".to_owned(), None)];
    ShareGroupChange { revision: 1, epoch: 9, assignment_epoch: 8, topics_digest: 7, members }
}

fn groups() -> Vec<ShardEntry> {
    let committed = |offset| CommittedOffset {
        offset: Offset(offset),
        leader_epoch: LeaderEpoch(4),
        metadata: "m".into(),
        ..CommittedOffset::default()
    };
    let offsets = vec![(at(1, 0), committed(5)), (at(1, 300), committed(6)), (at(4, 0), committed(7))];
    let producer = Producer { id: 11, epoch: 1 };
    let changes = [
        ("simple", GroupChange::CommitOffsets { retention_ms: Some(86_400_000), offsets: offsets.clone() }),
        ("simple", GroupChange::CommitTransactionalOffsets { producer, txn_no: 2, offsets: offsets.clone() }),
        ("classic", GroupChange::SaveClassic(classic_group())),
        ("consumer", GroupChange::Consumer(Box::new(consumer_group()))),
        ("share", GroupChange::Share(Box::new(share_group()))),
        ("simple", GroupChange::DeleteOffsets { partitions: vec![at(1, 0), at(1, 1), at(4, 0)] }),
        ("other", GroupChange::Delete),
    ];
    let entry = |(group, change): (&str, _)| {
        ShardEntry::Group(GroupEntry { slot: Slot(2), term: TERM, clock_ms: 70_000, group_id: group.into(), change })
    };
    let mut entries: Vec<ShardEntry> = changes.into_iter().map(entry).collect();
    let commits = ["simple", "classic"].map(|group| GroupOffsetCommit {
        slot: Slot(2),
        group_id: group.into(),
        retention_ms: Some(5),
        offsets: offsets[1..].to_vec(),
    });
    entries.push(ShardEntry::OffsetCommits(OffsetCommitBatch {
        term: TERM,
        clock_ms: 71_000,
        commits: commits.into(),
    }));
    entries.push(ShardEntry::ExpireGroups(GroupExpirationBatch {
        term: TERM,
        clock_ms: 72_000,
        groups: vec![GroupExpiration {
            slot: Slot(2),
            group_id: "classic".into(),
            partitions: vec![at(1, 300), at(4, 0)],
            until_ms: 71_000,
            removes_group: false,
        }],
    }));
    entries
}

/// A transactional id in each state, and one that was removed.
fn transactions() -> Vec<ShardEntry> {
    let producer = Producer { id: 1 << 40, epoch: 3 };
    let partitions = vec![(at(1, 0), ShardId(1)), (at(1, 300), ShardId(2)), (at(4, 0), ShardId(300))];
    let mut entries = Vec::new();
    for (commit, next_producer_id) in [(true, Some(12)), (false, None)] {
        let changes = [
            TransactionChange::Init { producer, last_epoch: 2, timeout_ms: 60_000 },
            TransactionChange::AddPartitions { partitions: partitions.clone(), started_at: TIME },
            TransactionChange::Prepare { commit, epoch: 4, last_epoch: 3, next_producer_id, prepared_at: TIME + 1 },
            TransactionChange::Complete,
            TransactionChange::Remove,
        ];
        for count in 1..=changes.len() {
            for (revision, change) in (0..).zip(&changes[..count]) {
                entries.push(ShardEntry::Transaction(TransactionEntry {
                    slot: Slot(3),
                    term: TERM,
                    clock_ms: 80_000,
                    transactional_id: format!("{commit}-{count}"),
                    revision,
                    change: change.clone(),
                }));
            }
        }
    }
    entries
}

fn removed_transactional_ids() -> ShardEntry {
    let remove = |id: &str| TransactionEntry {
        slot: Slot(3),
        term: TERM,
        clock_ms: 81_000,
        transactional_id: id.into(),
        revision: 4,
        change: TransactionChange::Remove,
    };
    ShardEntry::Transactions(vec![remove("true-4"), remove("unknown")])
}

fn share_partitions() -> ShardEntry {
    let ranges = vec![
        DeliveryRange { first_offset: Offset(5), last_offset: Offset(6), delivery_count: 1, is_terminal: true },
        DeliveryRange { first_offset: Offset(8), last_offset: Offset(9), delivery_count: 2, is_terminal: false },
    ];
    let changes = [
        ("g", SharePartitionChange::Initialize { state_epoch: 1, start_offset: Offset(3) }),
        ("g", SharePartitionChange::Update { state_epoch: 1, start_offset: Offset(4), ranges }),
        ("h", SharePartitionChange::Delete),
    ];
    let update = |(group, change): (&str, _)| SharePartitionUpdate { slot: Slot(0), group_id: group.into(), change };
    ShardEntry::SharePartitions(SharePartitionEntry { term: TERM, updates: changes.into_iter().map(update).collect() })
}

/// Every kind of entry, in an order in which each has an effect.
fn entries() -> Vec<ShardEntry> {
    let mut entries = vec![create(1, &[0, 300], false), create(2, &[7, 8], true), create(3, &[1], false)];
    let [first, second] = appends();
    entries.extend([
        first,
        ShardEntry::SetTimestampType { topic: topic(1), log_append_time: true, revision: 6 },
        second,
    ]);
    entries.extend(markers());
    entries.extend([
        ShardEntry::AdvanceLogStart { log_start_offsets: vec![(Slot(0), Offset(2)), (Slot(1), Offset(1))] },
        ShardEntry::ReleaseHeldBatches(ReleaseHeldBatches {
            slot: Slot(0),
            producer_id: 10,
            no_predecessor_in_flight: true,
        }),
        ShardEntry::FenceBrokers(vec![BrokerFence { broker: BrokerId(6), epoch: BrokerEpoch(7), sequence: 800 }]),
        ShardEntry::ReplacePointers(ReplacePointers {
            term: TERM,
            object: ObjectId { sequence: 4, kind: ObjectKind::Compacted, ..ObjectId::default() },
            level: 1,
            extents: vec![Extent {
                slot: Slot(0),
                base_offset: Offset(2),
                last_offset: Offset(4),
                replaced_crc32c: 0x1234_5678,
                start: 9,
                len: 300,
            }],
        }),
        ShardEntry::ExpireProducers { before: TIME - 1, slots: vec![Slot(0), Slot(300)] },
        ShardEntry::RejectNewProducers(true),
        ShardEntry::CompleteCleaning(CompleteCleaning {
            term: TERM,
            slot: Slot(0),
            progress: CleaningProgress { first_dirty: Offset(3), next_delete_horizon: Some(TIME) },
        }),
        ShardEntry::DeleteTopic { topic: topic(3) },
    ]);
    entries.extend(groups());
    entries.extend(transactions());
    entries.push(removed_transactional_ids());
    entries.extend([share_partitions(), ShardEntry::AdvanceClock { term: TERM, clock_ms: 90_000 }]);
    entries
}

#[test]
fn log_entries_keep_their_bytes() {
    let mut bytes = BytesMut::new();
    entries().iter().for_each(|entry| varint::put_bytes(&mut bytes, &entry.encode()));
    golden::check("shard/entries", &bytes);
    let stored = golden::read("shard/entries");
    let mut reader = VarintReader::new(&stored);
    for entry in entries() {
        assert_eq!(ShardEntry::decode(reader.bytes().unwrap()), Ok(entry));
    }
    reader.finish().unwrap();
}

/// Also fails for a new kind or version that is declared with the first level.
#[test]
fn the_golden_entries_have_every_kind_of_the_first_level() {
    let all = (0..=u16::MAX).map(u16::to_be_bytes);
    let missing = all.filter(|start| ShardEntry::min_level(start).is_some_and(|level| level.is_first()));
    let missing = missing.filter(|start| !entries().iter().any(|entry| entry.encode().starts_with(start)));
    assert_eq!(missing.collect::<Vec<_>>(), Vec::<[u8; 2]>::new());
}

#[test]
fn snapshots_keep_their_bytes() {
    let mut state = ShardState::default();
    for entry in entries() {
        let effect = state.apply(TERM, &entry.encode()).unwrap();
        assert_ne!(effect.outcome, Some(EntryOutcome::Fenced), "{entry:?}");
    }
    golden::check("shard/snapshot", &state.to_snapshot());
    assert_eq!(ShardState::from_snapshot(&golden::read("shard/snapshot")).unwrap(), state);
}

#[test]
fn the_progress_of_erasure_keeps_its_bytes_in_entries_and_snapshots() {
    let object = ObjectId { broker: BrokerId(6), sequence: 300, kind: ObjectKind::Compacted, ..ObjectId::default() };
    let mut bytes = BytesMut::new();
    for position in [
        ErasurePosition::WriteAhead,
        ErasurePosition::Partition(Slot(300)),
        ErasurePosition::Object(object),
        ErasurePosition::End,
    ] {
        let progress = ErasureProgress { erased_before: TIME - 1, started: TIME, has_failed: true, position };
        let entry = ShardEntry::AdvanceErasure(AdvanceErasure { term: TERM, progress }).encode();
        assert!((0..entry.len()).all(|len| ShardEntry::decode(&entry[..len]).is_err()));
        let mut state = ShardState::default();
        for (term, applied) in [(TERM + 1, None), (TERM, Some(progress))] {
            state.apply(term, &entry).unwrap();
            assert_eq!(state.erasure(), applied);
            assert_eq!(ShardState::from_snapshot(&state.to_snapshot()).unwrap(), state);
        }
        varint::put_bytes(&mut bytes, &entry);
        varint::put_bytes(&mut bytes, &state.to_snapshot());
    }
    golden::check("shard/erasure", &bytes);
}

#[test]
fn the_entry_that_raises_leader_epochs_keeps_its_bytes_and_lowers_none() {
    let raise = |base| ShardEntry::RaiseEpochBase { topic: topic(1), epoch_base: LeaderEpoch(base) }.encode();
    let create = |base| {
        let epoch_base = LeaderEpoch(base);
        let create = CreatePartitions { topic: topic(1), partitions: vec![0], epoch_base, log_append_time: false };
        ShardEntry::CreatePartitions(create).encode()
    };
    golden::check("shard/raise_epoch_base", &raise(7));
    assert!(!ShardEntry::min_level(&raise(7)).unwrap().is_first());
    let mut state = ShardState::default();
    for (entry, base) in [(create(2), 2), (create(9), 2), (raise(7), 7), (raise(3), 7)] {
        state.apply(TERM, &entry).unwrap();
        assert_eq!(state.partition(&at(1, 0)).unwrap().epoch_base, LeaderEpoch(base));
    }
}

#[test]
fn commit_results_keep_their_bytes() {
    let rejections = [
        Rejection::UnknownPartition,
        Rejection::StaleProducerEpoch,
        Rejection::OutOfOrderSequence,
        Rejection::DuplicateSequence,
        Rejection::SequenceGap,
        Rejection::ResultForgotten,
        Rejection::InvalidTxnState,
        Rejection::StaleCoordinatorEpoch,
        Rejection::TooManyProducers,
    ];
    let mut results = vec![
        CommitResult::Appended { base_offset: Offset(300), append_time: Some(TIME) },
        CommitResult::Duplicate { base_offset: Offset(300), append_time: Some(TIME) },
        CommitResult::Held,
    ];
    results.extend(rejections.map(CommitResult::Rejected));
    golden::check("shard/verdicts", &rmp_serde::to_vec(&results).unwrap());
    let stored: Vec<CommitResult> = rmp_serde::from_slice(&golden::read("shard/verdicts")).unwrap();
    assert_eq!(stored, results);
}
