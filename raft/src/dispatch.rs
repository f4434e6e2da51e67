//! Dispatches the requests of other nodes to the groups and to the application.

use std::collections::{HashMap, VecDeque};
use std::pin::pin;
use std::sync::{Arc, PoisonError, RwLock};

use bytes::Bytes;
use futures::StreamExt;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};

use crate::messages::AppendResponse;
use crate::replica::RaftReplica;
use crate::transport::{FIRST_RAFT_KIND, PeerResponder, kind};
use crate::types::{AppendRequest, Raft};
use crate::{Caller, GroupId, NodeId, PeerIdentity, Service, messages};

/// Append requests of one stream that may wait for the group. A leader never has that many in flight.
const APPENDS_QUEUED_MAX: usize = 256;

/// Handles requests of other nodes.
pub(crate) struct RequestDispatcher {
    service: Arc<dyn Service>,
    replicas: RwLock<HashMap<GroupId, Arc<RaftReplica>>>,
    /// Nodes that have closed their connection, for [`crate::failover`].
    closed_connections: mpsc::Sender<NodeId>,
}

impl RequestDispatcher {
    pub(crate) fn new(service: Arc<dyn Service>, closed_connections: mpsc::Sender<NodeId>) -> Self {
        RequestDispatcher { service, replicas: RwLock::default(), closed_connections }
    }

    /// Called when a connection that carried Raft requests from this node has closed.
    pub(crate) fn connection_closed(&self, node: NodeId) {
        // When the queue is full, elections start after the usual timeout.
        let _ = self.closed_connections.try_send(node);
    }

    /// Whether the caller may use its node id.
    pub(crate) fn accepts(&self, caller: Caller) -> bool {
        // Without a node id, a reader cannot send Raft requests.
        let may_have_node = caller.identity != PeerIdentity::Reader;
        (may_have_node || caller.node == NodeId(0)) && self.service.accepts(caller)
    }

    pub(crate) fn service(&self) -> &Arc<dyn Service> {
        &self.service
    }

    pub(crate) fn replica(&self, group: GroupId) -> Option<Arc<RaftReplica>> {
        self.replicas.read().unwrap_or_else(PoisonError::into_inner).get(&group).cloned()
    }

    pub(crate) fn insert(&self, group: GroupId, replica: Arc<RaftReplica>) {
        self.replicas.write().unwrap_or_else(PoisonError::into_inner).insert(group, replica);
    }

    pub(crate) fn remove(&self, group: GroupId) -> Option<Arc<RaftReplica>> {
        self.replicas.write().unwrap_or_else(PoisonError::into_inner).remove(&group)
    }

    pub(crate) fn replicas(&self) -> Vec<Arc<RaftReplica>> {
        self.replicas.read().unwrap_or_else(PoisonError::into_inner).values().cloned().collect()
    }

    /// Passes a request to the replica of its group and returns the encoded response.
    async fn handle_raft_request(&self, kind: u8, mut body: Bytes) -> Bytes {
        let group = match messages::decode_group_id(&mut body) {
            Ok(group) => group,
            Err(error) => return messages::encode_failure(&error.to_string()),
        };
        let Some(replica) = self.replica(group) else {
            return messages::encode_unknown_group();
        };
        replica.handle_request(kind, body).await.unwrap_or_else(|error| messages::encode_failure(&error))
    }
}

/// The append requests of a leader to one group. They must stay in order.
struct AppendStream {
    session: u32,
    queue: mpsc::Sender<(AppendRequest, PeerResponder)>,
}

/// The requests of one connection.
pub(crate) struct ConnectionRequests {
    dispatcher: Arc<RequestDispatcher>,
    caller: Caller,
    permits: Arc<Semaphore>,
    streams: HashMap<GroupId, AppendStream>,
}

impl ConnectionRequests {
    pub(crate) fn new(dispatcher: Arc<RequestDispatcher>, caller: Caller, requests_max: usize) -> Self {
        ConnectionRequests {
            dispatcher,
            caller,
            permits: Arc::new(Semaphore::new(requests_max)),
            streams: HashMap::new(),
        }
    }

