//! Requests to the coordinator of a group, and reads of its state, for the group APIs.

use std::sync::Arc;
use std::time::Duration;

use bytes::BytesMut;
use kafka_protocol::messages::TopicName;
use milepost_base::rpc::{self, RpcResponse};
use milepost_cluster::metadata::{CONSUMER_OFFSETS, Cluster};
use milepost_cluster::replica::read_index;
use milepost_cluster::replica::{LocalShard, LocalShards};
use milepost_coordinator::group::classic::{ClassicGroupRequest, ClassicGroupResponse};
use milepost_coordinator::group::consumer::{ConsumerGroupRequest, ConsumerGroupResponse};
use milepost_coordinator::group::share::{ShareGroupRequest, ShareGroupResponse};
use milepost_coordinator::group::{GroupConfig, GroupCoordinators, GroupError, GroupRequest, GroupResponse};
use milepost_coordinator::{check_coordinator, coordinator_partition, wait_for_coordinator_read};
use milepost_records::produce::VerifyTransaction;
use milepost_security::{Operation, Permissions, Resource};
use milepost_types::{NodeId, Partition, ShardId, varint};
use milepost_wire::protocol::ErrorCode;
use tokio::time::Instant;

use crate::AdminService;

/// Kafka's message if the assignment of a group has a topic that the client may not describe.
pub const DENIED_ASSIGNMENT_MESSAGE: &str =
    "The group has described topic(s) that the client is not authorized to describe.";
const LEADER_TIMEOUT: Duration = Duration::from_secs(1);
const ELECTION_WAIT_MAX: Duration = Duration::from_secs(5);
/// Kafka's `offsets.commit.timeout.ms`.
const ARCHIVE_TIMEOUT: Duration = Duration::from_secs(5);

/// The parts of the broker that the group APIs use.
pub struct GroupService {
    pub cluster: Cluster,
    pub shards: Arc<LocalShards>,
    pub admin: Arc<AdminService>,
    pub coordinators: Arc<GroupCoordinators>,
    /// Verifies the transaction of offsets that are committed in one.
    pub verify: Arc<dyn VerifyTransaction>,
    pub config: GroupConfig,
}

impl GroupService {
    pub fn new(
        cluster: Cluster,
        shards: Arc<LocalShards>,
        admin: Arc<AdminService>,
        coordinators: Arc<GroupCoordinators>,
        verify: Arc<dyn VerifyTransaction>,
        config: GroupConfig,
    ) -> Self {
        GroupService { cluster, shards, admin, coordinators, verify, config }
    }

    /// Sends a request to the group's coordinator. The response is NOT_COORDINATOR if that is another broker.
    async fn call(&self, group_id: &str, request: GroupRequest) -> GroupResponse {
        match self.locate(group_id) {
            Ok((shard, partition)) => self.coordinators.call(shard, partition, group_id, request).await,
            Err(error) => GroupResponse::Classic(ClassicGroupResponse::Failed(error)),
        }
    }

    pub(crate) async fn call_classic(&self, group_id: &str, request: ClassicGroupRequest) -> ClassicGroupResponse {
        self.call(group_id, request.into()).await.into_classic()
    }

    /// Like [`GroupService::call_classic`], but the response to an empty group id is INVALID_GROUP_ID.
    pub(crate) async fn call_classic_with_id(
        &self,
        group_id: &str,
        request: ClassicGroupRequest,
    ) -> ClassicGroupResponse {
        if group_id.is_empty() {
            return ClassicGroupResponse::Failed(ErrorCode::InvalidGroupId);
        }
        self.call_classic(group_id, request).await
    }

    /// Like [`GroupService::call_classic_with_id`], for a member of the group. The response is
    /// GROUP_AUTHORIZATION_FAILED if it may not read the group.
    pub(crate) async fn call_as_member(
        &self,
        permissions: &Permissions,
        group_id: &str,
        request: ClassicGroupRequest,
    ) -> ClassicGroupResponse {
        if !permissions.allows(Operation::Read, Resource::Group(group_id)) {
            return ClassicGroupResponse::Failed(ErrorCode::GroupAuthorizationFailed);
        }
        self.call_classic_with_id(group_id, request).await
    }

    pub(crate) async fn call_consumer(&self, group_id: &str, request: ConsumerGroupRequest) -> ConsumerGroupResponse {
        self.call(group_id, request.into()).await.into_consumer()
    }

    pub(crate) async fn call_share(&self, group_id: &str, request: ShareGroupRequest) -> ShareGroupResponse {
        self.call(group_id, request.into()).await.into_share()
    }

    /// The group's partition of `__consumer_offsets`, and its shard.
    ///
    /// # Errors
    /// NOT_COORDINATOR if the topic does not exist yet.
    pub fn locate(&self, group_id: &str) -> Result<(ShardId, Partition), ErrorCode> {
        let view = self.cluster.view();
        let topic = view.topic_by_name(CONSUMER_OFFSETS).filter(|topic| topic.is_live());
        topic.and_then(|topic| coordinator_partition(topic, group_id)).ok_or(ErrorCode::NotCoordinator)
    }

