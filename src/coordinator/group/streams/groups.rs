//! The Streams groups of a shard that have members or uncommitted changes. Each has one log entry in flight at a time.

use std::collections::BTreeMap;
use std::mem::take;

use milepost_shard::group::streams::{StoredStreamsGroup, StreamsChange};
use milepost_types::Slot;
use milepost_wire::protocol::ErrorCode;
use tokio::time::Instant;
use tracing::info;

use super::{GROUP_TYPE, Inputs, Reply, StreamsGroup, StreamsRequest};
use crate::group::{GroupError, GroupListing};

/// Sends a response, or the error of the entry that it has waited for.
type Deferred = Box<dyn FnOnce(Result<(), ErrorCode>) + Send>;

#[derive(Default)]
pub struct StreamsGroups {
    groups: BTreeMap<String, LoadedGroup>,
    changes: Vec<(Slot, String, StreamsChange)>,
    /// No member expires earlier.
    deadline: Option<Instant>,
}

struct LoadedGroup {
    slot: Slot,
    group: StreamsGroup,
    /// The group after the last entry.
    proposed: StoredStreamsGroup,
    in_flight: Option<Vec<Deferred>>,
    waiting: Vec<Deferred>,
}

fn defer<T: Send + 'static>(reply: Reply<T>, response: Result<T, GroupError>) -> Deferred {
    Box::new(|saved| drop(reply.send(saved.map_err(|error| (error, String::new())).and(response))))
}

impl StreamsGroups {
    pub fn get(&self, id: &str) -> Option<&StreamsGroup> {
        self.groups.get(id).map(|loaded| &loaded.group)
    }

    pub fn load(&mut self, slot: Slot, id: &str, stored: &StoredStreamsGroup, inputs: &Inputs) {
        let group = StreamsGroup::load(stored, inputs);
        self.deadline = self.deadline.into_iter().chain(group.deadline()).min();
        let loaded = LoadedGroup { slot, group, proposed: stored.clone(), in_flight: None, waiting: Vec::new() };
        self.groups.insert(id.to_owned(), loaded);
    }

    /// The group must be loaded.
    pub fn handle(&mut self, id: &str, request: StreamsRequest, inputs: &Inputs) {
        let Some(LoadedGroup { group, waiting, .. }) = self.groups.get_mut(id) else { return };
        waiting.push(match request {
            StreamsRequest::Heartbeat(heartbeat, reply) => defer(reply, group.heartbeat(&heartbeat, inputs)),
            StreamsRequest::Describe(reply) => defer(reply, Ok(group.describe())),
        });
        self.save(id);
    }

    fn save(&mut self, id: &str) {
        let Some(loaded) = self.groups.get_mut(id) else { return };
        self.deadline = self.deadline.into_iter().chain(loaded.group.deadline()).min();
        if loaded.in_flight.is_some() {
            return;
        }
        let stored = &mut loaded.group.stored;
        if let Some(change) = stored.revise(&loaded.proposed) {
            if stored.header.epoch != loaded.proposed.header.epoch {
                info!(group = id, group_type = GROUP_TYPE, epoch = stored.header.epoch, "new group epoch");
            }
            loaded.proposed = stored.clone();
            loaded.in_flight = Some(take(&mut loaded.waiting));
            return self.changes.push((loaded.slot, id.to_owned(), change));
        }
        loaded.waiting.drain(..).for_each(|respond| respond(Ok(())));
        if stored.members.is_empty() {
            self.groups.remove(id);
        }
    }

    /// The entries to propose. Pass the result of each to [`StreamsGroups::complete`].
    pub fn take_changes(&mut self) -> Vec<(Slot, String, StreamsChange)> {
        take(&mut self.changes)
    }

    /// After an error, the group has to be loaded again.
    pub fn complete(&mut self, id: &str, result: Result<(), ErrorCode>) {
        let Some(loaded) = self.groups.get_mut(id) else { return };
        loaded.in_flight.take().into_iter().flatten().for_each(|respond| respond(result));
        match result {
            Ok(()) => self.save(id),
            Err(_) => self.groups.remove(id).into_iter().flat_map(|of| of.waiting).for_each(|respond| respond(result)),
        }
    }

    pub fn deadline(&self) -> Option<Instant> {
        self.deadline
    }

    pub fn tick(&mut self, now: Instant) {
        if self.deadline.is_none_or(|deadline| deadline > now) {
            return;
        }
        let expired = self.groups.iter_mut().map(|(id, loaded)| (id, loaded.group.remove_expired(now)));
        let expired = expired.filter(|(_, members)| !members.is_empty()).map(|(id, members)| (id.clone(), members));
        for (id, members) in Vec::from_iter(expired) {
            info!(group = id, ?members, "members removed after a timeout");
            self.save(&id);
        }
        self.deadline = self.groups.values().filter_map(|loaded| loaded.group.deadline()).min();
    }

    /// Puts these groups, and the `stored` ones, in the place of the simple groups that hold their offsets.
    pub fn list<'a>(&'a self, stored: impl Iterator<Item = &'a String>, all: &mut Vec<GroupListing>) {
        let loaded = self.groups.iter().map(|(id, loaded)| (id, loaded.group.state()));
        let states: BTreeMap<&String, &'static str> = stored.map(|id| (id, "Empty")).chain(loaded).collect();
        all.retain(|listing| !states.contains_key(&listing.id));
        for (id, state) in states {
            all.push(GroupListing { id: id.clone(), state, protocol_type: GROUP_TYPE.into(), group_type: GROUP_TYPE });
        }
    }
}
