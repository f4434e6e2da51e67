//! Chooses between the journal and a bucket for each topic of a request.
//!
//! These paths do not wait for each other. So a topic takes another one only when its earlier batches have their results.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use futures::FutureExt;
use futures::future::{BoxFuture, Shared};
use milepost_base::config::Config;
use milepost_base::simulated::limit;
use milepost_cluster::dynamic_config::TopicClass;
use milepost_cluster::journal::Journal;
use milepost_cluster::metadata::Cluster;
use milepost_cluster::zone::known_zones;
use milepost_types::{PrunedMap, ShardId, StorageClass, TopicId};
use milepost_wire::server::ProducerWindow;
use serde::{Deserialize, Serialize};
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, timeout_at};
use tracing::info;

use crate::ingest::TopicPaths;
use crate::ingest::auto_class::{self, AutoClass, CostModel, Loads};
use crate::upload::ChunkCall;

/// After a producer has needed the journal, an `auto` topic stays there for this multiple of the time since the need began,
/// and at most for [`NEED_REMEMBERED_MS`]. So a short burst does not move the other producers of the topic for long.
const NEED_FACTOR: u32 = 4;
const NEED_REMEMBERED_MS: usize = 60_000;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Route {
    Journal,
    Bucket(StorageClass),
}

/// By shard too, so that an unavailable one holds up no other.
pub(crate) type RouteKey = (TopicId, ShardId);

/// The accepted batches of one topic in a request.
#[derive(Clone, Copy)]
pub(crate) struct TopicLoad {
    pub class: TopicClass,
    pub is_relaxed: bool,
    pub bytes: usize,
}

/// A topic keeps its route while a batch has this.
type RouteGuard = watch::Receiver<()>;
pub(crate) type ChosenRoutes = BTreeMap<RouteKey, (Route, RouteGuard)>;

pub struct Routes {
    cluster: Cluster,
    journal: Arc<Journal>,
    pub chunks: mpsc::Sender<ChunkCall>,
    state: Mutex<State>,
}

/// Consecutive requests with the same route. They wait only for earlier requests, so none starves.
struct Period {
    route: Route,
    batches: watch::Sender<()>,
    begun: Begun,
}

type Begun = Shared<BoxFuture<'static, ()>>;

impl Period {
    fn new(route: Route, previous: Option<Period>, on_change: impl FnOnce() + Send + 'static) -> Period {
        let begun = async move {
            let Some(previous) = previous else { return };
            previous.begun.await;
            previous.batches.closed().await;
            on_change();
        };
        Period { route, batches: watch::Sender::default(), begun: begun.boxed().shared() }
    }
}

struct State {
    topics: PrunedMap<RouteKey, Period>,
    /// When these `auto` topics count as `journal`.
    needed: PrunedMap<TopicId, Range<Instant>>,
    auto: AutoClass,
    model: CostModel,
    /// Since `counted_from`.
    loads: Loads,
    counted_from: Instant,
    /// The journal's written bytes, served bytes and flushes at that time.
    journal_totals: [u64; 3],
    has_auto_topics: bool,
    fallbacks: u64,
}

