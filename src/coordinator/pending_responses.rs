use std::collections::HashMap;

use milepost_types::shrink_if_sparse;
use tokio::sync::oneshot;

/// Requests that wait for their response, by id. `P` is the part of a response that is already known. When the
/// coordinator is dropped, the callers get no response.
pub struct PendingResponses<R, P = ()> {
    last_id: u64,
    pending: HashMap<u64, (oneshot::Sender<R>, P)>,
}

impl<R, P> Default for PendingResponses<R, P> {
    fn default() -> Self {
        PendingResponses { last_id: 0, pending: HashMap::new() }
    }
}

impl<R, P> PendingResponses<R, P> {
    /// Returns the id of the request.
    pub fn add(&mut self, respond_to: oneshot::Sender<R>, partial: P) -> u64 {
        self.last_id += 1;
        self.pending.insert(self.last_id, (respond_to, partial));
        self.last_id
    }

    pub fn partial_mut(&mut self, request_id: u64) -> Option<&mut P> {
        self.pending.get_mut(&request_id).map(|(_, partial)| partial)
    }

    /// Leaves the response to the caller.
    pub fn take(&mut self, request_id: u64) -> Option<(oneshot::Sender<R>, P)> {
        let pending = self.pending.remove(&request_id);
        shrink_if_sparse(&mut self.pending);
        pending
    }

    /// Does nothing if the caller no longer waits.
    pub fn respond(&mut self, request_id: u64, response: R) {
        if let Some((respond_to, _)) = self.take(request_id) {
            let _ = respond_to.send(response);
        }
    }
}
