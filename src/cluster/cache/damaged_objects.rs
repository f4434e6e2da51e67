//! The damaged and missing objects that this broker has found. `broker/known_damage.rs` keeps them over a restart.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use milepost_base::simulated;
use milepost_shard::BatchPointer;
use milepost_storage::ObjectPaths;
use milepost_types::ObjectId;
use prometheus_client::metrics::counter::Counter;
use tokio::sync::Semaphore;
use tokio::time::Instant;
use tracing::error;

use crate::cache::CacheError;

/// Further places are ignored until there is room.
const PLACES_MAX: usize = 10_000;
const SEARCHES_MAX: usize = 8;

/// How long a reader's report counts if no replica of this broker references the bytes. A reader that still needs them
/// repeats it.
const REPORT_VALID: Duration = Duration::from_secs(60);

/// The same for a report from before the start of the broker, whose replicas may take minutes to load.
const EARLIER_REPORT_VALID: Duration = Duration::from_mins(10);

/// An object, and the first byte of a damaged range. `None` stands for the whole object.
type Place = (ObjectId, Option<u64>);

#[derive(Debug)]
struct Report {
    time: Instant,
    valid_for: Duration,
}

#[derive(Debug)]
pub struct DamagedObjects {
    paths: ObjectPaths,
    places: Mutex<BTreeMap<Place, Report>>,
    /// Searches for an intact copy in which a bucket has failed, and until when they are not repeated.
    failed_reads: Mutex<BTreeMap<Place, (Instant, CacheError)>>,
    /// Reads of damaged bytes for which a bucket had an intact copy.
    pub recovered_reads: Counter,
    /// Limits the searches for an intact copy, which outlive their readers.
    pub searches: Arc<Semaphore>,
}

impl DamagedObjects {
    pub(super) fn new(paths: ObjectPaths) -> DamagedObjects {
        DamagedObjects {
            paths,
            places: Mutex::default(),
            failed_reads: Mutex::default(),
            recovered_reads: Counter::default(),
            searches: Arc::new(Semaphore::new(SEARCHES_MAX)),
        }
    }

    /// Reports that the bytes from `start` on are damaged or missing in the store.
    pub fn report(&self, object: ObjectId, start: u64, reason: &str) {
        self.insert((object, Some(start)), REPORT_VALID, reason);
    }

    /// Reports damage anywhere in the range of a pointer. No read begins at its last byte, so none withdraws this.
    pub fn report_pointer(&self, pointer: &BatchPointer, reason: &str) {
        self.report(pointer.object, pointer.byte_range().end() - 1, reason);
    }

    /// Reports a referenced object that a listing lacks. The report ends after `valid_for`, unless it is repeated.
    pub fn report_missing(&self, object: ObjectId, valid_for: Duration) {
        self.insert((object, None), valid_for, "the object is missing");
    }

    /// Takes over an item of [`Self::ranges`] from the previous run of this broker.
    pub fn report_earlier(&self, object: ObjectId, start: u64) {
        self.insert((object, Some(start)), EARLIER_REPORT_VALID, "found before the start of this broker");
    }

    fn insert(&self, place: Place, valid_for: Duration, reason: &str) {
        let mut places = self.places();
        let has_room = places.len() < simulated::limit("damaged_places", PLACES_MAX, 1..=4);
        let report = Report { time: Instant::now(), valid_for };
        if (has_room || places.contains_key(&place)) && places.insert(place, report).is_none() {
            error!(key = %self.paths.key(place.0), start = place.1, reason, "damaged object: see `milepost repair`");
        }
    }

    /// The time since the last report of these bytes.
    pub fn report_age(&self, object: ObjectId, start: u64) -> Option<Duration> {
        self.places().get(&(object, Some(start))).map(|report| report.time.elapsed())
    }

    /// Remembers that the search for an intact copy has failed. That is no report: the failed bucket may have one.
    pub fn remember_failure(&self, object: ObjectId, start: u64, error: CacheError, valid_for: Duration) {
        let (mut failed, now) = (self.failed_reads.lock().expect("no holder panics"), Instant::now());
        failed.retain(|_, (until, _)| now < *until);
        failed.insert((object, Some(start)), (now + valid_for, error));
    }

    pub fn recent_failure(&self, object: ObjectId, start: u64) -> Option<CacheError> {
        let failed = self.failed_reads.lock().expect("no holder panics");
        failed.get(&(object, Some(start))).filter(|(until, _)| Instant::now() < *until).map(|(_, error)| error.clone())
    }

    /// Ends the report of bytes that are intact again.
    pub fn withdraw(&self, object: ObjectId, start: u64) {
        self.places().remove(&(object, Some(start)));
    }

    /// Ends all reports of these objects.
    pub fn forget(&self, objects: &BTreeSet<ObjectId>) {
        self.places().retain(|(object, _), _| !objects.contains(object));
    }

    /// Ends old reports, except those of bytes that are known to be referenced.
    pub fn expire(&self, is_referenced: impl Fn(ObjectId, u64) -> bool) {
        self.places().retain(|(object, start), report| {
            report.time.elapsed() < report.valid_for || start.is_some_and(|start| is_referenced(*object, start))
        });
    }

    pub fn objects(&self) -> BTreeSet<ObjectId> {
        self.places().keys().map(|(object, _)| *object).collect()
    }

    /// Without the reports of listings, which the first garbage collection of a controller repeats.
    pub fn ranges(&self) -> Vec<(ObjectId, u64)> {
        self.places().keys().filter_map(|(object, start)| Some((*object, (*start)?))).collect()
    }

    fn places(&self) -> MutexGuard<'_, BTreeMap<Place, Report>> {
        self.places.lock().expect("no holder panics")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn object(sequence: u64) -> ObjectId {
        ObjectId { sequence, ..ObjectId::default() }
    }

    #[tokio::test(start_paused = true)]
    async fn a_report_stays_while_it_is_recent_or_its_bytes_are_referenced() {
        let damaged = DamagedObjects::new(ObjectPaths::new("cluster", 1).unwrap());
        (1..=3).for_each(|sequence| damaged.report(object(sequence), 100, "test"));
        damaged.report_missing(object(4), 2 * REPORT_VALID);
        tokio::time::advance(REPORT_VALID).await;
        damaged.report(object(2), 100, "test");
        damaged.expire(|id, start| (id, start) == (object(1), 100));
        assert_eq!(damaged.objects(), [1, 2, 4].map(object).into());
        tokio::time::advance(REPORT_VALID).await;
        damaged.expire(|_, _| false);
        assert!(damaged.objects().is_empty());
    }

    #[test]
    fn reports_above_the_limit_are_ignored_until_there_is_room() {
        let damaged = DamagedObjects::new(ObjectPaths::new("cluster", 1).unwrap());
        let last = PLACES_MAX as u64;
        (0..=last).for_each(|sequence| damaged.report(object(sequence), 0, "test"));
        assert_eq!(damaged.objects().len(), PLACES_MAX);
        damaged.withdraw(object(0), 0);
        damaged.report(object(last), 0, "test");
        assert!(damaged.objects().contains(&object(last)));
    }
}
