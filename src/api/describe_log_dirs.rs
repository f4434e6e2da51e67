use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use kafka_protocol::messages::describe_log_dirs_response::{
    DescribeLogDirsPartition, DescribeLogDirsResult, DescribeLogDirsTopic,
};
use kafka_protocol::messages::{DescribeLogDirsRequest, DescribeLogDirsResponse};
use milepost_cluster::metadata::{RootState, Topic};
use milepost_cluster::replica::LocalShards;
use milepost_security::{Operation, Resource};
use milepost_types::{NodeId, Partition, ShardId};
use milepost_wire::protocol::{ErrorCode, StrBytes, decode, encode};

use crate::common::topics::partitions_by_topic;
use crate::{ApiResult, RequestContext};

/// The object store has no total size (Kafka: `UNKNOWN_VOLUME_BYTES`).
const UNKNOWN_BYTES: i64 = -1;

/// DescribeLogDirs (API 35, KIP-113). Each broker has one log directory: the object store, with its URL as the path. As
/// in Kafka, a broker lists the partitions that it has a replica of, with their full size, although the object store
/// has the bytes once.
///
/// # Errors
/// The body does not follow the protocol.
pub async fn describe_log_dirs(context: &RequestContext, version: i16, body: Bytes) -> ApiResult {
    let admin = &context.services.admin;
    let request: DescribeLogDirsRequest = decode(version, body)?;
    if !context.permissions.allows(Operation::Describe, Resource::Cluster) {
        // Versions before 3 have no error code, so their response is empty.
        let denied = ErrorCode::ClusterAuthorizationFailed.code();
        return encode(version, &DescribeLogDirsResponse::default().with_error_code(denied));
    }
    let view = admin.cluster.view();
    let requested = request.topics.map(|topics| {
        let topics = topics.into_iter().map(|topic| (topic.topic, topic.partitions));
        partitions_by_topic(topics)
    });
    let replicated = replicated_partitions(&view, admin.cluster.node_id(), requested.as_ref());
    let topics = replicated.into_iter().filter_map(|(topic, partitions)| {
        let sizes = partitions.into_iter().filter_map(|(index, shard)| {
            let size = size_of(&admin.shards, shard, &Partition { topic: topic.id, index })?;
            let partition_size = DescribeLogDirsPartition::default().with_partition_index(index);
            Some(partition_size.with_partition_size(i64::try_from(size).unwrap_or(i64::MAX)))
        });
        let sizes: Vec<_> = sizes.collect();
        let name = StrBytes::from_string(topic.name.clone()).into();
        (!sizes.is_empty()).then(|| DescribeLogDirsTopic::default().with_name(name).with_partitions(sizes))
    });
    let dir = DescribeLogDirsResult::default()
        .with_log_dir(StrBytes::from_string(admin.config.store_url.clone()))
        .with_topics(topics.collect());
    // Version 4 added the sizes of the volume.
    let dir = if version >= 4 { dir.with_total_bytes(UNKNOWN_BYTES).with_usable_bytes(UNKNOWN_BYTES) } else { dir };
    encode(version, &DescribeLogDirsResponse::default().with_results(vec![dir]))
}

/// The partitions with a replica on this node, by topic. `None` requests all partitions. As in Kafka, unknown
/// partitions are left out.
fn replicated_partitions<'v>(
    view: &'v RootState,
    node: NodeId,
    requested: Option<&BTreeMap<String, BTreeSet<i32>>>,
) -> Vec<(&'v Topic, Vec<(i32, ShardId)>)> {
    let has_replica = |shard: &ShardId| view.shard(*shard).is_some_and(|shard| shard.voters.contains(&node));
    let topics = view.live_topics().filter_map(|topic| {
        let requested = match requested {
            None => None,
            Some(requested) => Some(requested.get(&topic.name)?),
        };
        let live = (0..topic.live_partitions).zip(topic.placement.iter().copied());
        let live = live
            .filter(|(index, shard)| has_replica(shard) && requested.is_none_or(|requested| requested.contains(index)));
        Some((topic.as_ref(), live.collect()))
    });
    topics.collect()
}

/// The number of bytes that the partition's batch pointers cover.
fn size_of(shards: &LocalShards, shard: ShardId, partition: &Partition) -> Option<u64> {
    shards.get(shard)?.replica().read(|state| Some(state.partition(partition)?.pointers.stored_bytes()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::common::sample;

    #[test]
    fn a_broker_lists_the_partitions_that_it_replicates() {
        let mut view = sample::cluster(&["a", "b"]);
        let outsider = sample::join(&mut view, 2, "c");
        sample::topic(&mut view, "t", 1, 3, 3);
        sample::topic(&mut view, "u", 2, 1, 1);
        let indexes = |node, requested: Option<&[(&str, &[i32])]>| {
            let topic = |(name, indexes): &(&str, &[i32])| ((*name).to_owned(), BTreeSet::from_iter(indexes.to_vec()));
            let requested: Option<BTreeMap<_, _>> = requested.map(|requested| requested.iter().map(topic).collect());
            let replicated = replicated_partitions(&view, node, requested.as_ref()).into_iter();
            replicated
                .map(|(t, p)| (t.name.clone(), p.into_iter().map(|(i, _)| i).collect()))
                .collect::<Vec<(_, Vec<_>)>>()
        };
        assert_eq!(indexes(NodeId(1), None), [("t".to_owned(), vec![0, 1, 2]), ("u".to_owned(), vec![0])]);
        assert_eq!(indexes(NodeId(2), Some(&[("t", &[1, 9]), ("v", &[0])])), [("t".to_owned(), vec![1])]);
        assert!(indexes(outsider, None).iter().all(|(_, partitions)| partitions.is_empty()));
    }
}
