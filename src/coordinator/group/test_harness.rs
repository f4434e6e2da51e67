//! For the unit tests of all group types: a coordinator with one group, and a simulated clock, log and cluster
//! metadata.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use milepost_shard::group::{Assignment, CommittedOffset, GroupChange, GroupEntry};
use milepost_shard::{CreatePartitions, ShardEntry, ShardState};
use milepost_types::{Slot, TopicId};
use milepost_wire::protocol::ErrorCode;
use tokio::time::Instant;

use crate::group::classic::{self, ClassicGroupRequest, ClassicGroupResponse, JoinGroup, MemberIdentity, OffsetCommit};
use crate::group::consumer::{
    ConsumerAssignor, ConsumerGroupConfig, ConsumerGroupRequest, ConsumerGroupResponse, ConsumerHeartbeat,
};
use crate::group::manager::{GroupCommand, GroupManager, GroupProposal};
use crate::group::modern::assigned_partitions;
use crate::group::{
    GroupConfig, GroupRef, GroupRequest, GroupRequestContext, GroupResponse, HeartbeatResult, MetadataView, RequestId,
    share,
};

pub const SESSION_TIMEOUT: Duration = Duration::from_secs(45);
pub const REBALANCE_TIMEOUT_MS: i32 = 60_000;
pub const TERM: u64 = 1;

pub struct TestMetadata {
    pub version: u64,
    /// Id and partition count by name.
    pub topics: BTreeMap<String, (TopicId, i32)>,
    /// Group configs, for all groups.
    pub group_configs: BTreeMap<&'static str, Duration>,
}

impl MetadataView for TestMetadata {
    fn version(&self) -> u64 {
        self.version
    }

    fn topic(&self, name: &str) -> Option<(TopicId, i32)> {
        self.topics.get(name).copied()
    }

    fn for_each_topic(&self, visit: &mut dyn FnMut(&str)) {
        self.topics.keys().for_each(|name| visit(name));
    }

    fn group_config_duration(&self, _group: &str, config: &str) -> Option<Duration> {
        self.group_configs.get(config).copied()
    }
}

/// A coordinator with one group `g`, and a log that commits all proposals unless `holds_proposals` is set.
pub struct GroupHarness {
    config: GroupConfig,
    pub groups: GroupManager,
    pub view: TestMetadata,
    pub now: Instant,
    last_request_id: RequestId,
    pub responses: BTreeMap<RequestId, GroupResponse>,
    pub state: ShardState,
    /// All committed changes.
    pub log: Vec<GroupChange>,
    /// Proposals stay in `proposals` until [`GroupHarness::complete_proposal`].
    pub holds_proposals: bool,
    pub proposals: Vec<(GroupChange, GroupProposal)>,
}

pub fn test_config() -> GroupConfig {
    GroupConfig {
        session_timeout_min: Duration::ZERO,
        session_timeout_max: Duration::MAX,
        classic: classic::ClassicGroupConfig {
            initial_rebalance_delay: Duration::ZERO,
            members_max: 100,
            metadata_bytes_max: 1 << 20,
            offsets_retention: Duration::from_secs(1000),
        },
        consumer: ConsumerGroupConfig {
            session_timeout: SESSION_TIMEOUT,
            heartbeat_interval: Duration::from_secs(5),
            members_max: 100,
            assignors: ConsumerAssignor::ALL.to_vec(),
            allows_upgrade: true,
            allows_downgrade: true,
            classic_members_max: 100,
            metadata_bytes_max: 1 << 20,
            offsets_retention: Duration::from_secs(1000),
        },
        share: share::ShareGroupConfig {
            session_timeout: SESSION_TIMEOUT,
            heartbeat_interval: Duration::from_secs(5),
            members_max: 100,
        },
    }
}

impl GroupHarness {
    /// Creates the harness with a topic `t` that has this many partitions.
    pub fn new(partition_count: i32) -> GroupHarness {
        GroupHarness::with_config(partition_count, |_| {})
    }

