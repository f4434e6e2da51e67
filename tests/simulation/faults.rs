//! Injects faults into brokers, network and object store. The seed determines which faults occur and when.

mod disk_loss;
mod journal;

use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use turmoil::Sim;

use crate::cluster::{Mutant, Setup, SimulatedCluster, ZONES, client_host, host};
use crate::store::{JobStep, SimulatedStoreFault};

/// Faults of processes, disks and the network.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum ClusterFault {
    Crash,
    /// The broker crashes, and its connections stay open for a while.
    SilentCrash,
    OrderlyRestart,
    EmptyDirectory,
    PartitionPair,
    PartitionOneWay,
    IsolateFromBrokers,
    IsolateFromClients,
    HoldMessages,
    /// For longer than clients wait. Sometimes those of the clients too, so the broker does not see them leave.
    HoldAllMessages,
    RaiseLatency,
    LoseMessages,
    SlowDisks,
    ZoneCrash,
    IsolateZone,
    /// The broker drains for a while.
    Drain,
    /// The broker drains, stops in an orderly way, and is unregistered.
    RemoveDrained,
    /// The broker crashes while it has objects that are not settled, and is unregistered.
    RemoveDead,
}

/// All faults with their weights.
const CLUSTER_FAULTS: [(ClusterFault, u32); 18] = [
    (ClusterFault::Crash, 4),
    (ClusterFault::SilentCrash, 4),
    (ClusterFault::OrderlyRestart, 5),
    (ClusterFault::EmptyDirectory, 2),
    (ClusterFault::PartitionPair, 2),
    (ClusterFault::PartitionOneWay, 2),
    (ClusterFault::IsolateFromBrokers, 2),
    (ClusterFault::IsolateFromClients, 2),
    (ClusterFault::HoldMessages, 2),
    (ClusterFault::HoldAllMessages, 2),
    (ClusterFault::RaiseLatency, 2),
    (ClusterFault::LoseMessages, 2),
    (ClusterFault::SlowDisks, 2),
    (ClusterFault::ZoneCrash, 2),
    (ClusterFault::IsolateZone, 1),
    (ClusterFault::Drain, 2),
    (ClusterFault::RemoveDrained, 2),
    (ClusterFault::RemoveDead, 2),
];

/// The seeds take turns with these faults, so that a few seeds have all of them.
const DIRECTORY_LOSSES: [ClusterFault; 3] =
    [ClusterFault::EmptyDirectory, ClusterFault::RemoveDrained, ClusterFault::RemoveDead];

impl ClusterFault {
    fn name(self) -> &'static str {
        match self {
            ClusterFault::Crash => "broker crash",
            ClusterFault::SilentCrash => "broker crash with open connections",
            ClusterFault::OrderlyRestart => "orderly broker restart",
            ClusterFault::EmptyDirectory => "data directory lost",
            ClusterFault::PartitionPair => "two brokers partitioned",
            ClusterFault::PartitionOneWay => "two brokers partitioned in one direction",
            ClusterFault::IsolateFromBrokers => "broker partitioned from all brokers",
            ClusterFault::IsolateFromClients => "broker partitioned from clients",
            ClusterFault::HoldMessages => "messages delayed until released",
            ClusterFault::HoldAllMessages => "all messages of a broker delayed",
            ClusterFault::RaiseLatency => "high network latency",
            ClusterFault::LoseMessages => "messages lost",
            ClusterFault::SlowDisks => "slow disks",
            ClusterFault::ZoneCrash => "crash of all brokers of a zone",
            ClusterFault::IsolateZone => "zone partitioned from the other zones",
            ClusterFault::Drain => "broker drained for a while",
            ClusterFault::RemoveDrained => "broker drained and unregistered",
            ClusterFault::RemoveDead => "dead broker with unsettled objects unregistered",
        }
    }
}

/// Consequences of other faults, which are counted too.
const TORN_WRITE: &str = "crash with unsynced bytes";
const UNEXPECTED_EXIT: &str = "broker exited by itself";

