//! The simulated hosts: brokers in three zones, each with its own data directory, and a client host per zone.

mod mutant;

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use kafka_protocol::messages::create_topics_request::{CreatableTopic, CreatableTopicConfig};
use kafka_protocol::messages::{ApiKey, CreateTopicsRequest, CreateTopicsResponse, MetadataRequest, MetadataResponse};
use kafka_protocol::protocol::StrBytes;
use milepost::broker::BrokerServer;
use milepost_base::config::{Config, HostPort, PartialConfig, RaftLogConfig, ServeArgs};
use milepost_cluster::metadata::Cluster;
use milepost_cluster::replica::{LocalShard, LocalShards};
use milepost_raft::simulation::{Machine, machine};
use milepost_storage::ObjectStore;
use milepost_types::{BrokerId, NodeId, Partition, ROOT_SHARD};
use milepost_wire::protocol::ErrorCode;
use rand::RngExt;
use rand::seq::IteratorRandom;
use tokio::sync::Notify;
use tokio::time::sleep;
use turmoil::Sim;

pub use self::mutant::Mutant;
use crate::classes::{self, Class};
use crate::connection::SimulatedConnection;
use crate::history::ClientHistory;
use crate::journals::JournalChecker;
use crate::layout::BrokerPlace;
use crate::restore::{Buckets, Plan, STRICT_TOPIC};
use crate::store::SimulatedStore;
use crate::{compacted, trace, unsequenced};

pub const ZONES: i32 = 3;
pub const REPLICAS: usize = 3;
/// Each topic has its own shard, so that one can move while the other does not.
pub const TOPICS: [&str; 3] = ["t0", "t1", EXPIRING_TOPIC];
/// The records of this topic expire after [`RETENTION_MS`]. The others keep everything.
pub const EXPIRING_TOPIC: &str = "t2";
pub const RETENTION_MS: i64 = 6_000;
const LATE_TOPIC: &str = "t1";
pub const TOPIC_PARTITIONS: i32 = 2;
pub const CLIENT_PORT: u16 = 9092;
pub const INTERNAL_PORT: u16 = 9192;
/// By broker, in runs with restores.
const CLOCK_ERRORS_MS: [i64; 3] = [20, -20, 0];
const CREATE_TIMEOUT: Duration = Duration::from_secs(20);

pub fn host(broker: i32) -> String {
    format!("broker{broker}")
}

pub fn client_host(zone: i32) -> String {
    format!("clients{zone}")
}

/// The brokers and topics of a run.
#[derive(Clone, Copy)]
pub struct Setup {
    /// Number of brokers at the start. They are the seeds.
    pub brokers: i32,
    pub brokers_max: i32,
    pub topics: &'static [&'static str],
    pub topic_partitions: i32,
    /// Whether object compaction and garbage collection run at intervals of seconds instead of hours, and
    /// there is a topic for log cleaning.
    pub has_fast_lifecycle: bool,
    /// Otherwise, the delay of object compaction if it is not the default.
    pub compaction_delay: Option<Duration>,
    /// The same for the size of its objects.
    pub compacted_object_bytes: Option<usize>,
    pub restore: Option<Plan>,
    /// The default of the cluster. Without it, topics use the bucket.
    pub class: Option<Class>,
}

impl Setup {
    pub fn for_faults(brokers: i32, class: Option<Class>) -> Setup {
        Setup {
            brokers,
            brokers_max: brokers,
            topics: &TOPICS,
            topic_partitions: TOPIC_PARTITIONS,
            has_fast_lifecycle: true,
            compaction_delay: None,
            compacted_object_bytes: None,
            restore: None,
            class,
        }
    }

    pub fn buckets(self) -> Buckets {
        self.restore.map_or(Buckets::Regional, |plan| plan.buckets)
    }

    /// Total of all topics. Clients use consecutive numbers; [`Setup::topic_partition`] converts them.
    pub fn partitions(self) -> i32 {
        self.topics.len() as i32 * self.topic_partitions
    }

    pub fn topic_partition(self, partition: i32) -> (&'static str, i32) {
        (self.topics[(partition / self.topic_partitions) as usize], partition % self.topic_partitions)
    }

    /// The number of the first partition of a topic.
    pub fn first_partition(self, topic: &str) -> i32 {
        self.topics.iter().position(|name| *name == topic).expect("a requested topic") as i32 * self.topic_partitions
    }

