//! Runs a [`Coordinator`] for each shard that this broker leads. A coordinator has the state of groups, transactions or
//! share partitions that only the leader of the shard keeps in memory.
//!
//! - **In**: requests from the API handlers and from other brokers; the leadership of each open shard, from Raft.
//! - **Out**: log entries, proposed through the shard's sequencer, and the responses to requests.
//! - **Promises**: a coordinator exists for one term of the leader and starts from applied state. Requests that have
//!   arrived are handled before timeouts. When a term ends, waiting callers get no response, and retry at another
//!   broker.
//! - **Never**: keeps a decision beyond the term that is not in the log.
//! - **Limits**: 1,024 queued requests per shard. Further callers wait.

use std::collections::HashMap;
use std::future::Future;
use std::panic::AssertUnwindSafe;
use std::sync::{Arc, RwLock};
use std::time::Duration;

use futures::FutureExt;
use milepost_base::rpc::RpcResponse;
use milepost_cluster::replica::LocalShard;
use milepost_raft::{Leadership, NodeId};
use milepost_records::commit::Sequencers;
use milepost_shard::ShardEntry;
use milepost_types::ShardId;
use milepost_wire::protocol::ErrorCode;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::{Instant, sleep, sleep_until};

use crate::not_coordinator_error;
use crate::proposals::{ProposalResult, Proposals};

const QUEUE_MAX: usize = 1024;
/// Requests that are handled together if they are queued, so that they can share log entries.
const REQUEST_BATCH_MAX: usize = 256;
/// Pause after a panic. Otherwise a coordinator that panics on its applied state would restart in a busy loop.
const RESTART_PAUSE: Duration = Duration::from_secs(1);

/// Starts a [`Coordinator`] for each term in which this broker leads a shard.
pub trait CoordinatorService: Send + Sync + 'static {
    type Coordinator: Coordinator;

    fn start(&self, shard: &Arc<LocalShard>, term: u64) -> Self::Coordinator;

    /// The Raft id of this broker.
    fn node_id(&self) -> NodeId;

    /// Rejects a request because this broker is not ready as the leader of the shard, or is shutting down. `error` is
    /// NOT_COORDINATOR or COORDINATOR_LOAD_IN_PROGRESS.
    fn reject(request: <Self::Coordinator as Coordinator>::Request, error: ErrorCode);
}

/// The state of a shard's coordinator in one term.
pub trait Coordinator: Send + 'static {
    type Request: Send + 'static;
    /// Passed to [`Proposals::propose`] with an entry, and returned with the entry's result.
    type Context: Send + 'static;
    /// The error code of an entry that was not applied in its term.
    const NOT_LEADER: ErrorCode;
    /// Pause between two calls of [`Coordinator::sweep`]. `None` if it is not needed.
    const SWEEP_INTERVAL: Option<Duration> = None;
    /// The first sweep is at the start of the term, not one interval later.
    const SWEEPS_AT_START: bool = false;

    fn handle_request(&mut self, request: Self::Request);

    /// Handles the result of a proposed entry.
    fn complete_proposal(&mut self, context: Self::Context, result: ProposalResult);

    /// Sends the responses and proposes the entries that result from the preceding calls.
    fn flush(&mut self, proposals: &mut Proposals<Self::Context>);

    /// Returns false while there is too much work in progress.
    fn accepts_requests(&self, proposals: &Proposals<Self::Context>) -> bool;

    /// When to call [`Coordinator::handle_timeouts`] next.
    fn next_deadline(&self) -> Option<Instant>;

    fn handle_timeouts(&mut self, proposals: &mut Proposals<Self::Context>);

    /// Searches the applied state of the shard for expired and unfinished work. Each call checks a limited part of it and
    /// proposes a limited number of entries. Returns true if there is more to check. Then the next call follows when
    /// these entries are applied, so that they never fill the queue of the shard.
    fn sweep(&mut self, _proposals: &mut Proposals<Self::Context>) -> bool {
        false
    }

    /// Waits for an event of another kind and handles it. Cancel safe. By default there is none.
    fn handle_event(&mut self) -> impl Future<Output = ()> + Send {
        std::future::pending()
    }
}

/// Runs a [`CoordinatorService`] for each open shard, in one task per shard.
pub struct CoordinatorRuntime<S: CoordinatorService> {
    service: Arc<S>,
    sequencers: Arc<Sequencers>,
    queues: RwLock<HashMap<ShardId, mpsc::Sender<RequestOf<S>>>>,
    stop: watch::Sender<bool>,
}

type RequestOf<S> = <<S as CoordinatorService>::Coordinator as Coordinator>::Request;

