//! Collects the data of the screens from all brokers, when a page needs it.

mod lag_history;
mod report_cache;

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use bytes::Bytes;
use futures::future::join_all;
use tokio::sync::Semaphore;
use tokio::time::sleep;

use lag_history::LagHistory;
pub use lag_history::{BEHIND_SECONDS, LagSample, SPAN_MS as LAG_SPAN_MS, STEP_MS as LAG_STEP_MS, Trend};
use milepost_base::config::Prices;
use milepost_base::rpc;
use milepost_base::runtime::now_ms;
use milepost_cluster::dynamic_config::StaticBrokerConfigs;
use milepost_cluster::metadata::{Cluster, Topic};
use milepost_records::fetch::FetchService;
use milepost_security::Authorizer;
use milepost_types::{BrokerId, ROOT_SHARD, ShardId, TopicId};
use report_cache::ReportCache;

use crate::console::MetricSources;
use crate::console::history::{Amounts, BrokerHistory, HistoryRecorder, HistoryRequest, Point};
use crate::console::records::RecordBrowser;
use crate::console::screens::Failure;
use crate::console::screens::recovery::Recovery;
use crate::mirror::{Mirrors, MirrorsReport};
use crate::status::tolerance::Tolerance;
use crate::status::{
    self, ClusterReport, ClusterSnapshot, GroupList, GroupReport, ReplicaReport, SettingsReport, StatusError,
    TopicList, TopicReport,
};

const HISTORY_TIMEOUT: Duration = Duration::from_secs(3);
const EXPIRY_INTERVAL: Duration = Duration::from_secs(30);

pub struct Collector {
    pub cluster: Cluster,
    pub recorder: Arc<HistoryRecorder>,
    pub records: RecordBrowser,
    pub authorizer: Authorizer,
    pub prices: Prices,
    pub static_configs: StaticBrokerConfigs,
    /// Pages with work for each topic take turns, so that they use at most one core.
    pub large_tasks: Arc<Semaphore>,
    lag_history: Arc<Mutex<LagHistory>>,
    mirrors: Arc<Mirrors>,
    state: ReportCache<(), ClusterState>,
    histories: ReportCache<HistoryRequest, Histories>,
    recovery: ReportCache<(), Recovery>,
    mirror_report: ReportCache<(), MirrorsReport>,
    settings: ReportCache<(), SettingsReport>,
    topic_list: ReportCache<(), TopicList>,
    topics: ReportCache<TopicId, TopicReport>,
    group_list: ReportCache<(), GroupList>,
    groups: ReportCache<String, Result<Option<GroupReport>, StatusError>>,
}

pub struct ClusterState {
    pub snapshot: ClusterSnapshot,
    pub report: ClusterReport,
    pub(crate) tolerances: BTreeMap<ShardId, Tolerance>,
}

/// Of the brokers that have responded.
#[derive(Default)]
pub struct Histories(pub BTreeMap<BrokerId, BrokerHistory>);

impl Collector {
    pub fn start(
        sources: &MetricSources,
        recorder: Arc<HistoryRecorder>,
        fetch: Arc<FetchService>,
        mirrors: Arc<Mirrors>,
    ) -> Arc<Collector> {
        let seconds = Duration::from_secs;
        let collector = Arc::new(Collector {
            cluster: sources.cluster.clone(),
            recorder,
            records: RecordBrowser::new(fetch),
            authorizer: sources.config.authorizer.clone(),
            prices: *sources.cost.prices(),
            static_configs: StaticBrokerConfigs::from(&sources.config),
            large_tasks: Arc::new(Semaphore::new(1)),
            lag_history: Arc::default(),
            mirrors,
            state: ReportCache::new(seconds(1)),
            histories: ReportCache::new(seconds(5)),
            recovery: ReportCache::new(seconds(5)),
            mirror_report: ReportCache::new(seconds(5)),
            settings: ReportCache::new(seconds(20)),
            topic_list: ReportCache::new(seconds(10)),
            topics: ReportCache::new(seconds(5)),
            group_list: ReportCache::new(seconds(5)),
            groups: ReportCache::new(seconds(2)),
        });
        let weak = Arc::downgrade(&collector);
        tokio::spawn(async move {
            while weak.upgrade().map(|collector| collector.expire()).is_some() {
                sleep(EXPIRY_INTERVAL).await;
            }
        });
        collector
    }

