use crate::transaction::{SearchResult, TransactionChange, TransactionEntry, TransactionMetadata, TransactionState};
use crate::{CreatePartitions, EntryOutcome, ShardEntry, ShardState};
use milepost_types::{Partition, Producer, ShardId, Slot, TopicId};

const TERM: u64 = 3;

fn at(topic: u8, index: i32) -> Partition {
    Partition { topic: TopicId::from_bytes([topic; 16]), index }
}

/// A shard with one partition of `__transaction_state`, which has slot 0.
fn shard() -> ShardState {
    let mut state = ShardState::default();
    let create = CreatePartitions { partitions: vec![7], ..CreatePartitions::default() };
    state.apply(TERM, &ShardEntry::CreatePartitions(create).encode()).unwrap();
    state
}

fn entry(term: u64, clock_ms: u64, revision: u64, change: TransactionChange) -> ShardEntry {
    ShardEntry::Transaction(TransactionEntry {
        slot: Slot(0),
        term,
        clock_ms,
        transactional_id: "t".into(),
        revision,
        change,
    })
}

fn init(id: i64, epoch: i16) -> TransactionChange {
    TransactionChange::Init { producer: Producer { id, epoch }, last_epoch: -1, timeout_ms: 60_000 }
}

fn add(index: i32) -> TransactionChange {
    TransactionChange::AddPartitions { partitions: vec![(at(1, index), ShardId(4))], started_at: 1_700_000_000_000 }
}

fn prepare(commit: bool, epoch: i16) -> TransactionChange {
    TransactionChange::Prepare {
        commit,
        epoch,
        last_epoch: epoch - 1,
        next_producer_id: None,
        prepared_at: 1_700_000_000_001,
    }
}

fn apply(state: &mut ShardState, entry: ShardEntry) -> Option<EntryOutcome> {
    state.apply(TERM, &entry.encode()).unwrap().outcome
}

/// The state after these changes, applied in order.
fn after(changes: impl IntoIterator<Item = TransactionChange>) -> ShardState {
    let mut state = shard();
    for (revision, change) in changes.into_iter().enumerate() {
        assert_eq!(apply(&mut state, entry(TERM, 10 * (revision as u64 + 1), revision as u64, change)), None);
    }
    state
}

fn metadata_of_id(state: &ShardState) -> Option<TransactionMetadata> {
    state.transactions().get(Slot(0), "t").map(|metadata| TransactionMetadata::clone(metadata))
}

#[test]
fn entries_decode_to_the_encoded_value() {
    let next = TransactionChange::Prepare {
        commit: true,
        epoch: i16::MAX,
        last_epoch: i16::MAX - 1,
        next_producer_id: Some(9),
        prepared_at: 5,
    };
    let many = TransactionChange::AddPartitions {
        partitions: vec![(at(1, 0), ShardId(1)), (at(1, 5), ShardId(300)), (at(2, 0), ShardId(1))],
        started_at: 7,
    };
    let none = TransactionChange::AddPartitions { partitions: Vec::new(), started_at: -1 };
    for change in [
        init(1 << 40, 4),
        add(3),
        many,
        none,
        prepare(false, 3),
        next,
        TransactionChange::Complete,
        TransactionChange::Remove,
    ] {
        let entry = entry(9, 12, 6, change);
        let bytes = entry.encode();
        assert_eq!(ShardEntry::decode(&bytes), Ok(entry));
        for cut in 0..bytes.len() {
            assert!(ShardEntry::decode(&bytes[..cut]).is_err(), "cut at {cut}");
        }
    }
}

#[test]
fn a_transaction_of_one_partition_takes_less_than_120_bytes() {
    let clock_ms = 1 << 32;
    let all = [add(3), prepare(true, 900), TransactionChange::Complete];
    let bytes: usize = all.into_iter().map(|change| entry(5, clock_ms, 1 << 20, change).encode().len()).sum();
    assert!(bytes < 120, "{bytes}");
}

#[test]
fn each_transaction_gets_the_next_number() {
    let state = after([init(5, 0), add(0), add(1), prepare(true, 1), TransactionChange::Complete, add(0)]);
    let metadata = metadata_of_id(&state).unwrap();
    assert_eq!(
        (metadata.txn_no, metadata.state, metadata.revision, metadata.started_ms),
        (2, TransactionState::Ongoing, 6, 60)
    );
    assert_eq!(metadata.partitions.into_iter().collect::<Vec<_>>(), [(at(1, 0), ShardId(4))]);
    let prepared = metadata_of_id(&after([init(5, 0), add(0), add(1), prepare(true, 1)])).unwrap();
    assert_eq!(
        (prepared.state, prepared.partitions.len(), prepared.started_ms),
        (TransactionState::PrepareCommit, 2, 20)
    );
    assert_eq!((prepared.epoch, prepared.last_epoch), (1, 0));
}

#[test]
fn an_empty_transaction_gets_a_number() {
    let metadata = metadata_of_id(&after([init(5, 0), prepare(false, 1), TransactionChange::Complete])).unwrap();
    assert_eq!((metadata.txn_no, metadata.state), (1, TransactionState::CompleteAbort));
}

