//! The parts of the broker that the APIs for topics, configs, quotas and brokers use.

use std::num::NonZeroUsize;
use std::sync::Arc;
use std::thread::available_parallelism;
use std::time::Duration;

use milepost_base::config::Config;
use milepost_cluster::dynamic_config::{ConfigResolver, StaticBrokerConfigs};
use milepost_cluster::metadata::{CONSUMER_OFFSETS, Cluster, RootState, TRANSACTION_STATE};
use milepost_cluster::quota::{QuotaClient, Quotas};
use milepost_cluster::replica::{LocalShards, ReplicaReader};
use milepost_cluster::zone::{self, ZoneMapping};
use milepost_records::lifecycle::Repairer;
use milepost_security::Authorizer;
use milepost_types::{BrokerId, StorageClass};
use milepost_wire::server::{AddressQueues, ClientConnection};
use tokio::sync::Semaphore;

use crate::common::advertised_brokers::AdvertisedBrokers;
use crate::common::audit_log::AuditLog;
use crate::common::telemetry::TelemetryCounters;

#[derive(Debug, Clone)]
pub struct AdminConfig {
    /// Metadata requests create missing topics if the client allows it.
    pub auto_create_topics: bool,
    /// Partitions of a new topic if the request does not set them.
    pub num_partitions: i32,
    /// Replication factor of a new topic if the request does not set it. -1 means 3, or the number of registered
    /// brokers if there are fewer.
    pub default_replication_factor: i16,
    /// Partitions of `__consumer_offsets`.
    pub offsets_topic_partitions: i32,
    /// Partitions of `__transaction_state`.
    pub transaction_topic_partitions: i32,
    /// The configs that this broker was started with, under Kafka's names.
    pub static_configs: StaticBrokerConfigs,
    pub zone_mapping: ZoneMapping,
    /// URLs of the object store. They contain no credentials.
    pub store_url: String,
    /// Storage classes that topics can use: those for which this broker has a store.
    pub storage_classes: Vec<StorageClass>,
    pub authorizer: Arc<Authorizer>,
}

impl From<&Config> for AdminConfig {
    fn from(config: &Config) -> AdminConfig {
        AdminConfig {
            auto_create_topics: config.auto_create_topics,
            num_partitions: config.num_partitions,
            default_replication_factor: match config.default_replication_factor {
                1 | 2 if config.auto_restore => -1,
                factor => factor,
            },
            offsets_topic_partitions: config.offsets_topic_partitions,
            static_configs: StaticBrokerConfigs::from(config),
            transaction_topic_partitions: config.transaction_topic_partitions,
            zone_mapping: ZoneMapping::from(config),
            store_url: config.store.to_string(),
            authorizer: Arc::new(config.authorizer.clone()),
            storage_classes: StorageClass::ALL.into_iter().filter(|class| config.store.has_class(*class)).collect(),
        }
    }
}

impl AdminConfig {
    /// The configured number of partitions of an internal topic.
    pub(crate) fn internal_topic_partitions(&self, name: &str) -> Option<i32> {
        match name {
            CONSUMER_OFFSETS => Some(self.offsets_topic_partitions),
            TRANSACTION_STATE => Some(self.transaction_topic_partitions),
            _ => None,
        }
    }
}

/// The parts of the broker that administration APIs use. Clones are cheap.
#[derive(Clone)]
pub struct AdminService {
    pub cluster: Cluster,
    pub shards: Arc<LocalShards>,
    pub replicas: Arc<ReplicaReader>,
    pub config: Arc<AdminConfig>,
    pub quotas: Arc<Quotas>,
    pub telemetry: Arc<TelemetryCounters>,
    pub advertised_brokers: Arc<AdvertisedBrokers>,
    pub(crate) repairer: Arc<Repairer>,
    pub open_clients: Arc<milepost_wire::server::OpenClients>,
    pub reports: Arc<dyn crate::ReportSource>,
    /// `None` in the clone that the mirrors themselves hold.
    pub mirrors: Option<Arc<dyn crate::MirrorAdmin>>,
    pub direct_reads: Option<Arc<milepost_records::fetch::DirectReads>>,
    pub deleted_topic_retention: Duration,
    pub auto_restore: bool,
    pub audit_log: Arc<AuditLog>,
    /// Limits the passwords that are checked at the same time to half of the cores.
    pub password_checks: Arc<Semaphore>,
    /// The queues of clients that wait for the above.
    pub password_queues: Arc<AddressQueues>,
}

impl AdminService {
    pub fn new(
        cluster: Cluster,
        shards: Arc<LocalShards>,
        replicas: Arc<ReplicaReader>,
        config: AdminConfig,
        repairer: Arc<Repairer>,
        open_clients: Arc<milepost_wire::server::OpenClients>,
        reports: Arc<dyn crate::ReportSource>,
    ) -> Self {
        let quotas = Arc::new(Quotas::new(cluster.clone()));
        let cores = available_parallelism().map_or(1, NonZeroUsize::get);
        let password_checks = (cores / 2).max(1);
        AdminService {
            cluster,
            shards,
            replicas,
            config: Arc::new(config),
            quotas,
            telemetry: Arc::default(),
            advertised_brokers: Arc::default(),
            repairer,
            open_clients,
            reports,
            mirrors: None,
            direct_reads: None,
            deleted_topic_retention: Duration::ZERO,
            auto_restore: false,
            audit_log: Arc::default(),
            password_checks: Arc::new(Semaphore::new(password_checks)),
            password_queues: Arc::new(AddressQueues::new(password_checks)),
        }
    }

    /// Counters of the client metrics that were pushed to this broker.
    pub fn telemetry(&self) -> &TelemetryCounters {
        &self.telemetry
    }

    /// Resolves the effective configs of this broker.
    pub(crate) fn config_resolver<'a>(&'a self, view: &'a RootState) -> ConfigResolver<'a> {
        self.config.static_configs.resolver(view, self.cluster.broker_id())
    }

    /// Returns the principal and client id that determine the quotas of a request.
    pub(crate) fn quota_client(&self, connection: &ClientConnection, client_id: Option<&str>) -> QuotaClient {
        let view = self.cluster.view();
        let zones = zone::known_zones(&view);
        let client_id = zone::strip_zone(client_id.unwrap_or(""), &self.config.zone_mapping, &zones).into_owned();
        QuotaClient { user: connection.principal().name().to_owned(), client_id }
    }

    /// The controller in responses. Every broker accepts controller requests, so this broker returns its own id while
    /// the root shard has no leader, unless it is impaired. Then clients do not have to wait for a controller.
    pub fn controller(&self, view: &RootState) -> BrokerId {
        let is_alive = |id: &BrokerId| view.broker(*id).is_some_and(|broker| broker.alive);
        let own = self.cluster.broker_id();
        let substitute = || view.impairment(own).and(view.brokers().find(|broker| view.is_in_service(broker)));
        self.cluster.controller().filter(is_alive).or_else(|| Some(substitute()?.id)).unwrap_or(own)
    }
}
