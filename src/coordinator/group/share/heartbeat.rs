//! ShareGroupHeartbeat (Kafka: `GroupMetadataManager.shareGroupHeartbeat`, `shareGroupLeave`).

use milepost_shard::group::{MemberEpochs, ShareMemberMetadata};

use crate::group::modern::fenced_member_epoch;
use crate::group::share::coordinator::ShareGroupContext;
use crate::group::share::group::{ShareGroup, ShareGroupMember};
use crate::group::share::{LEAVE_GROUP_MEMBER_EPOCH, ShareHeartbeat};
use crate::group::{GroupError, HeartbeatResult};

impl ShareGroupContext<'_> {
    pub fn heartbeat(
        &mut self,
        group: &mut ShareGroup,
        heartbeat: &ShareHeartbeat,
    ) -> Result<HeartbeatResult, GroupError> {
        match heartbeat.epoch {
            LEAVE_GROUP_MEMBER_EPOCH => self.leave(group, heartbeat),
            _ => self.join_or_continue(group, heartbeat),
        }
    }

    fn join_or_continue(
        &mut self,
        group: &mut ShareGroup,
        heartbeat: &ShareHeartbeat,
    ) -> Result<HeartbeatResult, GroupError> {
        let id = heartbeat.member_id.as_str();
        self.check_capacity(group, id)?;
        let is_new = match group.members.get(id) {
            Some(member) => validate_epoch(member.state.epochs, heartbeat.epoch).map(|()| false)?,
            None if heartbeat.epoch != 0 => return Err(self.unknown_member(id)),
            None => true,
        };
        if is_new {
            group.add(id, ShareGroupMember::default());
        }
        let previous = &group.members[id].state.metadata;
        let metadata = ShareMemberMetadata {
            rack: heartbeat.rack.clone().or_else(|| previous.rack.clone()),
            client_id: heartbeat.client_id.clone(),
            client_host: heartbeat.client_host.clone(),
            topics: heartbeat.topics.clone().unwrap_or_else(|| previous.topics.clone()),
        };
        let has_new_subscription = group.set_metadata(id, metadata);
        self.advance_epoch(group, id, is_new || has_new_subscription);
        if group.epoch > group.assignment_epoch {
            group.update_assignments();
        }
        group.update_member_epoch(id);
        group.renew_session(id, self.session_timeout(), self.now);
        let epoch = group.members[id].state.epochs.current;
        tracing::trace!(group = self.id, member = id, sent_epoch = heartbeat.epoch, epoch, "heartbeat");
        let needs_assignment = heartbeat.topics.is_some() || heartbeat.epoch != epoch;
        Ok(HeartbeatResult {
            member_id: id.to_owned(),
            epoch,
            heartbeat_interval: self.heartbeat_interval(),
            assignment: needs_assignment.then(|| group.assignment(id)),
        })
    }

    fn leave(&mut self, group: &mut ShareGroup, heartbeat: &ShareHeartbeat) -> Result<HeartbeatResult, GroupError> {
        let id = heartbeat.member_id.as_str();
        if !group.members.contains_key(id) {
            return Err(self.unknown_member(id));
        }
        tracing::info!(group = self.id, member = id, "member left");
        self.remove_member(group, id);
        Ok(HeartbeatResult::left(id, heartbeat.epoch))
    }
}

/// Accepts the current epoch, and 0 from a member that rejoins. Also accepts the previous epoch, since the response
/// with the current one may have been lost.
fn validate_epoch(epochs: MemberEpochs, epoch: i32) -> Result<(), GroupError> {
    let MemberEpochs { current, previous } = epochs;
    if epoch == 0 || epoch == current || (epoch < current && epoch == previous) {
        return Ok(());
    }
    let reason = (epoch < current).then(|| format!(", and it does not match the previous member epoch ({previous})"));
    Err(fenced_member_epoch::<ShareGroupMember>(epoch, current, &reason.unwrap_or_default()))
}
