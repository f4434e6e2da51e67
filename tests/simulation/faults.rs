//! Injects faults into brokers, network and object store. The seed determines which faults occur and when.

use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{Rng, SeedableRng};
use turmoil::Sim;

use crate::cluster::{BROKERS, SimulatedCluster, ZONES, client_host, host};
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
    RaiseLatency,
    LoseMessages,
    SlowDisks,
}

/// All faults with their weights.
const CLUSTER_FAULTS: [(ClusterFault, u32); 12] = [
    (ClusterFault::Crash, 4),
    (ClusterFault::SilentCrash, 4),
    (ClusterFault::OrderlyRestart, 3),
    (ClusterFault::EmptyDirectory, 3),
    (ClusterFault::PartitionPair, 2),
    (ClusterFault::PartitionOneWay, 2),
    (ClusterFault::IsolateFromBrokers, 2),
    (ClusterFault::IsolateFromClients, 2),
    (ClusterFault::HoldMessages, 2),
    (ClusterFault::RaiseLatency, 2),
    (ClusterFault::LoseMessages, 2),
    (ClusterFault::SlowDisks, 2),
];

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
            ClusterFault::RaiseLatency => "high network latency",
            ClusterFault::LoseMessages => "messages lost",
            ClusterFault::SlowDisks => "slow disks",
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
    }
}

/// The names of all faults except those of the store.
pub fn fault_names() -> impl Iterator<Item = &'static str> {
    let job_crashes = [JobStep::BeforePut, JobStep::AfterPut, JobStep::Publishing].map(job_crash_name);
    CLUSTER_FAULTS.iter().map(|(fault, _)| fault.name()).chain(job_crashes).chain([TORN_WRITE, UNEXPECTED_EXIT])
}

const LATENCY_MAX: Duration = Duration::from_millis(4);
/// Share of the requests that fail while a fault of the store is active.
const STORE_FAULT_RATE: f64 = 0.25;
const LIFECYCLE_FAULT_RATE: f64 = 0.1;
/// Probability of a crash at each step of a compaction job, if no broker is stopped.
const JOB_CRASH_RATE: f64 = 0.03;

/// The action that ends a fault.
enum FaultEnd {
    StartBroker(i32),
    /// Repairs both directions between two hosts.
    RepairLink(String, String),
    ReleaseMessages(String, String),
    ResetLink(String, String),
    StopStoreFault(SimulatedStoreFault),
    ResetDisks,
}

fn all_hosts() -> Vec<String> {
    (1..=BROKERS).map(host).chain((1..=ZONES).map(client_host)).collect()
}

pub struct FaultInjector {
    cluster: Rc<SimulatedCluster>,
    rng: StdRng,
    next_fault_at: Duration,
    /// Scheduled ends of the active faults.
    scheduled_ends: Vec<(Duration, FaultEnd)>,
    stopped_brokers: Vec<i32>,
    may_empty_directory: bool,
    counts: BTreeMap<&'static str, u64>,
}

