use std::sync::Arc;

use milepost_cluster::dynamic_config::StaticBrokerConfigs;
use milepost_cluster::replica::{LocalShard, ReplicaReader};
use milepost_coordinator::group::{GroupConfig, GroupCoordinators};
use milepost_coordinator::share_partition::{LateFetchService, SharePartitionLeaders};
use milepost_coordinator::transaction::{TransactionConfig, TransactionCoordinators};
use milepost_records::commit::{Sequencers, TxnMarkerClient};
use milepost_records::lifecycle::{LifecycleMetrics, UnpublishedObjects};
use milepost_types::ShardId;

use crate::broker::run::BrokerContext;

/// The services that run for every open shard while this broker leads it.
#[derive(Clone)]
pub(super) struct ShardServices {
    pub sequencers: Arc<Sequencers>,
    pub replicas: Arc<ReplicaReader>,
    pub groups: Arc<GroupCoordinators>,
    pub transactions: Arc<TransactionCoordinators>,
    pub share_partitions: Arc<SharePartitionLeaders>,
    pub fetch: LateFetchService,
    pub lifecycle_metrics: LifecycleMetrics,
    pub unpublished_objects: Arc<UnpublishedObjects>,
}

impl ShardServices {
    pub fn new(context: &BrokerContext) -> ShardServices {
        let BrokerContext { config, cluster, shards, .. } = context;
        let budget = cluster.state_budget().clone();
        budget.set_limit(config.state_bytes);
        let sequencers = Arc::new(Sequencers::new(cluster.root().state_machine().clone(), budget));
        let groups = GroupCoordinators::new(cluster.clone(), sequencers.clone(), GroupConfig::from(config));
        let txn_markers = Arc::new(TxnMarkerClient::new(cluster.clone(), shards.clone()));
        let transaction_config = TransactionConfig::from(config);
        let transactions =
            TransactionCoordinators::new(cluster.clone(), sequencers.clone(), txn_markers, transaction_config);
        let (defaults, fetch) = (StaticBrokerConfigs::from(config), LateFetchService::default());
        let share_partitions =
            SharePartitionLeaders::with_fetch(cluster.clone(), sequencers.clone(), defaults, fetch.clone());
        ShardServices {
            sequencers,
            replicas: Arc::new(ReplicaReader::new(cluster.clone(), shards.clone())),
            groups: Arc::new(groups),
            transactions: Arc::new(transactions),
            share_partitions: Arc::new(share_partitions),
            fetch,
            lifecycle_metrics: LifecycleMetrics::default(),
            unpublished_objects: Arc::default(),
        }
    }

    /// Starts the services of a newly opened shard.
    pub fn open(&self, shard: &Arc<LocalShard>) {
        self.sequencers.open(shard.clone());
        self.groups.open(shard.clone());
        self.share_partitions.open(shard.clone());
        self.transactions.open(shard.clone());
    }

    /// Stops the services of a shard that has moved away.
    pub fn close(&self, shard: ShardId) {
        self.groups.close(shard);
        self.transactions.close(shard);
        self.share_partitions.close(shard);
        self.sequencers.close(shard);
    }

    /// Rejects waiting and future requests to the coordinators. Waiting ones would delay the shutdown.
    pub fn stop_coordinators(&self) {
        self.groups.stop();
        self.transactions.stop();
        self.share_partitions.stop();
    }
}