    /// Whether the records of a partition expire.
    pub fn has_retention(self, partition: i32) -> bool {
        self.topic_partition(partition).0 == EXPIRING_TOPIC
    }
}

/// State that is shared by all simulated processes and by the driver of the simulation.
pub struct SimulatedCluster {
    pub setup: Setup,
    pub mutant: Option<Mutant>,
    pub store: Arc<SimulatedStore>,
    pub history: ClientHistory,
    pub compacted: RefCell<compacted::Model>,
    pub journals: RefCell<JournalChecker>,
    places: Vec<BrokerPlace>,
    /// The broker that should be draining.
    pub draining: Cell<Option<i32>>,
    /// The broker that never starts again, and should be unregistered.
    pub removed: Cell<Option<i32>>,
    /// These brokers never return, and clients do not choose them at random.
    pub killed: RefCell<Vec<i32>>,
    /// The longest pause between two batches of a producer. The load decides how much CPU time a run takes.
    pub batch_pause_ms_max: u64,
    /// Whether producers create new records.
    pub is_producing: Cell<bool>,
    /// Whether the readers pause between their requests.
    pub has_slow_readers: Cell<bool>,
    /// Whether the final scans may start.
    pub is_scanning: Cell<bool>,
    /// Number of zones with running producers.
    pub producing_zones: Cell<i32>,
    /// Number of zones with running final scans.
    pub scanning_zones: Cell<i32>,
    has_topics: Cell<bool>,
    pub brokers: RefCell<BTreeMap<i32, RunningBroker>>,
    /// The replicas of each process, also while it starts or stops.
    processes: RefCell<BTreeMap<i32, std::sync::Weak<LocalShards>>>,
    /// Brokers that have exited and are not yet restarted, with whether they exited in an orderly way.
    pub exited: RefCell<Vec<(i32, bool)>>,
    termination_signals: BTreeMap<i32, Rc<Notify>>,
}

/// Internal state of a running broker, for checks.
pub struct RunningBroker {
    pub cluster: Cluster,
    pub shards: Arc<LocalShards>,
    /// Set to hide the fence from this process.
    pub misses_fence: Arc<AtomicBool>,
    pub machine: Arc<Machine>,
}

impl SimulatedCluster {
    pub fn new(setup: Setup, places: Vec<BrokerPlace>, seed: u64, mutant: Option<Mutant>) -> Rc<SimulatedCluster> {
        Rc::new(SimulatedCluster {
            setup,
            store: SimulatedStore::new(seed, mutant == Some(Mutant::Store)),
            mutant,
            history: ClientHistory::default(),
            compacted: RefCell::default(),
            journals: RefCell::default(),
            places,
            draining: Cell::new(None),
            removed: Cell::new(None),
            killed: RefCell::default(),
            batch_pause_ms_max: if rand::random_bool(0.2) { 200 } else { 1_000 },
            is_producing: Cell::new(true),
            has_slow_readers: Cell::new(false),
            is_scanning: Cell::new(false),
            producing_zones: Cell::new(ZONES),
            scanning_zones: Cell::new(ZONES),
            has_topics: Cell::new(false),
            brokers: RefCell::default(),
            processes: RefCell::default(),
            exited: RefCell::default(),
            termination_signals: (1..=setup.brokers_max).map(|broker| (broker, Rc::default())).collect(),
        })
    }

    pub fn zone_of(&self, broker: i32) -> i32 {
        self.places[broker as usize - 1].zone
    }

    pub fn is_removed(&self, broker: i32) -> bool {
        self.removed.get() == Some(broker)
    }

    /// The initial brokers that were not removed, whether they run or not.
    pub fn broker_ids(&self) -> impl Iterator<Item = i32> {
        (1..=self.setup.brokers).filter(|broker| !self.is_removed(*broker))
    }

    pub fn brokers_in(&self, zone: i32) -> impl Iterator<Item = i32> {
        self.broker_ids().filter(move |broker| self.zone_of(*broker) == zone)
    }

    pub fn random_broker(&self) -> i32 {
        self.broker_ids()
            .filter(|id| !self.killed.borrow().contains(id))
            .choose(&mut rand::rng())
            .expect("there are brokers")
    }

