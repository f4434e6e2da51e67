//! Notices about background work that fails or is late, with the limits of its alerts.
//!
//! None is a warning: this work does not decide whether a broker may stop, and scripts of rolling restarts wait until
//! `milepost health` has no warning.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use milepost_cluster::metadata::Cluster;
use milepost_records::lifecycle::LifecycleMetrics;
use prometheus_client::metrics::gauge::Gauge;
use tokio::time::Instant;

use crate::console::MetricSources;
use crate::console::pointer_ages::PointerAges;
use crate::console::screens::Severity;
use crate::console::self_check::{BROKERS, Finding};

const SAMPLE_INTERVAL: Duration = Duration::from_secs(30);
const CLEANING_FAILURES_MAX: Duration = Duration::from_hours(1);
/// Batches that cannot be decoded are found only by the passes of their partition.
const UNDECODABLE_REPORTED: Duration = Duration::from_hours(6);

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Work {
    Compaction,
    Cleaning,
    Erasure,
    GarbageCollection,
    DeadLetters,
}

impl Work {
    /// For how long the work must have been late in every sample.
    fn tolerance(self) -> Duration {
        match self {
            Work::Compaction | Work::Erasure => Duration::from_hours(1),
            Work::Cleaning => Duration::ZERO,
            Work::GarbageCollection => Duration::from_mins(15),
            Work::DeadLetters => Duration::from_mins(5),
        }
    }

    fn finding(self) -> Finding {
        let (subject, effect, runbook) = match self {
            Work::Compaction => {
                ("Object compaction has stalled", "Producers are throttled if that lasts.", "CompactionStalled")
            }
            Work::Cleaning => ("Log cleaning fails", "Outdated records of a compacted topic stay.", "LogCleaningFails"),
            Work::Erasure => ("Erasure is late", "Deleted records may still be in the bucket.", "ErasureLate"),
            Work::GarbageCollection => {
                ("Garbage collection is late", "Unused objects stay in the bucket.", "GarbageCollectionLate")
            }
            Work::DeadLetters => {
                ("Dead letters cannot be written", "They are kept until the cause is removed.", "DeadLettersStalled")
            }
        };
        let advice = format!("{effect} Follow the runbook Milepost{runbook}.");
        Finding::new(Severity::Info, format!("{subject} on {BROKERS}."), &advice)
    }
}

#[derive(Clone, Copy)]
struct Intervals {
    compaction: Duration,
    erasure: Duration,
    garbage_collection: Duration,
}

#[derive(Clone, Copy, Default)]
struct Sample {
    pointer_age: Duration,
    cleaning_failures: Duration,
    undecodable_batches: u64,
    erasure_age: Duration,
    /// Zero except on the controller.
    cycle_age: Duration,
    has_stalled_dead_letters: bool,
}

#[derive(Default)]
struct LateWork {
    since: BTreeMap<Work, Instant>,
    undecodable_batches: u64,
    last_undecodable: Option<Instant>,
}

impl LateWork {
    fn record(&mut self, sample: Sample, intervals: Intervals) {
        if std::mem::replace(&mut self.undecodable_batches, sample.undecodable_batches) < sample.undecodable_batches {
            self.last_undecodable = Some(Instant::now());
        }
        let has_undecodable = self.last_undecodable.is_some_and(|time| time.elapsed() < UNDECODABLE_REPORTED);
        // A pass first waits for object compaction.
        let erasure_max = 1.15 * intervals.erasure.as_secs_f64() + 2.0 * intervals.compaction.as_secs_f64();
        for (work, is_late) in [
            (Work::Compaction, sample.pointer_age > intervals.compaction.saturating_mul(3)),
            (Work::Cleaning, has_undecodable || sample.cleaning_failures > CLEANING_FAILURES_MAX),
            (Work::Erasure, sample.erasure_age.as_secs_f64() > erasure_max),
            (Work::GarbageCollection, sample.cycle_age > intervals.garbage_collection.saturating_mul(3)),
            (Work::DeadLetters, sample.has_stalled_dead_letters),
        ] {
            if is_late {
                self.since.entry(work).or_insert_with(Instant::now);
            } else {
                self.since.remove(&work);
            }
        }
    }

    fn reported(&self) -> impl Iterator<Item = Work> {
        self.since.iter().filter(|(work, since)| since.elapsed() >= work.tolerance()).map(|(work, _)| *work)
    }
}

