//! `milepost topics`.

use anyhow::Context;

use crate::cli::snapshot::read_cluster;
use crate::cli::table::{bytes, print_report, table};
use crate::config::ClusterArgs;
use crate::status::{PartitionStatus, TopicReport, topic_report};

/// Runs `milepost topics describe NAME`.
pub async fn describe(name: &str, cluster: ClusterArgs, json: bool) -> anyhow::Result<()> {
    let snapshot = read_cluster(&cluster).await?;
    let topic = snapshot.root.topic_by_name(name).with_context(|| format!("topic {name:?} does not exist"))?;
    print_report(&topic_report(&snapshot, topic).await, json, format_tables)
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
