use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use milepost_shard::share::{DeliveryRange, SharePartitionState};
use milepost_types::Offset;
use proptest::prelude::*;
use tokio::time::Instant;

use crate::share_partition::partition::{NotAcquired, SharePartition};
use crate::share_partition::wire::{AckBatch, AckType, AcquiredRange};

const LOCK_TIMEOUT: Duration = Duration::from_secs(30);
const DELIVERY_COUNT_MAX: u16 = 3;

fn ack(first: i64, last: i64, ack_type: AckType) -> AckBatch {
    AckBatch { first_offset: Offset(first), last_offset: Offset(last), types: vec![ack_type] }
}

fn acquired(first: i64, last: i64, delivery_count: u16) -> AcquiredRange {
    AcquiredRange { first_offset: Offset(first), last_offset: Offset(last), delivery_count }
}

fn range(first: i64, last: i64, delivery_count: u16, is_terminal: bool) -> DeliveryRange {
    DeliveryRange { first_offset: Offset(first), last_offset: Offset(last), delivery_count, is_terminal }
}

fn acquire(
    partition: &mut SharePartition,
    member_id: &str,
    now: Instant,
    limit: i64,
    records_max: u64,
) -> Vec<AcquiredRange> {
    let available = partition.available_ranges(Offset(limit), records_max, 1000, u16::MAX);
    partition.acquire(&member_id.into(), now + LOCK_TIMEOUT, &available)
}

/// Acknowledges and commits. Returns the committed ranges.
fn acknowledge(
    partition: &mut SharePartition,
    member_id: &str,
    acks: &[AckBatch],
) -> Result<Vec<DeliveryRange>, NotAcquired> {
    let Some(transition) = partition.acknowledge(member_id, acks, DELIVERY_COUNT_MAX, Instant::now())? else {
        return Ok(Vec::new());
    };
    partition.complete_transition(transition.id, true);
    Ok(transition.ranges)
}

#[test]
fn each_record_is_acquired_by_one_member() {
    let mut partition = SharePartition::default();
    let now = Instant::now();
    assert_eq!(acquire(&mut partition, "a", now, 10, 4), [acquired(0, 3, 1)]);
    assert_eq!(acquire(&mut partition, "b", now, 10, 100), [acquired(4, 9, 1)]);
    assert_eq!(acquire(&mut partition, "a", now, 10, 100), []);
    let accept = |first, last| [ack(first, last, AckType::Accept)];
    assert_eq!(acknowledge(&mut partition, "a", &accept(4, 9)), Err(NotAcquired), "acquired by b");
    assert_eq!(acknowledge(&mut partition, "a", &accept(2, 4)), Err(NotAcquired), "all or none");
    assert_eq!(acknowledge(&mut partition, "b", &accept(4, 9)), Ok(vec![range(4, 9, 1, true)]));
    assert_eq!(partition.start_offset(), Offset(0));
    let types = vec![AckType::Accept, AckType::Reject, AckType::Release, AckType::Gap];
    let committed =
        acknowledge(&mut partition, "a", &[AckBatch { first_offset: Offset(0), last_offset: Offset(3), types }]);
    assert_eq!(committed, Ok(vec![range(0, 1, 1, true), range(2, 2, 1, false), range(3, 3, 1, true)]));
    assert_eq!(partition.start_offset(), Offset(2));
    assert_eq!(acquire(&mut partition, "b", now, 12, 100), [acquired(2, 2, 2), acquired(10, 11, 1)]);
    assert_eq!(acknowledge(&mut partition, "a", &accept(0, 1)), Ok(vec![]), "offsets below the start are ignored");
}

#[test]
fn the_gap_of_a_restore_is_passed_in_one_step_and_no_record_is_skipped() {
    const END: i64 = 1 << 30;
    let (mut partition, now) = (SharePartition::default(), Instant::now());
    let gap = [ack(2, END - 1, AckType::OffsetGap)];
    assert_eq!(acknowledge(&mut partition, "a", &gap), Ok(vec![]), "delivery has not reached the gap");
    assert_eq!(acquire(&mut partition, "a", now, END + 1, 5), [acquired(0, 4, 1)]);
    assert_eq!(acquire(&mut partition, "b", now, END + 1, 5), [acquired(5, 9, 1)]);
    assert_eq!(acknowledge(&mut partition, "a", &gap), Ok(vec![range(2, 4, 1, true), range(10, END - 1, 1, true)]));
    assert_eq!(acknowledge(&mut partition, "b", &gap), Ok(vec![range(5, 9, 1, true)]));
    assert_eq!(partition.start_offset(), Offset(0));
    acknowledge(&mut partition, "a", &[ack(0, 1, AckType::Accept)]).unwrap();
    assert_eq!(acquire(&mut partition, "b", now, END + 1, 5), [acquired(END, END, 1)]);
    assert_eq!(acknowledge(&mut partition, "b", &gap), Ok(vec![]));
}

