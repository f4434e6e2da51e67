//! Three brokers have a limited capacity. The producers of one zone offer three to ten times that capacity for some seconds.
//!
//! | rule | statement |
//! |---|---|
//! | O1 | while there is a backlog, at least 80 % of the capacity does useful work |
//! | O2 | the producers of the other zones, except that of a journal's backup, are not delayed for more than [`BYSTANDER_DELAY_MAX`] |
//! | O3 | afterwards, the latency returns to its earlier value |
//!
//! Useful work is the first acknowledgement of a batch, or a compacted object. With a limited downlink, it is the bytes that consumers read.
//! With the journal, a batch counts when the bucket has it.

mod clients;

use std::process::ExitCode;
use std::rc::Rc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use futures::future::join_all;

use self::clients::{Load, TOPIC};
use crate::classes::Class;
use crate::cluster::{Mutant, Setup, SimulatedCluster, ZONES, client_host};
use crate::store::StoreLimit;
use crate::{Simulation, layout, new_sim};

const KINDS: [&str; 5] = ["uplink", "throttled bytes", "throttled requests", "downlink", "disk"];
/// Of each zone. Each writes its own partition.
const PRODUCERS: usize = 6;
/// So the requests in flight of a zone are 18 s of the capacity: longer than a PUT may take, and shorter than the clients wait.
const BATCH_SECONDS: f64 = 0.6;
const USEFUL_MIN: f64 = 0.8;
const BYSTANDER_DELAY_MAX: Duration = Duration::from_secs(10);
const STEADY_TIME: Duration = Duration::from_secs(10);
const TICK: Duration = Duration::from_millis(10);
const SECOND: Duration = Duration::from_secs(1);
/// The zone with the burst. Its broker has the same number.
const BUSY: i32 = 1;
/// The zone of the consumers of its partitions.
const READING: i32 = 2;

struct Run {
    cluster: Rc<SimulatedCluster>,
    kind: &'static str,
    /// Bytes per second of each broker.
    capacity: f64,
    /// By partition. The first ones are those of the busy zone.
    loads: Vec<Load>,
}

pub fn run(seed: u64, mutant: Option<Mutant>, class: Option<Class>, started: Instant) -> ExitCode {
    let mut sim = new_sim(seed, TICK);
    // Only the journal writes records to a disk.
    let kind = KINDS[seed as usize % (KINDS.len() - usize::from(class.is_none()))];
    let partitions = PRODUCERS as i32 * ZONES;
    // With throttled bytes, one compacted object would use the limit of half a minute, whatever the broker does. And a consumer that
    // is behind loads records again after their compaction, which the rules do not allow for.
    let compacts = rand::random_bool(0.3) && !matches!(kind, "throttled bytes" | "downlink");
    let setup = Setup {
        topics: &[TOPIC],
        topic_partitions: partitions,
        has_fast_lifecycle: false,
        compaction_delay: compacts.then_some(Duration::from_secs(20)),
        // A full object is compacted before its delay has passed.
        compacted_object_bytes: (kind == "throttled bytes").then_some(256 << 20),
        ..Setup::for_faults(ZONES, class)
    };
    let cluster = SimulatedCluster::new(setup, layout::in_order(&[1, 2, 3], Duration::ZERO), seed, mutant);
    cluster.broker_ids().for_each(|broker| cluster.add_broker(&mut sim, broker));
    let mut simulation = Simulation::with_hosts(sim, cluster.clone(), seed);
    cluster.store.clear_faults();
    simulation.advance_until(SimulatedCluster::has_recovered, "the cluster has formed");

    let loads = (0..partitions).map(|_| Load::default()).collect();
    let run = Rc::new(Run { cluster, kind, capacity: rand::random_range(300e3..800e3), loads });
    run.limit_capacity();
    run.loads.iter().for_each(|load| load.batch_bytes_max.set((BATCH_SECONDS * run.capacity) as usize));
    (1..=ZONES).for_each(|zone| simulation.sim.client(client_host(zone), run.clone().run_clients(zone)));
    run.check_burst(&mut simulation, seed);
    KINDS.iter().take(KINDS.len() - usize::from(class.is_none())).for_each(|name| {
        println!("overload {} {name}", u8::from(*name == kind));
    });
    simulation.print_report(started, seed)
}

impl Run {
    fn limit_capacity(&self) {
        let limit = match self.kind {
            "uplink" => StoreLimit::Uplink(self.capacity),
            "throttled bytes" => StoreLimit::PutBytes(self.capacity),
            // Larger objects carry the load, so this store must do no worse than the others.
            "throttled requests" => StoreLimit::PutRequests(rand::random_range(3.0..8.0)),
            "downlink" => StoreLimit::Downlink(self.capacity),
            // A disk also has the backup of another broker's journal.
            _ => {
                let brokers = self.cluster.brokers.borrow();
                let rate = 1.5 * self.capacity;
                return brokers.values().for_each(|of| of.machine.disk_bytes_per_second.store(rate as u64, Relaxed));
            }
        };
        self.cluster.store.capacity.set_limit(limit);
    }

