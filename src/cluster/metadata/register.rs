//! Registration of a broker in the cluster metadata, and the leader's side of joining.

use std::collections::BTreeSet;
use std::path::Path;
use std::time::Duration;

use bytes::Bytes;
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use milepost_base::rpc::{self, RpcResponse};
use milepost_raft::{COMMIT_TIME_MAX, CallError, NodeId, PeerClient, PeerIdentity, RaftGroup, RaftNode};
use milepost_security::ClusterSecret;
use milepost_types::{BrokerEpoch, BrokerId, ROOT_SHARD};
use tokio::time::{Instant, timeout};
use tracing::{info, warn};
use uuid::Uuid;

use crate::metadata::addresses::AddressBook;
use crate::metadata::cluster::decode_response;
use crate::metadata::identity::DirectoryIdentity;
use crate::metadata::initial_credentials::read_initial_credentials;
use crate::metadata::join::{ATTEMPTS_PER_WARNING, JoinRequest, JoinResponse, ReportWait};
use crate::metadata::{
    Cluster, InitialCredentialsError, Quorum, RegistrationRequest, RootEntry, RootRejection, RootResponse,
    RootStateMachine,
};

const SILENCE_MAX: Duration = Duration::from_secs(5);
const CHECK_TIMEOUT: Duration = Duration::from_secs(2);
const APPLY_TIMEOUT: Duration = Duration::from_secs(30);
const RETRY_PAUSE: Duration = Duration::from_millis(200);

#[derive(Debug, thiserror::Error)]
pub enum RegistrationError {
    #[error(
        "node {node} of this data_dir was replaced by a newer data_dir of broker {broker}, or that broker was \
         unregistered: use the newer one. Or, to join as a new node, move everything in this one aside \
         except `objects` and `journal`, which have records"
    )]
    Replaced { broker: BrokerId, node: NodeId },
    /// This data directory or this release can't be used. A restart does not help.
    #[error(transparent)]
    Rejected(RootRejection),
    #[error(
        "this data_dir created a cluster, but is not node {node} in the cluster metadata: it belongs to another \
         cluster"
    )]
    NotFounder { node: NodeId },
    #[error(transparent)]
    InitialCredentials(#[from] InitialCredentialsError),
}

impl RegistrationError {
    /// `None` if the rejection may be temporary.
    fn from_rejection(rejection: RootRejection, registration: &RegistrationRequest) -> Option<RegistrationError> {
        let RegistrationRequest { broker, node, .. } = *registration;
        match rejection {
            RootRejection::UnknownNode => Some(RegistrationError::Replaced { broker, node }),
            RootRejection::BrokerIdChanged { .. }
            | RootRejection::OutdatedDirectory
            | RootRejection::ReleaseTooOld { .. }
            | RootRejection::ReleaseTooNew { .. } => Some(RegistrationError::Rejected(rejection)),
            _ => None,
        }
    }
}

/// A start of a broker that has to be registered.
pub struct BrokerStart<'a> {
    pub identity: &'a DirectoryIdentity,
    pub registration: RegistrationRequest,
    /// Internal addresses of other brokers.
    pub seeds: &'a [String],
    /// The file with the users of a new cluster. Only read by the broker that creates it.
    pub initial_credentials: Option<&'a Path>,
    pub report_wait: ReportWait<'a>,
}

/// Inputs for registering a broker.
struct RegistrationAttempt<'a> {
    node: &'a RaftNode,
    root: &'a RaftGroup<RootStateMachine>,
    identity: &'a DirectoryIdentity,
    registration: RegistrationRequest,
    seeds: &'a [String],
    addresses: &'a AddressBook,
    initial_credentials: Option<&'a Path>,
    report_wait: ReportWait<'a>,
}

impl Cluster {
    /// Registers this start of the broker. Initializes the root group if this node created the cluster. Retries until
    /// the cluster responds.
    ///
    /// # Errors
    /// The cluster no longer accepts this data directory.
    pub async fn register(
        node: RaftNode,
        root: RaftGroup<RootStateMachine>,
        start: BrokerStart<'_>,
    ) -> Result<Cluster, RegistrationError> {
        let BrokerStart { identity, registration, seeds, initial_credentials, report_wait } = start;
        let broker_id = registration.broker;
        let seeds: Vec<String> = seeds.iter().filter(|seed| **seed != registration.internal_address).cloned().collect();
        let addresses = AddressBook::new(node.clone());
        // Start with the addresses known at the last stop. Addresses discovered later replace them.
        addresses.update_from(&root.state_machine().view());
        if identity.founder
            && let Err(e) = root.initialize(BTreeSet::from([identity.node_id])).await
        {
            warn!(error = %e, "initializing the root group failed");
        }
        let attempt = RegistrationAttempt {
            node: &node,
            root: &root,
            identity,
            registration,
            seeds: &seeds,
            addresses: &addresses,
            initial_credentials,
            report_wait,
        };
        let epoch = tokio::select! {
            epoch = attempt.register() => epoch?,
            never = addresses.discover_seeds(seeds.clone()) => match never {},
        };
        Ok(Cluster::new(node, root, addresses, broker_id, epoch))
    }