#[test]
fn records_stay_acquired_if_the_acknowledgement_is_not_committed() {
    let mut partition = SharePartition::default();
    let now = Instant::now();
    acquire(&mut partition, "a", now, 4, 4);
    let accept = [ack(0, 3, AckType::Accept)];
    let transition = partition.acknowledge("a", &accept, DELIVERY_COUNT_MAX, Instant::now()).unwrap().unwrap();
    assert_eq!(partition.acknowledge("a", &accept, DELIVERY_COUNT_MAX, Instant::now()), Err(NotAcquired));
    assert_eq!(partition.next_lock_expiry(), None, "locks do not expire during the commit");
    assert!(!partition.is_idle());
    partition.complete_transition(transition.id, false);
    assert_eq!(partition.next_lock_expiry(), Some(now + LOCK_TIMEOUT));
    assert_eq!(acknowledge(&mut partition, "a", &accept), Ok(vec![range(0, 3, 1, true)]));
    assert_eq!(partition.start_offset(), Offset(4));
    assert!(partition.is_idle());
}

#[test]
fn records_with_expired_locks_are_available_until_they_are_archived() {
    let mut partition = SharePartition::default();
    let mut now = Instant::now();
    for count in 1..=DELIVERY_COUNT_MAX {
        assert_eq!(acquire(&mut partition, "a", now, 2, 10), [acquired(0, 1, count)]);
        assert_eq!(partition.release_expired_locks(now, DELIVERY_COUNT_MAX), []);
        now += LOCK_TIMEOUT;
        let is_archived = count == DELIVERY_COUNT_MAX;
        assert_eq!(partition.release_expired_locks(now, DELIVERY_COUNT_MAX), [range(0, 1, count, is_archived)]);
    }
    assert_eq!(acquire(&mut partition, "a", now, 2, 10), []);
    assert_eq!(partition.start_offset(), Offset(2));
}

#[test]
fn a_partition_is_idle_only_after_the_state_of_released_records_is_committed() {
    let mut partition = SharePartition::default();
    let now = Instant::now();
    acquire(&mut partition, "a", now, 2, 2);
    acquire(&mut partition, "b", now, 4, 2);
    assert_eq!(partition.release_member("a", DELIVERY_COUNT_MAX), [range(0, 1, 1, false)]);
    assert_eq!(partition.release_expired_locks(now + LOCK_TIMEOUT, DELIVERY_COUNT_MAX), [range(2, 3, 1, false)]);
    assert_eq!(partition.release_member("b", DELIVERY_COUNT_MAX), [], "needs no commit");
    assert!(!partition.is_idle());
    partition.complete_release();
    assert!(!partition.is_idle());
    partition.complete_release();
    assert!(partition.is_idle());
}

#[test]
fn renewing_a_lock_extends_it_without_a_log_entry() {
    let mut partition = SharePartition::default();
    let mut now = Instant::now();
    acquire(&mut partition, "a", now, 4, 4);
    now += LOCK_TIMEOUT / 2;
    let expires_at = now + LOCK_TIMEOUT;
    let renew = [ack(0, 1, AckType::Renew)];
    assert_eq!(partition.acknowledge("b", &renew, DELIVERY_COUNT_MAX, expires_at), Err(NotAcquired));
    assert_eq!(partition.acknowledge("a", &renew, DELIVERY_COUNT_MAX, expires_at), Ok(None));
    let accept_and_renew = [ack(2, 2, AckType::Accept), ack(3, 3, AckType::Renew)];
    let transition = partition.acknowledge("a", &accept_and_renew, DELIVERY_COUNT_MAX, expires_at).unwrap().unwrap();
    partition.complete_transition(transition.id, true);
    assert_eq!(transition.ranges, [range(2, 2, 1, true)]);
    assert_eq!(partition.next_lock_expiry(), Some(expires_at));
    assert_eq!(partition.release_expired_locks(now + LOCK_TIMEOUT / 2, DELIVERY_COUNT_MAX), []);
    let released = partition.release_expired_locks(expires_at, DELIVERY_COUNT_MAX);
    assert_eq!(released, [range(0, 1, 1, false), range(3, 3, 1, false)]);
}

