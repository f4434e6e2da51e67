//! The table of Kafka APIs, and one file for each API.
//!
//! - **In**: the version and body of a request, and its [`RequestContext`].
//! - **Out**: the body of the response. An error means that the request does not follow the protocol: close the
//!   connection.
//! - **Promises**: every broker accepts every request, so clients do not need to find the controller. When CreateTopics
//!   returns, the topic exists in all its shards. All brokers return the same partition leaders to a client.
//! - **Never**: accesses records or objects itself; changes cluster metadata without a proposal to the root shard.
//! - **Limits**: [`PARTITIONS_MAX`] partitions per topic; [`PARTITIONS_PER_REQUEST_MAX`] new partitions and
//!   [`CONCURRENT_TOPICS_MAX`] concurrent topics per request; [`REQUEST_TIMEOUT_MAX`].
//!
//! # Adding an API
//! 1. A file with the name of the API and this function. Its documentation begins with the name and key of the API.
//!    ```text
//!    pub async fn list_groups(context: &RequestContext, version: i16, body: Bytes) -> ApiResult
//!    ```
//! 2. A `mod` line, and an entry in [`APIS`]. `common::permission_rules` has the permissions that the API checks.
//!
//! CreateTopics, CreatePartitions and DeleteTopics charge a quota, and also return the throttle time. Produce returns a
//! future for its response.
//!
//! Code that is not an API, or that several APIs share, is in `common`.

mod common;

mod add_offsets_to_txn;
mod add_partitions_to_txn;
mod add_raft_voter;
mod alter_client_quotas;
mod alter_configs;
mod alter_partition_reassignments;
mod alter_replica_log_dirs;
mod alter_share_group_offsets;
mod alter_user_scram_credentials;
mod api_versions;
mod consumer_group_describe;
mod consumer_group_heartbeat;
mod create_acls;
mod create_delegation_token;
mod create_partitions;
mod create_topics;
mod delete_acls;
mod delete_groups;
mod delete_records;
mod delete_share_group_offsets;
mod delete_topics;
mod deleted_topics;
mod describe_acls;
mod describe_client_quotas;
mod describe_cluster;
mod describe_configs;
mod describe_delegation_token;
mod describe_groups;
mod describe_log_dirs;
mod describe_producers;
mod describe_quorum;
mod describe_share_group_offsets;
mod describe_topic_partitions;
mod describe_transactions;
mod describe_user_scram_credentials;
mod elect_leaders;
mod end_txn;
mod expire_delegation_token;
mod fetch;
mod find_coordinator;
mod get_telemetry_subscriptions;
mod heartbeat;
mod incremental_alter_configs;
mod init_producer_id;
mod join_group;
mod leave_group;
mod list_config_resources;
mod list_groups;
mod list_offsets;
mod list_partition_reassignments;
mod list_transactions;
mod metadata;
mod mirror;
mod offset_commit;
mod offset_delete;
mod offset_fetch;
mod offset_for_leader_epoch;
mod produce;
mod push_telemetry;
mod remove_raft_voter;
mod renew_delegation_token;
mod repair;
mod report;
mod sasl_authenticate;
mod sasl_handshake;
mod share_acknowledge;
mod share_fetch;
mod share_group_describe;
mod share_group_heartbeat;
mod streams_group_describe;
mod streams_group_heartbeat;
mod streams_group_topology_description_update;
mod sync_group;
mod txn_offset_commit;
mod unregister_broker;
mod update_features;
mod write_txn_markers;

use std::time::Duration;

pub use common::acls::ACLS_PER_REQUEST_MAX;
pub use common::acls::binding as acl_binding;
pub use common::admin::{AdminConfig, AdminService};
pub use common::audit_log::{AuditEvent, AuditLog, AuditSink, RequestAudit};
pub use common::context::{ApiResult, ApiServices, ClientInfo, RequestContext};
pub use common::dead_letters::write_dead_letters;
pub use common::error::AdminError;
pub use common::groups::GroupService;
pub use common::partition_leaders::advertised_replicas;
pub use common::permission_rules::RequiredPermission;
pub use common::router::ApiRouter;
pub use common::table_entry::{Api, find_api};
pub use common::telemetry::TelemetryCounters;
pub use common::topic_description::TopicDescriber;
pub use common::transactions::TransactionService;
pub use deleted_topics::{DELETED_TOPIC_TAG, DeletedTopicAction, DeletedTopicRequest};
pub use mirror::{MIRROR_TAG, MirrorAdmin};
pub use repair::{PackedObjects, PointerName, PointerSearch, REPAIR_TAG, RepairRequest, RepairResponse};
pub use report::{REPORT_TAG, ReportError, ReportSource};

