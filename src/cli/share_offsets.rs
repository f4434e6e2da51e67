//! Reads and sets the start offsets of a share group at its coordinator.

use std::collections::BTreeMap;

use anyhow::Context;
use kafka_protocol::messages::alter_share_group_offsets_request::{
    AlterShareGroupOffsetsRequestPartition, AlterShareGroupOffsetsRequestTopic,
};
use kafka_protocol::messages::describe_share_group_offsets_request::DescribeShareGroupOffsetsRequestGroup;
use kafka_protocol::messages::{AlterShareGroupOffsetsRequest, DescribeShareGroupOffsetsRequest};
use milepost_base::config::HostPort;

use crate::kafka_client::{KafkaClient, NO_RESULT, check_error, string};
use crate::partitions::Offsets;

/// By topic.
pub(super) async fn read(
    client: &KafkaClient,
    coordinator: &HostPort,
    id: &str,
) -> anyhow::Result<BTreeMap<String, Offsets>> {
    let group = DescribeShareGroupOffsetsRequestGroup::default().with_group_id(string(id).into()).with_topics(None);
    let request = DescribeShareGroupOffsetsRequest::default().with_groups(vec![group]);
    let group = client.send(coordinator, &request).await?.groups.pop().context(NO_RESULT)?;
    check_error(group.error_code, group.error_message.as_deref())?;
    let mut offsets: BTreeMap<String, Offsets> = BTreeMap::new();
    for topic in &group.topics {
        for found in &topic.partitions {
            check_error(found.error_code, None)?;
            if found.start_offset >= 0 {
                offsets
                    .entry(topic.topic_name.to_string())
                    .or_default()
                    .insert(found.partition_index, found.start_offset);
            }
        }
    }
    Ok(offsets)
}

/// Takes the topic, the partition and the offset.
pub(super) async fn set(
    client: &KafkaClient,
    coordinator: &HostPort,
    id: &str,
    starts: &[(&str, i32, i64)],
) -> anyhow::Result<()> {
    let partition = |&(_, index, offset): &(&str, i32, i64)| {
        AlterShareGroupOffsetsRequestPartition::default().with_partition_index(index).with_start_offset(offset)
    };
    let topics = starts.chunk_by(|a, b| a.0 == b.0).map(|starts| {
        let topic = AlterShareGroupOffsetsRequestTopic::default().with_topic_name(string(starts[0].0).into());
        topic.with_partitions(starts.iter().map(partition).collect())
    });
    let request =
        AlterShareGroupOffsetsRequest::default().with_group_id(string(id).into()).with_topics(topics.collect());
    let response = client.send(coordinator, &request).await?;
    check_error(response.error_code, response.error_message.as_deref())?;
    for topic in &response.responses {
        for result in &topic.partitions {
            let unset =
                || format!("the offset of {}:{} was not set", topic.topic_name.as_str(), result.partition_index);
            check_error(result.error_code, result.error_message.as_deref()).with_context(unset)?;
        }
    }
    Ok(())
}