#[test]
fn records_that_did_not_reach_the_member_do_not_count_as_delivered() {
    let mut partition = SharePartition::default();
    let now = Instant::now();
    acquire(&mut partition, "a", now, 10, 10);
    assert_eq!(acknowledge(&mut partition, "a", &[ack(6, 9, AckType::NotDelivered)]), Ok(vec![]));
    assert_eq!(partition.release_member("a", DELIVERY_COUNT_MAX), [range(0, 5, 1, false)]);
    assert_eq!(acquire(&mut partition, "b", now, 10, 10), [acquired(0, 5, 2), acquired(6, 9, 1)]);
}

#[test]
fn an_unacknowledged_record_limits_how_far_delivery_proceeds() {
    let mut partition = SharePartition::default();
    let expires_at = Instant::now() + LOCK_TIMEOUT;
    assert_eq!(partition.available_ranges(Offset(10_000), 1, 100, DELIVERY_COUNT_MAX), [(Offset(0), Offset(0))]);
    partition.acquire(&"slow".into(), expires_at, &[(Offset(0), Offset(0))]);
    let available = partition.available_ranges(Offset(10_000), 10_000, 100, DELIVERY_COUNT_MAX);
    assert_eq!(available, [(Offset(1), Offset(99))]);
    partition.acquire(&"fast".into(), expires_at, &available);
    acknowledge(&mut partition, "fast", &[ack(1, 99, AckType::Accept)]).unwrap();
    assert_eq!(partition.available_ranges(Offset(10_000), 10_000, 100, DELIVERY_COUNT_MAX), []);
    acknowledge(&mut partition, "slow", &[ack(0, 0, AckType::Accept)]).unwrap();
    assert_eq!(partition.available_ranges(Offset(10_000), 5, 100, DELIVERY_COUNT_MAX), [(Offset(100), Offset(104))]);
}

#[test]
fn records_that_fail_repeatedly_are_delivered_in_ever_smaller_parts() {
    const COUNT_MAX: u16 = 5;
    let mut partition = SharePartition::default();
    let mut acquire_and_fail = |limit| {
        let available = partition.available_ranges(Offset(limit), 100, 1000, COUNT_MAX);
        let acquired = partition.acquire(&"a".into(), Instant::now() + LOCK_TIMEOUT, &available);
        partition.release_member("a", COUNT_MAX);
        acquired
    };
    // The same deliveries as those of Kafka 4.4.
    for (count, limit) in [(1, 8), (2, 8)] {
        assert_eq!(acquire_and_fail(limit), [acquired(0, 7, count)]);
    }
    assert_eq!(acquire_and_fail(10), [acquired(0, 7, 3), acquired(8, 9, 1)]);
    assert_eq!(acquire_and_fail(10), [acquired(0, 3, 4)], "half of the initial delivery");
    for offset in 0..4 {
        assert_eq!(acquire_and_fail(10), [acquired(offset, offset, COUNT_MAX)], "one by one");
    }
    assert_eq!(acquire_and_fail(10), [acquired(4, 7, 4)]);
    for offset in 4..8 {
        assert_eq!(acquire_and_fail(10), [acquired(offset, offset, COUNT_MAX)], "one by one");
    }
    assert_eq!(acquire_and_fail(12), [acquired(8, 9, 2), acquired(10, 11, 1)], "other records are not affected");
}

#[test]
fn suspect_records_are_delivered_separately() {
    let ranges = vec![range(0, 1, 1, false), range(2, 9, 6, false)];
    let mut partition = SharePartition::load(&SharePartitionState { state_epoch: 1, start_offset: Offset(0), ranges });
    assert_eq!(partition.available_ranges(Offset(20), 100, 1000, 10), [(Offset(0), Offset(1))]);
    let records = partition.acquire(&"a".into(), Instant::now() + LOCK_TIMEOUT, &[(Offset(0), Offset(1))]);
    assert_eq!(records, [acquired(0, 1, 2)]);
    assert_eq!(partition.available_ranges(Offset(20), 100, 1000, 10), [(Offset(2), Offset(3))], "a quarter");
    assert_eq!(
        partition.available_ranges(Offset(20), 1, 1000, 10),
        [(Offset(2), Offset(2))],
        "fewer if fewer are requested"
    );
}

