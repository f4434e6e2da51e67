//! Validation that ShareFetch and ShareAcknowledge have in common.

use std::collections::HashMap;

use kafka_protocol::messages::GroupId;
use milepost_cluster::metadata::{RootState, SHARE_VERSION};
use milepost_records::fetch::locate_partition;
use milepost_security::{Operation, Permissions, Resource};
use milepost_types::{Offset, Partition, ShardId};
use milepost_wire::protocol::{ErrorCode, StrBytes, TopicRef};

use crate::share_partition::SharePartitionManager;
use crate::share_partition::sessions::MemberKey;
use crate::share_partition::wire::{AckBatch, AckType};

/// The acknowledgements of one partition, or the error of that partition.
pub type ParsedAcks = Result<Vec<AckBatch>, ErrorCode>;

/// Validates the acknowledgements of one partition: the first offset, last offset and types of each batch. `renews` is
/// the request's flag that allows renewing acquisition locks.
///
/// # Errors
/// INVALID_REQUEST if the batches overlap or are not in order, or if one is invalid: see [`AckBatch::from_client`].
pub fn parse_acks<'a>(batches: impl Iterator<Item = (Offset, Offset, &'a [i8])>, renews: bool) -> ParsedAcks {
    let mut acks: Vec<AckBatch> = Vec::new();
    for (first_offset, last_offset, types) in batches {
        let ack = AckBatch::from_client(first_offset, last_offset, types, renews)?;
        if acks.last().is_some_and(|previous| previous.last_offset >= ack.first_offset) {
            return Err(ErrorCode::InvalidRequest);
        }
        acks.push(ack);
    }
    Ok(acks)
}

impl SharePartitionManager {
    /// The member that sent a request.
    ///
    /// # Errors
    /// One of the ids is missing, the client may not read the group, or share groups are disabled (feature
    /// `share.version`).
    pub fn member_key(
        &self,
        permissions: &Permissions,
        group_id: Option<&GroupId>,
        member_id: Option<&StrBytes>,
    ) -> Result<MemberKey, ErrorCode> {
        if SHARE_VERSION.level(&self.cluster.view()) == 0 {
            return Err(ErrorCode::UnsupportedVersion);
        }
        let group_id = group_id.filter(|id| !id.is_empty()).ok_or(ErrorCode::InvalidGroupId)?;
        if !permissions.allows(Operation::Read, Resource::Group(group_id)) {
            return Err(ErrorCode::GroupAuthorizationFailed);
        }
        let member_id = member_id.filter(|id| !id.is_empty()).ok_or(ErrorCode::InvalidRequest)?;
        Ok(MemberKey { group_id: group_id.to_string(), member_id: member_id.to_string() })
    }

    /// The shard of a partition.
    ///
    /// # Errors
    /// UNKNOWN_TOPIC_ID or UNKNOWN_TOPIC_OR_PARTITION
    pub fn shard_of(&self, partition: &Partition) -> Result<ShardId, ErrorCode> {
        let view = self.cluster.view();
        let topic = view.active_topic(partition.topic).ok_or(ErrorCode::UnknownTopicId)?;
        let index = usize::try_from(partition.index).ok().filter(|_| partition.index < topic.live_partitions);
        index.and_then(|index| topic.placement.get(index)).copied().ok_or(ErrorCode::UnknownTopicOrPartition)
    }

    /// See [`readable_shards`].
    pub fn readable_shards<'a>(
        &self,
        permissions: &Permissions,
        partitions: impl IntoIterator<Item = &'a Partition>,
    ) -> Vec<Result<ShardId, ErrorCode>> {
        readable_shards(&self.cluster.view(), permissions, partitions)
    }

    /// Acknowledges records. Skips partitions without acknowledgements.
    pub async fn acknowledge_partitions(
        &self,
        permissions: &Permissions,
        key: &MemberKey,
        partitions: Vec<(Partition, ParsedAcks)>,
    ) -> Vec<(Partition, ErrorCode)> {
        let has_acks = |(_, acks): &(Partition, ParsedAcks)| !acks.as_ref().is_ok_and(Vec::is_empty);
        let partitions: Vec<(Partition, ParsedAcks)> = partitions.into_iter().filter(has_acks).collect();
        let shards = self.readable_shards(permissions, partitions.iter().map(|(partition, _)| partition));
        let mut results = Vec::new();
        let renews = |ack: &AckBatch| ack.types.contains(&AckType::Renew);
        let mut valid = Vec::new();
        for ((partition, acks), shard) in partitions.into_iter().zip(shards) {
            match acks.and_then(|acks| Ok((shard?, acks))) {
                Ok((_, acks)) if acks.iter().any(renews) && !self.group_config(&key.group_id).renew_enabled => {
                    results.push((partition, ErrorCode::InvalidRecordState));
                }
                Ok((shard, acks)) => valid.push((partition, shard, acks)),
                Err(error) => results.push((partition, error)),
            }
        }
        results.extend(self.acknowledge(key, valid).await);
        self.wait_for_archive(&mut results).await;
        results
    }
}

/// The shards of partitions from which a client wants to fetch records, or acknowledge them. Checks the permission once
/// for each topic.
///
/// # Errors
/// TOPIC_AUTHORIZATION_FAILED if the client may not read the topic, UNKNOWN_TOPIC_ID or UNKNOWN_TOPIC_OR_PARTITION
fn readable_shards<'a>(
    view: &RootState,
    permissions: &Permissions,
    partitions: impl IntoIterator<Item = &'a Partition>,
) -> Vec<Result<ShardId, ErrorCode>> {
    let mut topics = HashMap::new();
    let shard_of = |partition: &Partition| {
        let find = || view.authorized_topic(&TopicRef::Id(partition.topic), Operation::Read, permissions);
        let topic = (*topics.entry(partition.topic).or_insert_with(find))?;
        Ok(locate_partition(topic, partition.index)?.shard)
    };
    partitions.into_iter().map(shard_of).collect()
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

    use milepost_cluster::metadata::sample;
    use milepost_security::{Decision, DecisionLog};

    use super::*;

    #[derive(Debug, Default)]
    struct DecisionCount(AtomicUsize);

    impl DecisionLog for DecisionCount {
        fn record(&self, _: Operation, _: Resource<'_>, _: Decision) {
            self.0.fetch_add(1, Relaxed);
        }
    }

    #[test]
    fn the_permission_is_checked_once_for_each_topic() {
        let mut view = sample::cluster(&["a"]);
        let topic = sample::topic(&mut view, "t", 1, 2, 2);
        let decisions = Arc::new(DecisionCount::default());
        let permissions = Permissions::unrestricted().with_log(decisions.clone());
        let partitions = [(topic, 0), (sample::topic_id(9), 0), (topic, 1), (topic, 2)];
        let partitions = partitions.map(|(topic, index)| Partition { topic, index });
        let shards = readable_shards(&view, &permissions, &partitions);
        let unknown = [ErrorCode::UnknownTopicId, ErrorCode::UnknownTopicOrPartition].map(Err);
        assert_eq!(shards, [Ok(ShardId(1)), unknown[0], Ok(ShardId(1)), unknown[1]]);
        assert_eq!(decisions.0.load(Relaxed), 1);
    }
}
