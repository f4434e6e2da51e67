//! The handles to the local cluster, shared by all parts of the mirrors.

use std::sync::Arc;

use anyhow::{Context, anyhow};
use bytes::Bytes;
use milepost_cluster::dynamic_config::{ConfigResolver, StaticBrokerConfigs};
use milepost_cluster::metadata::{Cluster, MirrorChange, MirrorTopic, RootEntry, RootState};
use milepost_cluster::replica::{LeaderCandidates, LocalShards};
use milepost_records::commit::with_shard;
use milepost_types::{LeaderEpoch, ShardId, TopicId};
use tokio::time::timeout;

use super::CALL_TIMEOUT;

/// Reads the metadata of this cluster, and proposes entries to its shards.
pub(super) struct LocalCluster {
    pub cluster: Cluster,
    pub shards: Arc<LocalShards>,
    pub static_configs: StaticBrokerConfigs,
}

impl LocalCluster {
    pub async fn change(&self, change: MirrorChange) -> anyhow::Result<()> {
        self.cluster.propose(RootEntry::Mirror(change), CALL_TIMEOUT).await?;
        Ok(())
    }

    pub async fn update(&self, topics: Vec<(TopicId, MirrorTopic)>) -> anyhow::Result<()> {
        self.change(MirrorChange::Update { topics, epoch_base: LeaderEpoch(0) }).await
    }

    pub async fn call_leader(&self, shard: ShardId, kind: u8, body: &[u8]) -> anyhow::Result<Bytes> {
        let leader = LeaderCandidates::new(self.cluster.clone(), self.shards.clone(), shard);
        leader.call(kind, with_shard(shard, body), CALL_TIMEOUT).await.map_err(|e| anyhow!("local shard {shard}: {e}"))
    }

    pub fn resolver<'a>(&'a self, view: &'a RootState) -> ConfigResolver<'a> {
        self.static_configs.resolver(view, self.cluster.broker_id())
    }

    pub async fn wait_for_archive(&self, shards: &[ShardId]) -> anyhow::Result<()> {
        timeout(CALL_TIMEOUT, self.cluster.wait_for_archive(shards)).await.ok().context("the log archive is behind")
    }
}