impl<S: CoordinatorService> CoordinatorRuntime<S> {
    pub(super) fn with_service(service: S, sequencers: Arc<Sequencers>) -> Self {
        CoordinatorRuntime {
            service: Arc::new(service),
            sequencers,
            queues: RwLock::default(),
            stop: watch::Sender::new(false),
        }
    }

    pub(super) fn service(&self) -> &S {
        &self.service
    }

    /// Proposes an entry that no coordinator has to see. Returns whether it is applied.
    pub async fn propose(&self, shard: ShardId, entry: &ShardEntry) -> bool {
        matches!(self.sequencers.propose_when_possible(shard, entry.encode()).await, RpcResponse::Done(_))
    }

    /// Starts the task of a newly opened shard. It runs a coordinator in each term in which this broker leads the
    /// shard.
    pub fn open(&self, shard: Arc<LocalShard>) {
        let (queue, requests) = mpsc::channel(QUEUE_MAX);
        self.queues.write().expect("no writer panics").insert(shard.id, queue);
        tokio::spawn(run_terms(self.service.clone(), self.sequencers.clone(), shard, self.stop.subscribe(), requests));
    }

    /// Stops the task of a shard that this broker no longer replicates.
    pub fn close(&self, shard: ShardId) {
        self.queues.write().expect("no writer panics").remove(&shard);
    }

    /// Rejects all waiting and future requests.
    pub fn stop(&self) {
        self.stop.send_replace(true);
    }

    pub fn is_stopped(&self) -> bool {
        *self.stop.borrow()
    }

    pub(super) fn open_shards(&self) -> Vec<ShardId> {
        self.queues.read().expect("no writer panics").keys().copied().collect()
    }

    /// Sends a request to the coordinator of a shard and waits for the response. `create_request` receives the sender
    /// for the response. Returns `None` if the shard is not open on this broker, or if the term ends first.
    pub(super) async fn send<R>(
        &self,
        shard: ShardId,
        create_request: impl FnOnce(oneshot::Sender<R>) -> RequestOf<S>,
    ) -> Option<R> {
        let (respond_to, response) = oneshot::channel();
        let queue = self.queues.read().expect("no writer panics").get(&shard).cloned()?;
        queue.send(create_request(respond_to)).await.ok()?;
        // The task of a closed shard ends when no sender is left.
        drop(queue);
        response.await.ok()
    }
}

/// Runs a coordinator in each term in which this broker leads the shard, and rejects requests at other times.
async fn run_terms<S: CoordinatorService>(
    service: Arc<S>,
    sequencers: Arc<Sequencers>,
    shard: Arc<LocalShard>,
    mut stop: watch::Receiver<bool>,
    mut requests: mpsc::Receiver<RequestOf<S>>,
) {
    let mut leadership = shard.group.leadership();
    loop {
        let current = *leadership.borrow_and_update();
        let stopping = *stop.borrow_and_update();
        if current.is_ready && !stopping {
            let mut term = Term { number: current.term, leadership: &mut leadership, stop: &mut stop };
            let coordinator = service.start(&shard, term.number);
            let coordinator = RunningCoordinator::new(coordinator, shard.id, sequencers.clone());
            match AssertUnwindSafe(coordinator.run(&mut term, &mut requests)).catch_unwind().await {
                Ok(true) => continue,
                Ok(false) => return,
                // A request has met a fault of this program. The other groups of the shard must not wait for a restart of
                // the broker, so a new coordinator starts from applied state.
                Err(_) => {
                    tracing::error!(
                        shard = shard.id.0,
                        term = current.term,
                        "coordinator panicked, starting a new one"
                    );
                    sleep(RESTART_PAUSE).await;
                    continue;
                }
            }
        }
        tokio::select! {
            changed = leadership.changed() => if changed.is_err() { return },
            changed = stop.changed() => if changed.is_err() { return },
            request = requests.recv() => match request {
                Some(request) if stopping => S::reject(request, ErrorCode::NotCoordinator),
                Some(request) => S::reject(request, not_coordinator_error(current, service.node_id())),
                None => return,
            },
        }
    }
}

/// One leadership term of this broker in a shard.
struct Term<'a> {
    number: u64,
    leadership: &'a mut watch::Receiver<Leadership>,
    stop: &'a mut watch::Receiver<bool>,
}

impl Term<'_> {
    /// Returns at the end of the term: true if there may be another one. Cancel safe.
    async fn ended(&mut self) -> bool {
        loop {
            tokio::select! {
                changed = self.leadership.changed() => {
                    let leadership = *self.leadership.borrow();
                    if changed.is_err() || leadership.term != self.number || !leadership.is_ready {
                        return changed.is_ok();
                    }
                }
                changed = self.stop.changed() => return changed.is_ok(),
            }
        }
    }
}

