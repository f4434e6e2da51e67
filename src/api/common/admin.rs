//! The parts of the broker that the APIs for topics, configs, quotas and brokers use.

use std::num::NonZeroUsize;
use std::sync::Arc;
use std::thread::available_parallelism;
use std::time::Duration;

use tokio::sync::Semaphore;

use crate::api::common::advertised_brokers::AdvertisedBrokers;
use crate::api::common::audit_log::AuditLog;
use crate::api::common::telemetry::TelemetryCounters;
use crate::config::Config;
use crate::dynamic_config::{ConfigResolver, StaticBrokerConfigs};
use crate::lifecycle::Repairer;
use crate::metadata::{CONSUMER_OFFSETS, Cluster, RootState, TRANSACTION_STATE};
use crate::quota::{QuotaClient, Quotas};
use crate::replica::{LocalShards, ReplicaReader};
use crate::security::Authorizer;
use crate::server::{AddressQueues, ClientConnection};
use crate::types::{BrokerId, StorageClass};
use crate::zone::{self, ZoneMapping};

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
    pub(in crate::api) fn internal_topic_partitions(&self, name: &str) -> Option<i32> {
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
    pub(in crate::api) cluster: Cluster,
    pub(in crate::api) shards: Arc<LocalShards>,
    pub(crate) replicas: Arc<ReplicaReader>,
    pub(in crate::api) config: Arc<AdminConfig>,
    pub(in crate::api) quotas: Arc<Quotas>,
    pub(in crate::api) telemetry: Arc<TelemetryCounters>,
    pub(crate) advertised_brokers: Arc<AdvertisedBrokers>,
    pub(crate) repairer: Arc<Repairer>,
    pub(crate) open_clients: Arc<crate::server::OpenClients>,
    pub(crate) reports: Arc<dyn crate::api::ReportSource>,
    /// `None` in the clone that the mirrors themselves hold.
    pub(crate) mirrors: Option<Arc<dyn crate::api::MirrorAdmin>>,
    pub(crate) direct_reads: Option<Arc<crate::fetch::DirectReads>>,
    pub(crate) deleted_topic_retention: Duration,
    pub(crate) auto_restore: bool,
    pub(crate) audit_log: Arc<AuditLog>,
    /// Limits the passwords that are checked at the same time to half of the cores.
    pub(crate) password_checks: Arc<Semaphore>,
    /// The queues of clients that wait for the above.
    pub(crate) password_queues: Arc<AddressQueues>,
}

impl AdminService {
    pub(crate) fn new(
        cluster: Cluster,
        shards: Arc<LocalShards>,
        replicas: Arc<ReplicaReader>,
        config: AdminConfig,
        repairer: Arc<Repairer>,
        open_clients: Arc<crate::server::OpenClients>,
        reports: Arc<dyn crate::api::ReportSource>,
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
    pub(in crate::api) fn config_resolver<'a>(&'a self, view: &'a RootState) -> ConfigResolver<'a> {
        self.config.static_configs.resolver(view, self.cluster.broker_id())
    }

    /// Returns the principal and client id that determine the quotas of a request.
    pub(in crate::api) fn quota_client(&self, connection: &ClientConnection, client_id: Option<&str>) -> QuotaClient {
        let view = self.cluster.view();
        let zones = zone::known_zones(&view);
        let client_id = zone::strip_zone(client_id.unwrap_or(""), &self.config.zone_mapping, &zones).into_owned();
        QuotaClient { user: connection.principal().name().to_owned(), client_id }
    }

    /// The controller in responses. Every broker accepts controller requests, so this broker returns its own id while
    /// the root shard has no leader, unless it is impaired. Then clients do not have to wait for a controller.
    pub(in crate::api) fn controller(&self, view: &RootState) -> BrokerId {
        let is_alive = |id: &BrokerId| view.broker(*id).is_some_and(|broker| broker.alive);
        let own = self.cluster.broker_id();
        let substitute = || view.impairment(own).and(view.brokers().find(|broker| view.is_in_service(broker)));
        self.cluster.controller().filter(is_alive).or_else(|| Some(substitute()?.id)).unwrap_or(own)
    }
}
