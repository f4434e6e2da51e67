use std::ops::Range;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use milepost_base::rpc::{self, LeaderError, RpcResponse};
use milepost_base::runtime::Pauses;
use milepost_raft::{COMMIT_TIME_MAX, NodeId, PeerIdentity, ProposeError, RaftGroup, RaftNode};
use milepost_storage::layout::Seal;
use milepost_types::varint::{self, VarintReader};
use milepost_types::{BrokerEpoch, BrokerId, FormatLevel, ROOT_SHARD};
use tokio::sync::watch;
use tokio::task::JoinHandle;

use crate::metadata::Incarnation;
use crate::metadata::addresses::AddressBook;
use crate::metadata::archive_wait::RoundRequests;
use crate::metadata::register::check_broker_id;
use crate::metadata::seal_clock::SealClock;
use crate::metadata::{
    RootEntry, RootRejection, RootResponse, RootState, RootStateMachine, Stamp, StateBudget, StateFull,
};

/// Producer ids are allocated in blocks (Kafka: `ProducerIdsBlock.PRODUCER_ID_BLOCK_SIZE`).
const PRODUCER_ID_BLOCK: i64 = 1000;
/// Added to the numbers that the root shard issues. Kafka counts from 0, and a running producer keeps its id when it is
/// switched to this cluster. If a local producer had the same id, batches would be dropped as duplicates. Kafka reaches
/// this id after 8 years with 1,000 new producers per second. It takes 6 bytes in an entry, and is exact in JavaScript.
pub(super) const PRODUCER_ID_BASE: i64 = 1 << 38;

/// At most a quarter of the ids of an incarnation.
const SKIPPED_PRODUCER_IDS: Range<i64> = 1 << 36..1 << 38;

#[derive(Debug, Clone, thiserror::Error)]
pub enum MetadataError {
    #[error(transparent)]
    Rejected(#[from] RootRejection),
    /// Nothing was proposed.
    #[error(transparent)]
    StateFull(#[from] StateFull),
    /// The root shard has no reachable leader. Nothing changed; safe to retry.
    #[error("the root shard cannot be reached")]
    Unavailable,
    /// The change may have been made. Read the metadata before retrying.
    #[error("the outcome is unknown")]
    OutcomeUnknown,
}

/// How this broker treats its clients. `impairment` sets it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Standing {
    Serving,
    /// Produce and Fetch get errors that make clients look for other leaders.
    Impaired,
    /// Its metadata may be outdated, so clients are disconnected.
    CutOff,
}

/// This broker's handle to the cluster metadata. Cheap to clone.
#[derive(Clone)]
pub struct Cluster {
    inner: Arc<Inner>,
}

struct Inner {
    node: RaftNode,
    root: RaftGroup<RootStateMachine>,
    addresses: AddressBook,
    broker_id: BrokerId,
    epoch: BrokerEpoch,
    is_deregistered: AtomicBool,
    standing: Mutex<Standing>,
    doubts_clock: watch::Sender<bool>,
    pauses: Pauses,
    seal_clock: SealClock,
    /// The unused part of the latest block of producer ids.
    producer_ids: Mutex<Range<i64>>,
    /// Held while a new block of producer ids is allocated.
    refill: tokio::sync::Mutex<()>,
    round_requests: RoundRequests,
    state_budget: Arc<StateBudget>,
}

impl Cluster {
    pub(super) fn new(
        node: RaftNode,
        root: RaftGroup<RootStateMachine>,
        addresses: AddressBook,
        broker_id: BrokerId,
        epoch: BrokerEpoch,
    ) -> Self {
        root.state_machine().service_epoch.broker.get_or_init(|| broker_id);
        let inner = Inner {
            node,
            root,
            addresses,
            broker_id,
            epoch,
            is_deregistered: AtomicBool::new(false),
            standing: Mutex::new(Standing::Serving),
            doubts_clock: watch::Sender::new(false),
            pauses: Pauses::default(),
            seal_clock: SealClock::default(),
            producer_ids: Mutex::new(0..0),
            refill: tokio::sync::Mutex::new(()),
            round_requests: RoundRequests::default(),
            state_budget: Arc::default(),
        };
        Cluster { inner: Arc::new(inner) }
    }

