//! The tasks of each broker: they measure, exchange vitals, and carry out the decisions.

use std::collections::{BTreeMap, VecDeque};
use std::fs::File;
use std::sync::{Arc, LazyLock, Mutex, MutexGuard};
use std::time::Duration;

use bytes::Bytes;
use futures::future::join_all;
use milepost_base::metrics::Histogram;
use milepost_base::rpc::{self, RpcResponse};
use milepost_base::runtime::agreed_clock;
use milepost_base::simulated::limit;
use milepost_raft::{LogLimit, NodeId, RaftGroup, StateMachine};
use milepost_storage::FencedStore;
use milepost_types::BrokerId;
use tokio::time::{Instant, sleep, sleep_until, timeout};
use tracing::{info, warn};

use crate::impairment::judge::{CONFIRM_TIME, Decision, Judge};
use crate::impairment::store_probe::{RecentProbes, StoreProbe};
use crate::impairment::symptoms::Observed;
use crate::impairment::vitals::{Contact, FAILED_MS, SLOW_MS, VITALS_REQUEST, Vitals, seems_cut_off};
use crate::impairment::witness::Witness;
use crate::metadata::{BrokerRegistration, Cluster, RootState, Standing};
use crate::replica::LocalShards;

const TICK: Duration = Duration::from_millis(250);
/// Between two requests for vitals, and their timeout. Also between two probes while the store is slow for any broker.
const ROUND: Duration = Duration::from_secs(2);
/// Between two probes while they find nothing. Large objects may always be slow.
const PROBE_PAUSE: Duration = Duration::from_secs(10);
/// How long a failed or slow request is reported.
const DOUBT_TIME: Duration = Duration::from_secs(5);
/// Requests of one round to brokers that respond. The controller sends one to each broker.
const CALLS_MAX: usize = 12;
/// With fewer clocks, no majority identifies the wrong one.
const CLOCKS_MIN: usize = 3;

/// How late the ticks of this process were.
pub static RUNTIME_DELAYS: LazyLock<Histogram> = LazyLock::new(Histogram::default);

pub struct ImpairmentMonitor {
    cluster: Cluster,
    shards: Arc<LocalShards>,
    store: Arc<FencedStore>,
    state: Mutex<State>,
    clock_log: LogLimit,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Resource {
    /// The object store, or the link to it.
    Store,
    Disk,
    Cpu,
}

#[derive(Default)]
struct State {
    /// Of the other brokers, each with the time of its request.
    contacts: BTreeMap<BrokerId, (Instant, Contact)>,
    probes: RecentProbes,
    /// Of the ticks of one round.
    delays: VecDeque<Duration>,
    cut_off_since: Option<Instant>,
    lacked_descriptors_at: Option<Instant>,
    is_witness: bool,
    slow_disk_since: Option<Instant>,
    slow_cpu_since: Option<Instant>,
}

/// A program may continue after its broker has stopped.
struct ClockGuard;

impl Drop for ClockGuard {
    fn drop(&mut self) {
        agreed_clock::set(None);
    }
}

impl ImpairmentMonitor {
    pub fn new(cluster: Cluster, shards: Arc<LocalShards>, store: Arc<FencedStore>) -> ImpairmentMonitor {
        cluster.set_doubts_clock(true);
        ImpairmentMonitor { cluster, shards, store, state: Mutex::default(), clock_log: LogLimit::default() }
    }

    /// Runs until it is aborted.
    pub async fn run(self: Arc<Self>) {
        let _clock = ClockGuard;
        futures::join!(self.run_ticks(), self.run_probes(), self.run_rounds());
    }

    /// Handles [`VITALS_REQUEST`].
    pub fn handle_request(&self) -> RpcResponse {
        RpcResponse::Done(rmp_serde::to_vec_named(&self.vitals()).expect("writing to memory does not fail").into())
    }

    /// When this broker has claimed the bucket, or has a witness itself.
    pub fn become_witness(&self) {
        self.state().is_witness = true;
    }

