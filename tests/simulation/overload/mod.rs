//! Three brokers have a limited capacity. The producers of one zone offer up to ten times that capacity for some seconds. With a
//! falling link, they offer that from the start, and the capacity falls.
//!
//! | rule | statement |
//! |---|---|
//! | O1 | while there is a backlog, at least 80 % of the capacity does useful work |
//! | O2 | the producers of the other zones, except that of a journal's backup, are not delayed for more than [`BYSTANDER_DELAY_MAX`] |
//! | O3 | afterwards, the latency returns to its earlier value |
//! | O4 | the backlogs of all zones last at most [`SLOWDOWN_MAX`] times as long as with `milepost.impaired.avoid=false` |
//!
//! Useful work is the first acknowledgement of a batch, or a compacted object. With a limited downlink, it is the bytes that consumers read.
//! With the journal, a batch counts when the bucket has it.
//!
//! For O4, a second process runs the same seed with the mutant `impaired`, which sets that config, and checks no other rule.

mod clients;

use std::process::{Command, ExitCode};
use std::rc::Rc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use futures::future::join_all;
use tokio::time::sleep;

use self::clients::{Load, TOPIC};
use crate::classes::Class;
use crate::cluster::{Mutant, Setup, SimulatedCluster, ZONES, client_host};
use crate::operator::{Resource, alter_config};
use crate::producer::BACKOFF;
use crate::store::StoreLimit;
use crate::{Simulation, layout, new_sim};

const KINDS: [&str; 7] =
    ["uplink", "throttled bytes", "throttled requests", "downlink", "queue", "falling link", "disk"];
/// Of each zone. Each writes its own partition.
const PRODUCERS: usize = 6;
/// So the requests in flight of a zone are 18 s of the capacity: longer than a PUT may take, and shorter than the clients wait.
const BATCH_SECONDS: f64 = 0.6;
const USEFUL_MIN: f64 = 0.8;
const SLOWDOWN_MAX: f64 = 1.25;
/// The start of the line in which the second process prints the seconds of its backlogs.
const CONTROL_PREFIX: &str = "without evictions ";
const BYSTANDER_DELAY_MAX: Duration = Duration::from_secs(10);
const STEADY_TIME: Duration = Duration::from_secs(10);
const TICK: Duration = Duration::from_millis(10);
const SECOND: Duration = Duration::from_secs(1);
/// The zone with the burst. Its broker has the same number.
const BUSY: i32 = 1;
/// The zone of the consumers of its partitions.
const READING: i32 = 2;

/// Drawn before the cluster starts, so that both processes have the same.
#[derive(Debug, Clone, Copy)]
struct Burst {
    /// The load of each zone, as a part of the capacity.
    usual: f64,
    /// The same for the busy zone during the burst.
    factor: f64,
    time: Duration,
    /// The part of the capacity of one second that a request has at most.
    batch_seconds: f64,
}

impl Burst {
    fn random(kind: &str, compacts: bool) -> Burst {
        // With few bytes in flight, a queue looks like a slow store. And two zones must overload one broker.
        let (usual, factor, batch_seconds) = match kind {
            "queue" => (0.5..0.7, 1.5..5.0, rand::random_range(0.07..0.15)),
            _ => (0.2..0.5, 3.0..10.0, BATCH_SECONDS),
        };
        // Compaction writes each byte again, and one broker may do that for all.
        let usual = if compacts { 0.15 } else { rand::random_range(usual) };
        let factor = rand::random_range(factor);
        Burst { usual, factor, time: Duration::from_secs_f64(rand::random_range(30.0..50.0) / factor), batch_seconds }
    }
}

struct Run {
    cluster: Rc<SimulatedCluster>,
    kind: &'static str,
    /// Bytes per second of each broker.
    capacity: f64,
    burst: Burst,
    /// By partition. The first ones are those of the busy zone.
    loads: Vec<Load>,
}

