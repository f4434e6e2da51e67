//! Simulates a whole cluster in one thread and in simulated time: five real brokers, their clients, and faults of
//! processes, disks, network and object store.
//!
//!     cargo run --features simulation --example simulation -- SEED [--seconds N] [--trace FILE] [--mutant KIND]
//!     cargo run --features simulation --example simulation -- SEED --growth [--trace FILE]
//!
//! The same seed produces the same trace, byte for byte. `tests/simulation/run.sh` runs many seeds. `--mutant` adds a
//! bug that the simulation must detect: with `store` the store loses acknowledged objects, with `producer` producers
//! retry without sequence numbers, with `gc` garbage collection ignores the references of one shard.
//!
//! Retention, object compaction and garbage collection run at intervals of seconds. Every deletion is compared with the
//! states of all replicas ([`garbage`]).
//!
//! With `--growth` there are no faults. The cluster grows from 3 to 12 brokers and shrinks back ([`growth`]).
//!
//! # Decisions
//! **The simulation replaces the environment, not the code.** Five complete brokers, listeners included, run on
//! turmoil's network. `runtime.rs` provides sockets, wall clock and blocking tasks; the disk of the Raft log loses
//! unsynced bytes; time is tokio's paused clock. Random numbers are replaced at the system call, see `entropy.rs`, so
//! that hash maps, uuids, tokio's `select!` and openraft's timeouts all depend on the seed. The alternatives (`--cfg
//! tokio_unstable`, a deterministic random source in openraft's type config and in every task) would need a second
//! build of all dependencies. A process runs only one seed, because the random numbers belong to the process. turmoil
//! is a dev-dependency even without the feature `simulation`, so that tokio has one set of features and only the two
//! crates of this project are built twice.

mod cluster;
mod connection;
mod entropy;
mod faults;
mod garbage;
mod growth;
mod history;
mod invariants;
mod leaders;
mod producer;
mod reader;
mod reassignments;
mod store;
mod trace;

use std::path::PathBuf;
use std::process::ExitCode;
use std::rc::Rc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant, SystemTime};

use futures::future::join_all;
use nix::sys::resource::{UsageWho, getrusage};
use turmoil::Sim;

use crate::cluster::{BROKERS, Mutant, Setup, SimulatedCluster, ZONES, client_host, zone_of};
use crate::faults::FaultInjector;
use crate::garbage::DeletionChecker;
use crate::invariants::InvariantChecker;
use crate::producer::SimulatedProducer;
use crate::reader::BrokerReader;
use crate::reassignments::MoveCounter;
use crate::store::SimulatedStoreFault;

/// Default duration of the phase with faults.
const FAULT_SECONDS: u64 = 45;
/// Time for which clients keep producing after the faults.
const FAULT_FREE_TIME: Duration = Duration::from_secs(5);
/// Maximum time until the cluster has recovered. It has to cover a producer's slowest retry and the replacement of a
/// broker.
const RECOVERY_MAX: Duration = Duration::from_secs(100);

static PANICKED: AtomicBool = AtomicBool::new(false);

struct SimulationArgs {
    seed: u64,
    seconds: u64,
    trace: PathBuf,
    mutant: Option<Mutant>,
    is_growth: bool,
}

fn parse_args() -> Option<SimulationArgs> {
    let trace = std::env::temp_dir().join("milepost-simulation.log");
    let mut parsed = SimulationArgs { seed: 1, seconds: FAULT_SECONDS, trace, mutant: None, is_growth: false };
    let mut args = std::env::args().skip(1);
    while let Some(arg) = args.next() {
        match arg.as_str() {
            "--seconds" => parsed.seconds = args.next()?.parse().ok()?,
            "--mutant" => parsed.mutant = Some(Mutant::from_name(&args.next()?)?),
            "--growth" => parsed.is_growth = true,
            "--trace" => parsed.trace = args.next()?.into(),
            seed => parsed.seed = seed.parse().ok()?,
        }
    }
    Some(parsed)
}