    /// Handles [`WITNESS_REQUEST`](super::WITNESS_REQUEST).
    pub fn handle_witness_request(&self, caller: NodeId) -> RpcResponse {
        let is_witness = self.state().is_witness && !self.store.is_fenced();
        let caller_epoch = self.cluster.view().broker_by_node(caller).map(|broker| broker.epoch);
        let Some(caller_epoch) = caller_epoch.filter(|_| is_witness) else {
            return RpcResponse::NotLeader { leader: None };
        };
        // The caller cannot write until all operations work. That must not replace a broker that still can.
        let has_failed_puts = self.state().probes.best().is_some_and(|[put, ..]| put >= FAILED_MS);
        let applied = self.shards.all().iter().map(|shard| (shard.id, shard.group.applied().borrow().index)).collect();
        let witness = Witness { caller_epoch, lacks_store: has_failed_puts || self.store.is_unreachable(), applied };
        RpcResponse::Done(rmp_serde::to_vec_named(&witness).expect("writing to memory does not fail").into())
    }

    /// The resources of this broker that have delayed its requests for some seconds.
    pub fn saturated(&self) -> Vec<Resource> {
        let has_lasted = |since: Option<Instant>| since.is_some_and(|since| since.elapsed() >= CONFIRM_TIME);
        let state = self.state();
        let resources = [
            (Resource::Store, is_store_saturated(&self.store, &self.cluster.view())),
            (Resource::Disk, has_lasted(state.slow_disk_since)),
            (Resource::Cpu, has_lasted(state.slow_cpu_since)),
        ];
        resources.into_iter().filter_map(|(resource, is_saturated)| is_saturated.then_some(resource)).collect()
    }

    /// The latest vitals of this broker, and of the others that have responded.
    pub fn known_vitals(&self) -> BTreeMap<BrokerId, Vitals> {
        let own = (self.cluster.broker_id(), self.vitals());
        let state = self.state();
        let peers = state.contacts.iter().filter(|(_, (_, contact))| contact.has_responded());
        peers.map(|(id, (_, contact))| (*id, contact.vitals().cloned().unwrap_or_default())).chain([own]).collect()
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().expect("no holder panics")
    }

    fn vitals(&self) -> Vitals {
        let millis = |time: Duration| time.as_millis().try_into().unwrap_or(u32::MAX);
        let view = self.cluster.view();
        let state = self.state();
        let failed = state.contacts.iter().filter(|(_, (_, contact))| !contact.has_responded()).map(|(id, _)| *id);
        let hears = self.cluster.controller().filter(|_| has_contact(self.cluster.root()));
        let evicts = hears == Some(self.cluster.broker_id()) && view.avoids_impaired();
        Vitals {
            wall_ms: agreed_clock::wall_ms(),
            seal_us: self.cluster.seal_clock().peek(),
            clock_error_ms: agreed_clock::error_ms(),
            hears,
            leads: leads(self.cluster.root()) || self.shards.all().iter().any(|shard| leads(&shard.group)),
            unreachable: failed.filter(|id| is_alive(&view, *id)).collect(),
            sync_ms: millis(self.cluster.node().current_sync_time()),
            pause_ms: state.delays.iter().copied().max().map_or(0, millis),
            doubts_store: self.store.had_trouble_within(DOUBT_TIME),
            store: state.probes.best(),
            is_store_erratic: state.probes.are_erratic(),
            lacks_descriptors: state.lacked_descriptors_at.is_some_and(|at| at.elapsed() < ROUND),
            is_saturated: is_store_saturated(&self.store, &view),
            is_storing: self.store.windows.saturation.is_storing(),
            evicted: view
                .brokers()
                .map(|broker| broker.id)
                .filter(|id| evicts && view.impairment(*id).is_some())
                .collect(),
        }
    }

    async fn run_ticks(&self) {
        loop {
            self.cluster.pauses().tick();
            let due = Instant::now() + TICK;
            sleep_until(due).await;
            RUNTIME_DELAYS.observe(due.elapsed());
            self.state().delays.push_front(due.elapsed());
            self.state().delays.truncate(ROUND.div_duration_f32(TICK) as usize);
            if lacks_descriptors() {
                self.state().lacked_descriptors_at = Some(Instant::now());
            }
            let standing = self.standing(&self.cluster.view());
            if self.cluster.set_standing(standing) {
                match standing {
                    Standing::Serving => info!("this broker serves clients again"),
                    _ => warn!(?standing, vitals = ?self.vitals(), "this broker sends its clients to others"),
                }
            }
        }
    }