    /// The metadata as applied on this broker.
    pub fn view(&self) -> Arc<RootState> {
        self.inner.root.state_machine().view()
    }

    /// The format level as applied on this broker. Nothing of a higher level may be written.
    pub fn format_level(&self) -> FormatLevel {
        self.view().format_level()
    }

    pub fn state_budget(&self) -> &Arc<StateBudget> {
        &self.inner.state_budget
    }

    pub fn broker_id(&self) -> BrokerId {
        self.inner.broker_id
    }

    pub fn node_id(&self) -> NodeId {
        self.inner.node.identity().node_id
    }

    /// This broker's current epoch. Larger than all earlier ones.
    pub fn epoch(&self) -> BrokerEpoch {
        self.inner.epoch
    }

    /// Makes Metadata responses name other leaders than this broker, until its next start.
    ///
    /// # Errors
    /// As for [`Cluster::propose`].
    pub async fn deregister(&self, timeout: Duration) -> Result<(), MetadataError> {
        self.propose(RootEntry::DeregisterBroker { broker: self.broker_id(), epoch: self.epoch() }, timeout).await?;
        self.inner.is_deregistered.store(true, Ordering::Relaxed);
        Ok(())
    }

    /// Whether this broker is about to stop. Its clients then get errors that make them look for other leaders.
    pub fn is_deregistered(&self) -> bool {
        self.inner.is_deregistered.load(Ordering::Relaxed)
    }

    pub fn standing(&self) -> Standing {
        *self.inner.standing.lock().expect("no holder panics")
    }

    /// Returns whether that was a change.
    pub(crate) fn set_standing(&self, standing: Standing) -> bool {
        let previous = std::mem::replace(&mut *self.inner.standing.lock().expect("no holder panics"), standing);
        if standing != previous && standing != Standing::Serving {
            self.inner.root.state_machine().service_epoch.end();
        }
        standing != previous
    }

    /// Changes when the current service epoch of this broker ends.
    pub fn watch_service_epoch(&self) -> watch::Receiver<()> {
        self.inner.root.state_machine().service_epoch.watch()
    }

    /// To be taken before the decision to send a request. `None` below format level 4.
    pub fn stamp(&self) -> Option<Stamp> {
        (self.format_level() >= FormatLevel::FOURTH).then(|| self.inner.root.state_machine().stamp())
    }

    /// To be taken before the decision which batches an object gets. `None` below format level 5.
    pub fn seal(&self) -> Option<Seal> {
        let (stamp, view) = self.inner.root.state_machine().applied();
        (view.format_level() >= FormatLevel::FIFTH).then(|| Seal { time_us: self.seal_clock().now(), stamp })
    }

    pub(crate) fn seal_clock(&self) -> &SealClock {
        &self.inner.seal_clock
    }

    /// No other broker has confirmed the clock since the start. Nothing may expire until one does.
    pub(crate) fn doubts_clock(&self) -> bool {
        *self.inner.doubts_clock.borrow()
    }

    pub(crate) fn set_doubts_clock(&self, doubts: bool) {
        self.inner.doubts_clock.send_replace(doubts);
    }

    /// Of this process. `impairment` supplies the ticks.
    pub fn pauses(&self) -> &Pauses {
        &self.inner.pauses
    }

    /// For work that deletes by time. It begins when [`Cluster::doubts_clock`] is false.
    pub fn spawn_with_confirmed_clock(&self, work: impl Future<Output = ()> + Send + 'static) -> JoinHandle<()> {
        let mut doubts = self.inner.doubts_clock.subscribe();
        let work = Box::pin(work);
        tokio::spawn(async move {
            if doubts.wait_for(|doubts| !doubts).await.is_ok() {
                work.await;
            }
        })
    }