    fn expire(&self) {
        self.state.expire();
        self.histories.expire();
        self.recovery.expire();
        self.mirror_report.expire();
        self.settings.expire();
        self.topic_list.expire();
        self.topics.expire();
        self.group_list.expire();
        self.groups.expire();
    }

    /// Except for that of mirrors, other reports are only requested from the brokers that have responded for this one.
    pub async fn state(&self) -> Result<Arc<ClusterState>, Failure> {
        let cluster = self.cluster.clone();
        let collect = async move {
            let snapshot = ClusterSnapshot::from_broker(&cluster).await;
            let mut report = status::cluster_report(&snapshot);
            // Without a leader, only a replica knows the voters of the root shard.
            if let Some(root) = report.shards.iter_mut().find(|s| s.shard == ROOT_SHARD && s.leader.is_none()) {
                let brokers = cluster.root().voters().into_iter().map(|node| snapshot.root.broker_by_node(node));
                let replica = |broker| ReplicaReport { broker, voter: true, lag: None, silent_ms: None };
                root.replicas = brokers.map(|broker| replica(broker.map(|broker| broker.id))).collect();
                root.replication_factor = root.replicas.len();
            }
            ClusterState { tolerances: snapshot.tolerances().await, snapshot, report }
        };
        self.state.get((), collect).await.ok_or_else(Failure::collecting)
    }

    /// Empty while the first collection is running.
    pub async fn histories(&self, state: &Arc<ClusterState>, request: HistoryRequest) -> Arc<Histories> {
        let cluster = self.cluster.clone();
        let state = state.clone();
        let collect = async move {
            let body = Bytes::from(rmp_serde::to_vec_named(&request).expect("writing to memory does not fail"));
            let brokers: Vec<_> =
                state.snapshot.statuses.keys().filter_map(|id| state.snapshot.root.broker(*id)).collect();
            let call = |node| cluster.node().call_bulk(node, rpc::CONSOLE_HISTORY, body.clone(), HISTORY_TIMEOUT);
            let calls: Vec<_> = brokers.iter().map(|broker| call(broker.node)).collect();
            let responses = join_all(calls).await;
            let histories = brokers
                .iter()
                .zip(responses)
                .filter_map(|(broker, response)| Some((broker.id, status::decode_response(response.ok()?).ok()?)));
            Histories(histories.collect())
        };
        self.histories.get(request, collect).await.unwrap_or_default()
    }

    pub async fn recovery(&self, state: &Arc<ClusterState>) -> Option<Arc<Recovery>> {
        let state = state.clone();
        self.recovery.get((), async move { Recovery::read(&state.snapshot).await }).await
    }

    pub(super) async fn mirrors(&self) -> Option<Arc<MirrorsReport>> {
        let mirrors = self.mirrors.clone();
        self.mirror_report.get((), async move { mirrors.reporter.report().await }).await
    }

    pub async fn settings(&self, state: &Arc<ClusterState>) -> Option<Arc<SettingsReport>> {
        let state = state.clone();
        self.settings.get((), async move { status::settings_report(&state.snapshot).await }).await
    }

    pub async fn topic_list(&self, state: &Arc<ClusterState>) -> Result<Arc<TopicList>, Failure> {
        let state = state.clone();
        let collect = async move { status::topic_list(&state.snapshot, false).await };
        self.topic_list.get((), collect).await.ok_or_else(Failure::collecting)
    }

    pub async fn topic(&self, state: &Arc<ClusterState>, topic: Arc<Topic>) -> Result<Arc<TopicReport>, Failure> {
        let state = state.clone();
        let id = topic.id;
        let collect = async move { status::topic_report(&state.snapshot, &topic).await };
        self.topics.get(id, collect).await.ok_or_else(Failure::collecting)
    }