    fn standing(&self, view: &RootState) -> Standing {
        let (id, own) = (self.cluster.broker_id(), self.vitals());
        let mut state = self.state();
        let since = |earlier: Option<Instant>, ms| (ms >= SLOW_MS).then(|| earlier.unwrap_or_else(Instant::now));
        state.slow_disk_since = since(state.slow_disk_since, own.sync_ms);
        state.slow_cpu_since = since(state.slow_cpu_since, own.pause_ms);
        let peers = state.contacts.iter().filter(|(id, _)| is_alive(view, **id)).map(|(_, (_, contact))| contact);
        let peers = Vec::from_iter(peers);
        let is_evicted = peers.iter().filter_map(|peer| peer.vitals()).any(|peer| peer.evicted.contains(&id));
        let has_missed_eviction = is_evicted && view.impairment(id).is_none() && state.slow_disk_since.is_some();
        let seems_cut_off = (seems_cut_off(id, &own, &peers) || has_missed_eviction) && view.avoids_impaired();
        state.cut_off_since = seems_cut_off.then(|| state.cut_off_since.unwrap_or_else(Instant::now));
        let is_cut_off = state.cut_off_since.is_some_and(|since| since.elapsed() >= CONFIRM_TIME);
        if !view.brokers().any(|other| other.id != id && view.is_in_service(other)) {
            Standing::Serving
        } else if is_cut_off || (view.is_avoided_for_link(id) && !own.unreachable.is_empty()) {
            Standing::CutOff
        } else if view.impairment(id).is_some() && (view.avoids_impaired() || view.is_draining(id)) {
            Standing::Impaired
        } else {
            Standing::Serving
        }
    }

    async fn run_probes(&self) {
        let mut probe = StoreProbe::new(&*self.store, self.cluster.broker_id());
        let mut last: Option<Instant> = None;
        loop {
            sleep(2 * TICK).await;
            let is_due = |pause| last.is_none_or(|at| at.elapsed() >= pause);
            if self.probe_pause().is_some_and(is_due) {
                last = Some(Instant::now());
                let latencies = probe.run().await;
                self.state().probes.add(latencies);
            } else if is_due(PROBE_PAUSE) {
                probe.clean_up().await;
            }
        }
    }

    /// `None` if there is no reason for a probe, or no broker to compare it with.
    fn probe_pause(&self) -> Option<Duration> {
        let own = self.vitals();
        let state = self.state();
        let peers = || state.contacts.values().filter_map(|(_, contact)| contact.vitals());
        peers().next().filter(|_| !self.store.is_fenced())?;
        if peers().chain([&own]).any(Vitals::has_slow_store) {
            return Some(ROUND);
        }
        peers().chain([&own]).any(|broker| broker.doubts_store).then_some(PROBE_PAUSE)
    }

    async fn run_rounds(&self) {
        let mut judge = Judge::default();
        loop {
            let next = Instant::now() + ROUND;
            let view = self.cluster.view();
            join_all(Vec::from_iter(self.due_peers(&view).into_iter().map(|peer| self.contact(peer)))).await;
            self.agree_on_time(&view);
            // The clocks of an idle cluster must agree before its first write.
            self.cluster.seal_clock().now();
            let leadership = *self.cluster.root().leadership().borrow();
            if leadership.is_ready && has_contact(self.cluster.root()) {
                self.decide(&mut judge, leadership.term).await;
            } else {
                judge = Judge::default();
            }
            sleep_until(next).await;
        }
    }

