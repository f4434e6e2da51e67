//! The permissions that each API checks, as data. `tests/conformance/authorizer.sh` allows and denies each one, and
//! compares the responses with those of Apache Kafka.
//!
//! Rules with the name of an API are for this API. The others are named after their permissions.

use milepost_security::Operation::{
    Alter, AlterConfigs, ClusterAction, Create, Delete, Describe, DescribeConfigs, IdempotentWrite, Read,
    TwoPhaseCommit, Write,
};
use milepost_security::ResourceType::{Cluster, Group, Topic, TransactionalId};
use milepost_security::{Operation, ResourceType};

/// A permission that an API checks for some requests. Some permissions replace others: who may create topics in the
/// cluster needs no permission for the topic.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RequiredPermission {
    pub operation: Operation,
    pub resource_type: ResourceType,
}

type Rule = &'static [RequiredPermission];

const fn on(resource_type: ResourceType, operation: Operation) -> RequiredPermission {
    RequiredPermission { operation, resource_type }
}

/// The API needs no permission, or rejects every request.
pub const NONE: Rule = &[];

// Records and transactions.
pub const PRODUCE: Rule = &[on(TransactionalId, Write), on(Topic, Write)];
/// Replicas need the permission for the cluster.
pub const FETCH: Rule = &[on(Topic, Read), on(Cluster, ClusterAction)];
pub const OFFSET_FOR_LEADER_EPOCH: Rule = &[on(Cluster, ClusterAction), on(Topic, Describe)];
pub const INIT_PRODUCER_ID: Rule =
    &[on(TransactionalId, Write), on(TransactionalId, TwoPhaseCommit), on(Cluster, IdempotentWrite), on(Topic, Write)];
/// Brokers need the permission for the cluster, clients the others.
pub const ADD_PARTITIONS_TO_TXN: Rule = &[on(TransactionalId, Write), on(Topic, Write), on(Cluster, ClusterAction)];
pub const ADD_OFFSETS_TO_TXN: Rule = &[on(TransactionalId, Write), on(Group, Read)];
pub const TXN_OFFSET_COMMIT: Rule = &[on(TransactionalId, Write), on(Group, Read), on(Topic, Read)];
pub const WRITE_TXN_MARKERS: Rule = &[on(Cluster, Alter), on(Cluster, ClusterAction)];
pub const DESCRIBE_TRANSACTIONS: Rule = &[on(TransactionalId, Describe), on(Topic, Describe)];
pub const WRITE_TRANSACTIONAL_ID: Rule = &[on(TransactionalId, Write)];
pub const DESCRIBE_TRANSACTIONAL_ID: Rule = &[on(TransactionalId, Describe)];

// Topics and configs.
/// The last two are for topics that the request creates.
pub const METADATA: Rule = &[on(Topic, Describe), on(Cluster, Create), on(Topic, Create)];
/// The last one is for the configs in the response.
pub const CREATE_TOPICS: Rule = &[on(Cluster, Create), on(Topic, Create), on(Topic, DescribeConfigs)];
/// The last one is for names and ids in the response.
pub const DELETE_TOPICS: Rule = &[on(Cluster, Delete), on(Topic, Delete), on(Topic, Describe)];
pub const READ_TOPIC: Rule = &[on(Topic, Read)];
pub const DELETE_TOPIC: Rule = &[on(Topic, Delete)];
pub const ALTER_TOPIC: Rule = &[on(Topic, Alter)];
pub const DESCRIBE_TOPIC: Rule = &[on(Topic, Describe)];
/// The permission for the cluster is for configs of all other resources.
pub const DESCRIBE_CONFIGS: Rule =
    &[on(Topic, DescribeConfigs), on(Group, DescribeConfigs), on(Cluster, DescribeConfigs)];
/// As [`DESCRIBE_CONFIGS`].
pub const ALTER_CONFIGS: Rule = &[on(Topic, AlterConfigs), on(Group, AlterConfigs), on(Cluster, AlterConfigs)];

// Groups.
/// One for each type of coordinator: of groups, of transactions, and of share groups.
pub const FIND_COORDINATOR: Rule = &[on(Group, Describe), on(TransactionalId, Describe), on(Cluster, ClusterAction)];
pub const LIST_GROUPS: Rule = &[on(Cluster, Describe), on(Group, Describe)];
pub const STREAMS_GROUP_HEARTBEAT: Rule =
    &[on(Group, Read), on(Topic, Describe), on(Cluster, Create), on(Topic, Create)];
pub const READ_GROUP: Rule = &[on(Group, Read)];
pub const DELETE_GROUP: Rule = &[on(Group, Delete)];
pub const DESCRIBE_GROUP: Rule = &[on(Group, Describe)];
pub const READ_GROUP_AND_TOPIC: Rule = &[on(Group, Read), on(Topic, Read)];
pub const READ_GROUP_DESCRIBE_TOPIC: Rule = &[on(Group, Read), on(Topic, Describe)];
pub const DELETE_GROUP_READ_TOPIC: Rule = &[on(Group, Delete), on(Topic, Read)];
pub const DESCRIBE_GROUP_AND_TOPIC: Rule = &[on(Group, Describe), on(Topic, Describe)];

// The cluster.
pub const ALTER_CLUSTER: Rule = &[on(Cluster, Alter)];
pub const DESCRIBE_CLUSTER: Rule = &[on(Cluster, Describe)];
pub const ALTER_CLUSTER_CONFIGS: Rule = &[on(Cluster, AlterConfigs)];
pub const DESCRIBE_CLUSTER_CONFIGS: Rule = &[on(Cluster, DescribeConfigs)];

#[cfg(test)]
mod tests {
    use milepost_wire::protocol::ApiKey;

    use crate::APIS;

    #[test]
    fn only_these_apis_check_no_permission() {
        let mut open: Vec<i16> =
            APIS.iter().filter(|api| api.permissions.is_empty()).map(|api| api.key as i16).collect();
        open.sort_unstable();
        let expected = [
            ApiKey::SaslHandshake,
            ApiKey::ApiVersions,
            ApiKey::SaslAuthenticate,
            ApiKey::CreateDelegationToken,
            ApiKey::RenewDelegationToken,
            ApiKey::ExpireDelegationToken,
            ApiKey::DescribeDelegationToken,
            ApiKey::GetTelemetrySubscriptions,
            ApiKey::PushTelemetry,
        ];
        assert_eq!(open, expected.map(|api| api as i16));
    }
}