    /// The metadata of the running broker that has applied the most.
    pub fn newest_metadata(&self) -> Option<Cluster> {
        let brokers = self.brokers.borrow();
        let all = brokers.values().map(|broker| &broker.cluster);
        all.max_by_key(|metadata| metadata.root().applied().borrow().index).cloned()
    }

    /// The broker of each pointer that is not settled in a running replica.
    pub fn unsettled_brokers(&self) -> Vec<i32> {
        let mut unsettled = Vec::new();
        for shard in self.brokers.borrow().values().flat_map(|broker| broker.shards.all()) {
            let (_, state) = shard.replica().applied();
            let pointers = state.partitions().flat_map(|partition| partition.pointers.from_write_ahead());
            unsettled
                .extend(pointers.filter(|pointer| !state.is_settled(pointer)).map(|pointer| pointer.object.broker.0));
        }
        unsettled
    }

    /// The highest end offset of a partition in any running replica.
    pub fn end_offset_of(&self, topic: &str, index: i32) -> i64 {
        let topic = self.newest_metadata().and_then(|metadata| Some(metadata.view().topic_by_name(topic)?.id));
        let shards = Vec::from_iter(self.brokers.borrow().values().flat_map(|broker| broker.shards.all()));
        let end_in = |shard: &Arc<LocalShard>| {
            Some(shard.replica().applied().1.partition(&Partition { topic: topic?, index })?.high_watermark.0)
        };
        shards.iter().filter_map(end_in).max().unwrap_or(i64::MAX)
    }

    /// With restores only those of running brokers, because the incarnation of the others is unknown.
    pub fn replicas(&self) -> Vec<Arc<LocalShard>> {
        if self.setup.restore.is_some() {
            return self.brokers.borrow().values().flat_map(|broker| broker.shards.all()).collect();
        }
        self.processes.borrow().values().filter_map(|shards| shards.upgrade()).flat_map(|shards| shards.all()).collect()
    }

    pub fn data_dir(&self, broker: i32) -> PathBuf {
        PathBuf::from(host(broker))
    }

    /// Requests an orderly shutdown.
    pub fn terminate(&self, broker: i32) {
        self.termination_signals[&broker].notify_one();
    }

    /// Whether all brokers run and are registered as available, a removed one is unregistered, the root shard has all its
    /// voters, and no shard is moving: its replicas are open exactly on its voters.
    pub fn has_recovered(&self) -> bool {
        let brokers = self.brokers.borrow();
        let nodes: BTreeSet<NodeId> = brokers.values().map(|broker| broker.cluster.node_id()).collect();
        brokers.len() == self.broker_ids().count()
            && self.removed.get().is_none_or(|removed| {
                brokers.values().all(|broker| broker.cluster.view().broker(BrokerId(removed)).is_none())
            })
            && brokers.values().all(|broker| broker.has_recovered(&nodes))
    }

    /// Whether every committed entry is in more than one data directory, so that one of them can be emptied: every
    /// group has three voters. The root shard starts with one.
    pub fn can_lose_any_directory(&self) -> bool {
        let brokers = self.brokers.borrow();
        let mut roots = brokers.values().map(|broker| broker.cluster.root());
        self.has_topics.get()
            && brokers.len() > REPLICAS
            && roots.all(|root| root.voters().len() == REPLICAS && !root.is_joint())
    }

    /// For each running broker: its node id, the brokers that it considers alive, and voters, leadership and applied
    /// index of its shards.
    pub fn describe(&self) -> Vec<String> {
        self.brokers.borrow().iter().map(|(id, broker)| format!("broker {id}: {}", broker.describe())).collect()
    }

    pub async fn wait_for_topics(&self) {
        while !self.has_topics.get() {
            sleep(Duration::from_millis(50)).await;
        }
    }

    /// Adds the host of a broker to the simulation, which starts it.
    pub fn add_broker(self: &Rc<Self>, sim: &mut Sim<'static>, broker: i32) {
        let cluster = self.clone();
        sim.host(host(broker), move || {
            let process = cluster.clone().run_broker(broker);
            async move {
                process.await;
                Ok(())
            }
        });
    }