#[test]
fn the_next_producer_id_is_used_after_the_transaction_is_complete() {
    let epoch = i16::MAX;
    let last_epoch = epoch - 1;
    let last =
        TransactionChange::Prepare { commit: true, epoch, last_epoch, next_producer_id: Some(6), prepared_at: 0 };
    let prepared = metadata_of_id(&after([init(5, last_epoch), add(0), last.clone()])).unwrap();
    assert_eq!(prepared.producer(), Producer { id: 5, epoch });
    let complete =
        metadata_of_id(&after([init(5, last_epoch), add(0), last.clone(), TransactionChange::Complete])).unwrap();
    assert_eq!(complete.producer(), Producer { id: 6, epoch: 0 });
    assert_eq!((complete.previous_producer_id, complete.last_epoch, complete.next_producer_id), (5, last_epoch, None));
    let next =
        metadata_of_id(&after([init(5, last_epoch), add(0), last, TransactionChange::Complete, add(0)])).unwrap();
    assert_eq!((next.previous_producer_id, next.txn_no), (6, 2));
}

#[test]
fn an_entry_for_another_revision_term_or_slot_has_no_effect() {
    let mut state = after([init(5, 0), add(0)]);
    let before = metadata_of_id(&state);
    for revision in [0, 1, 3] {
        let late = entry(TERM, 1, revision, prepare(true, 1));
        assert_eq!(apply(&mut state, late), Some(EntryOutcome::Fenced));
    }
    for term in [TERM - 1, TERM + 1] {
        assert_eq!(apply(&mut state, entry(term, 1, 2, prepare(true, 1))), Some(EntryOutcome::Fenced));
    }
    let ShardEntry::Transaction(other_slot) = entry(TERM, 1, 2, TransactionChange::Remove) else { unreachable!() };
    assert_eq!(
        apply(&mut state, ShardEntry::Transaction(TransactionEntry { slot: Slot(1), ..other_slot })),
        Some(EntryOutcome::Fenced)
    );
    assert_eq!(metadata_of_id(&state), before);
}

#[test]
fn an_id_is_created_by_init_and_deleted_by_remove() {
    let mut state = shard();
    assert_eq!(apply(&mut state, entry(TERM, 1, 0, add(0))), Some(EntryOutcome::Fenced));
    assert_eq!(apply(&mut state, entry(TERM, 1, 0, TransactionChange::Remove)), Some(EntryOutcome::Fenced));
    let mut state = after([init(5, 0), TransactionChange::Remove]);
    assert!(state.transactions().is_empty());
    assert_eq!(apply(&mut state, entry(TERM, 90, 0, init(6, 0))), None);
    assert_eq!(metadata_of_id(&state).unwrap().producer_id, 6);
    state.apply(TERM, &ShardEntry::DeleteTopic { topic: TopicId::ZERO }.encode()).unwrap();
    assert!(state.transactions().is_empty());
}

#[test]
fn transactional_ids_are_in_snapshots_and_digests() {
    let state = after([init(5, 0), add(0)]);
    let restored = ShardState::from_snapshot(&state.to_snapshot()).unwrap();
    assert_eq!(restored, state);
    assert_ne!(state.digest(), after([init(5, 0), add(1)]).digest());
}

#[test]
fn many_ids_are_removed_by_one_entry() {
    let mut state = shard();
    let change = |id: usize, revision, change| TransactionEntry {
        slot: Slot(0),
        term: TERM,
        clock_ms: 5,
        transactional_id: id.to_string(),
        revision,
        change,
    };
    for id in 0..5 {
        assert_eq!(apply(&mut state, ShardEntry::Transaction(change(id, 0, init(5, 0)))), None);
    }
    assert_eq!(apply(&mut state, ShardEntry::Transaction(change(3, 1, init(5, 1)))), None);
    let mut removals: Vec<TransactionEntry> = (0..4).map(|id| change(id, 1, TransactionChange::Remove)).collect();
    let batch = ShardEntry::Transactions(removals.clone());
    let bytes = batch.encode();
    assert_eq!(ShardEntry::decode(&bytes), Ok(batch.clone()));
    assert!((0..bytes.len()).all(|cut| ShardEntry::decode(&bytes[..cut]).is_err()));
    removals[2].term = TERM - 1;
    assert_eq!(apply(&mut state, ShardEntry::Transactions(removals)), Some(EntryOutcome::Fenced));
    assert_eq!(apply(&mut state, batch), None);
    let SearchResult { found, last } = state.transactions().search(None, 9, |_| true);
    assert_eq!(found.iter().map(|(_, id, _)| id.as_str()).collect::<Vec<_>>(), ["3", "4"], "3 was used again");
    assert_eq!(last, Some((Slot(0), "4".into())));
    let none = state.transactions().search(Some((Slot(0), "2")), 1, |metadata| metadata.epoch == 7);
    assert_eq!((none.found.len(), none.last), (0, Some((Slot(0), "3".into()))));
    assert_eq!(state.transactions().search(Some((Slot(0), "4")), 9, |_| true).last, None);
}
