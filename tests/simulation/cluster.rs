//! The simulated hosts: brokers in three zones, each with its own data directory, and a client host per zone.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use kafka_protocol::messages::create_topics_request::{CreatableTopic, CreatableTopicConfig};
use kafka_protocol::messages::{ApiKey, CreateTopicsRequest, CreateTopicsResponse};
use kafka_protocol::protocol::StrBytes;
use milepost::broker::BrokerServer;
use milepost::config::{Config, HostPort, PartialConfig, RaftLogConfig, ServeArgs};
use milepost::metadata::Cluster;
use milepost::protocol::ErrorCode;
use milepost::replica::{LocalShard, LocalShards};
use milepost::types::{BrokerId, NodeId, ROOT_SHARD};
use rand::Rng;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep};
use turmoil::Sim;

use crate::connection::SimulatedConnection;
use crate::history::ClientHistory;
use crate::store::SimulatedStore;

pub const BROKERS: i32 = 5;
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
const INTERNAL_PORT: u16 = 9192;
const CREATE_TIMEOUT: Duration = Duration::from_secs(20);

pub fn host(broker: i32) -> String {
    format!("broker{broker}")
}

pub fn zone_of(broker: i32) -> i32 {
    (broker - 1) % ZONES + 1
}

pub fn client_host(zone: i32) -> String {
    format!("clients{zone}")
}

/// The brokers and topics of a run.
#[derive(Clone, Copy)]
pub struct Setup {
    /// Number of brokers at the start and at the end. They are the seeds.
    pub brokers: i32,
    pub brokers_max: i32,
    pub topics: &'static [&'static str],
    pub topic_partitions: i32,
    /// Whether object compaction and garbage collection run at intervals of seconds instead of hours.
    pub has_fast_lifecycle: bool,
}

impl Setup {
    pub const FAULTS: Setup = Setup {
        brokers: BROKERS,
        brokers_max: BROKERS,
        topics: &TOPICS,
        topic_partitions: TOPIC_PARTITIONS,
        has_fast_lifecycle: true,
    };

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

/// A deliberate bug, which the simulation has to detect.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Mutant {
    /// The store loses one in twenty acknowledged objects.
    Store,
    /// Producers retry without sequence numbers.
    Producer,
    /// Garbage collection ignores the references of one shard.
    Gc,
}

impl Mutant {
    pub fn from_name(name: &str) -> Option<Mutant> {
        match name {
            "store" => Some(Mutant::Store),
            "producer" => Some(Mutant::Producer),
            "gc" => Some(Mutant::Gc),
            _ => None,
        }
    }
}

/// State that is shared by all simulated processes and by the driver of the simulation.
pub struct SimulatedCluster {
    pub setup: Setup,
    pub mutant: Option<Mutant>,
    pub store: Arc<SimulatedStore>,
    pub history: ClientHistory,
    /// Whether producers create new records.
    pub is_producing: Cell<bool>,
    /// Whether the final scans may start.
    pub is_scanning: Cell<bool>,
    /// Number of zones with running producers.
    pub producing_zones: Cell<i32>,
    /// Number of zones with running final scans.
    pub scanning_zones: Cell<i32>,
    has_topics: Cell<bool>,
    pub brokers: RefCell<BTreeMap<i32, RunningBroker>>,
    /// Brokers that have exited and are not yet restarted, with whether they exited in an orderly way.
    pub exited: RefCell<Vec<(i32, bool)>>,
    termination_signals: BTreeMap<i32, Rc<Notify>>,
}

/// Internal state of a running broker, for checks.
pub struct RunningBroker {
    pub cluster: Cluster,
    pub shards: Arc<LocalShards>,
}

impl SimulatedCluster {
    pub fn new(setup: Setup, seed: u64, mutant: Option<Mutant>) -> Rc<SimulatedCluster> {
        Rc::new(SimulatedCluster {
            setup,
            store: SimulatedStore::new(seed, mutant == Some(Mutant::Store)),
            mutant,
            history: ClientHistory::default(),
            is_producing: Cell::new(true),
            is_scanning: Cell::new(false),
            producing_zones: Cell::new(ZONES),
            scanning_zones: Cell::new(ZONES),
            has_topics: Cell::new(false),
            brokers: RefCell::default(),
            exited: RefCell::default(),
            termination_signals: (1..=setup.brokers_max).map(|broker| (broker, Rc::default())).collect(),
        })
    }

    pub fn data_dir(&self, broker: i32) -> PathBuf {
        PathBuf::from(host(broker))
    }