    fn check_burst(&self, simulation: &mut Simulation, seed: u64) {
        let busy = &self.loads[..PRODUCERS];
        // The backup of a journal is in the next zone, and uploads the same segments if the writer is late.
        let loaded_zones = if self.cluster.setup.class.is_some() { 2 } else { 1 };
        let bystanders = &self.loads[loaded_zones * PRODUCERS..];
        let offer = |loads: &[Load], share: f64| {
            loads.iter().for_each(|load| load.bytes_per_second.set(share * self.capacity / PRODUCERS as f64));
        };
        let take_latency = |loads: &[Load]| {
            loads.iter().map(|load| load.latency_max.take().max(load.oldest_age())).max().unwrap_or_default()
        };
        // Compaction writes each byte again, and one broker may do that for all.
        let compacts = self.cluster.setup.compaction_delay.is_some();
        let usual = if compacts { 0.15 } else { rand::random_range(0.2..0.5) };
        offer(&self.loads, usual);
        simulation.advance_until(|_| self.loads.iter().all(|load| load.acked.get() > 0), "all producers work");
        simulation.advance(STEADY_TIME / 2, false);
        take_latency(&self.loads);
        simulation.advance(STEADY_TIME, false);
        let usual_latency = take_latency(&self.loads);

        let factor = rand::random_range(3.0..10.0);
        let burst_time = Duration::from_secs_f64(rand::random_range(30.0..50.0) / factor);
        let (began, work_before) = (simulation.now, self.useful_work());
        tracing::warn!(kind = self.kind, capacity = self.capacity, usual, factor, ?burst_time, "fault started");
        offer(busy, factor);
        simulation.advance(burst_time, false);
        offer(busy, usual);
        let needed = burst_time.mul_f64((factor - 1.0) / (1.0 - usual));
        while self.backlog() > 2.0 * self.capacity && simulation.now < began + 4 * needed && !simulation.has_failed() {
            simulation.advance(SECOND, false);
        }
        let time = simulation.now - began;
        let useful = (self.useful_work() - work_before) as f64 / self.capacity / time.as_secs_f64();
        let delay = take_latency(bystanders);
        let failed: u64 = self.loads.iter().map(|load| load.failed_attempts.get()).sum();
        println!(
            "seed {seed} {}{}: {factor:.1} times the capacity, {:.0} % useful, the backlog took {:.2} times the shortest time, \
             {failed} failed attempts, other zones waited {delay:.1?}",
            self.kind,
            if compacts { " with compaction" } else { "" },
            100.0 * useful,
            (time - burst_time).div_duration_f64(needed),
        );
        self.expect(useful >= USEFUL_MIN, format!("O1: {:.0} % of the capacity did useful work", 100.0 * useful));
        self.expect(delay <= BYSTANDER_DELAY_MAX, format!("O2: a producer in another zone waited {delay:?}"));

        // The journal and compaction may have a backlog of their own.
        let end = simulation.now + 6 * STEADY_TIME;
        while !simulation.has_failed() {
            take_latency(&self.loads);
            simulation.advance(STEADY_TIME / 2, false);
            let latency = take_latency(&self.loads);
            if latency <= usual_latency.mul_f64(1.5) + SECOND / 2 && self.backlog() <= 2.0 * self.capacity {
                break;
            }
            self.expect(simulation.now < end, format!("O3: the latency is {latency:?}, and was {usual_latency:?}"));
        }
    }

    /// The bytes of the busy zone that have passed the limit.
    fn delivered(&self) -> u64 {
        let of_load = |load: &Load| if self.kind == "downlink" { load.read.get() } else { load.acked.get() };
        let bytes: u64 = self.loads[..PRODUCERS].iter().map(of_load).sum();
        // The journal acknowledges records before the bucket has them.
        let has_journal = self.cluster.setup.class.is_some();
        if has_journal { bytes.min(self.cluster.store.capacity.written_bytes(BUSY)) } else { bytes }
    }

    fn useful_work(&self) -> u64 {
        let broker = if self.kind == "downlink" { READING } else { BUSY };
        self.delivered() + self.cluster.store.capacity.compacted_bytes(broker)
    }

    fn backlog(&self) -> f64 {
        self.loads[..PRODUCERS].iter().map(|load| load.offered.get()).sum::<u64>() as f64 - self.delivered() as f64
    }

    fn expect(&self, holds: bool, violation: String) {
        if !holds && !self.cluster.history.has_violations() {
            self.cluster.history.report_violation(violation);
        }
    }

    async fn run_clients(self: Rc<Self>, zone: i32) -> turmoil::Result {
        let cluster = &self.cluster;
        if zone == 1 {
            cluster.create_topics().await;
        }
        cluster.wait_for_topics().await;
        let name = || format!("bulk,zone=az{zone}");
        let of_zone = |zone: i32| (0..).zip(&self.loads).skip((zone as usize - 1) * PRODUCERS).take(PRODUCERS);
        let producers =
            of_zone(zone).map(|(partition, load)| load.produce(cluster, name(), partition, partition % 2 == 0));
        let consumers = of_zone(BUSY).filter(|_| zone == READING && self.kind == "downlink");
        let consumers = consumers.map(|(partition, load)| load.consume(cluster, name(), partition));
        tokio::join!(join_all(producers), join_all(consumers));
        Ok(())
    }
}
