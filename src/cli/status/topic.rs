use std::collections::{BTreeMap, BTreeSet};

use anyhow::Context;
use bytes::{Bytes, BytesMut};
use futures::future::join_all;
use serde::Serialize;

use crate::cli::status::broker_status::{PartitionStatus, StoreUsage};
use crate::cli::status::table::{bytes, table};
use crate::cli::status::{ClusterSnapshot, call_broker, read_cluster};
use crate::config::ClusterArgs;
use crate::rpc;
use crate::types::{BrokerId, ROOT_SHARD, ShardId, TopicId, varint, with_causes};

#[derive(Serialize)]
struct TopicReport {
    topic: String,
    id: String,
    replication_factor: u16,
    partitions: Vec<PartitionReport>,
    pointers: u64,
    bytes: u64,
    /// GET requests for all topics since the brokers started, because an object contains many topics.
    zones: Vec<ZoneGets>,
    store: Option<StoreUsage>,
}

#[derive(Serialize)]
struct PartitionReport {
    partition: i32,
    shard: ShardId,
    leader: Option<BrokerId>,
    replicas: Vec<BrokerId>,
    /// `None` if no replica responded.
    #[serde(flatten)]
    status: Option<PartitionStatus>,
}

#[derive(Serialize)]
struct ZoneGets {
    zone: String,
    store_gets: u64,
    store_get_bytes: u64,
}

/// Runs `milepost topic NAME`.
pub async fn topic(name: &str, cluster: ClusterArgs, json: bool) -> anyhow::Result<()> {
    let snapshot = read_cluster(&cluster).await?;
    let topic = snapshot.root.topic_by_name(name).with_context(|| format!("topic {name:?} does not exist"))?;
    let shards: BTreeSet<ShardId> = topic.placement.iter().copied().collect();
    let requests = shards.into_iter().map(async |shard| (shard, partitions_in_shard(&snapshot, shard, topic.id).await));
    let statuses: BTreeMap<ShardId, Vec<PartitionStatus>> = join_all(requests).await.into_iter().collect();
    let partitions = (0..).zip(&topic.placement).map(|(partition, shard)| {
        let status = statuses[shard].iter().find(|status| status.partition == partition);
        let voters = snapshot.root.shard(*shard).map(|shard| shard.voters.clone()).unwrap_or_default();
        PartitionReport {
            partition,
            shard: *shard,
            leader: snapshot.leader(*shard).map(|(broker, _)| broker),
            replicas: voters
                .iter()
                .filter_map(|node| snapshot.root.broker_by_node(*node))
                .map(|broker| broker.id)
                .collect(),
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
    let report = TopicReport {
        topic: name.to_owned(),
        id: topic.id.to_string(),
        replication_factor: topic.replication_factor,
        pointers: sum(|status| status.pointers),
        bytes: sum(|status| status.bytes),
        zones: zones.collect(),
        store: snapshot.leader(ROOT_SHARD).and_then(|(controller, _)| snapshot.statuses[&controller].store),
        partitions,
    };
    if json {
        println!("{}", serde_json::to_string_pretty(&report)?);
    } else {
        print!("{}", format_tables(&report));
    }
    Ok(())
}

/// The topic's partitions in a shard, from the leader or else from any replica that responds. Empty if none does.
async fn partitions_in_shard(snapshot: &ClusterSnapshot, shard: ShardId, topic: TopicId) -> Vec<PartitionStatus> {
    let leader = snapshot.leader(shard).map(|(broker, _)| broker);
    let has_replica = |broker: &BrokerId| snapshot.statuses[broker].shards.iter().any(|replica| replica.shard == shard);
    let other_brokers =
        snapshot.statuses.keys().copied().filter(|broker| Some(*broker) != leader && has_replica(broker));
    let mut body = BytesMut::new();
    varint::put(&mut body, shard.into());
    body.extend_from_slice(topic.as_bytes());
    let body: Bytes = body.freeze();
    for broker in leader.into_iter().chain(other_brokers).filter_map(|id| snapshot.root.broker(id)) {
        let status = call_broker(&snapshot.client, &broker.internal_address, rpc::TOPIC_STATUS, body.clone()).await;
        match status.and_then(|body| Ok(rmp_serde::from_slice::<Vec<PartitionStatus>>(&body)?)) {
            Ok(status) => return status,
            Err(e) => eprintln!("broker {}: {}", broker.id, with_causes(e.as_ref())),
        }
    }
    Vec::new()
}

fn format_tables(topic: &TopicReport) -> String {
    let rows = topic.partitions.iter().map(|partition| {
        let status = |of: fn(&PartitionStatus) -> String| partition.status.as_ref().map_or("-".to_owned(), of);
        let replicas: Vec<String> = partition.replicas.iter().map(ToString::to_string).collect();
        vec![
            partition.partition.to_string(),
            partition.shard.to_string(),
            partition.leader.map_or("-".to_owned(), |leader| leader.to_string()),
            replicas.join(","),
            status(|status| status.log_start_offset.to_string()),
            status(|status| status.high_watermark.to_string()),
            status(|status| status.pointers.to_string()),
            status(|status| status.levels.iter().map(u64::to_string).collect::<Vec<_>>().join("/")),
            status(|status| status.objects.to_string()),
            status(|status| bytes(status.bytes)),
        ]
    });
    let zones = topic.zones.iter();
    let zones = zones.map(|zone| vec![zone.zone.clone(), zone.store_gets.to_string(), bytes(zone.store_get_bytes)]);
    let header =
        ["PARTITION", "SHARD", "LEADER", "REPLICAS", "START", "END", "POINTERS", "BY LEVEL", "OBJECTS", "BYTES"];
    let store = topic.store.map_or("not measured yet".to_owned(), |store| {
        format!("{} stored, {} unreferenced", bytes(store.bytes), bytes(store.unreferenced_bytes))
    });
    format!(
        "topic {}  id {}  {} pointers  {}\n\n{}\n{}\nall topics at the last garbage collection: {store}\n",
        topic.topic,
        topic.id,
        topic.pointers,
        bytes(topic.bytes),
        table(&header, &rows.collect::<Vec<_>>()),
        table(&["ZONE", "GETS (ALL TOPICS)", "FETCHED"], &zones.collect::<Vec<_>>()),
    )
}

#[cfg(test)]
#[path = "topic_golden_test.rs"]
mod golden_test;