    /// Whether readers have to look for other leaders.
    pub fn redirects_readers(&self) -> bool {
        self.is_deregistered() || self.standing() != Standing::Serving
    }

    /// Whether this broker should give all leadership to others.
    pub(crate) fn is_out_of_service(&self) -> bool {
        self.standing() != Standing::Serving || self.view().is_draining(self.broker_id())
    }

    pub fn cluster_id(&self) -> &str {
        &self.inner.node.identity().cluster_id
    }

    pub fn node(&self) -> &RaftNode {
        &self.inner.node
    }

    pub fn root(&self) -> &RaftGroup<RootStateMachine> {
        &self.inner.root
    }

    pub(super) fn round_requests(&self) -> &RoundRequests {
        &self.inner.round_requests
    }

    pub fn incarnation(&self) -> Incarnation {
        Incarnation::of_node(self.node_id())
    }

    pub fn addresses(&self) -> &AddressBook {
        &self.inner.addresses
    }

    /// The broker that leads the root shard (Kafka's controller), if known.
    pub fn controller(&self) -> Option<BrokerId> {
        let leader = self.inner.root.leadership().borrow().leader?;
        Some(self.view().broker_by_node(leader)?.id)
    }

    /// Proposes an entry to the root shard's leader. When it returns `Ok`, the change is visible in [`Cluster::view`]
    /// on this broker.
    ///
    /// # Errors
    /// [`MetadataError::Rejected`] if the root shard rejected the entry; the other errors state whether a retry is
    /// safe.
    pub async fn propose(&self, entry: RootEntry, timeout: Duration) -> Result<RootResponse, MetadataError> {
        // Every broker has the whole metadata, so the sender can decide. A refusal by the leader would need a format level.
        self.view().admit(&entry, self.state_budget())?;
        let root = &self.inner.root;
        let known_leader = || root.leadership().borrow().leader;
        let entry = entry.encode();
        let request = || Stamp::add(self.stamp(), rpc::PROPOSE_ROOT_ENTRY, entry.clone());
        let body = rpc::call_leader_with(&self.inner.node, ROOT_SHARD, known_leader, request, timeout).await;
        let body = body.map_err(|e| match e {
            LeaderError::NoLeader => MetadataError::Unavailable,
            LeaderError::OutcomeUnknown | LeaderError::Rejected(_) => MetadataError::OutcomeUnknown,
        })?;
        let (index, response) = decode_response(&body).ok_or(MetadataError::OutcomeUnknown)?;
        root.wait_applied(index, timeout).await.map_err(|_| MetadataError::OutcomeUnknown)?;
        match response {
            RootResponse::Rejected(rejection) => Err(rejection.into()),
            response => Ok(response),
        }
    }

    /// Proposes an entry if this node leads the root shard. Rejects the removal of a node without which the root shard
    /// would lose its majority.
    pub(super) async fn propose_as_leader(root: &RaftGroup<RootStateMachine>, entry: Bytes) -> RpcResponse {
        let decoded = match RootEntry::decode(&entry) {
            Ok(decoded) => decoded,
            Err(e) => return RpcResponse::Rejected(e.to_string()),
        };
        let leadership = *root.leadership().borrow();
        if !leadership.is_ready {
            return RpcResponse::NotLeader { leader: leadership.leader };
        }
        let view = root.state_machine().view();
        let removed = view.node_removed_by(&decoded);
        if removed.is_some_and(|node| !view.root_keeps_majority(&root.voters(), node)) {
            let rejected = RootResponse::Rejected(RootRejection::MajorityWouldBeLost);
            return RpcResponse::Done(encode_response(root.applied().borrow().index, &rejected));
        }
        Self::propose_in_term(root, leadership.term, &decoded).await
    }

