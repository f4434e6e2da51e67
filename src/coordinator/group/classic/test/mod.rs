//! Tests of the state machine with a simulated clock and log.

mod coordination;
mod joining;
mod offsets;
mod static_members;
mod syncing;

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use milepost_shard::group::{GroupChange, GroupKind, StoredClassicGroup, StoredGroup};
use milepost_types::Slot;
use milepost_wire::protocol::ErrorCode;
use tokio::time::Instant;

use super::*;
use crate::group::classic::subscription::subscription;
use crate::group::test_harness::error_of;
use crate::group::{GroupRef, RequestId};

const SESSION_TIMEOUT: Duration = Duration::from_secs(10);
const REBALANCE_TIMEOUT: Duration = Duration::from_secs(60);
const INITIAL_DELAY: Duration = Duration::from_secs(3);

/// The state machine with one group `g`, and a log that commits all proposals unless `holds_proposals` is set.
struct ClassicHarness {
    groups: ClassicGroups,
    now: Instant,
    last_request_id: RequestId,
    responses: BTreeMap<RequestId, ClassicGroupResponse>,
    /// All committed changes.
    log: Vec<GroupChange>,
    /// The applied state of the group.
    stored: Option<StoredGroup>,
    /// Proposals stay in `held_proposals` until [`ClassicHarness::complete_next_proposal`].
    holds_proposals: bool,
    held_proposals: Vec<(GroupChange, ClassicProposal)>,
}

impl ClassicHarness {
    fn new() -> ClassicHarness {
        ClassicHarness::with_config(|_| {})
    }

    fn with_config(change: impl FnOnce(&mut ClassicGroupConfig)) -> ClassicHarness {
        let mut config = ClassicGroupConfig {
            initial_rebalance_delay: INITIAL_DELAY,
            members_max: 100,
            metadata_bytes_max: 1 << 20,
            offsets_retention: Duration::from_secs(1000),
        };
        change(&mut config);
        ClassicHarness {
            groups: ClassicGroups::new(config),
            now: Instant::now(),
            last_request_id: 0,
            responses: BTreeMap::new(),
            log: Vec::new(),
            stored: None,
            holds_proposals: false,
            held_proposals: Vec::new(),
        }
    }

    fn send(&mut self, request: ClassicGroupRequest) -> RequestId {
        self.last_request_id += 1;
        let group = GroupRef { slot: Slot(0), id: "g", stored: self.stored.as_ref() };
        self.groups.handle_request(self.now, group, request, self.last_request_id);
        self.execute_commands();
        self.last_request_id
    }

    /// Sends a request that has an immediate response.
    fn request(&mut self, request: ClassicGroupRequest) -> ClassicGroupResponse {
        let request_id = self.send(request);
        self.response(request_id).expect("an immediate response")
    }

    fn response(&mut self, request_id: RequestId) -> Option<ClassicGroupResponse> {
        self.responses.remove(&request_id)
    }

    fn execute_commands(&mut self) {
        loop {
            let commands = self.groups.take_commands();
            if commands.is_empty() {
                return;
            }
            for command in commands {
                match command {
                    ClassicGroupCommand::Respond(request_id, response) => {
                        assert!(
                            self.responses.insert(request_id, response).is_none(),
                            "{request_id} has two responses"
                        );
                    }
                    ClassicGroupCommand::Propose { change, proposal, .. } if self.holds_proposals => {
                        self.held_proposals.push((change, proposal))
                    }
                    ClassicGroupCommand::Propose { slot, group_id, change, proposal } => {
                        self.apply(&change);
                        self.log.push(change);
                        let group = GroupRef { slot, id: &group_id, stored: None };
                        self.groups.complete_proposal(self.now, group, proposal, Ok(()));
                    }
                }
            }
        }
    }

    /// Applies the change like the shard's state machine.
    fn apply(&mut self, change: &GroupChange) {
        match change {
            GroupChange::CommitOffsets { offsets, .. } => {
                self.stored.get_or_insert_default().offsets.extend(offsets.iter().cloned());
            }
            GroupChange::SaveClassic(classic) => {
                self.stored.get_or_insert_default().kind = GroupKind::Classic(Box::new(classic.clone()));
            }
            GroupChange::Delete => self.stored = None,
            GroupChange::CommitTransactionalOffsets { .. } | GroupChange::DeleteOffsets { .. } => {}
            GroupChange::Consumer(_) | GroupChange::Share(_) => panic!("not a change of a classic group"),
        }
    }

