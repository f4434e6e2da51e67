//! Advancing the log start offset of a partition, which deletes the records below it (Kafka: DeleteRecords).

use crate::partition::PartitionState;
use milepost_types::Offset;

impl PartitionState {
    /// Returns false, and changes nothing, if `start` is not after the current log start offset or is past the high
    /// watermark. Does not remove pointers.
    pub(super) fn advance_log_start(&mut self, start: Offset) -> bool {
        if start <= self.log_start_offset || start > self.high_watermark {
            return false;
        }
        self.log_start_offset = start;
        self.transactions.drop_below(start);
        // The epoch of the first record now begins at the log start (Kafka: `LeaderEpochFileCache.truncateFromStart`).
        let started = self.leader_epochs.partition_point(|(_, first)| *first <= start);
        if let Some(current) = started.checked_sub(1) {
            self.leader_epochs.drain(..current);
            self.leader_epochs[0].1 = start;
        }
        true
    }
}

#[cfg(test)]
mod tests {
    use crate::{
        ApplyEffect, BatchMetadata, BrokerFence, CommitResult, CreatePartitions, EntryOutcome, ObjectAppend,
        PartitionBatches, ShardEntry, ShardState, invariants,
    };
    use milepost_types::{BrokerEpoch, BrokerId, LeaderEpoch, ObjectId, Offset, Slot};

    /// Three objects of four records each, in terms 1, 1 and 3. Their pointers are [0, 3], [4, 7] and [8, 11].
    fn state_with_pointers() -> ShardState {
        let mut state = ShardState::default();
        let create = CreatePartitions { partitions: vec![0], ..CreatePartitions::default() };
        state.apply(1, &ShardEntry::CreatePartitions(create).encode()).unwrap();
        for (sequence, term) in [(1, 1), (2, 1), (3, 3)] {
            let object = ObjectId { epoch: BrokerEpoch(1), sequence, ..ObjectId::default() };
            let batch = BatchMetadata { len: 100, offset_count: 4, max_timestamp: sequence as i64, sequence: None };
            let parts = vec![PartitionBatches { slot: Slot(0), start: 0, batches: vec![batch] }];
            let append = ObjectAppend { object, previous_sequence: sequence - 1, parts };
            state.apply(term, &ShardEntry::Append { append_time: 0, append }.encode()).unwrap();
        }
        state
    }

    fn advance(state: &mut ShardState, log_start: i64) -> ApplyEffect {
        let entry = ShardEntry::AdvanceLogStart { log_start_offsets: vec![(Slot(0), Offset(log_start))] };
        let effect = state.apply(3, &entry.encode()).unwrap();
        assert!(invariants::hold(state));
        effect
    }

    /// (log start offset, base offsets of the pointers, stored bytes, leader epochs)
    fn summary(state: &ShardState) -> (i64, Vec<i64>, u64, Vec<(i32, i64)>) {
        let p = state.partition_in_slot(Slot(0)).unwrap();
        (
            p.log_start_offset.0,
            p.pointers.iter().map(|p| p.base_offset.0).collect(),
            p.pointers.stored_bytes(),
            p.leader_epochs.iter().map(|(epoch, start)| (epoch.0, start.0)).collect(),
        )
    }

    /// Settles the objects of `state_with_pointers` below `sequence`.
    fn settle(state: &mut ShardState, sequence: u64) {
        let fence = BrokerFence { broker: BrokerId(0), epoch: BrokerEpoch(1), sequence };
        state.apply(3, &ShardEntry::FenceBrokers(vec![fence]).encode()).unwrap();
        assert!(invariants::hold(state));
    }

    #[test]
    fn keeps_a_pointer_while_one_of_its_records_remains() {
        let mut state = state_with_pointers();
        settle(&mut state, 4);
        assert_eq!(advance(&mut state, 3).changed_slots, [Slot(0)]);
        assert_eq!(summary(&state), (3, vec![0, 4, 8], 300, vec![(1, 3), (3, 8)]));
        advance(&mut state, 4);
        assert_eq!(summary(&state), (4, vec![4, 8], 200, vec![(1, 4), (3, 8)]));
        advance(&mut state, 8);
        assert_eq!(summary(&state), (8, vec![8], 100, vec![(3, 8)]));
        advance(&mut state, 12);
        assert_eq!(summary(&state), (12, vec![], 0, vec![(3, 12)]));
    }

    #[test]
    fn keeps_the_pointers_of_an_object_until_it_is_settled() {
        let mut state = state_with_pointers();
        advance(&mut state, 12);
        assert_eq!(summary(&state).1, [0, 4, 8]);
        let restored = ShardState::from_snapshot(&state.to_snapshot()).unwrap();
        for mut state in [state, restored] {
            settle(&mut state, 3);
            assert_eq!(summary(&state).1, [8]);
            settle(&mut state, 4);
            assert_eq!(summary(&state), (12, vec![], 0, vec![(3, 12)]));
        }
    }

    /// Otherwise a broker that missed the response would get another result, and its client would append the records
    /// a second time.
    #[test]
    fn a_repeated_commit_after_deleted_records_gets_its_first_result() {
        let mut state = state_with_pointers();
        let commit = |state: &mut ShardState| {
            let object = ObjectId { epoch: BrokerEpoch(1), sequence: 3, ..ObjectId::default() };
            let batch = BatchMetadata { len: 100, offset_count: 4, max_timestamp: 3, sequence: None };
            let parts = vec![PartitionBatches { slot: Slot(0), start: 0, batches: vec![batch] }];
            let append = ObjectAppend { object, previous_sequence: 2, parts };
            state.apply(3, &ShardEntry::Append { append_time: 0, append }.encode()).unwrap().outcome
        };
        let first_result = commit(&mut state);
        advance(&mut state, 12);
        assert_eq!(commit(&mut state), first_result);
        let appended = CommitResult::Appended { base_offset: Offset(8), append_time: None };
        assert_eq!(first_result, Some(EntryOutcome::Applied(vec![appended])));
    }

    #[test]
    fn log_start_never_decreases_and_never_passes_the_high_watermark() {
        let mut state = state_with_pointers();
        advance(&mut state, 6);
        let before = state.clone();
        for start in [6, 5, 0, -1, 13, i64::MIN, i64::MAX] {
            assert!(advance(&mut state, start).changed_slots.is_empty());
            assert_eq!(state, before);
        }
        let unknown = ShardEntry::AdvanceLogStart { log_start_offsets: vec![(Slot(7), Offset(1))] };
        assert_eq!(state.apply(3, &unknown.encode()).unwrap(), ApplyEffect::default());
    }

    #[test]
    fn an_epoch_without_remaining_records_ends_at_the_log_start() {
        let mut state = state_with_pointers();
        advance(&mut state, 10);
        let p = state.partition_in_slot(Slot(0)).unwrap();
        assert_eq!(p.end_offset_for_epoch(LeaderEpoch(1), LeaderEpoch(5)), Some((LeaderEpoch(1), Offset(10))));
        assert_eq!(p.end_offset_for_epoch(LeaderEpoch(3), LeaderEpoch(5)), Some((LeaderEpoch(3), Offset(12))));
    }

    #[test]
    fn a_restored_snapshot_has_the_same_log_start_and_stored_bytes() {
        let mut state = state_with_pointers();
        advance(&mut state, 5);
        let restored = ShardState::from_snapshot(&state.to_snapshot()).unwrap();
        assert_eq!(summary(&restored), summary(&state));
        assert_eq!(restored.digest(), state.digest());
    }
}
