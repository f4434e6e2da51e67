//! Creates the topics of a run and waits until all brokers serve them.

use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use kafka_protocol::messages::create_topics_request::CreatableTopic;
use kafka_protocol::messages::metadata_request::MetadataRequestTopic;
use kafka_protocol::messages::{CreateTopicsRequest, MetadataRequest, MetadataResponse};
use kafka_protocol::protocol::StrBytes;
use milepost_test_support::kafka::KafkaConnection;

use crate::cluster::BenchCluster;

const METADATA_MAX: Duration = Duration::from_secs(30);

/// Creates the topics with one request.
pub async fn create(cluster: &BenchCluster, names: &[String], partitions: i32) -> Result<()> {
    let replicas = cluster.brokers.len() as i16;
    let topics = names.iter().map(|name| {
        let topic = CreatableTopic::default().with_name(StrBytes::from_string(name.clone()).into());
        topic.with_num_partitions(partitions).with_replication_factor(replicas)
    });
    let request = CreateTopicsRequest::default().with_topics(topics.collect()).with_timeout_ms(120_000);
    let response = cluster.brokers[0].address.connect("admin").await?.call(5, &request).await?;
    for topic in &response.topics {
        ensure!(topic.error_code == 0, "creating {}: error {}", topic.name.as_str(), topic.error_code);
    }
    Ok(())
}

/// Waits until the metadata of every broker contains all partitions with a leader.
pub async fn wait_served(cluster: &BenchCluster, names: &[String], partitions: i32) -> Result<()> {
    let started = Instant::now();
    for broker in &cluster.brokers {
        let mut connection = broker.address.connect("admin").await?;
        while count_led_partitions(&fetch_metadata(&mut connection, names).await?) < names.len() * partitions as usize {
            ensure!(started.elapsed() < METADATA_MAX, "{} has no metadata of the topics", broker.address);
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    }
    Ok(())
}

pub async fn fetch_metadata(connection: &mut KafkaConnection, names: &[String]) -> Result<MetadataResponse> {
    let topics = names
        .iter()
        .map(|name| MetadataRequestTopic::default().with_name(Some(StrBytes::from_string(name.clone()).into())));
    connection.call(9, &MetadataRequest::default().with_topics(Some(topics.collect()))).await
}

fn count_led_partitions(response: &MetadataResponse) -> usize {
    response.topics.iter().flat_map(|t| &t.partitions).filter(|p| p.error_code == 0 && p.leader_id.0 >= 0).count()
}