    /// Completes the oldest waiting proposal.
    fn complete_next_proposal(&mut self, result: Result<(), ErrorCode>) {
        let (change, proposal) = self.held_proposals.remove(0);
        if result.is_ok() {
            self.apply(&change);
        }
        let group = GroupRef { slot: Slot(0), id: "g", stored: self.stored.as_ref() };
        self.groups.complete_proposal(self.now, group, proposal, result);
        self.execute_commands();
    }

    fn advance(&mut self, time: Duration) {
        let until = self.now + time;
        while let Some(at) = self.groups.deadline().filter(|at| *at <= until) {
            self.now = self.now.max(at);
            self.groups.tick(self.now);
            self.execute_commands();
        }
        self.now = until;
    }

    fn state(&mut self) -> &'static str {
        match self.request(ClassicGroupRequest::Describe) {
            ClassicGroupResponse::Described(Some(described)) => described.state,
            other => panic!("{other:?}"),
        }
    }

    fn joined(&mut self, request_id: RequestId) -> JoinGroupResult {
        match self.response(request_id) {
            Some(ClassicGroupResponse::Joined(response)) => response,
            other => panic!("{other:?}"),
        }
    }

    /// The assignment in the response to a SyncGroup request.
    fn synced(&mut self, request_id: RequestId) -> Bytes {
        match self.response(request_id) {
            Some(ClassicGroupResponse::Synced { assignment, .. }) => assignment,
            other => panic!("{other:?}"),
        }
    }

    /// Joins without a member id, and returns the new one.
    fn request_member_id(&mut self, client: &str) -> String {
        match self.request(join(client, "")) {
            ClassicGroupResponse::JoinFailed { error: ErrorCode::MemberIdRequired, member_id } => member_id,
            other => panic!("{other:?}"),
        }
    }

    fn heartbeat(&mut self, member: &str, generation: i32) -> ErrorCode {
        error_of(self.request(ClassicGroupRequest::Heartbeat(caller(member, generation))))
    }

    /// Creates a stable group of these clients in generation 1. The first is the leader. Returns their member ids.
    fn create_stable_group(&mut self, clients: &[&str]) -> Vec<String> {
        let ids: Vec<String> = clients.iter().map(|client| self.request_member_id(client)).collect();
        let joins: Vec<RequestId> = ids.iter().map(|id| self.send(join("", id))).collect();
        self.advance(INITIAL_DELAY);
        self.advance(INITIAL_DELAY);
        joins.into_iter().for_each(|request_id| drop(self.joined(request_id)));
        self.sync_all(&ids, 1);
        ids
    }

    /// All members sync, the leader last. The assignment of each is its own id.
    fn sync_all(&mut self, ids: &[String], generation: i32) {
        let followers: Vec<RequestId> = ids[1..].iter().map(|id| self.send(sync(id, generation, &[]))).collect();
        let leader = self.send(sync(&ids[0], generation, ids));
        for (request_id, id) in std::iter::once(leader).chain(followers).zip(ids) {
            assert_eq!(self.synced(request_id), id.as_bytes());
        }
    }
}

fn caller(member: &str, generation: i32) -> MemberIdentity {
    MemberIdentity { member_id: member.to_owned(), instance_id: None, generation }
}

fn join_group(client: &str, member: &str) -> JoinGroup {
    JoinGroup {
        member_id: member.to_owned(),
        instance_id: None,
        client_id: client.to_owned(),
        client_host: "/10.0.0.1".to_owned(),
        session_timeout: SESSION_TIMEOUT,
        rebalance_timeout: REBALANCE_TIMEOUT,
        protocol_type: "consumer".to_owned(),
        protocols: vec![("range".to_owned(), subscription(&["t"]))],
        member_id_suffix: "u".to_owned(),
        member_id_required: true,
        supports_skip_assignment: true,
    }
}

fn join(client: &str, member: &str) -> ClassicGroupRequest {
    ClassicGroupRequest::Join(join_group(client, member))
}

fn join_static(instance: &str, member: &str) -> JoinGroup {
    JoinGroup { instance_id: Some(instance.to_owned()), ..join_group("", member) }
}

/// Assigns to each of these members its own id.
fn sync(member: &str, generation: i32, assigned: &[String]) -> ClassicGroupRequest {
    let assignments = assigned.iter().map(|id| (id.clone(), Bytes::from(id.clone()))).collect();
    ClassicGroupRequest::Sync(SyncGroup {
        caller: caller(member, generation),
        protocol_type: None,
        protocol_name: None,
        assignments,
    })
}

fn leave(member: &str) -> ClassicGroupRequest {
    ClassicGroupRequest::Leave(vec![LeavingMember { member_id: member.to_owned(), instance_id: None }])
}

fn saved(change: &GroupChange) -> &StoredClassicGroup {
    match change {
        GroupChange::SaveClassic(classic) => classic,
        other => panic!("{other:?}"),
    }
}