#[test]
fn a_new_leader_redelivers_acquired_records_but_no_terminal_ones() {
    let ranges = vec![range(12, 14, 2, false), range(20, 24, 1, true)];
    let mut partition = SharePartition::load(&SharePartitionState { state_epoch: 3, start_offset: Offset(10), ranges });
    let records = acquire(&mut partition, "a", Instant::now(), 30, 100);
    assert_eq!(records, [acquired(10, 11, 1), acquired(12, 14, 3), acquired(15, 19, 1), acquired(25, 29, 1)]);
}

#[test]
fn records_below_the_log_start_are_dropped_even_if_they_are_acquired() {
    let mut partition = SharePartition::default();
    let now = Instant::now();
    acquire(&mut partition, "a", now, 10, 10);
    let release = [ack(3, 6, AckType::Release)];
    let transition = partition.acknowledge("a", &release, DELIVERY_COUNT_MAX, Instant::now()).unwrap().unwrap();
    partition.update_log_start(Offset(5));
    partition.complete_transition(transition.id, true);
    assert_eq!(acquire(&mut partition, "b", now, 10, 10), [acquired(5, 6, 2)]);
    let accept = [ack(0, 4, AckType::Accept), ack(7, 9, AckType::Accept)];
    assert_eq!(acknowledge(&mut partition, "a", &accept).unwrap().len(), 1);
    partition.update_log_start(Offset(40));
    assert_eq!(acquire(&mut partition, "b", now, 41, 10), [acquired(40, 40, 1)]);
}

#[derive(Debug, Clone)]
enum DeliveryStep {
    Acquire {
        member: u8,
        records_max: u64,
    },
    Acknowledge {
        member: u8,
        first: i64,
        /// Offset of the last record relative to the first.
        last_delta: i64,
        ack_type: AckType,
        is_committed: bool,
    },
    AdvanceSeconds(u64),
    Leave(u8),
    UpdateLogStart(Offset),
    /// A new leader loads the committed state.
    ChangeLeader,
}

fn offsets(first: Offset, last: Offset) -> impl Iterator<Item = Offset> {
    (first.0..=last.0).map(Offset)
}

fn step() -> impl Strategy<Value = DeliveryStep> {
    let ack_type = prop::sample::select(vec![
        AckType::Accept,
        AckType::Release,
        AckType::Reject,
        AckType::Gap,
        AckType::NotDelivered,
        AckType::Renew,
    ]);
    prop_oneof![
        4 => (0u8..3, 1u64..20).prop_map(|(member, records_max)| DeliveryStep::Acquire { member, records_max }),
        4 => (0u8..3, 0i64..100, 0i64..10, ack_type, prop::bool::weighted(0.9))
            .prop_map(|(member, first, last_delta, ack_type, is_committed)| {
                DeliveryStep::Acknowledge { member, first, last_delta, ack_type, is_committed }
            }),
        1 => (1u64..40).prop_map(DeliveryStep::AdvanceSeconds),
        1 => (0u8..3).prop_map(DeliveryStep::Leave),
        1 => (0i64..30).prop_map(|offset| DeliveryStep::UpdateLogStart(Offset(offset))),
        1 => Just(DeliveryStep::ChangeLeader),
    ]
}

/// The expected state of each record.
#[derive(Default)]
struct Model {
    owners: BTreeMap<Offset, u8>,
    terminal: BTreeSet<Offset>,
    delivery_counts: BTreeMap<Offset, u16>,
    /// The committed state, one range for each record.
    committed: SharePartitionState,
}

impl Model {
    fn commit(&mut self, start_offset: Offset, ranges: &[DeliveryRange]) {
        let known = self.committed.ranges.iter().map(|range| (range.first_offset, *range));
        let mut all: BTreeMap<Offset, DeliveryRange> = known.collect();
        for range in ranges {
            for offset in offsets(range.first_offset, range.last_offset) {
                all.insert(offset, DeliveryRange { first_offset: offset, last_offset: offset, ..*range });
                self.owners.remove(&offset);
                if range.is_terminal {
                    self.terminal.insert(offset);
                }
            }
        }
        all.retain(|offset, _| *offset >= start_offset);
        self.committed = SharePartitionState { state_epoch: 1, start_offset, ranges: all.into_values().collect() };
    }