fn main() -> ExitCode {
    let Some(args) = parse_args() else {
        eprintln!("usage: simulation [SEED] [--seconds N] [--trace FILE] [--mutant store|producer|gc] [--growth]");
        return ExitCode::from(2);
    };
    entropy::seed(args.seed);
    trace::start(&args.trace).expect("the trace file is writable");
    let default_hook = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        PANICKED.store(true, Ordering::Relaxed);
        tracing::error!(%panic, "panicked");
        default_hook(panic);
    }));
    // Use relative paths, because brokers log them and the trace has to be reproducible.
    let dir = tempfile::tempdir().expect("the temporary directory is writable");
    std::env::set_current_dir(dir.path()).expect("the directory exists");
    let started = Instant::now();
    let exit_code = if args.is_growth {
        growth::run(args.seed, args.mutant)
    } else {
        let simulation = Simulation::new(args.seed, args.mutant);
        simulation.run(Duration::from_secs(args.seconds), started, args.seed)
    };
    trace::finish().expect("the trace file is writable");
    exit_code
}

fn new_sim(seed: u64, tick: Duration) -> Sim<'static> {
    turmoil::Builder::new()
        .epoch(SystemTime::UNIX_EPOCH + Duration::from_secs(1_800_000_000))
        .simulation_duration(Duration::from_secs(100_000))
        .tick_duration(tick)
        .min_message_latency(Duration::from_millis(1))
        .max_message_latency(Duration::from_millis(4))
        .tcp_capacity(65_536)
        // Connections that were cut by a fault keep their ports.
        .ephemeral_ports(1024..=65_535)
        .rng_seed(seed)
        .build()
}

fn cpu_seconds() -> f64 {
    let usage = getrusage(UsageWho::RUSAGE_SELF).expect("resource usage is available");
    [usage.user_time(), usage.system_time()].iter().map(|t| t.tv_sec() as f64 + t.tv_usec() as f64 / 1e6).sum()
}

struct Simulation {
    sim: Sim<'static>,
    cluster: Rc<SimulatedCluster>,
    faults: FaultInjector,
    invariants: InvariantChecker,
    deletions: DeletionChecker,
    moves: MoveCounter,
    now: Duration,
}

impl Simulation {
    fn new(seed: u64, mutant: Option<Mutant>) -> Simulation {
        let mut sim = new_sim(seed, Duration::from_millis(1));
        if mutant == Some(Mutant::Gc) {
            milepost::lifecycle::simulation::ignore_a_shard();
        }
        let cluster = SimulatedCluster::new(Setup::FAULTS, seed, mutant);
        for broker in 1..=BROKERS {
            cluster.add_broker(&mut sim, broker);
        }
        for zone in 1..=ZONES {
            let cluster = cluster.clone();
            sim.client(client_host(zone), async move {
                run_clients(cluster, zone).await;
                Ok(())
            });
        }
        Simulation {
            sim,
            faults: FaultInjector::new(cluster.clone(), seed),
            cluster,
            invariants: InvariantChecker::default(),
            deletions: DeletionChecker::default(),
            moves: MoveCounter::default(),
            now: Duration::ZERO,
        }
    }

    fn run(mut self, fault_time: Duration, started: Instant, seed: u64) -> ExitCode {
        self.advance(fault_time, true);
        self.faults.end_all(&mut self.sim);
        self.advance(FAULT_FREE_TIME, false);
        // An empty history would pass every check.
        self.advance_until(|cluster| cluster.history.acked_count() > 0, "a record is acknowledged");
        self.cluster.is_producing.set(false);
        self.advance_until(|cluster| cluster.producing_zones.get() == 0, "all records are acknowledged");
        self.advance_until(SimulatedCluster::has_recovered, "all brokers run and no shard is moving");
        self.faults.restart_all(&mut self.sim);
        self.cluster.is_scanning.set(true);
        self.advance_until(|cluster| cluster.scanning_zones.get() == 0, "all records are read from every broker");
        self.print_report(started, seed)
    }

    fn has_failed(&self) -> bool {
        PANICKED.load(Ordering::Relaxed) || self.cluster.history.has_violations()
    }