    /// Registers this start through the seeds, before the node joins the root shard's Raft group. An old copy of a data
    /// directory must not vote there, and the leader stops when a member has lost entries. If no leader responds, the
    /// node joins first, because the others may need its vote.
    ///
    /// # Errors
    /// The cluster rejected this data directory.
    pub async fn register_through_seeds(
        identity: &DirectoryIdentity,
        client: &PeerClient,
        registration: RegistrationRequest,
        seeds: &[String],
    ) -> Result<RegistrationRequest, RegistrationError> {
        let (start_id, _) = Uuid::new_v4().as_u64_pair();
        let registration =
            RegistrationRequest { node: identity.node_id, start_count: identity.start_count, start_id, ..registration };
        let entry = RootEntry::RegisterBroker(registration.clone()).encode();
        let other_seeds = seeds.iter().filter(|seed| **seed != registration.internal_address);
        let mut responses: FuturesUnordered<_> = other_seeds
            .map(|seed| call_root_leader(client, seed, rpc::PROPOSE_ROOT_ENTRY, entry.clone(), CHECK_TIMEOUT))
            .collect();
        while let Some(response) = responses.next().await {
            let Ok(RpcResponse::Done(body)) = response else { continue };
            match decode_response(&body) {
                Some((_, RootResponse::Rejected(rejection))) => {
                    RegistrationError::from_rejection(rejection, &registration).map_or(Ok(()), Err)?
                }
                _ => break,
            }
        }
        Ok(registration)
    }

    /// Refuses a disk snapshot from the broker's latest run. It has the same number of starts as the current disk, so its
    /// registration would succeed and lock that disk out. Accepts the directory if no leader responds.
    pub async fn check_log_is_current(node: &RaftNode, seeds: &[String]) -> Result<(), RegistrationError> {
        let (client, own_address) = (node.client(), node.advertised_address());
        let mut responses: FuturesUnordered<_> = (seeds.iter().filter(|seed| **seed != own_address))
            .map(|seed| call_root_leader(&client, seed, rpc::DESCRIBE_QUORUM, Bytes::new(), CHECK_TIMEOUT))
            .collect();
        while let Some(response) = responses.next().await {
            let Ok(RpcResponse::Done(body)) = response else { continue };
            let Ok(quorum) = rmp_serde::from_slice::<Quorum>(&body) else { continue };
            let own = quorum.members.iter().find(|member| member.node == node.identity().node_id);
            // Another leader may have replaced the entries that are not committed.
            let confirmed = own.and_then(|own| own.match_index).map_or(0, |index| index.min(quorum.commit_index));
            let is_outdated = node.lacks_entry(ROOT_SHARD, confirmed).await;
            return if is_outdated {
                Err(RegistrationError::Rejected(RootRejection::OutdatedDirectory))
            } else {
                Ok(())
            };
        }
        Ok(())
    }

