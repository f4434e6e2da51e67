use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use futures::future::join_all;
use kafka_protocol::messages::elect_leaders_request::TopicPartitions;
use kafka_protocol::messages::elect_leaders_response::{PartitionResult, ReplicaElectionResult};
use kafka_protocol::messages::{ElectLeadersRequest, ElectLeadersResponse};
use milepost_cluster::controller::{self, ElectionResult};
use milepost_cluster::metadata::RootState;
use milepost_records::fetch::locate_partition;
use milepost_security::Operation;
use milepost_types::ShardId;
use milepost_wire::protocol::{ErrorCode, StrBytes, decode, encode};
use tokio::time::Instant;

use crate::common::authorized_operations::authorize_cluster_operation;
use crate::common::error::error_message;
use crate::common::topics;
use crate::{AdminError, AdminService, ApiResult, RequestContext};

// Kafka's `ElectionType`.
const PREFERRED: i8 = 0;
const UNCLEAN: i8 = 1;
/// Also returned for an unclean election when the partition has a leader.
const NOT_NEEDED: &str = "Leader election not needed for topic partition.";

/// (partition index, the partition's shard or an error) by topic name.
type RequestedElections = BTreeMap<StrBytes, Vec<(i32, Result<ShardId, (ErrorCode, &'static str)>)>>;
type ElectionStatus = (ErrorCode, Option<&'static str>);

/// ElectLeaders (API 43, KIP-460). The leader of a shard leads all partitions in it, so an election moves the
/// leadership of all of them to the shard's preferred voter. There are no unclean elections: a leader is always elected
/// by a majority of voters.
///
/// # Errors
/// The body does not follow the protocol.
pub async fn elect_leaders(context: &RequestContext, version: i16, body: Bytes) -> ApiResult {
    let admin = &context.services.admin;
    let request: ElectLeadersRequest = decode(version, body)?;
    let authorized = authorize_cluster_operation(&context.permissions, Operation::Alter);
    if let Err(e) = authorized.and_then(|()| check_election_type(request.election_type)) {
        return encode(version, &reject(version, request, &e));
    }
    let deadline = topics::deadline(request.timeout_ms);
    let is_for_all = request.topic_partitions.is_none();
    let elections = requested_elections(&admin.cluster.view(), request.topic_partitions);
    let mut shards: Vec<ShardId> = elections.values().flatten().filter_map(|(_, shard)| shard.ok()).collect();
    shards.sort_unstable();
    shards.dedup();
    let elected = join_all(shards.into_iter().map(async |shard| {
        let timeout = deadline.saturating_duration_since(Instant::now());
        (shard, elect(admin, shard, request.election_type, timeout).await)
    }));
    let elected: BTreeMap<ShardId, ElectionStatus> = elected.await.into_iter().collect();
    let mut results = Vec::new();
    for (name, partitions) in elections {
        let statuses = partitions.into_iter().map(|(index, shard)| match shard {
            Ok(shard) => (index, elected[&shard]),
            Err((code, message)) => (index, (code, Some(message))),
        });
        // As in Kafka, the response to a request for all partitions leaves out those that needed no election.
        let statuses = statuses.filter(|(_, (code, _))| !is_for_all || *code != ErrorCode::ElectionNotNeeded);
        let partitions = statuses.map(|(index, (code, message))| {
            let result = PartitionResult::default().with_partition_id(index).with_error_code(code.code());
            result.with_error_message(message.map(StrBytes::from_static_str))
        });
        let partitions: Vec<PartitionResult> = partitions.collect();
        if !partitions.is_empty() {
            results.push(ReplicaElectionResult::default().with_topic(name.into()).with_partition_result(partitions));
        }
    }
    encode(version, &ElectLeadersResponse::default().with_replica_election_results(results))
}

fn check_election_type(election_type: i8) -> Result<(), AdminError> {
    match election_type {
        PREFERRED | UNCLEAN => Ok(()),
        other => Err(AdminError::InvalidRequest(format!("Unknown election type {other}"))),
    }
}

/// As in Kafka, the error is in the response and in the result of each partition.
fn reject(version: i16, request: ElectLeadersRequest, error: &AdminError) -> ElectLeadersResponse {
    let code = error.code().code();
    let message = error_message(error.to_string());
    let results = request.topic_partitions.unwrap_or_default().into_iter().map(|topic| {
        let partitions = topic.partitions.into_iter().map(|index| {
            let result = PartitionResult::default().with_partition_id(index).with_error_code(code);
            result.with_error_message(message.clone())
        });
        ReplicaElectionResult::default().with_topic(topic.topic).with_partition_result(partitions.collect())
    });
    let response = ElectLeadersResponse::default().with_replica_election_results(results.collect());
    // Version 1 added the error code of the response.
    if version >= 1 { response.with_error_code(code) } else { response }
}

/// The requested partitions. `None` requests all live partitions.
fn requested_elections(view: &RootState, requested: Option<Vec<TopicPartitions>>) -> RequestedElections {
    let mut elections = RequestedElections::new();
    let Some(requested) = requested else {
        for topic in view.live_topics().filter(|topic| !topic.deleting) {
            let placed = (0..topic.live_partitions).zip(&topic.placement).map(|(index, shard)| (index, Ok(*shard)));
            elections.insert(StrBytes::from_string(topic.name.clone()), placed.collect());
        }
        return elections;
    };
    for requested in requested {
        let topic = view.topic_by_name(&requested.topic);
        let find = |index: i32| -> Result<ShardId, (ErrorCode, &'static str)> {
            let unknown = |message| (ErrorCode::UnknownTopicOrPartition, message);
            let topic = topic.ok_or(unknown("No such topic"))?;
            Ok(locate_partition(topic, index).map_err(|_| unknown("No such partition"))?.shard)
        };
        let partitions = requested.partitions.into_iter().map(|index| (index, find(index)));
        elections.entry(requested.topic.0).or_default().extend(partitions);
    }
    elections
}

async fn elect(admin: &AdminService, shard: ShardId, election: i8, timeout: Duration) -> ElectionStatus {
    if election == UNCLEAN {
        if controller::has_leader(&admin.cluster, &admin.shards, shard, timeout).await {
            return (ErrorCode::ElectionNotNeeded, Some(NOT_NEEDED));
        }
        let message = "Leaders are only elected by a majority of voters, which is not available.";
        return (ErrorCode::EligibleLeadersNotAvailable, Some(message));
    }
    match controller::elect_preferred_leader(&admin.cluster, &admin.shards, shard, timeout).await {
        Ok(ElectionResult::Preferred) => (ErrorCode::None, None),
        Ok(ElectionResult::NotNeeded) => (ErrorCode::ElectionNotNeeded, Some(NOT_NEEDED)),
        Ok(ElectionResult::Unavailable) => {
            (ErrorCode::PreferredLeaderNotAvailable, Some("The preferred leader is down or has not caught up."))
        }
        Err(_) => (ErrorCode::LeaderNotAvailable, Some("The partition's shard has no leader at the moment.")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::common::sample;

    fn requested(name: &str, partitions: Vec<i32>) -> TopicPartitions {
        TopicPartitions::default().with_topic(StrBytes::from_string(name.to_owned()).into()).with_partitions(partitions)
    }

    #[test]
    fn a_rejected_request_has_the_error_for_each_partition() {
        let topic = TopicPartitions::default().with_topic(StrBytes::from_static_str("t").into());
        let topic = topic.with_partitions(vec![0, 5]);
        let request = ElectLeadersRequest::default().with_topic_partitions(Some(vec![topic]));
        let response = reject(1, request.clone(), &check_election_type(2).unwrap_err());
        assert_eq!(response.error_code, 42);
        let results = &response.replica_election_results[0].partition_result;
        let codes: Vec<_> = results.iter().map(|result| (result.partition_id, result.error_code)).collect();
        assert_eq!(codes, [(0, 42), (5, 42)]);
        assert_eq!(results[0].error_message.as_deref(), Some("Unknown election type 2"));
        let response = reject(0, request, &AdminError::ClusterAuthorizationFailed);
        assert_eq!((response.error_code, response.replica_election_results[0].partition_result[0].error_code), (0, 31));
        encode(0, &response).unwrap();
    }

    #[test]
    fn a_request_without_partitions_is_for_all_live_partitions() {
        let mut view = sample::cluster(&["a", "b"]);
        sample::topic(&mut view, "t", 1, 3, 2);
        let all = requested_elections(&view, None);
        let all = all.iter().flat_map(|(name, all)| all.iter().map(move |(index, _)| (name.as_str(), *index)));
        assert_eq!(all.collect::<Vec<_>>(), [("t", 0), ("t", 1)]);
        let found = requested_elections(&view, Some(vec![requested("t", vec![1, 2, -1]), requested("u", vec![0])]));
        let codes: Vec<_> = found.values().flatten().map(|(_, shard)| shard.err().map(|(code, _)| code)).collect();
        let unknown = Some(ErrorCode::UnknownTopicOrPartition);
        assert_eq!(codes, [None, unknown, unknown, unknown]);
    }

    #[test]
    fn a_topic_name_is_not_copied() {
        let topic = requested(&"x".repeat(32_767), (0..1000).collect());
        let name = topic.topic.clone();
        let found = requested_elections(&sample::cluster(&["a"]), Some(vec![topic]));
        let found: Vec<_> = found.iter().map(|(name, partitions)| (name.as_str().as_ptr(), partitions.len())).collect();
        assert_eq!(found, [(name.as_str().as_ptr(), 1000)]);
    }
}
