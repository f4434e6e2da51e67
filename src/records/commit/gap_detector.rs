use std::collections::HashMap;
use std::sync::Mutex;
use std::time::Duration;

use milepost_base::simulated;
use milepost_shard::Slot;
use milepost_types::ShardId;
use tokio::time::Instant;

/// The longest time that a broker tries to upload and commit an object. A missing batch that has not arrived by then
/// only arrives if its producer sends it again.
pub const PREDECESSOR_WAIT_MAX: Duration = Duration::from_secs(60);

/// Longer than the pause of clients between two retries. If a producer pauses for longer, its wait starts again.
const RETRY_INTERVAL_MAX: Duration = Duration::from_secs(10);

/// Waits in memory. Further ones start with a later retry of their producer, when others have ended.
const WAITS_MAX: usize = 65_536;

/// Decides whether the gap before a producer's held batches is final.
///
/// A batch is held if earlier sequences are missing. They may be late because they were sent to another broker. Or they
/// will never arrive: the producer continues its sequences in a recreated topic, or a batch was rejected permanently.
/// To decide this, the leader makes all brokers drain the produce requests that they have in flight. If the missing
/// batch is not among them, the gap is final. A decision that is too early is fatal for librdkafka, because its late
/// batches are then rejected as out of order. Only the leader has this state. After a failover the waits start again.
///
/// A drain can take long, and it occupies one of the request slots between two brokers, which heartbeats and votes also
/// need. So all waits share one drain round at a time. A wait that begins during a round needs the next one.
#[derive(Default)]
pub(super) struct GapDetector(Mutex<GapDetectorState>);

#[derive(Default)]
struct GapDetectorState {
    waits: HashMap<PartitionProducer, GapWait>,
    /// Number of started rounds. The last of them is running if `is_draining`.
    rounds: u64,
    is_draining: bool,
    /// The last round in which all brokers have drained their requests.
    completed_round: u64,
    /// The last round that a wait needs.
    required_round: u64,
    /// When abandoned waits were last removed.
    swept_at: Option<Instant>,
}

impl GapDetectorState {
    /// Returns whether another wait fits. Active waits are never displaced, or none might last until its round ends.
    fn make_room(&mut self, now: Instant) -> bool {
        let waits_max = simulated::limit("gap_waits", WAITS_MAX, 2..=8);
        if self.waits.len() >= waits_max && self.swept_at.is_none_or(|at| now - at >= RETRY_INTERVAL_MAX) {
            self.swept_at = Some(now);
            self.waits.retain(|_, wait| now - wait.last_retry <= RETRY_INTERVAL_MAX);
        }
        self.waits.len() < waits_max
    }
}

/// A producer id in a partition.
type PartitionProducer = (ShardId, Slot, i64);

struct GapWait {
    started_at: Instant,
    last_retry: Instant,
    /// The missing (producer epoch, sequence). If it changes, there is another gap and the wait starts again.
    expected: Option<(i16, i32)>,
    /// The first round that started after the wait.
    required_round: u64,
}

impl GapDetector {
    /// Returns whether the gap before the producer's held batches is final. Called each time that batches were held for
    /// too long.
    ///
    /// `expected` is the missing sequence, or `None` if the partition has no state of the producer. In this case the
    /// gap is also final after [`PREDECESSOR_WAIT_MAX`], even if a broker does not respond.
    pub fn is_gap_final(&self, producer: PartitionProducer, expected: Option<(i16, i32)>, now: Instant) -> bool {
        let mut state = self.0.lock().expect("no holder panics");
        let state = &mut *state;
        if !state.waits.contains_key(&producer) && !state.make_room(now) {
            return false;
        }
        let is_same_gap =
            |wait: &&mut GapWait| wait.expected == expected && now - wait.last_retry <= RETRY_INTERVAL_MAX;
        let Some(wait) = state.waits.get_mut(&producer).filter(is_same_gap) else {
            let required_round = state.rounds + 1;
            state.required_round = required_round;
            state.waits.insert(producer, GapWait { started_at: now, last_retry: now, expected, required_round });
            return false;
        };
        wait.last_retry = now;
        let is_expired = expected.is_none() && now - wait.started_at >= PREDECESSOR_WAIT_MAX;
        let is_final = state.completed_round >= wait.required_round || is_expired;
        if is_final {
            state.waits.remove(&producer);
        }
        is_final
    }

    /// Starts a drain round if a wait needs it and none is running. Returns whether it was started.
    pub fn start_drain_round(&self) -> bool {
        let mut state = self.0.lock().expect("no holder panics");
        if state.is_draining || state.required_round <= state.completed_round {
            return false;
        }
        state.rounds += 1;
        state.is_draining = true;
        true
    }