/// The journal, `auto` and early acknowledgement on one broker. Counts are since its start.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct ClassStatus {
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
            segments_per_second: 1.0,
        };
        let (topics, auto, loads, journal_totals, has_auto_topics, fallbacks) = Default::default();
        let state = State {
            topics,
            needed: PrunedMap::default(),
            auto,
            model,
            loads,
            counted_from: Instant::now(),
            journal_totals,
            has_auto_topics,
            fallbacks,
        };
        Routes { cluster, journal, chunks, state: Mutex::new(state) }
    }

    /// Gives an `auto` topic the class `journal` while the bucket would limit one of its producers.
    fn promote(&self, topics: &mut BTreeMap<RouteKey, TopicLoad>, window: &ProducerWindow) {
        window.set_allows_journal(
            topics.values().all(|load| matches!(load.class, TopicClass::Auto | TopicClass::Journal)),
        );
        for ((topic, _), load) in topics.iter_mut().filter(|(_, load)| load.class == TopicClass::Auto) {
            let (mut state, now) = (self.state(), Instant::now());
            state.needed.prune_if_grown(|_, times| now < times.end);
            state.has_auto_topics = true;
            if window.needs_journal() && self.journal.obstacle().is_none() {
                let stay = extended_stay(state.needed.get(topic), now);
                state.needed.insert(*topic, stay);
                state.auto.excuse_return();
                window.add_journal_bytes(load.bytes);
            }
            if state.needed.get(topic).is_some_and(|times| now < times.end) {
                load.class = TopicClass::Journal;
            }
        }
    }

    /// Leaves out the topics that still have batches on another route at the deadline.
    async fn enter(&self, topics: &BTreeMap<RouteKey, TopicLoad>, deadline: Instant) -> ChosenRoutes {
        let (mut routes, waits) = self.join_periods(topics);
        for (topic, begun) in waits {
            if timeout_at(deadline, begun).await.is_err() {
                routes.remove(&topic);
            }
        }
        routes
    }

    fn join_periods(&self, topics: &BTreeMap<RouteKey, TopicLoad>) -> (ChosenRoutes, Vec<(RouteKey, Begun)>) {
        let mut state = self.state();
        let uses_bucket = state.auto.uses_bucket;
        let wants_journal = |class| class == TopicClass::Journal || class == TopicClass::Auto && !uses_bucket;
        let falls_back = topics.values().any(|load| wants_journal(load.class)) && self.journal.obstacle().is_some();
        state.topics.prune_if_grown(|(topic, _), _| self.cluster.view().topic(*topic).is_some());
        let (mut routes, mut waits) = (BTreeMap::new(), Vec::new());
        for (topic, &TopicLoad { class, .. }) in topics {
            let route =
                if wants_journal(class) && !falls_back { Route::Journal } else { Route::Bucket(class.bucket()) };
            if state.topics.get(topic).is_none_or(|period| period.route != route) {
                let journal = (route == Route::Journal).then(|| self.journal.clone());
                let period = Period::new(route, state.topics.remove(topic), move || {
                    journal.iter().for_each(|journal| journal.close_segment())
                });
                state.topics.insert(*topic, period);
            }
            let Period { batches, begun, .. } = &state.topics[topic];
            routes.insert(*topic, (route, batches.subscribe()));
            waits.extend(begun.peek().is_none().then(|| (*topic, begun.clone())));
        }
        state.fallbacks += u64::from(falls_back);
        state.count(topics);
        (routes, waits)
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
            [&self.journal.counters.bytes, &self.journal.counters.served_bytes, &self.journal.counters.flushes]
                .map(|total| total.load(Relaxed));
        let before = std::mem::replace(&mut state.journal_totals, totals);
        if totals[0] > before[0] {
            let others = known_zones(&self.cluster.view()).len().saturating_sub(1) as f64;
            state.model.other_zones = others.min(1.0 + (totals[1] - before[1]) as f64 / (totals[0] - before[0]) as f64);
            state.model.segments_per_second = ((totals[2] - before[2]) as f64 / elapsed.as_secs_f64()).max(1.0);
        }
        let loads = std::mem::take(&mut state.loads);
        let dollars = state.model.dollars(loads, elapsed.as_secs_f64());
        if state.auto.update(dollars, elapsed.div_duration_f64(auto_class::interval()) as u32) {
            info!(uses_journal = !state.auto.uses_bucket, reason = state.auto.reason(), "storage class auto changed");
        }
        state
    }
}

/// The time of a topic on the journal, if a producer needs the journal `now`.
fn extended_stay(earlier: Option<&Range<Instant>>, now: Instant) -> Range<Instant> {
    let remembered = Duration::from_millis(limit("auto_need_ms", NEED_REMEMBERED_MS, 100..=2_000) as u64);
    let since = earlier.filter(|times| now < times.end).map_or(now, |times| times.start);
    since..now + (NEED_FACTOR * (now - since)).max(Duration::from_secs(1)).min(remembered)
}

impl State {
    fn count(&mut self, topics: &BTreeMap<RouteKey, TopicLoad>) {
        let Loads { auto, journal, regional } = &mut self.loads;
        for (class, total) in
            [(TopicClass::Auto, auto), (TopicClass::Journal, journal), (TopicClass::Regional, regional)]
        {
            let mut of_class = topics.values().filter(|load| load.class == class);
            total.bytes += of_class.clone().map(|load| load.bytes as f64).sum::<f64>();
            total.requests += f64::from(of_class.any(|load| !load.is_relaxed));
        }
    }
}

impl TopicPaths {
    /// See [`Routes::promote`] and [`Routes::enter`].
    pub(crate) async fn choose_routes(
        &self,
        topics: &mut BTreeMap<RouteKey, TopicLoad>,
        window: &ProducerWindow,
        deadline: Instant,
    ) -> ChosenRoutes {
        self.routes.promote(topics, window);
        self.routes.enter(topics, deadline).await
    }

    pub fn class_status(&self) -> ClassStatus {
        let TopicPaths { routes, early, .. } = self;
        let (journal, state) = (&routes.journal, routes.state());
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
            early_records: early.records.load(Relaxed),
            early_records_lost: early.records_lost.load(Relaxed),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stay_grows_with_the_need_up_to_a_minute_and_begins_again_after_its_end() {
        let (start, mut stay) = (Instant::now(), None);
        let rest_ms = [0, 500, 2_000, 9_000, 40_000, 99_000, 160_000].map(|ms| {
            let now = start + Duration::from_millis(ms);
            let extended = extended_stay(stay.as_ref(), now);
            (stay.insert(extended).end - now).as_millis()
        });
        assert_eq!(rest_ms, [1_000, 2_000, 8_000, 36_000, 60_000, 60_000, 1_000]);
    }

    #[test]
    fn periods_begin_in_their_order_also_if_the_requests_of_one_have_timed_out() {
        let (mut period, mut requests, mut waits) = (None, Vec::new(), Vec::new());
        for route in [Route::Journal, Route::Bucket(StorageClass::Regional)].repeat(2) {
            let next = Period::new(route, period, || {});
            requests.push(Some(next.batches.subscribe()));
            waits.push(next.begun.clone());
            period = Some(next);
        }
        let begun = [1, 0, 2].map(|ended| {
            requests[ended] = None;
            waits.iter().filter_map(|begun| begun.clone().now_or_never()).count()
        });
        assert_eq!(begun, [1, 3, 4]);
    }
}
