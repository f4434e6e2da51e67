use bytes::Bytes;
use kafka_protocol::messages::find_coordinator_response::Coordinator;
use kafka_protocol::messages::{FindCoordinatorRequest, FindCoordinatorResponse};
use milepost_coordinator::coordinator_partition;
use milepost_security::{Operation, Permissions, Resource};
use milepost_wire::protocol::{ErrorCode, StrBytes, decode, encode};
use tokio::time::{Duration, Instant};

use crate::common::topic_names::distinct;
use crate::{ApiResult, GroupService, RequestContext};

// Kafka's `CoordinatorType`.
const GROUP: i8 = 0;
const TRANSACTION: i8 = 1;
const SHARE: i8 = 2;
/// A request contains several keys since this version.
const BATCHED_SINCE: i16 = 4;
/// Brokers look for share coordinators since this version (KIP-932). Milepost has none.
const SHARE_SINCE: i16 = 6;
/// How long a request waits while the coordinator topic is created.
const TOPIC_CREATION_TIMEOUT: Duration = Duration::from_secs(5);

/// FindCoordinator (API 10): the broker that coordinates a group or a transactional id.
///
/// # Errors
/// The body does not follow the protocol.
pub async fn find_coordinator(context: &RequestContext, version: i16, body: Bytes) -> ApiResult {
    let groups = &context.services.groups;
    let request: FindCoordinatorRequest = decode(version, body)?;
    if version < BATCHED_SINCE {
        let response = FindCoordinatorResponse::default();
        let response = match groups.find_coordinator_address(context, version, request.key_type, &request.key).await {
            Ok((id, host, port)) => response.with_node_id(id.into()).with_host(host).with_port(port),
            // librdkafka reports the message to the application. Without one, it uses its own text for the error code.
            Err(error) => {
                let response = response.with_error_code(error.code()).with_error_message(None);
                response.with_node_id((-1).into()).with_port(-1)
            }
        };
        return encode(version, &response);
    }
    let mut coordinators = Vec::new();
    for key in distinct(request.coordinator_keys, StrBytes::clone) {
        let result = groups.find_coordinator_address(context, version, request.key_type, &key).await;
        let coordinator = Coordinator::default().with_key(key);
        coordinators.push(match result {
            Ok((id, host, port)) => coordinator.with_node_id(id.into()).with_host(host).with_port(port),
            Err(error) => coordinator.with_error_code(error.code()).with_node_id((-1).into()).with_port(-1),
        });
    }
    encode(version, &FindCoordinatorResponse::default().with_coordinators(coordinators))
}

/// # Errors
/// The client may not look for this coordinator.
fn authorize(permissions: &Permissions, version: i16, key_type: i8, key: &str) -> Result<(), ErrorCode> {
    let (operation, resource, error) = match key_type {
        GROUP => (Operation::Describe, Resource::Group(key), ErrorCode::GroupAuthorizationFailed),
        TRANSACTION => {
            (Operation::Describe, Resource::TransactionalId(key), ErrorCode::TransactionalIdAuthorizationFailed)
        }
        SHARE if version >= SHARE_SINCE => {
            (Operation::ClusterAction, Resource::Cluster, ErrorCode::ClusterAuthorizationFailed)
        }
        _ => return Ok(()),
    };
    if permissions.allows(operation, resource) { Ok(()) } else { Err(error) }
}

impl GroupService {
    /// (broker id, host, port) of the coordinator, even if it is in another zone than the client: these requests are
    /// small.
    async fn find_coordinator_address(
        &self,
        context: &RequestContext,
        version: i16,
        key_type: i8,
        key: &str,
    ) -> Result<(i32, StrBytes, i32), ErrorCode> {
        authorize(&context.permissions, version, key_type, key)?;
        let deadline = Instant::now() + TOPIC_CREATION_TIMEOUT;
        let topic = match key_type {
            GROUP => self.admin.ensure_consumer_offsets_topic(deadline).await,
            TRANSACTION => self.admin.ensure_transaction_state_topic(deadline).await,
            _ => return Err(ErrorCode::InvalidRequest),
        };
        let topic = topic.map_err(|e| {
            tracing::warn!(error = %e, key_type, "coordinator topic not available");
            ErrorCode::CoordinatorNotAvailable
        })?;
        let (shard, _) = coordinator_partition(&topic, key).ok_or(ErrorCode::CoordinatorNotAvailable)?;
        let leader = self.shard_leader(shard).await.ok_or(ErrorCode::CoordinatorNotAvailable)?;
        let view = self.cluster.view();
        let broker = view.broker_by_node(leader).filter(|broker| broker.alive);
        let broker = broker.ok_or(ErrorCode::CoordinatorNotAvailable)?;
        let address = broker.address_for(&context.client.listener);
        let (host, port) = address.ok_or(ErrorCode::CoordinatorNotAvailable)?;
        Ok((broker.id.0, StrBytes::from_string(host.to_owned()), port.into()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::common::sample;

    #[test]
    fn each_type_of_coordinator_needs_its_own_permission() {
        let permissions = sample::permissions(&[
            (Operation::Describe, Resource::Group("a")),
            (Operation::Read, Resource::TransactionalId("b")),
        ]);
        let authorize = |key_type, key| authorize(&permissions, SHARE_SINCE, key_type, key);
        assert_eq!(authorize(GROUP, "a"), Ok(()));
        assert_eq!(authorize(GROUP, "b"), Err(ErrorCode::GroupAuthorizationFailed));
        assert_eq!(authorize(TRANSACTION, "b"), Ok(()), "READ includes DESCRIBE");
        assert_eq!(authorize(TRANSACTION, "a"), Err(ErrorCode::TransactionalIdAuthorizationFailed));
        assert_eq!(authorize(SHARE, "a"), Err(ErrorCode::ClusterAuthorizationFailed));
    }
}