struct RunningCoordinator<C: Coordinator> {
    coordinator: C,
    proposals: Proposals<C::Context>,
    next_sweep: Option<Instant>,
    /// Proposals that have to be applied before the next part of a sweep.
    proposals_before_sweep: usize,
}

impl<C: Coordinator> RunningCoordinator<C> {
    fn new(coordinator: C, shard: ShardId, sequencers: Arc<Sequencers>) -> Self {
        let first_pause = C::SWEEP_INTERVAL.map(|interval| if C::SWEEPS_AT_START { Duration::ZERO } else { interval });
        let next_sweep = first_pause.map(|pause| Instant::now() + pause);
        let proposals = Proposals::new(shard, sequencers);
        RunningCoordinator { coordinator, proposals, next_sweep, proposals_before_sweep: 0 }
    }

    /// Runs until [`Term::ended`] returns, and returns its result, or false if there will be no more requests.
    async fn run(mut self, term: &mut Term<'_>, requests: &mut mpsc::Receiver<C::Request>) -> bool {
        loop {
            self.coordinator.flush(&mut self.proposals);
            let accepts_requests = self.coordinator.accepts_requests(&self.proposals);
            let next_sweep = self.next_sweep.filter(|_| self.proposals_before_sweep == 0);
            let deadline = self.coordinator.next_deadline().into_iter().chain(next_sweep).min();
            let may_time_out = deadline.is_some() && (accepts_requests || requests.is_empty());
            tokio::select! {
                may_lead_again = term.ended() => return may_lead_again,
                Some((context, result)) = self.proposals.next_result(C::NOT_LEADER) => {
                    self.complete_proposal(context, result);
                }
                () = self.coordinator.handle_event() => {}
                request = requests.recv(), if accepts_requests => match request {
                    Some(request) => self.handle_requests(request, requests),
                    None => return false,
                },
                () = sleep_until(deadline.unwrap_or_else(Instant::now)), if may_time_out => {
                    self.handle_timeouts(requests);
                }
            }
        }
    }

    fn complete_proposal(&mut self, context: C::Context, result: ProposalResult) {
        self.proposals_before_sweep = self.proposals_before_sweep.saturating_sub(1);
        self.coordinator.complete_proposal(context, result);
    }

    /// Handles a request, and then the requests that are queued behind it.
    fn handle_requests(&mut self, first: C::Request, requests: &mut mpsc::Receiver<C::Request>) {
        self.coordinator.handle_request(first);
        for _ in 1..REQUEST_BATCH_MAX {
            if !self.coordinator.accepts_requests(&self.proposals) {
                return;
            }
            let Ok(request) = requests.try_recv() else { return };
            self.coordinator.handle_request(request);
        }
    }

