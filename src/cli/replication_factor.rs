//! `milepost topics alter --replication-factor`: a reassignment of all partitions with another number of replicas.

use std::time::Duration;

use anyhow::{Context, ensure};
use kafka_protocol::messages::alter_partition_reassignments_request::{ReassignablePartition, ReassignableTopic};
use kafka_protocol::messages::metadata_response::{MetadataResponseBroker, MetadataResponsePartition};
use kafka_protocol::messages::{AlterPartitionReassignmentsRequest, BrokerId, ListPartitionReassignmentsRequest};
use tokio::time::{sleep, timeout};

use crate::any_broker::AnyBroker;
use crate::kafka_client::{NO_RESULT, REQUEST_TIMEOUT_MS, check_error, string};

const POLL_PAUSE: Duration = Duration::from_millis(250);
const WAIT_MAX: Duration = Duration::from_secs(600);

/// Returns when all partitions have their replicas.
pub(super) async fn change(broker: &AnyBroker, name: &str, factor: usize, validate_only: bool) -> anyhow::Result<()> {
    let (brokers, partitions) = describe(broker, name).await?;
    if partitions.iter().any(|partition| partition.replica_nodes.len() < factor) {
        let live = brokers.len();
        ensure!(factor <= live, "{factor} replicas need as many running brokers, and the cluster has {live}");
    }
    if validate_only {
        return Ok(());
    }
    let partitions = partitions.into_iter().map(|partition| {
        let replicas = resized(&partition, &brokers, factor);
        ReassignablePartition::default().with_partition_index(partition.partition_index).with_replicas(Some(replicas))
    });
    let topic = ReassignableTopic::default().with_name(string(name).into()).with_partitions(partitions.collect());
    let request =
        AlterPartitionReassignmentsRequest::default().with_topics(vec![topic]).with_timeout_ms(REQUEST_TIMEOUT_MS);
    let response = broker.send(&request).await?;
    check_error(response.error_code, response.error_message.as_deref())?;
    for result in response.responses.iter().flat_map(|topic| &topic.partitions) {
        check_error(result.error_code, result.error_message.as_deref())?;
    }
    let waited = timeout(WAIT_MAX, async {
        while !broker.retry(|| is_complete(broker, name, factor)).await? {
            sleep(POLL_PAUSE).await;
        }
        Ok(())
    });
    waited.await.context(
        "the factor is set, but the replicas have not changed yet: they need brokers that run and do not drain",
    )?
}

async fn describe(
    broker: &AnyBroker,
    name: &str,
) -> anyhow::Result<(Vec<MetadataResponseBroker>, Vec<MetadataResponsePartition>)> {
    let (_, mut metadata) = broker.client.metadata(&[name]).await?;
    let topic = metadata.topics.pop().context(NO_RESULT)?;
    check_error(topic.error_code, None)?;
    Ok((metadata.brokers, topic.partitions))
}

/// Metadata is read first, because it lists new replicas from the start of their move.
async fn is_complete(broker: &AnyBroker, name: &str, factor: usize) -> anyhow::Result<bool> {
    let (_, partitions) = describe(broker, name).await?;
    let moving = broker.send(&ListPartitionReassignmentsRequest::default().with_topics(None)).await?;
    check_error(moving.error_code, moving.error_message.as_deref())?;
    Ok(partitions.iter().all(|partition| partition.replica_nodes.len() == factor)
        && moving.topics.iter().all(|topic| topic.name.as_str() != name))
}

/// Running brokers stay first. Each added replica is in the zone with the fewest.
fn resized(partition: &MetadataResponsePartition, brokers: &[MetadataResponseBroker], count: usize) -> Vec<BrokerId> {
    let mut replicas = partition.replica_nodes.clone();
    if replicas.len() > count {
        replicas.sort_by_key(|id| partition.offline_replicas.contains(id));
        replicas.truncate(count);
    }
    while replicas.len() < count {
        let (chosen, others): (Vec<_>, Vec<_>) = brokers.iter().partition(|broker| replicas.contains(&broker.node_id));
        let next = others.iter().min_by_key(|broker| chosen.iter().filter(|other| other.rack == broker.rack).count());
        let Some(next) = next else { break };
        replicas.push(next.node_id);
    }
    replicas
}