    fn committed_count(&self, offset: Offset) -> u16 {
        let range = self.committed.ranges.iter().find(|range| range.first_offset == offset);
        range.map_or(0, |range| range.delivery_count)
    }
}

proptest! {
    /// No record has two owners. Records below the start offset are terminal. A leader delivers no record more often
    /// than allowed. Committed terminal records are never delivered again, also after a leader change.
    #[test]
    fn records_are_delivered_as_promised(steps in prop::collection::vec(step(), 1..120)) {
        const LIMIT: Offset = Offset(60);
        const WINDOW_MAX: u64 = 25;
        let mut now = Instant::now();
        let mut partition = SharePartition::default();
        let mut model = Model::default();
        let mut log_start = Offset(0);
        for step in steps {
            match step {
                DeliveryStep::Acquire { member, records_max } => {
                    let available = partition.available_ranges(LIMIT, records_max, WINDOW_MAX, DELIVERY_COUNT_MAX);
                    let total: i64 = available.iter().map(|(first, last)| *last - *first + 1).sum();
                    prop_assert!(total as u64 <= records_max);
                    for range in partition.acquire(&member.to_string().into(), now + LOCK_TIMEOUT, &available) {
                        for offset in offsets(range.first_offset, range.last_offset) {
                            prop_assert!(model.owners.insert(offset, member).is_none(), "{offset} has two owners");
                            prop_assert!(!model.terminal.contains(&offset), "{offset} is terminal");
                            prop_assert!(offset >= partition.start_offset() && offset < LIMIT);
                            let count = model.delivery_counts.entry(offset).or_default();
                            *count += 1;
                            prop_assert_eq!(*count, range.delivery_count);
                            prop_assert!(range.delivery_count <= DELIVERY_COUNT_MAX);
                        }
                    }
                }
                DeliveryStep::Acknowledge { member, first, last_delta, ack_type, is_committed } => {
                    let acks = [ack(first, first + last_delta, ack_type)];
                    let from = Offset(first).max(partition.start_offset());
                    let last = Offset(first + last_delta);
                    let is_owner = offsets(from, last).all(|offset| model.owners.get(&offset) == Some(&member));
                    let result =
                        partition.acknowledge(&member.to_string(), &acks, DELIVERY_COUNT_MAX, now + LOCK_TIMEOUT);
                    prop_assert_eq!(result.is_ok(), is_owner);
                    let Ok(transition) = result else { continue };
                    if ack_type == AckType::NotDelivered {
                        for offset in offsets(from, last) {
                            model.owners.remove(&offset);
                            *model.delivery_counts.get_mut(&offset).unwrap() -= 1;
                        }
                    }
                    if let Some(transition) = transition {
                        partition.complete_transition(transition.id, is_committed);
                        if is_committed {
                            model.commit(partition.start_offset(), &transition.ranges);
                        }
                    }
                }
                DeliveryStep::AdvanceSeconds(seconds) => {
                    now += Duration::from_secs(seconds);
                    let released = partition.release_expired_locks(now, DELIVERY_COUNT_MAX);
                    model.commit(partition.start_offset(), &released);
                }
                DeliveryStep::Leave(member) => {
                    let released = partition.release_member(&member.to_string(), DELIVERY_COUNT_MAX);
                    model.commit(partition.start_offset(), &released);
                    prop_assert!(model.owners.values().all(|owner| *owner != member));
                }
                DeliveryStep::UpdateLogStart(offset) => {
                    log_start = log_start.max(offset);
                    partition.update_log_start(offset);
                    model.owners.retain(|owned, _| *owned >= offset);
                }
                DeliveryStep::ChangeLeader => {
                    partition = SharePartition::load(&model.committed);
                    partition.update_log_start(log_start);
                    model.owners.clear();
                    let counts = model.delivery_counts.keys().map(|offset| (*offset, model.committed_count(*offset)));
                    model.delivery_counts = counts.collect();
                }
            }
            for offset in (0..partition.start_offset().0).map(Offset) {
                prop_assert!(model.terminal.contains(&offset) || offset < log_start);
            }
        }
    }
}
