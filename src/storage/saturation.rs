//! Distinguishes a saturated store or link from a failing one. Uploads wait in both cases, but only a failure lowers the throughput.

use std::sync::{Mutex, MutexGuard};
use std::time::Duration;

use tokio::time::Instant;

const CURRENT: Duration = Duration::from_secs(10);
pub(super) const USUAL: Duration = Duration::from_secs(300);
/// Longer than the time between two PUTs on a saturated link, unless twice their latency is longer still. Also longer than that
/// between two renewals of the lease.
const REMEMBERED: Duration = Duration::from_secs(8);
/// A compacted object may take minutes.
const REMEMBERED_MAX: Duration = Duration::from_secs(60);

#[derive(Debug)]
pub struct Saturation(Mutex<Stored>);

#[derive(Debug)]
struct Stored {
    current: RecentBytes,
    usual: RecentBytes,
    /// After a PUT that has succeeded in front of a backlog.
    has_backlog_until: Option<Instant>,
    is_storing_until: Option<Instant>,
    /// When the lease of the bucket was last renewed.
    responded_at: Option<Instant>,
}

impl Default for Saturation {
    fn default() -> Saturation {
        let (current, usual) = (RecentBytes::new(CURRENT), RecentBytes::new(USUAL));
        Saturation(Mutex::new(Stored {
            current,
            usual,
            has_backlog_until: None,
            is_storing_until: None,
            responded_at: None,
        }))
    }
}

impl Saturation {
    pub(super) fn record(&self, len: u64, latency: Duration, has_backlog: bool) {
        let mut stored = self.stored();
        stored.current.add(len);
        stored.usual.add(len);
        let until = Instant::now() + (2 * latency).clamp(REMEMBERED, REMEMBERED_MAX);
        stored.is_storing_until = stored.is_storing_until.max(Some(until));
        stored.has_backlog_until = stored.has_backlog_until.max(has_backlog.then_some(until));
    }

    pub(super) fn record_response(&self) {
        self.stored().responded_at = Some(Instant::now());
    }

    /// Whether small requests fail too. Then the cause of a timeout is not a slow link.
    pub(super) fn is_store_silent(&self) -> bool {
        self.stored().responded_at.is_some_and(|at| at.elapsed() >= REMEMBERED)
    }

    /// Whether an upload has recently succeeded.
    pub fn is_storing(&self) -> bool {
        self.stored().is_storing_until > Some(Instant::now())
    }

    pub(super) fn stored_at(&self) -> Instant {
        self.stored().current.added_at()
    }

    /// Whether uploads wait behind PUTs that succeed.
    pub fn has_backlog(&self) -> bool {
        self.stored().has_backlog_until > Some(Instant::now())
    }

    /// Whether uploads wait, although the broker stores at least half of its usual bytes per second.
    pub fn is_saturated(&self) -> bool {
        let has_backlog = self.has_backlog();
        let stored = self.stored();
        has_backlog && 2.0 * stored.current.per_second() >= stored.usual.per_second()
    }

    fn stored(&self) -> MutexGuard<'_, Stored> {
        self.0.lock().expect("no holder panics")
    }
}

/// A sum that decays exponentially. At a steady rate it is the bytes of the last `period`.
#[derive(Debug)]
pub(super) struct RecentBytes {
    period: Duration,
    created: Instant,
    sum: f64,
    added_at: Instant,
}

impl RecentBytes {
    pub fn new(period: Duration) -> RecentBytes {
        RecentBytes { period, created: Instant::now(), sum: 0.0, added_at: Instant::now() }
    }

    pub fn add(&mut self, len: u64) {
        self.sum = self.sum * self.decay(self.added_at) + len as f64;
        self.added_at = Instant::now();
    }

    /// Takes this part of the time since the last addition out of the average.
    pub fn skip(&mut self, time: Duration) {
        self.created += time;
        self.added_at += time;
    }

    pub fn halve(&mut self) {
        self.sum /= 2.0;
    }

    pub fn bytes(&self) -> u64 {
        (self.sum * self.decay(self.added_at)) as u64
    }

    pub fn added_at(&self) -> Instant {
        self.added_at
    }

    /// The time before the start does not count as idle.
    pub fn per_second(&self) -> f64 {
        let seconds = self.period.as_secs_f64() * (1.0 - self.decay(self.created));
        self.bytes() as f64 / seconds.max(1.0)
    }

    fn decay(&self, since: Instant) -> f64 {
        (-since.elapsed().div_duration_f64(self.period)).exp()
    }
}