pub(super) struct BackgroundWork {
    cluster: Cluster,
    pointer_ages: PointerAges,
    lifecycle: LifecycleMetrics,
    dead_letter_stalls: Gauge,
    intervals: Intervals,
    started: Instant,
    late: Mutex<LateWork>,
}

impl BackgroundWork {
    pub fn new(sources: &MetricSources) -> BackgroundWork {
        let config = &sources.config;
        BackgroundWork {
            cluster: sources.cluster.clone(),
            pointer_ages: PointerAges::new(sources.shards.clone()),
            lifecycle: sources.lifecycle.clone(),
            dead_letter_stalls: sources.groups.metrics().dead_letter_stalls.clone(),
            intervals: Intervals {
                compaction: config.compaction_delay_max,
                erasure: config.erase_interval,
                garbage_collection: config.gc_interval,
            },
            started: Instant::now(),
            late: Mutex::default(),
        }
    }

    /// The time between two calls of [`Self::sample`].
    pub fn interval(&self) -> Duration {
        SAMPLE_INTERVAL.min(self.intervals.compaction)
    }

    /// Blocks.
    pub fn sample(&self) {
        let LifecycleMetrics { cleaning, garbage_collection, .. } = &self.lifecycle;
        let is_controller = self.cluster.root().leadership().borrow().is_ready;
        let cycle_age = garbage_collection.cycle_age().unwrap_or_else(|| self.started.elapsed());
        let sample = Sample {
            pointer_age: self.pointer_ages.oldest(),
            cleaning_failures: cleaning.failing_time(),
            undecodable_batches: cleaning.undecodable_batches.load(Relaxed),
            erasure_age: garbage_collection.erasure.age(),
            cycle_age: if is_controller { cycle_age } else { Duration::ZERO },
            has_stalled_dead_letters: self.dead_letter_stalls.get() > 0,
        };
        self.late.lock().expect("no holder panics").record(sample, self.intervals);
    }

    pub fn findings(&self) -> Vec<Finding> {
        self.late.lock().expect("no holder panics").reported().map(Work::finding).collect()
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::advance;

    use super::*;

    const SECOND: Duration = Duration::from_secs(1);
    const DEFAULTS: Intervals = Intervals {
        compaction: Duration::from_mins(10),
        erasure: Duration::from_hours(7 * 24),
        garbage_collection: Duration::from_hours(1),
    };

    fn reported(late: &mut LateWork, sample: Sample) -> Vec<Work> {
        late.record(sample, DEFAULTS);
        late.reported().collect()
    }

    #[tokio::test(start_paused = true)]
    async fn work_is_reported_when_it_has_been_above_its_limit_for_the_time_of_its_alert() {
        let at_limits = Sample {
            pointer_age: Duration::from_mins(30),
            cleaning_failures: Duration::from_hours(1),
            erasure_age: Duration::from_mins(11_611),
            cycle_age: Duration::from_hours(3),
            ..Sample::default()
        };
        for (work, minutes, sample) in [
            (Work::Compaction, 60, Sample { pointer_age: at_limits.pointer_age + SECOND, ..at_limits }),
            (Work::Cleaning, 0, Sample { cleaning_failures: at_limits.cleaning_failures + SECOND, ..at_limits }),
            (Work::Erasure, 60, Sample { erasure_age: Duration::from_mins(11_613), ..at_limits }),
            (Work::GarbageCollection, 15, Sample { cycle_age: at_limits.cycle_age + SECOND, ..at_limits }),
            (Work::DeadLetters, 5, Sample { has_stalled_dead_letters: true, ..at_limits }),
        ] {
            let mut late = LateWork::default();
            // The time begins again after a sample within the limits.
            for _ in 0..2 {
                for _ in 0..minutes {
                    assert_eq!(reported(&mut late, sample), [], "{work:?}");
                    advance(60 * SECOND).await;
                }
                assert_eq!(reported(&mut late, sample), [work]);
                assert_eq!(reported(&mut late, at_limits), []);
            }
            assert_eq!(work.finding().severity, Severity::Info);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_batch_that_cannot_be_decoded_is_reported_for_six_hours() {
        let (mut late, sample) = (LateWork::default(), Sample { undecodable_batches: 1, ..Sample::default() });
        for (time, count) in [(Duration::ZERO, 1), (UNDECODABLE_REPORTED - SECOND, 1), (SECOND, 0)] {
            advance(time).await;
            assert_eq!(reported(&mut late, sample), vec![Work::Cleaning; count]);
        }
    }
}
