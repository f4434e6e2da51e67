//! The operations that each resource type supports (Kafka: `AclEntry.supportedOperations`). Responses contain those
//! that the client may perform ([`Permissions::authorized_operations`]), or the default, `i32::MIN`, if the request
//! does not set the flag to include them.

use milepost_security::Operation::{
    self, Alter, AlterConfigs, ClusterAction, Create, Delete, Describe, DescribeConfigs, IdempotentWrite, Read, Write,
};
use milepost_security::{Permissions, Resource};

use crate::AdminError;

pub const TOPIC_OPERATIONS: &[Operation] =
    &[Read, Write, Create, Delete, Alter, Describe, DescribeConfigs, AlterConfigs];
pub const CLUSTER_OPERATIONS: &[Operation] =
    &[Create, Alter, Describe, ClusterAction, DescribeConfigs, AlterConfigs, IdempotentWrite];
/// Groups of all types.
pub const GROUP_OPERATIONS: &[Operation] = &[Read, Delete, Describe, DescribeConfigs, AlterConfigs];

/// # Errors
/// The client may not perform this operation on the cluster.
pub fn authorize_cluster_operation(permissions: &Permissions, operation: Operation) -> Result<(), AdminError> {
    if permissions.allows(operation, Resource::Cluster) { Ok(()) } else { Err(AdminError::ClusterAuthorizationFailed) }
}