    /// Ordered by [`urgency`].
    pub async fn group_list(&self, state: &Arc<ClusterState>) -> Result<Arc<GroupList>, Failure> {
        let state = state.clone();
        let history = self.lag_history.clone();
        let collect = async move {
            let mut list = status::group_list(&state.snapshot).await;
            list.groups.sort_by_cached_key(urgency);
            let mut history = history.lock().expect("no holder panics");
            list.groups.iter().take(lag_history::GROUPS_MAX / 2).for_each(|group| history.record(now_ms(), group));
            list
        };
        self.group_list.get((), collect).await.ok_or_else(Failure::collecting)
    }

    pub async fn group(
        &self,
        state: &Arc<ClusterState>,
        id: &str,
    ) -> Result<Arc<Result<Option<GroupReport>, StatusError>>, Failure> {
        let state = state.clone();
        let history = self.lag_history.clone();
        let group = id.to_owned();
        let collect = async move {
            let report = status::group_report(&state.snapshot, &group).await;
            if let Ok(Some(report)) = &report {
                history.lock().expect("no holder panics").record(now_ms(), report);
            }
            report
        };
        self.groups.get(id.to_owned(), collect).await.ok_or_else(Failure::collecting)
    }

    pub fn lag_history(&self) -> MutexGuard<'_, LagHistory> {
        self.lag_history.lock().expect("no holder panics")
    }

    /// The option that makes a command use this broker.
    pub fn bootstrap(&self, state: &ClusterState) -> String {
        let own = state.report.brokers.iter().find(|broker| broker.broker == self.cluster.broker_id());
        own.map(|broker| format!("--bootstrap {}", broker.address)).unwrap_or_default()
    }
}

/// Groups that are behind although they have members come first, then those with the most lag in seconds.
pub fn urgency(group: &GroupReport) -> Reverse<(bool, i64)> {
    // Rounded, so that the rows of groups that keep up do not change places all the time.
    let behind = group.lag_seconds.filter(|seconds| *seconds >= BEHIND_SECONDS).unwrap_or(0.0) as i64;
    Reverse((behind > 0 && group.member_count > 0, behind))
}

impl Histories {
    /// For commands, which share no results.
    pub async fn read(snapshot: &ClusterSnapshot) -> Histories {
        let brokers: Vec<_> = snapshot.statuses.keys().filter_map(|id| snapshot.root.broker(*id)).collect();
        let calls: Vec<_> = brokers.iter().map(|broker| BrokerHistory::read(&snapshot.client, broker)).collect();
        let responses = join_all(calls).await;
        Histories(brokers.iter().zip(responses).filter_map(|(broker, history)| Some((broker.id, history?))).collect())
    }

    /// Per second. Each broker's sums are divided by its own time, which is shorter after a restart.
    pub fn total_rate(&self) -> Amounts {
        let mut rate = Amounts::default();
        self.0.values().for_each(|history| rate.add(&history.sum.total.scaled(history.sum.per_second())));
        rate
    }

    /// As [`Histories::total_rate`], by topic.
    pub fn topic_rates(&self) -> BTreeMap<&str, Amounts> {
        let mut rates = BTreeMap::<&str, Amounts>::new();
        for sum in self.0.values().map(|history| &history.sum) {
            for (topic, amounts) in &sum.topics {
                rates.entry(topic).or_default().add(&amounts.scaled(sum.per_second()));
            }
        }
        rates
    }

    /// The sums of all brokers, up to the last interval that each has recorded.
    pub fn points(&self) -> Vec<Point> {
        let end = self.0.values().filter_map(|history| Some(history.points.last()?.time_ms)).min();
        let mut sums = BTreeMap::new();
        for point in self.0.values().flat_map(|history| &history.points).filter(|point| Some(point.time_ms) <= end) {
            let sum = sums.entry(point.time_ms).or_insert(Point { time_ms: point.time_ms, ..Point::default() });
            sum.received_bytes_per_second += point.received_bytes_per_second;
            sum.sent_bytes_per_second += point.sent_bytes_per_second;
            sum.produce.add(&point.produce);
            sum.fetch.add(&point.fetch);
        }
        sums.into_values().collect()
    }
}
