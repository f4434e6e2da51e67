//! Finds the first error code in a response, for the metrics of requests.

use std::any::Any;

/// The first code other than 0 at a path of fields. All fields but the last are arrays.
macro_rules! first_at {
    ($message:ident, $field:ident) => {
        Some($message.$field).filter(|code| *code != 0)
    };
    ($message:ident, $array:ident . $($rest:ident).+) => {
        $message.$array.iter().find_map(|element| first_at!(element, $($rest).+))
    };
}

macro_rules! error_fields {
    ($($response:ident: $($($field:ident).+),+;)*) => {
        /// The first error code of a response, outer ones first; 0 if it has none, or if the message is no response.
        pub(super) fn first_error(message: &dyn Any) -> i16 {
            $(if let Some(response) = message.downcast_ref::<kafka_protocol::messages::$response>() {
                return None$(.or_else(|| first_at!(response, $($field).+)))+.unwrap_or(0);
            })*
            0
        }
    };
}

error_fields! {
    ProduceResponse: responses.partition_responses.error_code;
    AddOffsetsToTxnResponse: error_code;
    AddPartitionsToTxnResponse:
        error_code,
        results_by_transaction.topic_results.results_by_partition.partition_error_code,
        results_by_topic_v3_and_below.results_by_partition.partition_error_code;
    AddRaftVoterResponse: error_code;
    AlterClientQuotasResponse: entries.error_code;
    AlterConfigsResponse: responses.error_code;
    AlterPartitionReassignmentsResponse: error_code, responses.partitions.error_code;
    AlterReplicaLogDirsResponse: results.partitions.error_code;
    AlterShareGroupOffsetsResponse: error_code, responses.partitions.error_code;
    AlterUserScramCredentialsResponse: results.error_code;
    ApiVersionsResponse: error_code;
    ConsumerGroupDescribeResponse: groups.error_code;
    ConsumerGroupHeartbeatResponse: error_code;
    CreateAclsResponse: results.error_code;
    CreateDelegationTokenResponse: error_code;
    CreatePartitionsResponse: results.error_code;
    CreateTopicsResponse: topics.error_code;
    DeleteAclsResponse: filter_results.error_code, filter_results.matching_acls.error_code;
    DeleteGroupsResponse: results.error_code;
    DeleteRecordsResponse: topics.partitions.error_code;
    DeleteShareGroupOffsetsResponse: error_code, responses.error_code;
    DeleteTopicsResponse: responses.error_code;
    DescribeAclsResponse: error_code;
    DescribeClientQuotasResponse: error_code;
    DescribeClusterResponse: error_code;
    DescribeConfigsResponse: results.error_code;
    DescribeDelegationTokenResponse: error_code;
    DescribeGroupsResponse: groups.error_code;
    DescribeLogDirsResponse: error_code, results.error_code;
    DescribeProducersResponse: topics.partitions.error_code;
    DescribeQuorumResponse: error_code, topics.partitions.error_code;
    DescribeShareGroupOffsetsResponse: groups.error_code, groups.topics.partitions.error_code;
    DescribeTopicPartitionsResponse: topics.error_code, topics.partitions.error_code;
    DescribeTransactionsResponse: transaction_states.error_code;
    DescribeUserScramCredentialsResponse: error_code, results.error_code;
    ElectLeadersResponse: error_code, replica_election_results.partition_result.error_code;
    EndTxnResponse: error_code;
    ExpireDelegationTokenResponse: error_code;
    FindCoordinatorResponse: error_code, coordinators.error_code;
    GetTelemetrySubscriptionsResponse: error_code;
    HeartbeatResponse: error_code;
    IncrementalAlterConfigsResponse: responses.error_code;
    InitProducerIdResponse: error_code;
    JoinGroupResponse: error_code;
    LeaveGroupResponse: error_code, members.error_code;
    ListConfigResourcesResponse: error_code;
    ListGroupsResponse: error_code;
    ListOffsetsResponse: topics.partitions.error_code;
    ListPartitionReassignmentsResponse: error_code;
    ListTransactionsResponse: error_code;
    MetadataResponse: error_code, topics.error_code, topics.partitions.error_code;
    OffsetCommitResponse: topics.partitions.error_code;
    OffsetDeleteResponse: error_code, topics.partitions.error_code;
    OffsetFetchResponse:
        error_code,
        topics.partitions.error_code,
        groups.error_code,
        groups.topics.partitions.error_code;
    OffsetForLeaderEpochResponse: topics.partitions.error_code;
    PushTelemetryResponse: error_code;
    RemoveRaftVoterResponse: error_code;
    RenewDelegationTokenResponse: error_code;
    SaslAuthenticateResponse: error_code;
    SaslHandshakeResponse: error_code;
    ShareAcknowledgeResponse: error_code, responses.partitions.error_code;
    ShareFetchResponse: error_code, responses.partitions.acknowledge_error_code, responses.partitions.error_code;
    ShareGroupDescribeResponse: groups.error_code;
    ShareGroupHeartbeatResponse: error_code;
    StreamsGroupDescribeResponse: groups.error_code;
    StreamsGroupHeartbeatResponse: error_code;
    StreamsGroupTopologyDescriptionUpdateResponse: error_code;
    SyncGroupResponse: error_code;
    TxnOffsetCommitResponse: topics.partitions.error_code;
    UnregisterBrokerResponse: error_code;
    UpdateFeaturesResponse: error_code, results.error_code;
    WriteTxnMarkersResponse: markers.topics.partitions.error_code;
}

#[cfg(test)]
mod tests {
    use kafka_protocol::messages::offset_delete_response::{OffsetDeleteResponsePartition, OffsetDeleteResponseTopic};

    use super::*;

    #[test]
    fn the_error_of_the_response_precedes_those_of_its_partitions() {
        let partitions = [0, 3, 86].map(|code| OffsetDeleteResponsePartition::default().with_error_code(code));
        let topic = OffsetDeleteResponseTopic::default().with_partitions(partitions.into());
        let response = kafka_protocol::messages::OffsetDeleteResponse::default();
        assert_eq!(first_error(&response), 0);
        let response = response.with_topics(vec![OffsetDeleteResponseTopic::default(), topic]);
        assert_eq!(first_error(&response), 3);
        assert_eq!(first_error(&response.with_error_code(30)), 30);
    }
}
