//! Reports that all browsers share.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::{Instant, timeout_at};

/// Requests wait this long after the start of a collection. It continues without them.
const WAIT: Duration = Duration::from_millis(1500);
/// An older report is not shown, not even while the next one is being collected.
const STALE_MAX: Duration = Duration::from_secs(30);
/// A report that took longer than [`WAIT`] is reused for up to this time, so that brokers don't collect all the time.
const SLOW_AGE_MAX: Duration = Duration::from_secs(20);
const KEYS_MAX: usize = 16;
/// A key is not replaced earlier, so that requests with changing keys cannot cause collections without a pause.
const KEY_AGE_MIN: Duration = Duration::from_secs(1);

/// Runs at most one collection for each key at a time, and keeps its result.
pub struct ReportCache<K, V> {
    age_max: Duration,
    entries: Mutex<BTreeMap<K, Entry<V>>>,
}

struct Report<V> {
    value: Arc<V>,
    collected: Instant,
    took: Duration,
}

struct Entry<V> {
    latest: watch::Sender<Option<Report<V>>>,
    collection: JoinHandle<()>,
    started: Instant,
}

impl<K: Ord + Clone, V: Send + Sync + 'static> ReportCache<K, V> {
    pub fn new(age_max: Duration) -> Self {
        ReportCache { age_max, entries: Mutex::default() }
    }

    /// Returns a recent report. If `collect` is slow, returns the previous one, or `None` if there is none.
    pub async fn get(&self, key: K, collect: impl Future<Output = V> + Send + 'static) -> Option<Arc<V>> {
        let (mut latest, deadline) = {
            let mut entries = self.entries.lock().expect("no holder panics");
            if let Some(report) = entries.get(&key).and_then(|entry| younger(&entry.latest.borrow(), self.age_max)) {
                return Some(report);
            }
            if !entries.contains_key(&key) && entries.len() >= KEYS_MAX {
                let is_done =
                    |entry: &Entry<V>| entry.collection.is_finished() && entry.started.elapsed() >= KEY_AGE_MIN;
                let finished = entries.iter().filter(|(_, entry)| is_done(entry));
                let oldest = finished.min_by_key(|(_, entry)| entry.started)?.0.clone();
                entries.remove(&oldest);
            }
            let entry = match entries.remove(&key) {
                Some(entry) if !entry.collection.is_finished() => entry,
                entry => Entry::start(entry.map(|entry| entry.latest).unwrap_or_default(), collect),
            };
            let entry = entries.entry(key).or_insert(entry);
            (entry.latest.subscribe(), entry.started + WAIT)
        };
        let is_recent = |latest: &Option<_>| younger(latest, self.age_max).is_some();
        let _ = timeout_at(deadline, latest.wait_for(is_recent)).await;
        younger(&latest.borrow(), STALE_MAX)
    }

    /// Removes expired reports.
    pub fn expire(&self) {
        let mut entries = self.entries.lock().expect("no holder panics");
        entries
            .retain(|_, entry| !entry.collection.is_finished() || younger(&entry.latest.borrow(), STALE_MAX).is_some());
    }
}

impl<V: Send + Sync + 'static> Entry<V> {
    fn start(latest: watch::Sender<Option<Report<V>>>, collect: impl Future<Output = V> + Send + 'static) -> Self {
        let started = Instant::now();
        let sender = latest.clone();
        let collection = tokio::spawn(async move {
            let value = Arc::new(collect.await);
            sender.send_replace(Some(Report { value, collected: Instant::now(), took: started.elapsed() }));
        });
        Entry { latest, collection, started }
    }
}

fn younger<V>(latest: &Option<Report<V>>, age_max: Duration) -> Option<Arc<V>> {
    let report = latest.as_ref()?;
    let age_max = age_max.max(SLOW_AGE_MAX.min(4 * report.took.saturating_sub(WAIT)));
    (report.collected.elapsed() < age_max).then(|| report.value.clone())
}

#[cfg(test)]
mod tests {
    use futures::future::join_all;
    use tokio::time::sleep;

    use super::*;

    async fn after(seconds: u64, value: usize) -> usize {
        sleep(Duration::from_secs(seconds)).await;
        value
    }

    #[tokio::test(start_paused = true)]
    async fn requests_share_a_collection_and_do_not_wait_for_a_slow_one() {
        let cache = ReportCache::new(Duration::from_secs(2));
        let reports = join_all((0..10).map(|request| cache.get((), after(1, request)))).await;
        assert!(reports.iter().all(|report| report.as_deref() == Some(&0)));
        sleep(Duration::from_secs(3)).await;
        let start = Instant::now();
        assert_eq!(cache.get((), after(10, 1)).await.as_deref(), Some(&0));
        assert_eq!(cache.get((), after(0, 2)).await.as_deref(), Some(&0));
        assert_eq!(start.elapsed(), WAIT);
        sleep(Duration::from_secs(9)).await;
        assert_eq!(cache.get((), after(0, 3)).await.as_deref(), Some(&1));
    }

    #[tokio::test(start_paused = true)]
    async fn changing_keys_do_not_cause_collections_without_a_pause() {
        let cache = ReportCache::new(Duration::from_secs(2));
        for key in 0..2 * KEYS_MAX {
            assert_eq!(cache.get(key, async move { key }).await.is_some(), key < KEYS_MAX);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn the_number_of_collections_is_limited() {
        let cache = ReportCache::new(Duration::from_secs(2));
        let reports = join_all((0..100).map(|key| cache.get(key, after(1, key)))).await;
        assert_eq!(reports.iter().flatten().count(), KEYS_MAX);
        assert_eq!(cache.get(200, after(1, 7)).await.as_deref(), Some(&7));
        sleep(STALE_MAX).await;
        cache.expire();
        assert!(cache.entries.lock().unwrap().is_empty());
    }
}