use milepost_wire::protocol::ApiKey;

use crate::common::permission_rules as rules;
use crate::common::table_entry::{handler, ordered_handler};
use crate::common::throttle::ThrottleTime::{AfterErrorCode, First, Last, Missing};

/// Partitions per topic.
pub const PARTITIONS_MAX: i32 = 100_000;
/// New partitions per request, as in Kafka.
pub const PARTITIONS_PER_REQUEST_MAX: i32 = 10_000;
/// Topics of one request that are processed concurrently.
pub const CONCURRENT_TOPICS_MAX: usize = 32;
/// Longest time that a request waits, whatever timeout it has.
pub const REQUEST_TIMEOUT_MAX: Duration = Duration::from_secs(300);

/// Every API that [`ApiKey`] has: its versions (those of Kafka 4.4's stable schemas), the permissions that it checks, the
/// position of the throttle time in its response, and its handler. ApiVersions responses have the same order.
pub static APIS: &[Api] = &[
    // librdkafka disables compression for brokers that do not advertise Produce 0. As in Kafka 4, versions 0 to 2 are
    // advertised, but not served.
    Api::new(ApiKey::Produce, 3..=13, rules::PRODUCE, Last { since: 1 }, ordered_handler!(produce)).advertised_from(0),
    Api::new(ApiKey::Fetch, 4..=18, rules::FETCH, First { since: 1 }, handler!(fetch)),
    Api::new(ApiKey::ListOffsets, 1..=11, rules::DESCRIBE_TOPIC, First { since: 2 }, handler!(list_offsets)),
    Api::new(ApiKey::Metadata, 0..=13, rules::METADATA, First { since: 3 }, handler!(metadata)),
    Api::new(ApiKey::OffsetCommit, 2..=10, rules::READ_GROUP_AND_TOPIC, First { since: 3 }, handler!(offset_commit)),
    Api::new(ApiKey::OffsetFetch, 1..=10, rules::DESCRIBE_GROUP_AND_TOPIC, First { since: 3 }, handler!(offset_fetch)),
    Api::new(ApiKey::FindCoordinator, 0..=6, rules::FIND_COORDINATOR, First { since: 1 }, handler!(find_coordinator)),
    Api::new(ApiKey::JoinGroup, 0..=9, rules::READ_GROUP, First { since: 2 }, handler!(join_group)),
    Api::new(ApiKey::Heartbeat, 0..=4, rules::READ_GROUP, First { since: 1 }, handler!(heartbeat)),
    Api::new(ApiKey::LeaveGroup, 0..=5, rules::READ_GROUP, First { since: 1 }, handler!(leave_group)),
    Api::new(ApiKey::SyncGroup, 0..=5, rules::READ_GROUP, First { since: 1 }, handler!(sync_group)),
    Api::new(ApiKey::DescribeGroups, 0..=6, rules::DESCRIBE_GROUP, First { since: 1 }, handler!(describe_groups)),
    Api::new(ApiKey::ListGroups, 0..=5, rules::LIST_GROUPS, First { since: 1 }, handler!(list_groups)),
    Api::new(ApiKey::DeleteGroups, 0..=3, rules::DELETE_GROUP, First { since: 0 }, handler!(delete_groups)),
    Api::new(ApiKey::OffsetDelete, 0..=0, rules::DELETE_GROUP_READ_TOPIC, AfterErrorCode, handler!(offset_delete)),
    Api::new(ApiKey::ApiVersions, 0..=5, rules::NONE, Missing, handler!(api_versions)),
    Api::new(ApiKey::SaslHandshake, 0..=1, rules::NONE, Missing, handler!(sasl_handshake)),
    Api::new(ApiKey::SaslAuthenticate, 0..=2, rules::NONE, Missing, handler!(sasl_authenticate)),
    Api::new(ApiKey::CreateTopics, 2..=7, rules::CREATE_TOPICS, First { since: 2 }, handler!(create_topics)),
    Api::new(ApiKey::DeleteTopics, 1..=6, rules::DELETE_TOPICS, First { since: 1 }, handler!(delete_topics)),
    Api::new(ApiKey::DeleteRecords, 0..=2, rules::DELETE_TOPIC, First { since: 0 }, handler!(repair)),
    Api::new(ApiKey::InitProducerId, 0..=5, rules::INIT_PRODUCER_ID, First { since: 0 }, handler!(init_producer_id)),
    Api::new(
        ApiKey::OffsetForLeaderEpoch,
        2..=4,
        rules::OFFSET_FOR_LEADER_EPOCH,
        First { since: 2 },
        handler!(offset_for_leader_epoch),
    ),
    Api::new(
        ApiKey::AddPartitionsToTxn,
        0..=5,
        rules::ADD_PARTITIONS_TO_TXN,
        First { since: 0 },
        handler!(add_partitions_to_txn),
    ),
    Api::new(
        ApiKey::AddOffsetsToTxn,
        0..=4,
        rules::ADD_OFFSETS_TO_TXN,
        First { since: 0 },
        handler!(add_offsets_to_txn),
    ),
    Api::new(ApiKey::EndTxn, 0..=5, rules::WRITE_TRANSACTIONAL_ID, First { since: 0 }, handler!(end_txn)),
    Api::new(ApiKey::WriteTxnMarkers, 1..=2, rules::WRITE_TXN_MARKERS, Missing, handler!(write_txn_markers)),
    Api::new(ApiKey::TxnOffsetCommit, 0..=6, rules::TXN_OFFSET_COMMIT, First { since: 0 }, handler!(txn_offset_commit)),
    Api::new(ApiKey::DescribeConfigs, 1..=4, rules::DESCRIBE_CONFIGS, First { since: 0 }, handler!(describe_configs)),
    Api::new(
        ApiKey::AlterReplicaLogDirs,
        1..=2,
        rules::ALTER_CLUSTER,
        First { since: 0 },
        handler!(alter_replica_log_dirs),
    ),
    Api::new(ApiKey::DescribeLogDirs, 1..=5, rules::DESCRIBE_CLUSTER, First { since: 0 }, handler!(describe_log_dirs)),
    Api::new(ApiKey::CreatePartitions, 0..=3, rules::ALTER_TOPIC, First { since: 0 }, handler!(create_partitions)),
    Api::new(ApiKey::ElectLeaders, 0..=2, rules::ALTER_CLUSTER, First { since: 0 }, handler!(elect_leaders)),
    Api::new(
        ApiKey::AlterPartitionReassignments,
        0..=1,
        rules::ALTER_CLUSTER,
        First { since: 0 },
        handler!(alter_partition_reassignments),
    ),
    Api::new(
        ApiKey::ListPartitionReassignments,
        0..=0,
        rules::DESCRIBE_CLUSTER,
        First { since: 0 },
        handler!(list_partition_reassignments),
    ),
    Api::new(ApiKey::DescribeQuorum, 0..=2, rules::DESCRIBE_CLUSTER, Missing, handler!(describe_quorum)),
    Api::new(ApiKey::DescribeCluster, 0..=2, rules::DESCRIBE_CLUSTER, First { since: 0 }, handler!(report)),
    Api::new(
        ApiKey::ConsumerGroupHeartbeat,
        0..=1,
        rules::READ_GROUP_DESCRIBE_TOPIC,
        First { since: 0 },
        handler!(consumer_group_heartbeat),
    ),
    Api::new(
        ApiKey::ConsumerGroupDescribe,
        0..=1,
        rules::DESCRIBE_GROUP_AND_TOPIC,
        First { since: 0 },
        handler!(consumer_group_describe),
    ),
    Api::new(
        ApiKey::ShareGroupHeartbeat,
        1..=1,
        rules::READ_GROUP_DESCRIBE_TOPIC,
        First { since: 0 },
        handler!(share_group_heartbeat),
    ),
    Api::new(
        ApiKey::ShareGroupDescribe,
        1..=1,
        rules::DESCRIBE_GROUP_AND_TOPIC,
        First { since: 0 },
        handler!(share_group_describe),
    ),
    Api::new(ApiKey::UnregisterBroker, 0..=0, rules::ALTER_CLUSTER, First { since: 0 }, handler!(unregister_broker)),
    Api::new(ApiKey::DescribeProducers, 0..=0, rules::READ_TOPIC, First { since: 0 }, handler!(describe_producers)),
    Api::new(
        ApiKey::DescribeTransactions,
        0..=0,
        rules::DESCRIBE_TRANSACTIONS,
        First { since: 0 },
        handler!(describe_transactions),
    ),
    Api::new(
        ApiKey::ListTransactions,
        0..=2,
        rules::DESCRIBE_TRANSACTIONAL_ID,
        First { since: 0 },
        handler!(list_transactions),
    ),
    Api::new(
        ApiKey::DescribeTopicPartitions,
        0..=0,
        rules::DESCRIBE_TOPIC,
        First { since: 0 },
        handler!(describe_topic_partitions),
    ),
    Api::new(ApiKey::AddRaftVoter, 0..=1, rules::ALTER_CLUSTER, First { since: 0 }, handler!(add_raft_voter)),
    Api::new(ApiKey::RemoveRaftVoter, 0..=0, rules::ALTER_CLUSTER, First { since: 0 }, handler!(remove_raft_voter)),
    Api::new(ApiKey::AlterConfigs, 0..=2, rules::ALTER_CONFIGS, First { since: 0 }, handler!(alter_configs)),
    Api::new(
        ApiKey::IncrementalAlterConfigs,
        0..=1,
        rules::ALTER_CONFIGS,
        First { since: 0 },
        handler!(incremental_alter_configs),
    ),
    Api::new(
        ApiKey::DescribeClientQuotas,
        0..=1,
        rules::DESCRIBE_CLUSTER_CONFIGS,
        First { since: 0 },
        handler!(describe_client_quotas),
    ),
    Api::new(
        ApiKey::AlterClientQuotas,
        0..=1,
        rules::ALTER_CLUSTER_CONFIGS,
        First { since: 0 },
        handler!(alter_client_quotas),
    ),
    Api::new(ApiKey::DescribeAcls, 1..=3, rules::DESCRIBE_CLUSTER, First { since: 0 }, handler!(describe_acls)),
    Api::new(ApiKey::CreateAcls, 1..=3, rules::ALTER_CLUSTER, First { since: 0 }, handler!(create_acls)),
    Api::new(ApiKey::DeleteAcls, 1..=3, rules::ALTER_CLUSTER, First { since: 0 }, handler!(delete_acls)),
    Api::new(
        ApiKey::DescribeUserScramCredentials,
        0..=0,
        rules::DESCRIBE_CLUSTER,
        First { since: 0 },
        handler!(describe_user_scram_credentials),
    ),
    Api::new(
        ApiKey::AlterUserScramCredentials,
        0..=0,
        rules::ALTER_CLUSTER,
        First { since: 0 },
        handler!(alter_user_scram_credentials),
    ),
    Api::new(
        ApiKey::GetTelemetrySubscriptions,
        0..=0,
        rules::NONE,
        First { since: 0 },
        handler!(get_telemetry_subscriptions),
    ),
    Api::new(ApiKey::PushTelemetry, 0..=0, rules::NONE, First { since: 0 }, handler!(push_telemetry)),
    Api::new(
        ApiKey::ListConfigResources,
        0..=1,
        rules::DESCRIBE_CLUSTER_CONFIGS,
        First { since: 0 },
        handler!(list_config_resources),
    ),
    Api::new(ApiKey::UpdateFeatures, 0..=2, rules::ALTER_CLUSTER, First { since: 0 }, handler!(update_features)),
    Api::new(ApiKey::ShareFetch, 1..=2, rules::READ_GROUP_AND_TOPIC, First { since: 0 }, handler!(share_fetch)),
    Api::new(
        ApiKey::ShareAcknowledge,
        1..=2,
        rules::READ_GROUP_AND_TOPIC,
        First { since: 0 },
        handler!(share_acknowledge),
    ),
    Api::new(
        ApiKey::DescribeShareGroupOffsets,
        0..=1,
        rules::DESCRIBE_GROUP_AND_TOPIC,
        First { since: 0 },
        handler!(describe_share_group_offsets),
    ),
    Api::new(
        ApiKey::AlterShareGroupOffsets,
        0..=0,
        rules::READ_GROUP_AND_TOPIC,
        First { since: 0 },
        handler!(alter_share_group_offsets),
    ),
    Api::new(
        ApiKey::DeleteShareGroupOffsets,
        0..=0,
        rules::DELETE_GROUP_READ_TOPIC,
        First { since: 0 },
        handler!(delete_share_group_offsets),
    ),
    Api::new(ApiKey::CreateDelegationToken, 1..=3, rules::NONE, Last { since: 0 }, handler!(create_delegation_token)),
    Api::new(ApiKey::RenewDelegationToken, 1..=2, rules::NONE, Last { since: 0 }, handler!(renew_delegation_token)),
    Api::new(ApiKey::ExpireDelegationToken, 1..=2, rules::NONE, Last { since: 0 }, handler!(expire_delegation_token)),
    Api::new(
        ApiKey::DescribeDelegationToken,
        1..=3,
        rules::NONE,
        Last { since: 0 },
        handler!(describe_delegation_token),
    ),
    Api::new(
        ApiKey::StreamsGroupHeartbeat,
        0..=1,
        rules::STREAMS_GROUP_HEARTBEAT,
        First { since: 0 },
        handler!(streams_group_heartbeat),
    ),
    Api::new(
        ApiKey::StreamsGroupDescribe,
        0..=1,
        rules::DESCRIBE_GROUP_AND_TOPIC,
        First { since: 0 },
        handler!(streams_group_describe),
    ),
    Api::new(
        ApiKey::StreamsGroupTopologyDescriptionUpdate,
        0..=0,
        rules::READ_GROUP,
        First { since: 0 },
        handler!(streams_group_topology_description_update),
    ),
];