pub fn run(seed: u64, mutant: Option<Mutant>, class: Option<Class>, started: Instant) -> ExitCode {
    let mut sim = new_sim(seed, TICK);
    // Only the journal writes records to a disk.
    let kind = KINDS[seed as usize % (KINDS.len() - usize::from(class.is_none()))];
    let partitions = PRODUCERS as i32 * ZONES;
    // With throttled bytes or a queue, one compacted object would use the limit of half a minute, whatever the broker does. And a
    // consumer that is behind loads records again after their compaction, which the rules do not allow for.
    let compacts = rand::random_bool(0.3) && !matches!(kind, "throttled bytes" | "queue" | "downlink");
    let (capacity, burst) = (rand::random_range(300e3..800e3), Burst::random(kind, compacts));
    let limit = store_limit(kind, capacity);
    let setup = Setup {
        topics: &[TOPIC],
        topic_partitions: partitions,
        has_fast_lifecycle: false,
        compaction_delay: compacts.then_some(Duration::from_secs(20)),
        // A full object is compacted before its delay has passed.
        compacted_object_bytes: matches!(kind, "throttled bytes" | "queue").then_some(256 << 20),
        ..Setup::for_faults(ZONES, class)
    };
    let cluster = SimulatedCluster::new(setup, layout::in_order(&[1, 2, 3], Duration::ZERO), seed, mutant);
    cluster.broker_ids().for_each(|broker| cluster.add_broker(&mut sim, broker));
    let mut simulation = Simulation::with_hosts(sim, cluster.clone(), seed);
    cluster.store.clear_faults();
    simulation.advance_until(SimulatedCluster::has_recovered, "the cluster has formed");

    let loads = (0..partitions).map(|_| Load::default()).collect();
    let run = Rc::new(Run { cluster, kind, capacity, burst, loads });
    run.limit_capacity(limit);
    run.loads.iter().for_each(|load| load.batch_bytes_max.set((burst.batch_seconds * capacity) as usize));
    (1..=ZONES).for_each(|zone| simulation.sim.client(client_host(zone), run.clone().run_clients(zone)));
    run.check_burst(&mut simulation, seed);
    KINDS.iter().take(KINDS.len() - usize::from(class.is_none())).for_each(|name| {
        println!("overload {} {name}", u8::from(*name == kind));
    });
    simulation.print_report(started, seed)
}

/// `None` if the disks have the limit.
fn store_limit(kind: &str, capacity: f64) -> Option<StoreLimit> {
    Some(match kind {
        "uplink" => StoreLimit::Uplink(capacity),
        "falling link" => StoreLimit::Uplink(100.0 * capacity),
        "throttled bytes" => StoreLimit::PutBytes(capacity),
        // Larger objects carry the load, so this store must do no worse than the others.
        "throttled requests" => StoreLimit::PutRequests(rand::random_range(3.0..8.0)),
        "downlink" => StoreLimit::Downlink(capacity),
        "queue" => StoreLimit::Queue(capacity, Duration::from_secs(rand::random_range(2..=6))),
        _ => return None,
    })
}

/// The time of the backlogs of this seed with `milepost.impaired.avoid=false`.
fn time_without_evictions() -> Duration {
    let trace = std::env::var("MILEPOST_CONTROL_TRACE").unwrap_or_else(|_| "/dev/null".to_owned());
    let mut command = Command::new(std::env::current_exe().expect("the program has a path"));
    command.args(std::env::args().skip(1)).args(["--mutant", "impaired", "--trace", &trace]);
    let output = command.output().expect("the program starts");
    let text = String::from_utf8_lossy(&output.stdout);
    let seconds = text.lines().find_map(|line| line.strip_prefix(CONTROL_PREFIX)?.parse().ok());
    Duration::from_secs_f64(seconds.unwrap_or_else(|| panic!("the second process has failed: {output:?}")))
}

impl Run {
    fn limit_capacity(&self, limit: Option<StoreLimit>) {
        if let Some(limit) = limit {
            return self.cluster.store.capacity.set_limit(limit);
        }
        // A disk also has the backup of another broker's journal.
        let rate = (1.5 * self.capacity) as u64;
        self.cluster.brokers.borrow().values().for_each(|of| of.machine.disk_bytes_per_second.store(rate, Relaxed));
    }