    pub fn with_config(partition_count: i32, configure: impl FnOnce(&mut GroupConfig)) -> GroupHarness {
        let mut config = test_config();
        configure(&mut config);
        let mut state = ShardState::default();
        let create = CreatePartitions { partitions: vec![0], ..CreatePartitions::default() };
        state.apply(TERM, &ShardEntry::CreatePartitions(create).encode()).unwrap();
        let mut harness = GroupHarness {
            groups: GroupManager::new(&config),
            config,
            view: TestMetadata { version: 1, topics: BTreeMap::new(), group_configs: BTreeMap::new() },
            now: Instant::now(),
            last_request_id: 0,
            responses: BTreeMap::new(),
            state,
            log: Vec::new(),
            holds_proposals: false,
            proposals: Vec::new(),
        };
        harness.set_topic("t", partition_count);
        harness
    }

    /// Creates or changes a topic. Deletes it if the partition count is 0.
    pub fn set_topic(&mut self, name: &str, partition_count: i32) {
        self.view.version += 1;
        if partition_count == 0 {
            self.view.topics.remove(name);
        } else {
            self.view.topics.insert(name.into(), (topic_id(name), partition_count));
        }
    }

    pub fn send(&mut self, request: impl Into<GroupRequest>) -> RequestId {
        self.last_request_id += 1;
        let request_id = self.last_request_id;
        let stored = self.state.groups().get(Slot(0), "g").cloned();
        let group = GroupRef { slot: Slot(0), id: "g", stored: stored.as_deref() };
        let context = GroupRequestContext { now: self.now, view: &self.view, group, request_id };
        self.groups.handle_request(context, request.into());
        self.execute_commands();
        request_id
    }

    /// Sends a request and returns its response. Panics if there is none yet.
    pub fn request(&mut self, request: impl Into<GroupRequest>) -> GroupResponse {
        let request_id = self.send(request);
        self.responses.remove(&request_id).expect("there is an immediate response")
    }

    pub fn execute_commands(&mut self) {
        loop {
            let commands = self.groups.take_commands();
            if commands.is_empty() {
                return;
            }
            for command in commands {
                match command {
                    GroupCommand::Respond(request_id, response) => {
                        let previous = self.responses.insert(request_id, response);
                        assert!(previous.is_none(), "request {request_id} has two responses");
                    }
                    GroupCommand::Propose { change, proposal, .. } => {
                        self.proposals.push((change, proposal));
                        if !self.holds_proposals {
                            self.complete_proposal(Ok(()));
                        }
                    }
                }
            }
        }
    }

    /// Commits or rejects the oldest proposal.
    pub fn complete_proposal(&mut self, result: Result<(), ErrorCode>) {
        let (change, proposal) = self.proposals.remove(0);
        let result = result.and_then(|()| self.apply(change).then_some(()).ok_or(ErrorCode::NotCoordinator));
        let stored = self.state.groups().get(Slot(0), "g").cloned();
        let group = GroupRef { slot: Slot(0), id: "g", stored: stored.as_deref() };
        self.groups.complete_proposal(self.now, &self.view, group, proposal, result);
        self.execute_commands();
    }

    /// Applies a change. Returns false if the shard rejects it.
    pub fn apply(&mut self, change: GroupChange) -> bool {
        self.log.push(change.clone());
        let entry =
            ShardEntry::Group(GroupEntry { slot: Slot(0), term: TERM, clock_ms: 0, group_id: "g".into(), change });
        self.state.apply(TERM, &entry.encode()).unwrap().outcome.is_none()
    }

    pub fn advance_time(&mut self, duration: Duration) {
        let until = self.now + duration;
        while let Some(deadline) = self.groups.deadline().filter(|deadline| *deadline <= until) {
            self.now = self.now.max(deadline);
            self.groups.tick(self.now, &self.view);
            self.execute_commands();
        }
        self.now = until;
    }

    /// Replaces the coordinator by a new one, which loads the group from applied state.
    pub fn change_coordinator(&mut self) {
        let mut groups = GroupManager::new(&self.config);
        if let Some(group) = self.state.groups().get(Slot(0), "g").filter(|group| group.has_members()) {
            groups.load(self.now, &self.view, Slot(0), "g", group);
        }
        self.groups = groups;
        self.proposals.clear();
    }

    pub fn send_heartbeat(&mut self, heartbeat: ConsumerHeartbeat) -> Result<HeartbeatResult, ErrorCode> {
        let request_id = self.send(heartbeat_request(heartbeat));
        self.heartbeat_result(request_id).expect("there is an immediate response")
    }