    /// Handles [`rpc::JOIN`]: issues a node id, registers the broker and adds the node to the root shard as a learner.
    pub async fn handle_join(&self, caller: PeerIdentity, request: Bytes) -> RpcResponse {
        let root = self.root();
        let Ok(JoinRequest { directory, mut registration }) = rmp_serde::from_slice(&request) else {
            return RpcResponse::Rejected("malformed join request".into());
        };
        if let Err(rejected) = check_broker_id(caller, registration.broker) {
            return rejected;
        }
        let respond = |response: JoinResponse| {
            RpcResponse::Done(rmp_serde::to_vec(&response).expect("writing to memory does not fail").into())
        };
        let leadership = *root.leadership().borrow();
        // Checked before a node id is issued, because a rejected broker repeats its request.
        let view = root.state_machine().view();
        registration.node = view.node_id_for(&directory);
        if !leadership.is_ready {
            return RpcResponse::NotLeader { leader: leadership.leader };
        }
        if let Err(rejection) = view.check_registration(&registration) {
            // Without a quorum, the controller cannot record that the former node of this broker is dead.
            if rejection == RootRejection::BrokerInUse
                && !matches!(timeout(CHECK_TIMEOUT, root.read_index()).await, Ok(Ok(_)))
            {
                return RpcResponse::NotLeader { leader: None };
            }
            return respond(Err(rejection));
        }
        let node_id = match propose_here(root, RootEntry::AllocateNodeId { directory }).await {
            Ok(RootResponse::Node(node)) => node,
            Ok(other) => return RpcResponse::Rejected(format!("{other:?}")),
            Err(response) => return response,
        };
        registration.node = node_id;
        let internal_address = registration.internal_address.clone();
        match propose_here(root, RootEntry::RegisterBroker(registration)).await {
            Ok(RootResponse::Epoch(_)) => {}
            Ok(RootResponse::Rejected(rejection)) => return respond(Err(rejection)),
            Ok(_) => return RpcResponse::OutcomeUnknown,
            Err(response) => return response,
        }
        self.node().set_address(node_id, internal_address);
        if !root.voters().contains(&node_id)
            && let Err(e) = root.add_learner(node_id).await
        {
            // Happens when two brokers join at the same time.
            info!(node = node_id.0, error = %e, "node not yet added to the root shard, it will retry");
            return RpcResponse::OutcomeUnknown;
        }
        respond(Ok(node_id))
    }

    /// Handles [`rpc::FIND_ROOT_LEADER`].
    pub fn handle_find_root_leader(&self) -> RpcResponse {
        let view = self.view();
        let leader = self.root().leadership().borrow().leader.and_then(|leader| view.broker_by_node(leader));
        match leader {
            Some(broker) => RpcResponse::Done(broker.internal_address.clone().into()),
            None => RpcResponse::NotLeader { leader: None },
        }
    }
}

/// # Errors
/// The rejection of a caller whose certificate belongs to another broker.
pub(super) fn check_broker_id(caller: PeerIdentity, broker: BrokerId) -> Result<(), RpcResponse> {
    if [PeerIdentity::Unverified, PeerIdentity::Member(broker.0)].contains(&caller) {
        return Ok(());
    }
    Err(RpcResponse::Rejected(format!("the certificate of the caller is not that of broker {broker}")))
}

/// Requests the address of the root shard's leader from the broker at `address`, and sends a request to that leader.
/// Brokers do not forward such requests, because the leader checks the certificate of the caller.
///
/// # Errors
/// The broker with this address did not respond, or the outcome is unknown.
pub(super) async fn call_root_leader(
    client: &PeerClient,
    address: &str,
    kind: u8,
    body: Bytes,
    within: Duration,
) -> Result<RpcResponse, CallError> {
    let deadline = Instant::now() + within;
    let decode = |response| RpcResponse::decode(response).unwrap_or(RpcResponse::OutcomeUnknown);
    let leader = match decode(client.call(address, rpc::FIND_ROOT_LEADER, Bytes::new(), within).await?) {
        RpcResponse::Done(leader) => String::from_utf8_lossy(&leader).into_owned(),
        response => return Ok(response),
    };
    match client.call(&leader, kind, body, deadline.saturating_duration_since(Instant::now())).await {
        Ok(response) => Ok(decode(response)),
        Err(CallError::Unreachable(_)) => Ok(RpcResponse::NotLeader { leader: None }),
        Err(error) => Err(error),
    }
}

/// Proposes an entry if this node leads the root shard. The error is the response for the sender of the request.
async fn propose_here(root: &RaftGroup<RootStateMachine>, entry: RootEntry) -> Result<RootResponse, RpcResponse> {
    match Cluster::propose_as_leader(root, entry.encode()).await {
        RpcResponse::Done(body) => {
            decode_response(&body).map(|(_, response)| response).ok_or(RpcResponse::OutcomeUnknown)
        }
        response => Err(response),
    }
}

