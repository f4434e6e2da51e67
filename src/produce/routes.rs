//! Chooses between the journal and a bucket for each topic of a request.
//!
//! These paths do not wait for each other. So a topic takes another one only when its earlier batches have their results.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex, MutexGuard};

use serde::{Deserialize, Serialize};
use tokio::sync::{mpsc, watch};
use tokio::time::Instant;
use tracing::info;

use crate::config::Config;
use crate::dynamic_config::TopicClass;
use crate::journal::Journal;
use crate::metadata::Cluster;
use crate::produce::ProduceService;
use crate::produce::auto_class::{self, AutoClass, CostModel, Loads};
use crate::types::{PrunedMap, StorageClass, TopicId};
use crate::upload::ChunkCall;
use crate::zone::known_zones;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Route {
    Journal,
    Bucket(StorageClass),
}

/// The accepted batches of one topic in a request.
#[derive(Clone, Copy)]
pub(super) struct TopicLoad {
    pub class: TopicClass,
    pub is_relaxed: bool,
    pub bytes: usize,
}

/// A topic keeps its route while a batch has this.
pub(super) type RouteGuard = watch::Receiver<()>;

pub(crate) struct Routes {
    cluster: Cluster,
    journal: Arc<Journal>,
    pub(super) chunks: mpsc::Sender<ChunkCall>,
    state: Mutex<State>,
}

struct State {
    /// The route is `None` while a request waits to change it.
    topics: PrunedMap<TopicId, (Option<Route>, watch::Sender<()>)>,
    auto: AutoClass,
    model: CostModel,
    /// Since `counted_from`.
    loads: Loads,
    counted_from: Instant,
    /// The journal's written and served bytes at that time.
    journal_bytes: [u64; 2],
    has_auto_topics: bool,
    fallbacks: u64,
}

/// The journal, `auto` and early acknowledgement on one broker. Counts are since its start.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct ClassStatus {
    /// Of the segments that the broker has as a writer or backup.
    pub journal_bytes: u64,
    pub journal_bytes_max: u64,
    pub oldest_segment_seconds: f64,
    pub damaged_files: u64,
    /// Why journal topics would use the bucket now.
    pub obstacle: Option<String>,
    /// Requests that did so.
    pub fallbacks: u64,
    pub chunks: u64,
    pub written_bytes: u64,
    pub segments: u64,
    pub failed_appends: u64,
    pub served_bytes: u64,
    pub auto_uses_journal: bool,
    pub auto_changes: u64,
    /// `None` until the broker has received records for an `auto` topic.
    pub auto_reason: Option<String>,
    pub early_records: u64,
    pub early_records_lost: u64,
}

impl Routes {
    pub fn new(config: &Config, cluster: Cluster, journal: Arc<Journal>, chunks: mpsc::Sender<ChunkCall>) -> Routes {
        let model = CostModel {
            prices: config.prices,
            puts_per_second: config.puts_per_second.unwrap_or(f64::INFINITY),
            object_bytes: config.object_bytes as f64,
            other_zones: 1.0,
        };
        let (topics, auto, loads, journal_bytes, has_auto_topics, fallbacks) = Default::default();
        let state = State {
            topics,
            auto,
            model,
            loads,
            counted_from: Instant::now(),
            journal_bytes,
            has_auto_topics,
            fallbacks,
        };
        Routes { cluster, journal, chunks, state: Mutex::new(state) }
    }

    pub(super) async fn enter(&self, topics: &BTreeMap<TopicId, TopicLoad>) -> BTreeMap<TopicId, (Route, RouteGuard)> {
        loop {
            match self.try_enter(topics) {
                Ok(routes) => return routes,
                Err(earlier_batches) => earlier_batches.closed().await,
            }
        }
    }