impl FaultInjector {
    pub fn new(cluster: Rc<SimulatedCluster>, seed: u64) -> FaultInjector {
        let mut rng = StdRng::seed_from_u64(seed);
        let may_empty_directory = rng.random_bool(0.6);
        for fault in SimulatedStoreFault::LIFECYCLE {
            if rng.random_bool(0.7) {
                cluster.store.set_fault_rate(fault, LIFECYCLE_FAULT_RATE);
            }
        }
        FaultInjector {
            cluster,
            rng,
            next_fault_at: Duration::from_secs(2),
            scheduled_ends: Vec::new(),
            stopped_brokers: Vec::new(),
            may_empty_directory,
            counts: BTreeMap::new(),
        }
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
            if new_faults && self.stopped_brokers.is_empty() && self.rng.random_bool(JOB_CRASH_RATE) {
                tracing::warn!(fault = job_crash_name(step), broker = broker.0, "fault started");
                self.count(job_crash_name(step));
                self.start_process_fault(sim, now, ClusterFault::Crash, broker.0);
            }
        }
        if new_faults && now >= self.next_fault_at {
            self.start_fault(sim, now);
            let pause_ms = self.rng.random_range(50..1_800);
            self.next_fault_at = now + Duration::from_millis(pause_ms);
        }
    }

    /// Ends all faults except that stopped brokers start at their scheduled time.
    pub fn end_all(&mut self, sim: &mut Sim<'_>) {
        let hosts = all_hosts();
        for (nth, a) in hosts.iter().enumerate() {
            for b in &hosts[nth + 1..] {
                sim.set_link_fail_rate(&**a, &**b, 0.0);
                sim.set_link_max_message_latency(&**a, &**b, LATENCY_MAX);
                sim.release(&**a, &**b);
                sim.repair(&**a, &**b);
            }
        }
        self.cluster.store.clear_faults();
        milepost_raft::simulation::set_disk_delay(Duration::ZERO);
        self.scheduled_ends.retain(|(_, end)| matches!(end, FaultEnd::StartBroker(_)));
    }

    /// Crashes and restarts all brokers one after the other, so that all caches are empty.
    pub fn restart_all(&mut self, sim: &mut Sim<'_>) {
        for broker in 1..=BROKERS {
            if !self.stopped_brokers.contains(&broker) {
                self.stop_broker(sim, broker);
                sim.bounce(host(broker));
            }
        }
        self.stopped_brokers.retain(|broker| !(1..=BROKERS).contains(broker));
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
        let broker = self.rng.random_range(1..=BROKERS);
        let other = (broker + self.rng.random_range(0..BROKERS - 1)) % BROKERS + 1;
        match fault {
            ClusterFault::Crash
            | ClusterFault::SilentCrash
            | ClusterFault::OrderlyRestart
            | ClusterFault::EmptyDirectory => return self.start_process_fault(sim, now, fault, broker),
            // Snapshots are written and read late: the replica may be closed by then, or have installed a newer one.
            ClusterFault::SlowDisks => {
                let delay_ms = self.rng.random_range(10..10_000);
                milepost_raft::simulation::set_disk_delay(Duration::from_millis(delay_ms));
                let end = self.random_end(now, 8_000);
                self.scheduled_ends.push((end, FaultEnd::ResetDisks));
            }
            ClusterFault::PartitionPair
            | ClusterFault::PartitionOneWay
            | ClusterFault::IsolateFromBrokers
            | ClusterFault::IsolateFromClients
            | ClusterFault::HoldMessages
            | ClusterFault::RaiseLatency
            | ClusterFault::LoseMessages => self.start_network_fault(sim, now, fault, broker, other),
        }
        tracing::warn!(fault = fault.name(), broker, other, "fault started");
        self.count(fault.name());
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
                for peer in (1..=BROKERS).filter(|peer| *peer != broker) {
                    sim.partition(&*a, host(peer));
                    self.scheduled_ends.push((end, FaultEnd::RepairLink(a.clone(), host(peer))));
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
            // Entries that only this directory has synced are lost, so at most one directory is emptied in a run.
            ClusterFault::EmptyDirectory => {
                let is_allowed = is_running && self.cluster.can_lose_any_directory();
                if !is_allowed || !std::mem::take(&mut self.may_empty_directory) {
                    return;
                }
                self.stop_broker(sim, broker);
                let dir = self.cluster.data_dir(broker);
                milepost_raft::simulation::erase_disks(&dir);
                std::fs::remove_dir_all(&dir).expect("a running broker has a data directory");
            }
            _ => {
                if fault == ClusterFault::SilentCrash {
                    for peer in all_hosts().into_iter().filter(|peer| *peer != host(broker)) {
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
        self.stopped_brokers.push(broker);
    }

    fn end_fault(&mut self, sim: &mut Sim<'_>, end: FaultEnd) {
        match end {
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
            FaultEnd::ResetDisks => milepost_raft::simulation::set_disk_delay(Duration::ZERO),
        }
    }
}