    /// `is_complete` is false if a broker could not be reached.
    pub fn finish_drain_round(&self, is_complete: bool) {
        let mut state = self.0.lock().expect("no holder panics");
        state.is_draining = false;
        if is_complete {
            state.completed_round = state.rounds;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PRODUCER: PartitionProducer = (ShardId(1), Slot(0), 7);
    const OTHER_PRODUCER: PartitionProducer = (ShardId(1), Slot(1), 7);

    #[test]
    fn a_gap_is_final_after_a_complete_drain_round() {
        let detector = GapDetector::default();
        let start = Instant::now();
        let is_final = |seconds| detector.is_gap_final(PRODUCER, None, start + Duration::from_secs(seconds));
        assert!(!detector.start_drain_round(), "there are no waits");
        assert!(!is_final(0));
        assert!(detector.start_drain_round());
        assert!(!is_final(1));
        // A broker could not be reached, so there is another round.
        detector.finish_drain_round(false);
        assert!(!is_final(2));
        assert!(detector.start_drain_round());
        detector.finish_drain_round(true);
        assert!(is_final(3));
        // The wait was removed, and the next call starts a new one.
        assert!(!is_final(4));
        assert!(detector.start_drain_round());
        detector.finish_drain_round(true);
        // After a long pause, perhaps of a client that gave up, the wait starts again.
        assert!(!is_final(15));
        assert!(detector.start_drain_round());
        detector.finish_drain_round(true);
        assert!(is_final(16));
        assert!(!detector.start_drain_round());
    }

    #[test]
    fn one_drain_round_runs_at_a_time_and_does_not_count_for_later_waits() {
        let detector = GapDetector::default();
        let start = Instant::now();
        let is_final = |producer, seconds| detector.is_gap_final(producer, None, start + Duration::from_secs(seconds));
        assert!(!is_final(PRODUCER, 0));
        assert!(detector.start_drain_round());
        let others = |seconds| (0..1000).filter(|id| is_final((ShardId(2), Slot(0), *id), seconds)).count();
        assert_eq!((others(1), detector.start_drain_round()), (0, false));
        detector.finish_drain_round(true);
        assert!(is_final(PRODUCER, 2));
        let started = (others(2), detector.start_drain_round(), detector.start_drain_round());
        assert_eq!(started, (0, true, false), "one round for all of them");
        detector.finish_drain_round(true);
        assert_eq!((others(3), detector.start_drain_round()), (1000, false));
    }

    #[test]
    fn the_gap_of_an_unknown_producer_is_final_after_the_maximum_wait_without_a_drain_round() {
        let detector = GapDetector::default();
        let start = Instant::now();
        let is_final = |producer, seconds| detector.is_gap_final(producer, None, start + Duration::from_secs(seconds));
        assert!((0..60).all(|seconds| !is_final(PRODUCER, seconds)));
        assert!(!is_final(OTHER_PRODUCER, 60));
        assert!(is_final(PRODUCER, 60) && !is_final(PRODUCER, 61));
        assert!((72..132).all(|seconds| !is_final(PRODUCER, seconds)));
        assert!(is_final(PRODUCER, 132));
    }

    #[test]
    fn the_gap_of_a_known_producer_is_final_only_after_a_drain_round() {
        let detector = GapDetector::default();
        let start = Instant::now();
        let is_final = |sequence, seconds| {
            detector.is_gap_final(PRODUCER, Some((0, sequence)), start + Duration::from_secs(seconds))
        };
        assert!((0..100).all(|seconds| !is_final(5, seconds)));
        assert!(detector.start_drain_round());
        // The missing batch has arrived and another one is missing. The running round does not count for it.
        assert!(!is_final(9, 100));
        detector.finish_drain_round(true);
        assert!(!is_final(9, 101));
        assert!(detector.start_drain_round());
        detector.finish_drain_round(true);
        assert!(is_final(9, 102));
    }

    #[test]
    fn all_gaps_become_final_although_there_are_too_many_waits() {
        let detector = GapDetector::default();
        let now = Instant::now();
        let mut waiting: Vec<i64> = (0..WAITS_MAX as i64 + 100).collect();
        for _retry in 0..3 {
            waiting.retain(|id| !detector.is_gap_final((ShardId(1), Slot(0), *id), None, now));
            assert!(detector.0.lock().unwrap().waits.len() <= WAITS_MAX);
            detector.start_drain_round();
            detector.finish_drain_round(true);
        }
        assert_eq!(waiting.len(), 0);
    }

    #[test]
    fn abandoned_waits_make_room_for_new_ones() {
        let detector = GapDetector::default();
        let start = Instant::now();
        assert!((0..=WAITS_MAX as i64).all(|id| !detector.is_gap_final((ShardId(2), Slot(0), id), None, start)));
        let later = start + 2 * RETRY_INTERVAL_MAX;
        assert!(!detector.is_gap_final(PRODUCER, None, later) && detector.start_drain_round());
        detector.finish_drain_round(true);
        assert!(detector.is_gap_final(PRODUCER, None, later));
    }
}