    fn step(&mut self, new_faults: bool) {
        if let Err(error) = self.sim.step() {
            self.cluster.history.report_violation(format!("the simulation stopped: {error}"));
        }
        self.now = self.sim.elapsed();
        trace::set_now(self.now);
        self.deletions.check_deletions(&self.cluster);
        self.faults.step(&mut self.sim, self.now, new_faults);
        let now_ms = self.now.as_millis();
        if now_ms.is_multiple_of(10) {
            self.invariants.check_leaders(&self.cluster);
            self.moves.observe(&self.cluster);
        }
        if now_ms.is_multiple_of(250) {
            self.invariants.check_states(&self.cluster);
            self.deletions.check_references(&self.cluster);
        }
    }

    fn advance(&mut self, time: Duration, new_faults: bool) {
        let end = self.now + time;
        while self.now < end && !self.has_failed() {
            self.step(new_faults);
        }
    }

    /// Continues until the condition is met. `description` is used in the error after [`RECOVERY_MAX`].
    fn advance_until(&mut self, condition: impl Fn(&SimulatedCluster) -> bool, description: &str) {
        let end = self.now + RECOVERY_MAX;
        while !condition(&self.cluster) && !self.has_failed() {
            if self.now >= end {
                let state = self.cluster.describe();
                let violation = format!("not reached in time after the faults: {description}: {state:?}");
                self.cluster.history.report_violation(violation);
            }
            self.step(false);
        }
    }

    /// Prints the lines that `tests/simulation/run.sh` parses.
    fn print_report(&self, started: Instant, seed: u64) -> ExitCode {
        let simulated = self.now.as_secs_f64();
        let elapsed = started.elapsed().as_secs_f64();
        let cpu = cpu_seconds();
        let history = &self.cluster.history;
        let outcome = if self.has_failed() { "FAILED" } else { "ok" };
        println!(
            "seed {seed} {outcome}: {simulated:.1} s simulated in {elapsed:.1} s ({cpu:.1} s of CPU), {} records \
             acknowledged, {} read, {} terms",
            history.acked_count(),
            history.read_count.get(),
            self.invariants.term_count(),
        );
        for name in faults::fault_names() {
            println!("fault {} {name}", self.faults.counts().get(name).unwrap_or(&0));
        }
        for (event, count) in self.moves.counts().into_iter().chain(trace::counts()).chain(self.deletions.counts()) {
            println!("event {count} {event}");
        }
        let store_counts = self.cluster.store.counts();
        for fault in SimulatedStoreFault::ALL {
            println!("fault {} {}", store_counts.get(&fault).unwrap_or(&0), fault.name());
        }
        if self.has_failed() { ExitCode::FAILURE } else { ExitCode::SUCCESS }
    }
}

/// The clients of a zone: two producers, a reader for each broker of the zone, and a client that requests end offsets.
/// The first zone also moves shards. After production has ended, the readers scan all partitions.
async fn run_clients(cluster: Rc<SimulatedCluster>, zone: i32) {
    if zone == 1 {
        tokio::task::spawn_local({
            let cluster = cluster.clone();
            async move {
                tokio::join!(cluster.create_topics(), async {
                    cluster.wait_for_topics().await;
                    reassignments::reassign_randomly(&cluster).await;
                });
            }
        });
    }
    let producers = (1..=2).map(|nth| SimulatedProducer::run(cluster.clone(), format!("p{zone}{nth}")));
    let producing = async {
        join_all(producers).await;
        cluster.producing_zones.set(cluster.producing_zones.get() - 1);
    };
    let brokers = || (1..=BROKERS).filter(|broker| zone_of(*broker) == zone);
    let tailing = join_all(brokers().map(|broker| BrokerReader::tail(cluster.clone(), broker)));
    let reading = BrokerReader::read_repeatedly(cluster.clone(), brokers().collect());
    tokio::join!(producing, tailing, reading, reader::check_end_offsets(cluster.clone()));
    while !cluster.is_scanning.get() {
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    join_all(brokers().map(|broker| BrokerReader::scan(cluster.clone(), broker, RECOVERY_MAX))).await;
    cluster.scanning_zones.set(cluster.scanning_zones.get() - 1);
    // The simulation stops when its clients return.
    std::future::pending().await
}