impl RegistrationAttempt<'_> {
    async fn register(&self) -> Result<BrokerEpoch, RegistrationError> {
        let mut leadership = self.root.leadership();
        for attempt_number in 0u64.. {
            let leader = leadership.borrow_and_update().leader;
            self.addresses.update_from(&self.root.state_machine().view());
            let response = if self.ensure_node_id(leader).await? { self.send(leader).await } else { None };
            match response {
                Some((index, RootResponse::Epoch(epoch)))
                    if self.root.wait_applied(index, APPLY_TIMEOUT).await.is_ok() =>
                {
                    return Ok(epoch);
                }
                Some((_, RootResponse::Rejected(rejection))) => {
                    if let Some(error) = RegistrationError::from_rejection(rejection, &self.registration) {
                        return Err(error);
                    }
                    (self.report_wait)(format!("registration rejected: {rejection}"));
                    if attempt_number % ATTEMPTS_PER_WARNING == 0 {
                        warn!(%rejection, "registration rejected, retrying");
                    }
                }
                _ => {
                    let reason = self.reason_to_wait(leader);
                    if attempt_number % ATTEMPTS_PER_WARNING == ATTEMPTS_PER_WARNING - 1 {
                        warn!(reason, "still waiting for the root shard to register this broker");
                    }
                    (self.report_wait)(reason);
                }
            }
            // Retry immediately when the leader changes.
            let _ = timeout(RETRY_PAUSE, leadership.changed()).await;
        }
        unreachable!("the loop ends only by return")
    }

    fn reason_to_wait(&self, leader: Option<NodeId>) -> String {
        let view = self.root.state_machine().view();
        let address = |node: NodeId| match view.broker_by_node(node) {
            Some(broker) => broker.internal_address.clone(),
            None => format!("node {node}"),
        };
        let voters: Vec<String> = self.root.voters().into_iter().map(address).collect();
        match leader.filter(|_| self.root.last_contact().is_some_and(|at| at.elapsed() < SILENCE_MAX)) {
            Some(leader) => format!("the leader of the root shard ({}) has not responded yet", address(leader)),
            None if voters.is_empty() => {
                format!("no seed knows a leader of the root shard ({})", self.seeds.join(", "))
            }
            None => format!("the root shard has no leader; it needs a majority of {}", voters.join(", ")),
        }
    }

    /// Makes sure that this data directory has its node id in the metadata. Only the directory that created the cluster
    /// has to allocate its own id (1), before the first registration. It also creates the first users.
    async fn ensure_node_id(&self, leader: Option<NodeId>) -> Result<bool, RegistrationError> {
        let node_id = self.identity.node_id;
        if !self.identity.founder || leader != Some(node_id) {
            return Ok(true);
        }
        // Until the leader is ready, its state may lack brokers and users that are in the log.
        if !self.root.leadership().borrow().is_ready {
            return Ok(false);
        }
        if self.root.state_machine().view().brokers().next().is_some() {
            return Ok(true);
        }
        let has_restored_users =
            self.identity.incarnation > 1 && !self.root.state_machine().view().scram_credentials().is_empty();
        if let Some(file) = self.initial_credentials.filter(|_| !has_restored_users) {
            let changes = read_initial_credentials(file)?;
            let entry = RootEntry::AlterScramCredentials { changes, secret: Some(ClusterSecret::random()) };
            if propose_here(self.root, entry).await.is_err() {
                return Ok(false);
            }
        }
        let directory = self.identity.directory_id.clone();
        match propose_here(self.root, RootEntry::AllocateNodeId { directory }).await {
            Ok(RootResponse::Node(issued)) if issued == node_id => Ok(true),
            Ok(_) => Err(RegistrationError::NotFounder { node: node_id }),
            // Retried by the caller.
            Err(_) => Ok(false),
        }
    }

    /// One attempt: sends the registration to the leader if it is known, or else to every known address.
    async fn send(&self, leader: Option<NodeId>) -> Option<(u64, RootResponse)> {
        let entry = RootEntry::RegisterBroker(self.registration.clone()).encode();
        let response = match leader {
            Some(leader) if leader == self.identity.node_id => {
                Some(Cluster::propose_as_leader(self.root, entry.clone()).await)
            }
            Some(leader) => {
                let (kind, body) = (rpc::PROPOSE_ROOT_ENTRY, entry.clone());
                let call = rpc::call_while_leading(self.node, ROOT_SHARD, leader, kind, body, COMMIT_TIME_MAX);
                call.await.ok().and_then(|body| RpcResponse::decode(body).ok())
            }
            None => None,
        };
        if let Some(RpcResponse::Done(body)) = response {
            return decode_response(&body);
        }
        let client = self.node.client();
        let view = self.root.state_machine().view();
        let known_addresses: BTreeSet<&String> =
            view.brokers().map(|b| &b.internal_address).chain(self.seeds).collect();
        for address in known_addresses.into_iter().filter(|address| **address != self.registration.internal_address) {
            let call = call_root_leader(&client, address, rpc::PROPOSE_ROOT_ENTRY, entry.clone(), COMMIT_TIME_MAX);
            if let Ok(RpcResponse::Done(body)) = call.await {
                return decode_response(&body);
            }
        }
        None
    }
}
