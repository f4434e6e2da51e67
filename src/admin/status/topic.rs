//! The report on the partitions of one topic.

use std::collections::{BTreeMap, BTreeSet};

use futures::future::join_all;
use milepost_base::rpc;
use milepost_cluster::metadata::{Configs, Topic};
use milepost_types::{BrokerId, ROOT_SHARD, ShardId};
use serde::{Deserialize, Deserializer, Serialize};

use crate::status::{ClusterSnapshot, PartitionStatus, StoreUsage};

#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct TopicReport {
    pub topic: String,
    pub id: String,
    pub replication_factor: u16,
    /// Those that are set for the topic.
    pub configs: Configs,
    pub partitions: Vec<PartitionReport>,
    pub pointers: u64,
    pub bytes: u64,
    /// GET requests for all topics since the brokers started, because an object contains many topics.
    pub zones: Vec<ZoneGets>,
    pub store: Option<StoreUsage>,
}

#[derive(Debug, Clone, Serialize)]
pub struct PartitionReport {
    pub partition: i32,
    pub shard: ShardId,
    pub leader: Option<BrokerId>,
    pub replicas: Vec<BrokerId>,
    /// `None` if no replica responded.
    #[serde(flatten)]
    pub status: Option<PartitionStatus>,
}

/// The JSON has the field `partition` twice, which derived code rejects.
impl<'de> Deserialize<'de> for PartitionReport {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let json = serde_json::Value::deserialize(deserializer)?;
        let fields = ["partition", "shard", "leader", "replicas"].iter().map(|name| json[name].clone()).collect();
        let (partition, shard, leader, replicas) = serde_json::from_value(fields).map_err(serde::de::Error::custom)?;
        Ok(PartitionReport { partition, shard, leader, replicas, status: serde_json::from_value(json).ok() })
    }
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct ZoneGets {
    pub zone: String,
    pub store_gets: u64,
    pub store_get_bytes: u64,
}

/// Sends one request to each shard of the topic.
pub async fn topic_report(snapshot: &ClusterSnapshot, topic: &Topic) -> TopicReport {
    let shards: BTreeSet<ShardId> = topic.placement.iter().copied().collect();
    let requests = shards.into_iter().map(|shard| async move {
        let statuses: Option<Vec<PartitionStatus>> =
            snapshot.call_shard(shard, rpc::TOPIC_STATUS, topic.id.as_bytes()).await;
        statuses.into_iter().flatten().map(move |status| ((shard, status.partition), status))
    });
    let statuses: BTreeMap<(ShardId, i32), PartitionStatus> = join_all(requests).await.into_iter().flatten().collect();
    let partitions = (0..).zip(&topic.placement).map(|(partition, shard)| {
        let status = statuses.get(&(*shard, partition));
        let listed =
            snapshot.root.shard(*shard).into_iter().flat_map(|of| snapshot.root.listed_replicas(topic, partition, of));
        PartitionReport {
            partition,
            shard: *shard,
            leader: snapshot.leader(*shard).map(|(broker, _)| broker),
            replicas: listed.map(|broker| broker.id).collect(),
            status: status.cloned(),
        }
    });
    let partitions: Vec<PartitionReport> = partitions.collect();
    let sum = |of: fn(&PartitionStatus) -> u64| partitions.iter().filter_map(|p| p.status.as_ref()).map(of).sum();
    let zones = snapshot.gets_by_zone().into_iter().map(|(zone, (store_gets, store_get_bytes))| ZoneGets {
        zone: zone.to_owned(),
        store_gets,
        store_get_bytes,
    });
    TopicReport {
        topic: topic.name.clone(),
        id: topic.id.to_string(),
        replication_factor: topic.replication_factor,
        configs: topic.configs.clone(),
        pointers: sum(|status| status.pointers),
        bytes: sum(|status| status.bytes),
        zones: zones.collect(),
        store: snapshot.leader(ROOT_SHARD).and_then(|(controller, _)| snapshot.statuses[&controller].store),
        partitions,
    }
}

#[cfg(test)]
#[path = "topic_golden_test.rs"]
mod golden_test;