fn job_crash_name(step: JobStep) -> &'static str {
    match step {
        JobStep::BeforePut => "leader crash before the PUT of a compaction job",
        JobStep::AfterPut => "leader crash after the PUT of a compaction job",
        JobStep::Publishing => "leader crash while a compaction job is published",
        JobStep::WorkerBeforePut => "worker crash before the PUT of a compaction job",
        JobStep::WorkerAfterPut => "worker crash after the PUT of a compaction job",
    }
}

/// The names of all faults except those of the store.
pub fn fault_names(setup: Setup) -> impl Iterator<Item = &'static str> {
    let job_crashes =
        [JobStep::BeforePut, JobStep::AfterPut, JobStep::Publishing, JobStep::WorkerBeforePut, JobStep::WorkerAfterPut]
            .map(job_crash_name);
    let of_class = [journal::POWER_CUT, journal::ZONE_LOSS].into_iter().filter(move |_| setup.class.is_some());
    CLUSTER_FAULTS
        .iter()
        .map(|(fault, _)| fault.name())
        .chain(of_class)
        .chain(job_crashes)
        .chain([TORN_WRITE, UNEXPECTED_EXIT])
}

const LATENCY_MAX: Duration = Duration::from_millis(4);
/// Share of the requests that fail while a fault of the store is active.
const STORE_FAULT_RATE: f64 = 0.25;
const LIFECYCLE_FAULT_RATE: f64 = 0.1;
/// Probability of a crash at each step of a compaction job, if no broker is stopped.
const JOB_CRASH_RATE: f64 = 0.03;
/// Higher, because only some jobs leave their leader.
const WORKER_CRASH_RATE: f64 = 0.1;

/// The action that ends a fault.
enum FaultEnd {
    StartBroker(i32),
    /// Repairs both directions between two hosts.
    RepairLink(String, String),
    ReleaseMessages(String, String),
    ResetLink(String, String),
    StopStoreFault(SimulatedStoreFault),
    ResetDisks,
    CancelDrain,
    RemoveBroker(i32),
}

pub struct FaultInjector {
    cluster: Rc<SimulatedCluster>,
    rng: StdRng,
    next_fault_at: Duration,
    /// Scheduled ends of the active faults.
    scheduled_ends: Vec<(Duration, FaultEnd)>,
    stopped_brokers: Vec<i32>,
    /// Entries that only one directory has synced are lost with it, so a run empties or removes at most one.
    may_lose_directory: bool,
    directory_loss: ClusterFault,
    /// The earliest times of the faults in [`journal`].
    power_cut_at: Option<Duration>,
    zone_loss_at: Option<Duration>,
    counts: BTreeMap<&'static str, u64>,
}

impl FaultInjector {
    pub fn new(cluster: Rc<SimulatedCluster>, seed: u64) -> FaultInjector {
        let mut rng = StdRng::seed_from_u64(seed);
        for fault in SimulatedStoreFault::LIFECYCLE {
            if rng.random_bool(0.7) && cluster.mutant.is_none() {
                cluster.store.set_fault_rate(fault, LIFECYCLE_FAULT_RATE);
            }
        }
        // Some clusters are created during the faults, others have records before them.
        let first_fault_seconds = rng.random_range(2..8);
        // With a broker that never returns, `auto_restore` cannot know that a majority is lost.
        let may_lose_directory = !cluster.setup.restore.is_some_and(|plan| plan.auto_restore);
        let mut injector = FaultInjector {
            cluster,
            rng,
            next_fault_at: Duration::from_secs(first_fault_seconds),
            scheduled_ends: Vec::new(),
            stopped_brokers: Vec::new(),
            may_lose_directory,
            directory_loss: DIRECTORY_LOSSES[seed as usize % DIRECTORY_LOSSES.len()],
            power_cut_at: None,
            zone_loss_at: None,
            counts: BTreeMap::new(),
        };
        if injector.cluster.setup.class.is_some() && injector.cluster.mutant.is_none() {
            injector.schedule_journal_faults(seed);
        }
        injector
    }