    pub fn heartbeat_result(&mut self, request_id: RequestId) -> Option<Result<HeartbeatResult, ErrorCode>> {
        Some(match self.responses.remove(&request_id)?.into_consumer() {
            ConsumerGroupResponse::Heartbeat(result) => Ok(result),
            ConsumerGroupResponse::Failed { error, .. } => Err(error),
            other => panic!("{other:?}"),
        })
    }

    pub fn join(&mut self, member_id: &str) -> HeartbeatResult {
        self.send_heartbeat(join(member_id)).unwrap()
    }

    /// Commits an offset for partition 0 of `t`.
    pub fn commit(&mut self, member_id: &str, epoch: i32) -> ErrorCode {
        self.commit_partitions(member_id, epoch, &t_partitions(&[0]))
    }

    pub fn commit_partitions(&mut self, member_id: &str, epoch: i32, partitions: &Assignment) -> ErrorCode {
        let offsets =
            assigned_partitions(partitions).map(|partition| (partition, CommittedOffset::default())).collect();
        let commit = OffsetCommit {
            caller: MemberIdentity { member_id: member_id.into(), instance_id: None, generation: epoch },
            retention_ms: None,
            offsets,
            supports_group_id_not_found: true,
            transaction: None,
        };
        error_of(self.request(ClassicGroupRequest::Commit(commit)))
    }
}

impl From<ClassicGroupResponse> for GroupResponse {
    fn from(response: ClassicGroupResponse) -> GroupResponse {
        GroupResponse::Classic(response)
    }
}

/// The first error of a response to a classic request, or `ErrorCode::None`.
pub fn error_of(response: impl Into<GroupResponse>) -> ErrorCode {
    match response.into().into_classic() {
        ClassicGroupResponse::Failed(error) | ClassicGroupResponse::JoinFailed { error, .. } => error,
        ClassicGroupResponse::ErrorCodes(errors) => {
            errors.into_iter().find(|error| *error != ErrorCode::None).unwrap_or(ErrorCode::None)
        }
        _ => ErrorCode::None,
    }
}

pub fn topic_id(name: &str) -> TopicId {
    let mut id = [0; 16];
    id[..name.len()].copy_from_slice(name.as_bytes());
    TopicId::from_bytes(id)
}

/// An assignment of these partitions of `t`.
pub fn t_partitions(partitions: &[i32]) -> Assignment {
    if partitions.is_empty() {
        return Assignment::new();
    }
    Assignment::from([(topic_id("t"), partitions.iter().copied().collect())])
}

/// The subscription of a heartbeat.
pub fn topics(names: &[&str]) -> Option<BTreeSet<String>> {
    Some(names.iter().map(|name| name.to_string()).collect())
}

pub fn heartbeat_request(heartbeat: ConsumerHeartbeat) -> ConsumerGroupRequest {
    ConsumerGroupRequest::Heartbeat(Box::new(heartbeat))
}

/// A heartbeat without changes.
pub fn heartbeat(member_id: &str, epoch: i32) -> ConsumerHeartbeat {
    ConsumerHeartbeat {
        member_id: member_id.into(),
        epoch,
        client_id: "c".into(),
        client_host: "/h".into(),
        ..ConsumerHeartbeat::default()
    }
}

pub fn join(member_id: &str) -> ConsumerHeartbeat {
    ConsumerHeartbeat {
        topics: topics(&["t"]),
        rebalance_timeout_ms: Some(REBALANCE_TIMEOUT_MS),
        owned: Some(Assignment::new()),
        ..heartbeat(member_id, 0)
    }
}

pub fn classic_join(member_id: &str) -> JoinGroup {
    JoinGroup {
        member_id: member_id.into(),
        instance_id: None,
        client_id: "c".into(),
        client_host: "/h".into(),
        session_timeout: SESSION_TIMEOUT,
        rebalance_timeout: Duration::from_secs(60),
        protocol_type: "consumer".into(),
        protocols: vec![("range".into(), Bytes::new())],
        member_id_suffix: "u".into(),
        member_id_required: false,
        supports_skip_assignment: true,
    }
}