    /// Waits until the log archive has the offsets of the group.
    ///
    /// # Errors
    /// REQUEST_TIMED_OUT, which clients retry.
    pub async fn wait_for_archive(&self, group_id: &str) -> Result<(), ErrorCode> {
        let (shard, _) = self.locate(group_id)?;
        let deadline = Instant::now() + ARCHIVE_TIMEOUT + self.cluster.node().sync_allowance();
        let archived = self.admin.wait_for_archive(&[shard], deadline).await;
        archived.map_err(|e| e.code())
    }

    fn local_shard(&self, group_id: &str) -> Result<(Arc<LocalShard>, Partition), ErrorCode> {
        let (shard, partition) = self.locate(group_id)?;
        Ok((self.shards.get(shard).ok_or(ErrorCode::NotCoordinator)?, partition))
    }

    /// The group's partition of `__consumer_offsets`, if this broker coordinates the group.
    ///
    /// # Errors
    /// As [`check_coordinator`].
    pub(crate) fn coordinated_partition(&self, group_id: &str) -> Result<Partition, ErrorCode> {
        let (shard, partition) = self.local_shard(group_id)?;
        check_coordinator(&shard, self.cluster.node_id())?;
        Ok(partition)
    }

    /// The group's shard, for a linearizable read on the coordinator, and the group's partition of
    /// `__consumer_offsets`.
    ///
    /// # Errors
    /// As [`wait_for_coordinator_read`].
    pub(crate) async fn read_shard(&self, group_id: &str) -> Result<(Arc<LocalShard>, Partition), ErrorCode> {
        let (shard, partition) = self.local_shard(group_id)?;
        wait_for_coordinator_read(&shard, self.cluster.node_id()).await?;
        Ok((shard, partition))
    }

    /// As [`GroupService::read_shard`], on any broker with a replica.
    pub(crate) async fn read_replica(&self, group_id: &str) -> Result<(Arc<LocalShard>, Partition), ErrorCode> {
        let (shard, partition) = self.local_shard(group_id)?;
        read_index(self.cluster.node(), &shard, ELECTION_WAIT_MAX).await.map_err(|_| ErrorCode::NotCoordinator)?;
        Ok((shard, partition))
    }

    /// The node that leads a shard now. Without a local replica, this broker requests it from the live voters.
    pub(crate) async fn shard_leader(&self, id: ShardId) -> Option<NodeId> {
        if let Some(shard) = self.shards.get(id) {
            return shard.leader();
        }
        let view = self.cluster.view();
        let is_alive = |node: &NodeId| view.broker_by_node(*node).is_some_and(|broker| broker.alive);
        let mut request = BytesMut::new();
        varint::put(&mut request, id.into());
        let request = request.freeze();
        for voter in view.shard(id)?.voters.iter().copied().filter(is_alive) {
            let response = self.cluster.node().call(voter, rpc::READ_INDEX, request.clone(), LEADER_TIMEOUT).await;
            match response.map(RpcResponse::decode) {
                Ok(Ok(RpcResponse::Done(_))) => return Some(voter),
                Ok(Ok(RpcResponse::NotLeader { leader: Some(leader) })) => return Some(leader),
                _ => {}
            }
        }
        None
    }
}

/// Checks the permissions of a member of a consumer group or share group. `topics` are those that its heartbeat names.
///
/// # Errors
/// GROUP_AUTHORIZATION_FAILED if it may not read the group, TOPIC_AUTHORIZATION_FAILED if it may not describe one of
/// the topics.
pub fn authorize_member(
    permissions: &Permissions,
    group_id: &str,
    topics: Option<&[TopicName]>,
) -> Result<(), GroupError> {
    if !permissions.allows(Operation::Read, Resource::Group(group_id)) {
        return Err((ErrorCode::GroupAuthorizationFailed, String::new()));
    }
    if !may_describe_all(permissions, topics.into_iter().flatten()) {
        return Err((ErrorCode::TopicAuthorizationFailed, String::new()));
    }
    Ok(())
}

pub fn may_describe_all<'a>(permissions: &Permissions, mut topics: impl Iterator<Item = &'a TopicName>) -> bool {
    permissions.is_unrestricted() || topics.all(|name| permissions.allows(Operation::Describe, Resource::Topic(name)))
}

/// The error code of a response. Responses with data have none.
pub fn error_of(response: ClassicGroupResponse) -> ErrorCode {
    match response {
        ClassicGroupResponse::Failed(error) | ClassicGroupResponse::JoinFailed { error, .. } => error,
        ClassicGroupResponse::NotClassic => ErrorCode::GroupIdNotFound,
        ClassicGroupResponse::Done
        | ClassicGroupResponse::Joined(_)
        | ClassicGroupResponse::Synced { .. }
        | ClassicGroupResponse::ErrorCodes(_)
        | ClassicGroupResponse::Described(_) => ErrorCode::None,
    }
}