    /// Takes all routes or none, so that two requests never wait for each other.
    fn try_enter(
        &self,
        topics: &BTreeMap<TopicId, TopicLoad>,
    ) -> Result<BTreeMap<TopicId, (Route, RouteGuard)>, watch::Sender<()>> {
        let mut state = self.state();
        let uses_bucket = state.auto.uses_bucket;
        let wants_journal = |class| class == TopicClass::Journal || class == TopicClass::Auto && !uses_bucket;
        let falls_back = topics.values().any(|load| wants_journal(load.class)) && self.journal.obstacle().is_some();
        state.topics.prune_if_grown(|_, (_, batches)| !batches.is_closed());
        let mut routes = BTreeMap::new();
        for (topic, &TopicLoad { class, .. }) in topics {
            let route =
                if wants_journal(class) && !falls_back { Route::Journal } else { Route::Bucket(class.bucket()) };
            let (current, batches) =
                state.topics.entry(*topic).or_insert_with(|| (Some(route), watch::Sender::default()));
            if *current != Some(route) {
                if !batches.is_closed() {
                    *current = None;
                    return Err(batches.clone());
                }
                // A new channel, so that no waiting request misses the end of the old one.
                (*current, *batches) = (Some(route), watch::Sender::default());
                if route == Route::Journal {
                    self.journal.close_segment();
                }
            }
            routes.insert(*topic, (route, batches.subscribe()));
        }
        state.fallbacks += u64::from(falls_back);
        state.count(topics);
        Ok(routes)
    }

    /// Also lets `auto` decide, if an interval has ended.
    fn state(&self) -> MutexGuard<'_, State> {
        let mut state = self.state.lock().expect("no holder panics");
        let elapsed = state.counted_from.elapsed();
        if elapsed < auto_class::interval() {
            return state;
        }
        state.counted_from += elapsed;
        let totals =
            [&self.journal.counters.bytes, &self.journal.counters.served_bytes].map(|total| total.load(Relaxed));
        let before = std::mem::replace(&mut state.journal_bytes, totals);
        if totals[0] > before[0] {
            let others = known_zones(&self.cluster.view()).len().saturating_sub(1) as f64;
            state.model.other_zones = others.min(1.0 + (totals[1] - before[1]) as f64 / (totals[0] - before[0]) as f64);
        }
        let loads = std::mem::take(&mut state.loads);
        let dollars = state.model.dollars(loads, elapsed.as_secs_f64());
        if state.auto.update(dollars, elapsed.div_duration_f64(auto_class::interval()) as u32) {
            info!(uses_journal = !state.auto.uses_bucket, reason = state.auto.reason(), "storage class auto changed");
        }
        state
    }
}

impl State {
    fn count(&mut self, topics: &BTreeMap<TopicId, TopicLoad>) {
        let Loads { auto, journal, regional } = &mut self.loads;
        for (class, total) in
            [(TopicClass::Auto, auto), (TopicClass::Journal, journal), (TopicClass::Regional, regional)]
        {
            let mut of_class = topics.values().filter(|load| load.class == class);
            total.bytes += of_class.clone().map(|load| load.bytes as f64).sum::<f64>();
            total.requests += f64::from(of_class.any(|load| !load.is_relaxed));
        }
        self.has_auto_topics |= self.loads.auto.requests > 0.0;
    }
}

impl ProduceService {
    pub(crate) fn class_status(&self) -> ClassStatus {
        let (journal, state) = (&self.routes.journal, self.routes.state());
        ClassStatus {
            journal_bytes: journal.segments.bytes(),
            journal_bytes_max: journal.segments.bytes_max,
            oldest_segment_seconds: journal.segments.oldest_age().as_secs_f64(),
            damaged_files: journal.segments.damaged_files() as u64,
            obstacle: journal.obstacle().map(str::to_owned),
            fallbacks: state.fallbacks,
            chunks: journal.counters.chunks.load(Relaxed),
            written_bytes: journal.counters.bytes.load(Relaxed),
            segments: journal.counters.segments.load(Relaxed),
            failed_appends: journal.counters.failed_appends.load(Relaxed),
            served_bytes: journal.counters.served_bytes.load(Relaxed),
            auto_uses_journal: !state.auto.uses_bucket,
            auto_changes: state.auto.changes,
            auto_reason: state.has_auto_topics.then(|| state.auto.reason()),
            early_records: self.early.records.load(Relaxed),
            early_records_lost: self.early.records_lost.load(Relaxed),
        }
    }
}