    fn due_peers<'v>(&self, view: &'v RootState) -> Vec<&'v BrokerRegistration> {
        let is_controller = self.cluster.controller() == Some(self.cluster.broker_id());
        let contacts = &mut self.state().contacts;
        contacts.retain(|id, _| view.broker(*id).is_some());
        let responded_at = |id| contacts.get(&id).filter(|(_, contact)| contact.has_responded()).map(|(at, _)| *at);
        let mut peers: Vec<_> = view.brokers().map(Arc::as_ref).filter(|b| b.id != self.cluster.broker_id()).collect();
        peers.sort_by_key(|peer| responded_at(peer.id));
        if !is_controller {
            let failed = peers.partition_point(|peer| responded_at(peer.id).is_none());
            peers.truncate(failed + limit("vitals_calls", CALLS_MAX, 2..=4));
        }
        peers
    }

    async fn contact(&self, peer: &BrokerRegistration) {
        let (node, sent_at) = (self.cluster.node(), Instant::now());
        let response = node.call(peer.node, rpc::BROKER_STATUS, Bytes::from_static(VITALS_REQUEST), ROUND).await;
        let contact = match response.map(RpcResponse::decode) {
            // This process was paused, so the time in the response is useless.
            _ if sent_at.elapsed() > 2 * ROUND => return,
            Ok(Ok(RpcResponse::Done(body))) => {
                rmp_serde::from_slice(&body).map_or(Contact::Starting, Contact::Reported)
            }
            Ok(_) => Contact::Starting,
            Err(_) if node.has_exited(peer.node).await => Contact::Exited,
            Err(_) => Contact::Silent,
        };
        if let Some(time) = contact.vitals().and_then(|vitals| vitals.seal_us) {
            self.cluster.seal_clock().advance_to(time);
        }
        self.state().contacts.insert(peer.id, (sent_at, contact));
    }

    /// Without a majority, the earlier agreement stays.
    fn agree_on_time(&self, view: &RootState) {
        let reading = |(at, contact): &(Instant, Contact)| {
            Some(contact.vitals()?.wall_ms.max(0).saturating_add(at.elapsed().as_millis() as i64))
        };
        let own = agreed_clock::wall_ms();
        let mut readings: Vec<i64> = self.state().contacts.values().filter_map(reading).collect();
        let is_confirmed = readings.iter().any(|other| other.abs_diff(own) <= agreed_clock::TOLERANCE_MS);
        readings.push(own);
        let clocks = view.brokers().count();
        let agreed = agreed_clock::majority(readings, clocks).filter(|_| clocks >= CLOCKS_MIN);
        let is_decided = agreed.is_some() || clocks < CLOCKS_MIN;
        if is_decided {
            agreed_clock::set(agreed);
        }
        if is_decided || is_confirmed {
            self.cluster.set_doubts_clock(false);
        } else if self.cluster.doubts_clock()
            && self.state().contacts.values().any(|(_, of)| of.vitals().is_some())
            && self.clock_log.admit().is_some()
        {
            warn!("no other broker has the time of this one: nothing expires until one does");
        }
    }

    async fn decide(&self, judge: &mut Judge, term: u64) {
        let view = self.cluster.view();
        let Decision { impaired, reinstated } = judge.decide(&self.observe(&view), Instant::now());
        let Some(entry) = view.set_impaired(&impaired, &reinstated) else { return };
        let proposal = Cluster::propose_in_term(self.cluster.root(), term, &entry);
        if let Ok(RpcResponse::Done(_)) = timeout(ROUND, proposal).await {
            for id in
                view.brokers().map(|broker| broker.id).filter(|id| view.impairment(*id).as_ref() != impaired.get(id))
            {
                match impaired.get(&id) {
                    Some(found) => warn!(peer = id.0, cause = found.cause, reason = found.text, "broker impaired"),
                    None => info!(peer = id.0, is_reinstated = reinstated.contains(&id), "broker no longer impaired"),
                }
            }
        }
    }

    fn observe(&self, view: &RootState) -> Vec<Observed> {
        let own = Contact::Reported(self.vitals());
        let state = self.state();
        let mut observed = Vec::new();
        for broker in view.brokers().filter(|broker| broker.ready) {
            let is_controller = broker.id == self.cluster.broker_id();
            let contact = if is_controller { Some(&own) } else { state.contacts.get(&broker.id).map(|(_, of)| of) };
            match contact {
                None | Some(Contact::Exited | Contact::Starting) => {}
                Some(contact) => observed.push(Observed {
                    id: broker.id,
                    zone: broker.zone.clone(),
                    is_alive: broker.alive,
                    is_draining: view.is_draining(broker.id),
                    is_controller,
                    impairment: view.impairment(broker.id),
                    reinstated_for: view.reinstated_for(broker.id),
                    vitals: contact.vitals().cloned(),
                }),
            }
        }
        observed
    }
}

/// A backlog with much less throughput than usual counts only after an eviction has shown that other brokers do no better.
pub fn is_store_saturated(store: &FencedStore, view: &RootState) -> bool {
    let saturation = &store.windows.saturation;
    saturation.is_saturated() || saturation.has_backlog() && view.has_reinstated()
}

fn lacks_descriptors() -> bool {
    let errno = File::open("/dev/null").err().and_then(|error| error.raw_os_error());
    matches!(errno, Some(nix::libc::EMFILE | nix::libc::ENFILE))
}

fn is_alive(view: &RootState, broker: BrokerId) -> bool {
    view.broker(broker).is_some_and(|broker| broker.alive)
}

fn has_contact<S: StateMachine>(group: &RaftGroup<S>) -> bool {
    group.last_contact().is_some_and(|at| at.elapsed() <= ROUND)
}

fn leads<S: StateMachine>(group: &RaftGroup<S>) -> bool {
    let is_leader = group.leadership().borrow().is_ready;
    is_leader && has_contact(group) && group.voters().len() > 1
}