    /// Proposes an entry only if this node still leads in `term`, and the format level allows it.
    pub async fn propose_in_term(root: &RaftGroup<RootStateMachine>, term: u64, entry: &RootEntry) -> RpcResponse {
        if entry.min_level() > root.state_machine().view().format_level() {
            return RpcResponse::Rejected(format!("the entry needs format level {}", entry.min_level()));
        }
        let applied = match root.propose(entry.encode(), term).await {
            Ok(proposal) => proposal.await,
            Err(e) => Err(e),
        };
        match applied {
            Ok((position, response)) => RpcResponse::Done(encode_response(position.index, &response)),
            Err(ProposeError::NotLeader { leader }) => RpcResponse::NotLeader { leader },
            Err(ProposeError::OutcomeUnknown { .. } | ProposeError::Stopped) => RpcResponse::OutcomeUnknown,
            Err(e @ ProposeError::TooLarge { .. }) => RpcResponse::Rejected(e.to_string()),
        }
    }

    /// Handles [`rpc::PROPOSE_ROOT_ENTRY`].
    pub async fn handle_root_entry(&self, caller: PeerIdentity, entry: Bytes) -> RpcResponse {
        // A rejection would end a broker that has an outdated seed.
        if let Ok(RootEntry::RegisterBroker(registration)) = RootEntry::decode(&entry)
            && Incarnation::of_node(registration.node) != self.incarnation()
        {
            return RpcResponse::NotLeader { leader: None };
        }
        if caller != PeerIdentity::Unverified
            && let Ok(RootEntry::RegisterBroker(registration)) = RootEntry::decode(&entry)
            && let Err(rejected) = check_broker_id(caller, registration.broker)
        {
            return rejected;
        }
        Self::propose_as_leader(&self.inner.root, entry).await
    }

    /// Returns a producer id that is unique in the cluster (Kafka: InitProducerId).
    pub async fn next_producer_id(&self) -> Result<i64, MetadataError> {
        loop {
            if let Some(id) = self.take_producer_id() {
                return Ok(id);
            }
            let _guard = self.inner.refill.lock().await;
            if let Some(id) = self.take_producer_id() {
                return Ok(id);
            }
            let entry = RootEntry::AllocateProducerIds { count: PRODUCER_ID_BLOCK };
            if let RootResponse::FirstProducerId(first) = self.propose(entry, COMMIT_TIME_MAX).await? {
                *self.inner.producer_ids.lock().expect("no holder panics") = first..first + PRODUCER_ID_BLOCK;
            }
        }
    }

    fn take_producer_id(&self) -> Option<i64> {
        let number = self.inner.producer_ids.lock().expect("no holder panics").next()?;
        let was_skipped = self.view().producer_id_count() - number >= SKIPPED_PRODUCER_IDS.start;
        (!was_skipped).then_some(PRODUCER_ID_BASE + number)
    }

    /// Continues with producer ids that another Milepost cluster is unlikely to have issued. Its running producers keep
    /// theirs if they reach this cluster, and batches of a local producer with the same id would be dropped as duplicates.
    pub async fn skip_producer_ids(&self, timeout: Duration) -> Result<(), MetadataError> {
        let first = self.incarnation().first_producer_number();
        if self.view().producer_id_count() - first < SKIPPED_PRODUCER_IDS.start {
            let count = rand::random_range(SKIPPED_PRODUCER_IDS);
            self.propose(RootEntry::AllocateProducerIds { count }, timeout).await?;
        }
        Ok(())
    }
}

/// Encodes a response with the index that must be applied before the change is visible.
fn encode_response(index: u64, response: &RootResponse) -> Bytes {
    let mut out = BytesMut::new();
    varint::put(&mut out, index);
    out.extend_from_slice(&rmp_serde::to_vec(response).expect("writing to memory does not fail"));
    out.freeze()
}

pub(super) fn decode_response(bytes: &[u8]) -> Option<(u64, RootResponse)> {
    let mut r = VarintReader::new(bytes);
    let index = r.u64().ok()?;
    let response = r.take(r.remaining()).ok()?;
    Some((index, rmp_serde::from_slice(response).ok()?))
}

#[cfg(test)]
#[path = "golden_test.rs"]
mod golden_test;
