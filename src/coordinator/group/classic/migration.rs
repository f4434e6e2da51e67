//! The part of classic groups in the conversion from and to consumer groups.

use milepost_wire::protocol::ErrorCode;
use tokio::time::Instant;

use crate::group::classic::coordinator::ClassicGroups;
use crate::group::classic::group::{ClassicGroup, ClassicGroupState};
use crate::group::classic::subscription::CONSUMER_PROTOCOL_TYPE;

impl ClassicGroups {
    /// Returns the group if its members are consumers, so that it can be upgraded. It stays until
    /// [`ClassicGroups::remove_upgraded_group`].
    pub fn group_of_consumers(&self, id: &str) -> Option<&ClassicGroup> {
        self.get(id).filter(|group| group.protocol_type.as_deref() == Some(CONSUMER_PROTOCOL_TYPE))
    }

    /// Removes a group after it has become a consumer group. Pending requests fail, so that their clients join again.
    pub fn remove_upgraded_group(&mut self, now: Instant, id: &str) {
        self.update_group(now, id, |context, group| {
            let ids: Vec<String> = group.members.keys().cloned().collect();
            for id in ids {
                let request_id = group.members.get_mut(&id).and_then(|member| member.join_request.take());
                if let Some(request_id) = request_id {
                    context.reject_join(request_id, ErrorCode::RebalanceInProgress, &id);
                }
            }
            context.fail_syncs(group, ErrorCode::RebalanceInProgress);
        });
        self.remove(id);
    }

    /// Adds a group that was a consumer group, and starts a rebalance (Kafka: `ClassicGroup.fromConsumerGroup`).
    pub fn add_downgraded_group(&mut self, now: Instant, id: &str, mut group: ClassicGroup) {
        group.state = ClassicGroupState::Stable;
        group.protocol_type = Some(CONSUMER_PROTOCOL_TYPE.to_owned());
        group.protocol_name = group.select_protocol();
        group.subscribed_topics = group.decode_subscribed_topics();
        self.insert(id, group);
        self.update_group(now, id, |context, group| context.prepare_rebalance(group));
    }
}