    /// Runs a broker process until it exits.
    async fn run_broker(self: Rc<Self>, id: i32) {
        sleep(self.places[id as usize - 1].starts_at.saturating_sub(trace::now())).await;
        if self.setup.restore.is_some() {
            machine().clock_error_ms.store(CLOCK_ERRORS_MS[id as usize % CLOCK_ERRORS_MS.len()], Ordering::Relaxed);
        }
        let mut is_orderly = false;
        let termination = self.termination_signals[&id].clone();
        let (config, misses_fence) = (self.config(id), Arc::default());
        let published = self.store.incarnation();
        let shards = Arc::default();
        self.processes.borrow_mut().insert(id, Arc::downgrade(&shards));
        let starting = BrokerServer::start_with_store(self.open_store(&config, &misses_fence), config);
        match milepost::broker::SIMULATED_SHARDS.scope(shards, starting).await {
            Ok(server) => {
                let broker = RunningBroker {
                    cluster: server.cluster().clone(),
                    shards: server.shards().clone(),
                    misses_fence,
                    machine: machine(),
                };
                let incarnation = broker.incarnation();
                if incarnation < published {
                    self.history
                        .report_violation(format!("broker {id} has started in the old incarnation {incarnation}"));
                }
                self.brokers.borrow_mut().insert(id, broker);
                tokio::select! {
                    () = termination.notified() => {}
                    reason = server.failed() => if incarnation == self.store.incarnation() {
                        self.history.report_violation(format!("broker {id} failed: {reason}"));
                    },
                }
                self.brokers.borrow_mut().remove(&id);
                server.shut_down().await;
                is_orderly = true;
            }
            Err(error) => tracing::warn!(broker = id, %error, "broker did not start"),
        }
        self.exited.borrow_mut().push((id, is_orderly));
        std::future::pending().await
    }

    pub fn open_store(&self, config: &Config, misses_fence: &Arc<AtomicBool>) -> Arc<dyn ObjectStore> {
        self.setup.buckets().combine(config, |bucket| self.store.open(bucket, config.broker_id, misses_fence.clone()))
    }

    pub fn config(&self, broker: i32) -> Config {
        let address = |host: String, port| HostPort { host, port };
        let any_interface = |port| Some(address("0.0.0.0".into(), port));
        let settings = PartialConfig {
            broker_id: Some(broker),
            zone: Some(format!("az{}", self.zone_of(broker))),
            listen: any_interface(CLIENT_PORT),
            advertise: Some(address(host(broker), CLIENT_PORT)),
            internal_listen: any_interface(INTERNAL_PORT),
            internal_advertise: Some(address(host(broker), INTERNAL_PORT)),
            seeds: Some((1..=self.setup.brokers).map(|seed| address(host(seed), INTERNAL_PORT)).collect()),
            data_dir: Some(self.data_dir(broker)),
            store: Some(self.setup.buckets().urls().iter().map(|url| url.parse().expect("valid URL")).collect()),
            // Otherwise a new cluster keeps its garbage for a day.
            restore_window: "1h".parse().ok(),
            ..PartialConfig::default()
        };
        let mut config = Config::load_from(ServeArgs { config: None, settings }, []).expect("valid configuration");
        // 1/200 of the defaults, because a shard has only about a thousand entries in a run.
        config.raft_log = Some(RaftLogConfig { snapshot_entries: 100, kept_entries: 25, caught_up_entries: 5 });
        config.transaction_topic_partitions = 2;
        config.compaction_delay_max = self.setup.compaction_delay.unwrap_or(config.compaction_delay_max);
        config.compacted_object_bytes = self.setup.compacted_object_bytes.unwrap_or(config.compacted_object_bytes);
        if self.setup.has_fast_lifecycle {
            config.compaction_delay_max = Duration::from_millis(500);
            config.compacted_object_bytes = 32 * 1024;
            config.gc_interval = Duration::from_secs(1);
            config.erase_interval = Duration::from_secs(3);
            config.restore_window = config.gc_interval;
        }
        if self.setup.class == Some(Class::Auto) && self.setup.has_fast_lifecycle {
            config.prices.cross_zone_gb = classes::CROSS_ZONE_GB;
        }
        if let Some(plan) = self.setup.restore {
            plan.configure(&mut config);
        }
        config
    }

    /// Creates all topics. The shards of [`LATE_TOPIC`] are created while garbage collection runs.
    pub async fn create_topics(&self) {
        let (late, mut first): (Vec<&str>, Vec<&str>) =
            self.setup.topics.iter().copied().partition(|name| *name == LATE_TOPIC);
        first.extend([compacted::TOPIC, unsequenced::TOPIC].into_iter().filter(|_| self.setup.has_fast_lifecycle));
        classes::set_default(self).await;
        self.create(&first).await;
        self.has_topics.set(true);
        if late.is_empty() {
            return;
        }
        sleep(Duration::from_millis(rand::rng().random_range(1_000..12_000))).await;
        self.create(&late).await;
    }