    /// Requests an orderly shutdown.
    pub fn terminate(&self, broker: i32) {
        self.termination_signals[&broker].notify_one();
    }

    /// Whether all brokers run and are registered as alive, the root shard has all its voters, and no shard is moving:
    /// its replicas are open exactly on its voters.
    pub fn has_recovered(&self) -> bool {
        let brokers = self.brokers.borrow();
        let nodes: BTreeSet<NodeId> = brokers.values().map(|broker| broker.cluster.node_id()).collect();
        brokers.len() == self.setup.brokers as usize && brokers.values().all(|broker| broker.has_recovered(&nodes))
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
        let mut is_orderly = false;
        let termination = self.termination_signals[&id].clone();
        match BrokerServer::start_with_store(self.store.clone(), self.config(id)).await {
            Ok(server) => {
                let broker = RunningBroker { cluster: server.cluster().clone(), shards: server.shards().clone() };
                self.brokers.borrow_mut().insert(id, broker);
                termination.notified().await;
                self.brokers.borrow_mut().remove(&id);
                server.shut_down().await;
                is_orderly = true;
            }
            Err(error) => tracing::warn!(broker = id, %error, "broker did not start"),
        }
        self.exited.borrow_mut().push((id, is_orderly));
        std::future::pending().await
    }

    fn config(&self, broker: i32) -> Config {
        let address = |host: String, port| HostPort { host, port };
        let any_interface = |port| Some(address("0.0.0.0".into(), port));
        let settings = PartialConfig {
            broker_id: Some(broker),
            zone: Some(format!("az{}", zone_of(broker))),
            listen: any_interface(CLIENT_PORT),
            advertise: Some(address(host(broker), CLIENT_PORT)),
            internal_listen: any_interface(INTERNAL_PORT),
            internal_advertise: Some(address(host(broker), INTERNAL_PORT)),
            seeds: Some((1..=self.setup.brokers).map(|seed| address(host(seed), INTERNAL_PORT)).collect()),
            data_dir: Some(self.data_dir(broker)),
            store: Some(vec!["file:///simulated".parse().expect("valid URL")]),
            ..PartialConfig::default()
        };
        let mut config = Config::load_from(ServeArgs { config: None, settings }, []).expect("valid configuration");
        // 1/200 of the defaults, because a shard has only about a thousand entries in a run.
        config.raft_log = Some(RaftLogConfig { snapshot_entries: 100, kept_entries: 25, caught_up_entries: 5 });
        if self.setup.has_fast_lifecycle {
            config.compaction_delay_max = Duration::from_millis(500);
            config.compacted_object_bytes = 32 * 1024;
            config.gc_interval = Duration::from_secs(1);
        }
        config
    }

    /// Creates all topics. The shards of [`LATE_TOPIC`] are created while garbage collection runs.
    pub async fn create_topics(&self) {
        let (late, first): (Vec<&str>, Vec<&str>) =
            self.setup.topics.iter().copied().partition(|name| *name == LATE_TOPIC);
        self.create(&first).await;
        self.has_topics.set(true);
        if late.is_empty() {
            return;
        }
        sleep(Duration::from_millis(rand::rng().random_range(1_000..12_000))).await;
        self.create(&late).await;
    }

    /// Retries until the topics exist. Every ten seconds it moves to the next of brokers 1 to 3.
    async fn create(&self, names: &[&'static str]) {
        let topic = |name: &&'static str| {
            let name = *name;
            let retention_ms = if name == EXPIRING_TOPIC { RETENTION_MS } else { -1 };
            let retention = CreatableTopicConfig::default()
                .with_name(StrBytes::from_static_str("retention.ms"))
                .with_value(Some(StrBytes::from_string(retention_ms.to_string())));
            CreatableTopic::default()
                .with_configs(vec![retention])
                .with_name(StrBytes::from_static_str(name).into())
                .with_num_partitions(self.setup.topic_partitions)
                .with_replication_factor(REPLICAS as i16)
        };
        let topics = names.iter().map(topic).collect();
        let request = CreateTopicsRequest::default().with_topics(topics).with_timeout_ms(10_000);
        let started = Instant::now();
        loop {
            // A fault may delay the start of one broker until production has ended.
            let broker = 1 + started.elapsed().as_secs() / 10 % 3;
            if let Ok(connection) = SimulatedConnection::open(broker as i32, "admin").await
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
        view.brokers().filter(|broker| broker.alive).count() == running_nodes.len()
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
