//! Decides whether a group is a Streams group, and passes its requests on.

use milepost_cluster::dynamic_config::StreamsConfig;
use milepost_shard::memory::HeapBytes;
use milepost_types::{Partition, Slot};
use milepost_wire::protocol::ErrorCode;
use tokio::time::Instant;

use super::{ClusterMetadata, GroupCoordinator};
use crate::group::growth;
use crate::group::streams::{Inputs, StreamsRequest};

fn inputs<'a>(metadata: &'a ClusterMetadata, id: &str) -> Inputs<'a> {
    Inputs { now: Instant::now(), view: metadata, config: StreamsConfig::of(id, &metadata.root) }
}

impl GroupCoordinator {
    /// Returns whether this is a Streams group. If it has members, it is in memory afterwards.
    pub(super) fn load_streams_group(&mut self, slot: Slot, id: &str) -> bool {
        if self.streams.get(id).is_some() {
            return true;
        }
        let stored = self.shard.replica().read(|state| state.groups().streams_group(slot, id).cloned());
        // Classic members may have joined the empty group, and not be stored yet.
        let Some(stored) = stored.filter(|_| !self.manager.contains(id)) else { return false };
        if !stored.members.is_empty() {
            self.streams.load(slot, id, &stored, &inputs(&self.metadata, id));
        }
        true
    }

    pub(super) fn handle_streams_request(&mut self, partition: Partition, id: &str, request: StreamsRequest) {
        self.metadata.refresh(self.cluster.view());
        let inputs = inputs(&self.metadata, id);
        if let StreamsRequest::Heartbeat(join, _) = &request
            && join.epoch == 0
        {
            let is_stored = self
                .shard
                .replica()
                .read(|of| of.slot_of(&partition).and_then(|slot| of.groups().get(slot, id)).is_some());
            let exists = is_stored || self.streams.get(id).is_some();
            let bytes = join.topology.heap_bytes() + join.tags.heap_bytes();
            if let Err(full) = growth::admit_member(self.cluster.state_budget(), id, exists, bytes) {
                return request.fail(growth::refusal(full));
            }
        }
        if self.streams.get(id).is_none() {
            let (slot, groups) = self.shard.replica().read(|state| (state.slot_of(&partition), state.groups().clone()));
            let Some(slot) = slot else { return request.fail((ErrorCode::NotCoordinator, String::new())) };
            let stored = groups.streams_group(slot, id).cloned();
            let is_join = matches!(&request, StreamsRequest::Heartbeat(heartbeat, _) if heartbeat.epoch == 0);
            let is_taken = self.manager.contains(id) || !groups.is_open_to_streams(slot, id);
            let exists = is_taken || groups.get(slot, id).is_some();
            if is_join && self.manager.is_becoming_empty(id) {
                return request.fail((ErrorCode::CoordinatorLoadInProgress, String::new()));
            }
            if is_taken || (stored.is_none() && !is_join) {
                let problem = if exists { "is not a streams group" } else { "not found" };
                return request.fail((ErrorCode::GroupIdNotFound, format!("Group {id} {problem}.")));
            }
            self.streams.load(slot, id, &stored.unwrap_or_default(), &inputs);
        }
        self.streams.handle(id, request, &inputs);
    }
}