    /// As stock clients do for new topics.
    async fn connect_to_controller(&self) -> Option<Rc<SimulatedConnection>> {
        let first = SimulatedConnection::open(self.random_broker(), "admin").await.ok()?;
        let request = MetadataRequest::default().with_topics(Some(Vec::new()));
        let metadata: MetadataResponse =
            first.send_request(ApiKey::Metadata, 9, &request, CREATE_TIMEOUT).await.ok()?;
        SimulatedConnection::open(metadata.controller_id.0, "admin").await.ok()
    }

    /// Retries until the topics exist.
    pub async fn create(&self, names: &[&'static str]) {
        let topic = |name: &&'static str| {
            let name = *name;
            let configs = match name {
                compacted::TOPIC | unsequenced::TOPIC => compacted::topic_configs(),
                EXPIRING_TOPIC => vec![("retention.ms", RETENTION_MS.to_string())],
                STRICT_TOPIC => vec![("milepost.archive.strict", "true".to_owned())],
                _ if self.setup.buckets() == Buckets::Both && self.setup.class.is_none() => {
                    vec![("milepost.storage.class", "zonal".to_owned())]
                }
                _ => vec![("retention.ms", "-1".to_owned())],
            };
            let configs = configs.into_iter().map(|(name, value)| {
                CreatableTopicConfig::default()
                    .with_name(StrBytes::from_static_str(name))
                    .with_value(Some(StrBytes::from_string(value)))
            });
            CreatableTopic::default()
                .with_configs(configs.collect())
                .with_name(StrBytes::from_static_str(name).into())
                .with_num_partitions(self.setup.topic_partitions)
                .with_replication_factor(REPLICAS as i16)
        };
        let topics = names.iter().map(topic).collect();
        let request = CreateTopicsRequest::default().with_topics(topics).with_timeout_ms(10_000);
        loop {
            if let Some(connection) = self.connect_to_controller().await
                && let Ok(response) = connection
                    .send_request::<_, CreateTopicsResponse>(ApiKey::CreateTopics, 7, &request, CREATE_TIMEOUT)
                    .await
            {
                let exists = |code| code == 0 || code == ErrorCode::TopicAlreadyExists.code();
                if response.topics.iter().all(|topic| exists(topic.error_code)) {
                    return;
                }
            }
            sleep(Duration::from_millis(200)).await;
        }
    }
}

impl RunningBroker {
    /// Each incarnation has its own range of node ids.
    pub fn incarnation(&self) -> u32 {
        (self.cluster.node_id().0 >> 32) as u32 + 1
    }

    fn has_recovered(&self, running_nodes: &BTreeSet<NodeId>) -> bool {
        let view = self.cluster.view();
        let node = self.cluster.node_id();
        let root_voters = self.cluster.root().voters();
        let local_shards = self.shards.all();
        let is_stable = |shard: &Arc<LocalShard>| {
            view.shard(shard.id).is_some_and(|target| {
                let voters: BTreeSet<NodeId> = target.voters.iter().copied().collect();
                !target.has_pending_voter_change() && voters.is_subset(running_nodes) && shard.group.voters() == voters
            })
        };
        view.brokers().filter(|broker| view.is_available(broker)).count() == running_nodes.len()
            && root_voters.len() == REPLICAS
            && root_voters.is_subset(running_nodes)
            && local_shards.len() == view.shards().filter(|shard| shard.voters.contains(&node)).count()
            && local_shards.iter().all(is_stable)
    }

    fn describe(&self) -> String {
        let root = self.cluster.root();
        let mut groups = vec![(ROOT_SHARD, root.voters(), *root.leadership().borrow(), root.applied().borrow().index)];
        for shard in self.shards.all() {
            let group = &shard.group;
            groups.push((shard.id, group.voters(), *group.leadership().borrow(), group.applied().borrow().index));
        }
        let view = self.cluster.view();
        let alive: Vec<BrokerId> = view.brokers().filter(|broker| broker.alive).map(|broker| broker.id).collect();
        format!("node {}, {alive:?} alive, {groups:?}", self.cluster.node_id())
    }
}