    fn offer(&self, loads: &[Load], share: f64) {
        loads.iter().for_each(|load| load.bytes_per_second.set(share * self.capacity / PRODUCERS as f64));
    }

    /// Returns the time until all backlogs have ended, and the useful part of the capacity during that of the busy zone.
    fn run_burst(&self, simulation: &mut Simulation) -> (Duration, f64) {
        let (busy, Burst { usual, factor, time, .. }) = (&self.loads[..PRODUCERS], self.burst);
        self.offer(busy, factor);
        if self.kind == "falling link" {
            self.limit_capacity(Some(StoreLimit::Uplink(self.capacity)));
        }
        let (began, work_before) = (simulation.now, self.useful_work());
        tracing::warn!(kind = self.kind, capacity = self.capacity, burst = ?self.burst, "fault started");
        simulation.advance(time, false);
        self.offer(busy, usual);
        let end = began + time.mul_f64(4.0 * (factor - 1.0) / (1.0 - usual)) + 2 * STEADY_TIME;
        let mut advance_while = |backlog: &dyn Fn() -> f64| {
            while backlog() > 2.0 * self.capacity && simulation.now < end && !simulation.has_failed() {
                simulation.advance(SECOND, false);
            }
            simulation.now - began
        };
        let busy_time = advance_while(&|| self.backlog());
        let useful = (self.useful_work() - work_before) as f64 / self.capacity / busy_time.as_secs_f64();
        let unacked = |zone: &[Load]| zone.iter().map(|load| load.offered.get() - load.acked.get()).sum::<u64>() as f64;
        (advance_while(&|| self.loads.chunks(PRODUCERS).map(unacked).fold(0.0, f64::max)), useful)
    }

    fn check_burst(&self, simulation: &mut Simulation, seed: u64) {
        // The backup of a journal is in the next zone, and uploads the same segments if the writer is late.
        let loaded_zones = if self.cluster.setup.class.is_some() { 2 } else { 1 };
        let bystanders = &self.loads[loaded_zones * PRODUCERS..];
        let take_latency = |loads: &[Load]| {
            loads.iter().map(|load| load.latency_max.take().max(load.oldest_age())).max().unwrap_or_default()
        };
        self.offer(&self.loads, self.burst.usual);
        if self.kind == "falling link" {
            self.offer(&self.loads[..PRODUCERS], self.burst.factor);
        }
        simulation.advance_until(|_| self.loads.iter().all(|load| load.acked.get() > 0), "all producers work");
        simulation.advance(STEADY_TIME / 2, false);
        take_latency(&self.loads);
        simulation.advance(STEADY_TIME, false);
        let usual_latency = take_latency(&self.loads);

        let (time, useful) = self.run_burst(simulation);
        if self.cluster.mutant == Some(Mutant::Impaired) {
            return println!("{CONTROL_PREFIX}{}", time.as_secs_f64());
        }
        let control = if self.cluster.mutant.is_none() { time_without_evictions() } else { time };
        let delay = take_latency(bystanders);
        let failed: u64 = self.loads.iter().map(|load| load.failed_attempts.get()).sum();
        println!(
            "seed {seed} {}{}: {:.1} times the capacity, {:.0} % useful, the backlog took {time:.0?}, and {control:.0?} without \
             evictions, {failed} failed attempts, other zones waited {delay:.1?}",
            self.kind,
            if self.cluster.setup.compaction_delay.is_some() { " with compaction" } else { "" },
            self.burst.factor,
            100.0 * useful,
        );
        self.expect(useful >= USEFUL_MIN, format!("O1: {:.0} % of the capacity did useful work", 100.0 * useful));
        self.expect(delay <= BYSTANDER_DELAY_MAX, format!("O2: a producer in another zone waited {delay:?}"));
        self.expect(time <= control.mul_f64(SLOWDOWN_MAX), format!("O4: {time:?}, and {control:?} without evictions"));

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
            let avoids = (cluster.mutant != Some(Mutant::Impaired)).to_string();
            while alter_config(1, Resource::AllBrokers, "milepost.impaired.avoid", Some(&avoids)).await != Some(0) {
                sleep(BACKOFF).await;
            }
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
