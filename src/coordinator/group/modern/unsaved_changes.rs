//! Changes of a group that are not committed yet. One log entry is in flight at a time; later changes wait for the
//! next.

use std::collections::BTreeMap;

use crate::group::{GroupResponse, RequestId};

/// Responses that are sent after a log entry is committed.
pub type DeferredResponses = Vec<(RequestId, GroupResponse)>;

/// `Parts` are the changed parts of a member.
#[derive(Debug)]
pub struct UnsavedChanges<Parts> {
    /// Responses that wait for the entry in flight. `None` if there is none.
    in_flight: Option<DeferredResponses>,
    /// The group itself has changed, for example its epoch.
    has_group_change: bool,
    /// Changed members for the next entry, by id.
    members: BTreeMap<String, Parts>,
    /// Responses that wait for the next entry.
    waiting: DeferredResponses,
}

impl<Parts> Default for UnsavedChanges<Parts> {
    fn default() -> Self {
        UnsavedChanges { in_flight: None, has_group_change: false, members: BTreeMap::new(), waiting: Vec::new() }
    }
}

impl<Parts: Default> UnsavedChanges<Parts> {
    pub fn is_idle(&self) -> bool {
        self.in_flight.is_none() && !self.has_next_entry()
    }

    fn has_next_entry(&self) -> bool {
        self.has_group_change || !self.members.is_empty()
    }

    /// Marks the group itself as changed, for example its epoch.
    pub fn mark_changed(&mut self) {
        self.has_group_change = true;
    }

    /// Marks a member as changed or removed. Returns the flags of its changed parts, for the caller to set. They have
    /// no effect for a removed member.
    pub fn mark_member_changed(&mut self, id: &str) -> &mut Parts {
        if !self.members.contains_key(id) {
            self.members.insert(id.to_owned(), Parts::default());
        }
        self.members.get_mut(id).expect("the member was inserted")
    }

    /// Keeps the response until all changes that it may depend on are committed. Returns it if there are none: then it
    /// can be sent immediately.
    pub fn respond_when_saved(
        &mut self,
        request_id: RequestId,
        response: GroupResponse,
    ) -> Option<(RequestId, GroupResponse)> {
        if self.has_next_entry() {
            self.waiting.push((request_id, response));
        } else if let Some(in_flight) = &mut self.in_flight {
            in_flight.push((request_id, response));
        } else {
            return Some((request_id, response));
        }
        None
    }

    /// Starts the next entry and returns its changed members. `None` if nothing has changed, or while an entry is in
    /// flight.
    pub fn start_save(&mut self) -> Option<BTreeMap<String, Parts>> {
        if self.in_flight.is_some() || !self.has_next_entry() {
            return None;
        }
        self.has_group_change = false;
        self.in_flight = Some(std::mem::take(&mut self.waiting));
        Some(std::mem::take(&mut self.members))
    }

    /// Ends the entry in flight after it is committed. Returns the responses to send.
    pub fn finish_save(&mut self) -> DeferredResponses {
        self.in_flight.take().unwrap_or_default()
    }

    /// Drops all changes and responses. Returns the requests that still need a response.
    pub fn cancel(self) -> impl Iterator<Item = RequestId> {
        self.in_flight.into_iter().flatten().chain(self.waiting).map(|(request_id, _)| request_id)
    }
}
