//! SyncGroup and Heartbeat (Kafka: `GroupMetadataManager.classicGroupSync`, `classicGroupHeartbeat`).

use std::collections::BTreeMap;

use bytes::Bytes;
use milepost_shard::group::{GroupChange, StoredClassicGroup};
use milepost_wire::protocol::ErrorCode;

use crate::group::RequestId;
use crate::group::classic::coordinator::{ClassicGroupContext, ClassicProposal};
use crate::group::classic::group::{ClassicGroup, ClassicGroupState};
use crate::group::classic::messages::{ClassicGroupResponse, MemberIdentity, SyncGroup};

impl ClassicGroupContext<'_> {
    pub fn sync(&mut self, group: &mut ClassicGroup, sync: SyncGroup, request_id: RequestId) {
        if let Err(error) = validate(group, &sync) {
            return self.fail(request_id, error);
        }
        let id = sync.caller.member_id;
        match group.state {
            ClassicGroupState::Empty => self.fail(request_id, ErrorCode::UnknownMemberId),
            ClassicGroupState::PreparingRebalance => self.fail(request_id, ErrorCode::RebalanceInProgress),
            ClassicGroupState::CompletingRebalance => {
                let member = group.members.get_mut(&id);
                if let Some(earlier_request) = member.and_then(|member| member.sync_request.replace(request_id)) {
                    self.fail(earlier_request, ErrorCode::RebalanceInProgress);
                }
                self.remove_pending_sync(group, &id);
                if group.is_leader(&id) {
                    self.propose_assignments(group, sync.assignments);
                }
            }
            ClassicGroupState::Stable => {
                self.remove_pending_sync(group, &id);
                let assignment = group.members[&id].assignment.clone();
                self.respond(request_id, sync_response(group, assignment));
            }
        }
    }

    fn propose_assignments(&mut self, group: &mut ClassicGroup, assignments: Vec<(String, Bytes)>) {
        let assignments: BTreeMap<String, Bytes> = assignments.into_iter().collect();
        let stored = group.to_stored(|id, _| assignments.get(id).cloned().unwrap_or_default());
        let generation = group.generation;
        let proposal = ClassicProposal::SaveAssignments { generation, saved: Box::new(stored.clone()) };
        self.propose(group, GroupChange::SaveClassic(stored), proposal);
    }

    /// Sends the assignments of a generation to its members after they are committed. If the commit has failed, starts
    /// a rebalance.
    pub fn finish_sync(
        &mut self,
        group: &mut ClassicGroup,
        generation: i32,
        stored: &StoredClassicGroup,
        result: Result<(), ErrorCode>,
    ) {
        if group.state != ClassicGroupState::CompletingRebalance || group.generation != generation {
            // Another rebalance has begun, and the sync requests have failed with REBALANCE_IN_PROGRESS.
            return;
        }
        if let Err(error) = result {
            self.fail_syncs(group, error);
            return self.prepare_rebalance(group);
        }
        group.state = ClassicGroupState::Stable;
        for stored_member in &stored.members {
            let Some(member) = group.members.get_mut(&stored_member.id) else { continue };
            let assignment = Bytes::from(stored_member.assignment.clone());
            member.assignment = assignment.clone();
            if let Some(request_id) = member.sync_request.take() {
                // The member sent no heartbeats while it waited.
                group.renew_session(&stored_member.id, self.now);
                self.respond(request_id, sync_response(group, assignment));
            }
        }
    }

    /// Rejects all pending SyncGroup requests, and clears the assignments.
    pub fn fail_syncs(&mut self, group: &mut ClassicGroup, error: ErrorCode) {
        let mut request_ids = Vec::new();
        for member in group.members.values_mut() {
            member.assignment = Bytes::new();
            if let Some(request_id) = member.sync_request.take() {
                member.deadline = Some(self.now + member.session_timeout);
                request_ids.push(request_id);
            }
        }
        for request_id in request_ids {
            self.fail(request_id, error);
        }
    }

    /// Ends the wait for SyncGroup requests.
    pub fn end_sync(&mut self, group: &mut ClassicGroup) {
        group.pending_syncs.clear();
        group.sync_deadline = None;
    }

    fn remove_pending_sync(&mut self, group: &mut ClassicGroup, id: &str) {
        group.pending_syncs.remove(id);
        if group.pending_syncs.is_empty() {
            group.sync_deadline = None;
        }
    }

    pub fn heartbeat(&mut self, group: &mut ClassicGroup, caller: &MemberIdentity, request_id: RequestId) {
        if let Err(error) = group.validate_generation(caller) {
            return self.fail(request_id, error);
        }
        match group.state {
            ClassicGroupState::Empty => self.fail(request_id, ErrorCode::UnknownMemberId),
            ClassicGroupState::PreparingRebalance => {
                group.renew_session(&caller.member_id, self.now);
                self.fail(request_id, ErrorCode::RebalanceInProgress);
            }
            ClassicGroupState::CompletingRebalance | ClassicGroupState::Stable => {
                group.renew_session(&caller.member_id, self.now);
                self.respond(request_id, ClassicGroupResponse::Done);
            }
        }
    }
}

fn validate(group: &ClassicGroup, sync: &SyncGroup) -> Result<(), ErrorCode> {
    if group.state == ClassicGroupState::Empty {
        return Err(ErrorCode::UnknownMemberId);
    }
    group.validate_generation(&sync.caller)?;
    let differs = |requested: &Option<String>, current: &Option<String>| requested.is_some() && requested != current;
    if differs(&sync.protocol_type, &group.protocol_type) || differs(&sync.protocol_name, &group.protocol_name) {
        return Err(ErrorCode::InconsistentGroupProtocol);
    }
    Ok(())
}

fn sync_response(group: &ClassicGroup, assignment: Bytes) -> ClassicGroupResponse {
    let protocol_type = group.protocol_type.clone();
    let protocol_name = group.protocol_name.clone();
    ClassicGroupResponse::Synced { protocol_type, protocol_name, assignment }
}