    pub fn counts(&self) -> &BTreeMap<&'static str, u64> {
        &self.counts
    }

    fn count(&mut self, name: &'static str) {
        *self.counts.entry(name).or_default() += 1;
    }

    /// Ends faults that are due and restarts brokers that have exited. Starts new faults if `new_faults` is set. Called
    /// after every step of the simulation.
    pub fn step(&mut self, sim: &mut Sim<'_>, now: Duration, new_faults: bool) {
        for (broker, is_orderly) in self.cluster.exited.take() {
            if !self.stopped_brokers.contains(&broker) {
                if !is_orderly {
                    self.count(UNEXPECTED_EXIT);
                }
                self.stop_broker(sim, broker);
                self.scheduled_ends.push((now + Duration::from_secs(1), FaultEnd::StartBroker(broker)));
            }
        }
        let due: Vec<_> = self.scheduled_ends.extract_if(.., |(at, _)| *at <= now).collect();
        due.into_iter().for_each(|(_, end)| self.end_fault(sim, end));
        for (broker, step) in self.cluster.store.take_job_steps() {
            let is_worker = matches!(step, JobStep::WorkerBeforePut | JobStep::WorkerAfterPut);
            if new_faults
                && self.cluster.mutant.is_none()
                && self.stopped_brokers.is_empty()
                && self.rng.random_bool(if is_worker { WORKER_CRASH_RATE } else { JOB_CRASH_RATE })
            {
                tracing::warn!(fault = job_crash_name(step), broker = broker.0, "fault started");
                self.count(job_crash_name(step));
                self.start_process_fault(sim, now, ClusterFault::Crash, broker.0);
            }
        }
        if new_faults && now.as_millis().is_multiple_of(50) {
            self.start_journal_faults(sim, now);
        }
        if new_faults && now >= self.next_fault_at {
            // A mutant gets only the faults that reveal it.
            match self.cluster.mutant {
                None => self.start_fault(sim, now),
                Some(Mutant::Producer) => self.start_cluster_fault(sim, now, ClusterFault::SilentCrash),
                Some(Mutant::Unregistered) => self.start_cluster_fault(sim, now, ClusterFault::RemoveDead),
                Some(Mutant::Attempts | Mutant::ServiceEpoch) if self.has_ended() && self.cluster.has_recovered() => {
                    self.start_cluster_fault(sim, now, ClusterFault::HoldAllMessages);
                }
                Some(_) => {}
            }
            let pause_ms = self.rng.random_range(50..1_800);
            self.next_fault_at = now + Duration::from_millis(pause_ms);
        }
    }

    /// Ends all faults except that stopped brokers start, and drains end, at their scheduled time.
    pub fn end_all(&mut self, sim: &mut Sim<'_>) {
        let hosts = self.hosts_in(|_| true);
        for (nth, a) in hosts.iter().enumerate() {
            for b in &hosts[nth + 1..] {
                sim.set_link_fail_rate(&**a, &**b, 0.0);
                sim.set_link_max_message_latency(&**a, &**b, LATENCY_MAX);
                sim.release(&**a, &**b);
                sim.repair(&**a, &**b);
            }
        }
        self.cluster.store.clear_faults();
        milepost_raft::simulation::reset_delays();
        self.scheduled_ends.retain(|(_, end)| {
            matches!(end, FaultEnd::StartBroker(_) | FaultEnd::CancelDrain | FaultEnd::RemoveBroker(_))
        });
    }

    pub fn has_ended(&self) -> bool {
        self.scheduled_ends.is_empty()
    }

    /// Crashes and restarts all brokers one after the other, so that all caches are empty.
    pub fn restart_all(&mut self, sim: &mut Sim<'_>) {
        for broker in self.cluster.clone().broker_ids() {
            if !self.stopped_brokers.contains(&broker) {
                self.stop_broker(sim, broker);
                sim.bounce(host(broker));
            }
        }
        self.stopped_brokers.clear();
    }

    /// The hosts of the brokers and clients in some zones.
    fn hosts_in(&self, is_included: impl Fn(i32) -> bool) -> Vec<String> {
        let brokers = (1..=self.cluster.setup.brokers).filter(|broker| is_included(self.cluster.zone_of(*broker)));
        brokers.map(host).chain((1..=ZONES).filter(|zone| is_included(*zone)).map(client_host)).collect()
    }

    fn random_end(&mut self, now: Duration, ms_max: u64) -> Duration {
        now + Duration::from_millis(self.rng.random_range(100..ms_max))
    }

    fn start_fault(&mut self, sim: &mut Sim<'_>, now: Duration) {
        if self.rng.random_bool(0.35) {
            let others = SimulatedStoreFault::ALL.into_iter();
            let others: Vec<_> = others.filter(|fault| !SimulatedStoreFault::LIFECYCLE.contains(fault)).collect();
            let fault = *others.choose(&mut self.rng).expect("the list is not empty");
            tracing::warn!(fault = fault.name(), "fault started");
            self.cluster.store.set_fault_rate(fault, STORE_FAULT_RATE);
            let end = self.random_end(now, 8_000);
            return self.scheduled_ends.push((end, FaultEnd::StopStoreFault(fault)));
        }
        let weighted = CLUSTER_FAULTS.choose_weighted(&mut self.rng, |(_, weight)| *weight);
        let fault = weighted.expect("the list is not empty").0;
        self.start_cluster_fault(sim, now, if DIRECTORY_LOSSES.contains(&fault) { self.directory_loss } else { fault });
    }

    fn start_cluster_fault(&mut self, sim: &mut Sim<'_>, now: Duration, fault: ClusterFault) {
        let brokers: Vec<i32> = self.cluster.broker_ids().collect();
        let [mut broker, other] = brokers.sample_array(&mut self.rng).expect("there are several brokers");
        match fault {
            ClusterFault::ZoneCrash if !self.stopped_brokers.is_empty() => return,
            ClusterFault::ZoneCrash => {
                let end = self.random_end(now, 8_000);
                for broker in self.cluster.clone().brokers_in(self.cluster.zone_of(broker)) {
                    self.stop_broker(sim, broker);
                    let start = self.random_end(end, 1_000);
                    self.scheduled_ends.push((start, FaultEnd::StartBroker(broker)));
                }
            }
            ClusterFault::Drain | ClusterFault::RemoveDrained => {
                let removes = fault == ClusterFault::RemoveDrained;
                if self.cluster.draining.get().is_some() || (removes && !self.take_directory_loss(broker)) {
                    return;
                }
                self.cluster.draining.set(Some(broker));
                let end = self.random_end(now, 15_000);
                self.scheduled_ends.push((end, FaultEnd::CancelDrain));
                self.scheduled_ends.extend(removes.then_some((end, FaultEnd::RemoveBroker(broker))));
            }
            ClusterFault::RemoveDead => {
                let Some(&unsettled) = self.cluster.unsettled_brokers().choose(&mut self.rng) else { return };
                broker = unsettled;
                if !self.take_directory_loss(broker) {
                    return;
                }
                self.cluster.removed.set(Some(broker));
                self.stop_broker(sim, broker);
            }
            ClusterFault::Crash
            | ClusterFault::SilentCrash
            | ClusterFault::OrderlyRestart
            | ClusterFault::EmptyDirectory => return self.start_process_fault(sim, now, fault, broker),
            // Snapshots are written and read late: the replica may be closed by then, or have installed a newer one.
            // The syncs of all logs are slow too, so other faults meet slow commits and elections.
            ClusterFault::SlowDisks => {
                let delay_ms = self.rng.random_range(10..10_000);
                milepost_raft::simulation::set_disk_delay(Duration::from_millis(delay_ms));
                milepost_raft::simulation::set_sync_delay(milepost_raft::SYNC_TIME_MAX.mul_f64(self.rng.random()));
                let end = self.random_end(now, 15_000);
                self.scheduled_ends.push((end, FaultEnd::ResetDisks));
            }
            ClusterFault::PartitionPair
            | ClusterFault::PartitionOneWay
            | ClusterFault::IsolateFromBrokers
            | ClusterFault::IsolateZone
            | ClusterFault::IsolateFromClients
            | ClusterFault::HoldMessages
            | ClusterFault::HoldAllMessages
            | ClusterFault::RaiseLatency
            | ClusterFault::LoseMessages => self.start_network_fault(sim, now, fault, broker, other),
        }
        tracing::warn!(fault = fault.name(), broker, other, "fault started");
        self.count(fault.name());
    }

    /// Whether the data directory of this broker may be lost now. Returns true at most once.
    fn take_directory_loss(&mut self, broker: i32) -> bool {
        let is_running = self.cluster.brokers.borrow().contains_key(&broker);
        is_running && self.cluster.can_lose_any_directory() && std::mem::take(&mut self.may_lose_directory)
    }

    fn start_network_fault(&mut self, sim: &mut Sim<'_>, now: Duration, fault: ClusterFault, broker: i32, other: i32) {
        let a = host(broker);
        let b = host(other);
        match fault {
            ClusterFault::PartitionPair => {
                sim.partition(&*a, &*b);
                let end = self.random_end(now, 8_000);
                self.scheduled_ends.push((end, FaultEnd::RepairLink(a, b)));
            }
            ClusterFault::PartitionOneWay => {
                sim.partition_oneway(&*a, &*b);
                let end = self.random_end(now, 8_000);
                self.scheduled_ends.push((end, FaultEnd::RepairLink(a, b)));
            }
            ClusterFault::IsolateFromBrokers => {
                let end = self.random_end(now, 8_000);
                for peer in self.cluster.broker_ids().filter(|peer| *peer != broker) {
                    sim.partition(&*a, host(peer));
                    self.scheduled_ends.push((end, FaultEnd::RepairLink(a.clone(), host(peer))));
                }
            }
            ClusterFault::IsolateZone => {
                let end = self.random_end(now, 8_000);
                let isolated = self.cluster.zone_of(broker);
                for inside in self.hosts_in(|zone| zone == isolated) {
                    for outside in self.hosts_in(|zone| zone != isolated) {
                        sim.partition(&*inside, &*outside);
                        self.scheduled_ends.push((end, FaultEnd::RepairLink(inside.clone(), outside)));
                    }
                }
            }
            ClusterFault::IsolateFromClients => {
                let end = self.random_end(now, 8_000);
                let clients = client_host(self.rng.random_range(1..=ZONES));
                sim.partition(&*a, &*clients);
                self.scheduled_ends.push((end, FaultEnd::RepairLink(a, clients)));
            }
            ClusterFault::HoldMessages => {
                sim.hold(&*a, &*b);
                let end = self.random_end(now, 5_000);
                self.scheduled_ends.push((end, FaultEnd::ReleaseMessages(a, b)));
            }
            ClusterFault::HoldAllMessages => {
                let end = self.random_end(now + Duration::from_secs(7), 7_000);
                let clients = (1..=ZONES).map(client_host).take(self.rng.random_range(0..2) * ZONES as usize);
                for peer in self.cluster.broker_ids().filter(|peer| *peer != broker).map(host).chain(clients) {
                    sim.hold(&*a, &*peer);
                    self.scheduled_ends.push((end, FaultEnd::ReleaseMessages(a.clone(), peer)));
                }
            }
            ClusterFault::RaiseLatency => {
                let latency_ms = self.rng.random_range(20..600);
                sim.set_link_max_message_latency(&*a, &*b, Duration::from_millis(latency_ms));
                let end = self.random_end(now, 8_000);
                self.scheduled_ends.push((end, FaultEnd::ResetLink(a, b)));
            }
            _ => {
                sim.set_link_fail_rate(&*a, &*b, 0.01);
                let end = self.random_end(now, 8_000);
                self.scheduled_ends.push((end, FaultEnd::ResetLink(a, b)));
            }
        }
    }

    fn start_process_fault(&mut self, sim: &mut Sim<'_>, now: Duration, fault: ClusterFault, broker: i32) {
        let is_running = self.cluster.brokers.borrow().contains_key(&broker);
        // With two brokers stopped, some shards have no quorum. That is allowed, but must not last for most of the run.
        let skip = !self.stopped_brokers.is_empty() && self.rng.random_bool(0.8);
        if self.stopped_brokers.contains(&broker) || skip {
            return;
        }
        match fault {
            ClusterFault::OrderlyRestart => {
                if !is_running {
                    return;
                }
                self.cluster.terminate(broker);
            }
            ClusterFault::EmptyDirectory => {
                if !self.take_directory_loss(broker) {
                    return;
                }
                self.lose_disk(sim, broker);
            }
            _ => {
                if fault == ClusterFault::SilentCrash {
                    for peer in self.hosts_in(|_| true).into_iter().filter(|peer| *peer != host(broker)) {
                        sim.partition(host(broker), &*peer);
                        let end = now + Duration::from_millis(self.rng.random_range(1..3_000));
                        self.scheduled_ends.push((end, FaultEnd::RepairLink(host(broker), peer)));
                    }
                }
                self.stop_broker(sim, broker);
            }
        }
        tracing::warn!(fault = fault.name(), broker, "fault started");
        self.count(fault.name());
        if self.stopped_brokers.contains(&broker) {
            let stopped_ms = self.rng.random_range(1..8_000);
            self.scheduled_ends.push((now + Duration::from_millis(stopped_ms), FaultEnd::StartBroker(broker)));
        }
    }

    /// Kills the process. Unsynced bytes are lost in part.
    fn stop_broker(&mut self, sim: &mut Sim<'_>, broker: i32) {
        self.cluster.brokers.borrow_mut().remove(&broker);
        sim.crash(host(broker));
        let mut had_unsynced_bytes = false;
        let rng = &mut self.rng;
        milepost_raft::simulation::cut_power(&self.cluster.data_dir(broker), |unsynced| {
            had_unsynced_bytes |= unsynced > 0;
            rng.random_range(0..=unsynced)
        });
        if had_unsynced_bytes {
            self.count(TORN_WRITE);
        }
        if !self.cluster.is_removed(broker) {
            self.stopped_brokers.push(broker);
        }
    }

    fn end_fault(&mut self, sim: &mut Sim<'_>, end: FaultEnd) {
        match end {
            FaultEnd::CancelDrain => self.cluster.draining.set(None),
            FaultEnd::RemoveBroker(broker) => {
                tracing::warn!(broker, "stopping broker for good");
                self.cluster.removed.set(Some(broker));
                self.stopped_brokers.retain(|stopped| *stopped != broker);
                if self.cluster.brokers.borrow().contains_key(&broker) {
                    self.cluster.terminate(broker);
                } else {
                    self.stop_broker(sim, broker);
                }
            }
            FaultEnd::StartBroker(broker) if self.cluster.is_removed(broker) => {}
            FaultEnd::StartBroker(broker) => {
                tracing::warn!(broker, "starting broker");
                self.stopped_brokers.retain(|stopped| *stopped != broker);
                sim.bounce(host(broker));
            }
            FaultEnd::RepairLink(a, b) => sim.repair(a, b),
            FaultEnd::ReleaseMessages(a, b) => sim.release(a, b),
            FaultEnd::ResetLink(a, b) => {
                sim.set_link_fail_rate(&*a, &*b, 0.0);
                sim.set_link_max_message_latency(&*a, &*b, LATENCY_MAX);
                sim.repair(a, b);
            }
            FaultEnd::StopStoreFault(fault) => self.cluster.store.set_fault_rate(fault, 0.0),
            FaultEnd::ResetDisks => milepost_raft::simulation::reset_delays(),
        }
    }
}