    /// Handles all queued requests before the timeouts: if this broker was stalled, the heartbeat that a member seems
    /// to have missed may be in the queue. If some requests cannot be accepted yet, the timeouts are postponed.
    fn handle_timeouts(&mut self, requests: &mut mpsc::Receiver<C::Request>) {
        for _ in 0..requests.len() {
            if !self.coordinator.accepts_requests(&self.proposals) {
                return;
            }
            let Ok(request) = requests.try_recv() else { break };
            self.coordinator.handle_request(request);
            self.coordinator.flush(&mut self.proposals);
        }
        self.coordinator.handle_timeouts(&mut self.proposals);
        let now = Instant::now();
        if self.next_sweep.is_some_and(|at| at <= now) && self.proposals_before_sweep == 0 {
            let has_more = self.coordinator.sweep(&mut self.proposals);
            self.proposals_before_sweep = if has_more { self.proposals.in_flight() } else { 0 };
            self.next_sweep = C::SWEEP_INTERVAL.map(|interval| if has_more { now } else { now + interval });
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use milepost_cluster::metadata::sample;
    use milepost_cluster::replica::ShardReplica;
    use milepost_shard::ShardEntry;

    use super::*;

    /// Records its calls. Its deadline has always passed, and its first sweep never ends.
    struct RecordingCoordinator {
        calls: Vec<String>,
        requests_max: usize,
    }

    impl Coordinator for RecordingCoordinator {
        type Request = u32;
        type Context = ();
        const NOT_LEADER: ErrorCode = ErrorCode::NotCoordinator;
        const SWEEP_INTERVAL: Option<Duration> = Some(Duration::from_secs(3600));
        const SWEEPS_AT_START: bool = true;

        fn handle_request(&mut self, request: u32) {
            self.calls.push(format!("request {request}"));
        }

        fn complete_proposal(&mut self, (): (), _: ProposalResult) {}

        fn flush(&mut self, _: &mut Proposals<()>) {}

        fn accepts_requests(&self, _: &Proposals<()>) -> bool {
            self.calls.len() < self.requests_max
        }

        fn next_deadline(&self) -> Option<Instant> {
            Some(Instant::now())
        }

        fn handle_timeouts(&mut self, _: &mut Proposals<()>) {
            self.calls.push("timeouts".to_owned());
        }

        fn sweep(&mut self, proposals: &mut Proposals<()>) -> bool {
            self.calls.push("sweep".to_owned());
            proposals.propose_when_possible(&ShardEntry::AdvanceClock { term: 1, clock_ms: 1 }, ());
            true
        }
    }

    fn calls_at_deadline(requests_max: usize) -> Vec<String> {
        let (queue, mut requests) = mpsc::channel(2);
        queue.try_send(1).unwrap();
        queue.try_send(2).unwrap();
        let coordinator = RecordingCoordinator { calls: Vec::new(), requests_max };
        let mut running = RunningCoordinator::new(coordinator, ShardId(0), Arc::default());
        running.handle_timeouts(&mut requests);
        running.coordinator.calls
    }

    #[test]
    fn queued_requests_are_handled_before_timeouts() {
        assert_eq!(calls_at_deadline(10), ["request 1", "request 2", "timeouts", "sweep"]);
    }

    #[tokio::test]
    async fn a_sweep_continues_when_its_entries_are_applied() {
        let coordinator = RecordingCoordinator { calls: Vec::new(), requests_max: 100 };
        let mut running = RunningCoordinator::new(coordinator, ShardId(0), Arc::default());
        let (_queue, mut requests) = mpsc::channel(1);
        running.handle_timeouts(&mut requests);
        running.handle_timeouts(&mut requests);
        assert_eq!(running.coordinator.calls, ["timeouts", "sweep", "timeouts"]);
        let (context, result) = running.proposals.next_result(ErrorCode::NotCoordinator).await.unwrap();
        running.complete_proposal(context, result);
        running.handle_timeouts(&mut requests);
        assert_eq!(running.coordinator.calls[3..], ["timeouts", "sweep"]);
    }

    #[test]
    fn timeouts_wait_for_requests_that_cannot_be_accepted_yet() {
        assert_eq!(calls_at_deadline(1), ["request 1"]);
    }

    /// Responds to every request except 0, which makes it panic.
    struct FragileCoordinator;

    impl Coordinator for FragileCoordinator {
        type Request = (u32, oneshot::Sender<u32>);
        type Context = ();
        const NOT_LEADER: ErrorCode = ErrorCode::NotCoordinator;

        fn handle_request(&mut self, (request, respond_to): Self::Request) {
            assert_ne!(request, 0, "this panic is part of the test");
            let _ = respond_to.send(request);
        }

        fn complete_proposal(&mut self, (): (), _: ProposalResult) {}

        fn flush(&mut self, _: &mut Proposals<()>) {}

        fn accepts_requests(&self, _: &Proposals<()>) -> bool {
            true
        }

        fn next_deadline(&self) -> Option<Instant> {
            None
        }

        fn handle_timeouts(&mut self, _: &mut Proposals<()>) {}
    }

    struct FragileService;

    impl CoordinatorService for FragileService {
        type Coordinator = FragileCoordinator;

        fn start(&self, _: &Arc<LocalShard>, _: u64) -> FragileCoordinator {
            FragileCoordinator
        }

        fn node_id(&self) -> NodeId {
            NodeId(1)
        }

        fn reject(_: (u32, oneshot::Sender<u32>), _: ErrorCode) {}
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn a_new_coordinator_starts_after_a_panic() {
        let dir = tempfile::tempdir().unwrap();
        let (cluster, id) = sample::start_node(dir.path(), Arc::new(sample::NoRequests)).await;
        let group = cluster.node().open_group(id, Arc::new(ShardReplica::default())).await.unwrap();
        group.initialize(BTreeSet::from([NodeId(1)])).await.unwrap();
        group.leadership().wait_for(|leadership| leadership.is_ready).await.unwrap();
        let runtime = CoordinatorRuntime::with_service(FragileService, Arc::default());
        runtime.open(Arc::new(LocalShard::new(id, group)));
        for (request, response) in [(1, Some(1)), (0, None), (2, Some(2))] {
            assert_eq!(runtime.send(id, |respond_to| (request, respond_to)).await, response);
        }
        cluster.node().shutdown().await;
    }
}