    /// Never waits: a request above the limits is rejected.
    pub(crate) fn dispatch(&mut self, kind: u8, mut body: Bytes, responder: PeerResponder) {
        if kind == kind::APPEND {
            match messages::decode_group_id(&mut body) {
                Ok(group) => self.dispatch_append(group, body, responder),
                Err(error) => responder.send(messages::encode_failure(&error.to_string()), false),
            }
            return;
        }
        let Ok(permit) = self.permits.clone().try_acquire_owned() else {
            return responder.reject();
        };
        if kind < FIRST_RAFT_KIND {
            let response = self.dispatcher.service.call(self.caller, kind, body);
            spawn_with_permit(permit, async move { responder.send(response.await, false) });
            return;
        }
        let dispatcher = self.dispatcher.clone();
        spawn_with_permit(permit, async move {
            let response = dispatcher.handle_raft_request(kind, body).await;
            responder.send(response, kind == kind::HEARTBEAT);
        });
    }

    fn dispatch_append(&mut self, group: GroupId, body: Bytes, responder: PeerResponder) {
        let Some(replica) = self.dispatcher.replica(group) else {
            return responder.send(messages::encode_unknown_group(), false);
        };
        let (session, request) = match messages::decode_append_request(body) {
            Ok(decoded) => decoded,
            Err(error) => return responder.send(messages::encode_failure(&error.to_string()), false),
        };
        let current = self.streams.get(&group).map(|stream| stream.session);
        if current != Some(session) {
            // The leader has abandoned its earlier stream to this group and the requests on it.
            let (queue, requests) = mpsc::channel(APPENDS_QUEUED_MAX);
            tokio::spawn(run_appends(replica, requests));
            self.streams.insert(group, AppendStream { session, queue });
        }
        let stream = &self.streams[&group];
        match stream.queue.try_send((request, responder)) {
            Ok(()) => {}
            Err(mpsc::error::TrySendError::Full((_, responder))) => responder.reject(),
            // The last response of the stream was an error, which makes the leader start a new stream.
            Err(mpsc::error::TrySendError::Closed((_, responder))) => {
                responder.send(messages::encode_failure("the append stream has ended"), false);
            }
        }
    }
}

fn spawn_with_permit(permit: OwnedSemaphorePermit, work: impl Future<Output = ()> + Send + 'static) {
    // Not tied to the connection: a handler of the application continues when the connection is closed.
    tokio::spawn(async move {
        work.await;
        drop(permit);
    });
}

/// Passes a stream of appends to the group and responds to each in order, until the first that fails. When the replica
/// stops, the requests that openraft already has still get their responses.
async fn run_appends(replica: Arc<RaftReplica>, mut requests: mpsc::Receiver<(AppendRequest, PeerResponder)>) {
    if let Ok(_request_guard) = replica.begin_request().await {
        feed_appends(&replica, &mut requests).await;
    }
    requests.close();
    while let Some((_, responder)) = requests.recv().await {
        responder.send(messages::encode_failure("the append stream has ended"), false);
    }
}

async fn feed_appends(replica: &RaftReplica, requests: &mut mpsc::Receiver<(AppendRequest, PeerResponder)>) {
    let (feed, fed) = mpsc::channel(APPENDS_QUEUED_MAX);
    let mut feed = Some(feed);
    let mut stopped = pin!(replica.wait_until_stopped());
    let raft: &Raft = replica.raft();
    let fed = futures::stream::unfold(fed, |mut fed| async { fed.recv().await.map(|request| (request, fed)) });
    let mut results = pin!(raft.stream_append(fed));
    let mut responders = VecDeque::new();
    while feed.is_some() || !responders.is_empty() {
        tokio::select! {
            biased;
            result = results.next(), if !responders.is_empty() => {
                let responder: PeerResponder = responders.pop_front().expect("the guard of this branch");
                match result {
                    Some(Ok(Ok(_))) => {
                        replica.record_contact();
                        responder.send(messages::encode_append_response(&AppendResponse::Success), false);
                    }
                    Some(Ok(Err(rejection))) => {
                        let response = AppendResponse::from(Err(rejection));
                        if matches!(response, AppendResponse::Conflict) {
                            replica.record_contact();
                        }
                        return responder.send(messages::encode_append_response(&response), false);
                    }
                    Some(Err(error)) => return responder.send(messages::encode_failure(&error.to_string()), false),
                    None => return responder.send(messages::encode_failure("the append stream has ended"), false),
                }
            }
            () = &mut stopped, if feed.is_some() => feed = None,
            request = requests.recv(), if feed.is_some() && responders.len() < APPENDS_QUEUED_MAX => {
                let Some((request, responder)) = request else { return };
                responders.push_back(responder);
                // The queue has room: it never contains more requests than there are pending responders.
                if feed.as_ref().is_none_or(|feed| feed.try_send(request).is_err()) {
                    return;
                }
            }
        }
    }
}
