//! Simulates a whole cluster in one thread and in simulated time: four to six real brokers, their clients, and faults of
//! processes, zones, disks, network and object store. Some seeds also have a long [`outage`] of the store.
//!
//!     cargo run --features simulation --example simulation -- SEED [--seconds N] [--trace FILE] [--mutant KIND]
//!     cargo run --features simulation --example simulation -- SEED --growth [--trace FILE]
//!     cargo run --features simulation --example simulation -- SEED --restore|--lasting|--stops|--overload [--trace FILE] [--mutant KIND]
//!
//! The same seed produces the same trace, byte for byte. `tests/simulation/run.sh` runs many seeds. `--mutant` adds a
//! bug that the simulation must detect ([`Mutant`]), and leaves out the faults that are not needed for that.
//!
//! The seed also chooses the zones and the start order ([`layout`]), and tiny values for internal limits
//! ([`milepost_base::simulated`]). The first and the last line of the trace have them.
//!
//! Retention, object compaction, log cleaning ([`compacted`]) and garbage collection run at intervals of seconds. Every
//! deletion is compared with the states of all replicas ([`garbage`]). After the faults, all of this work has to end
//! ([`progress`]). Then all brokers restart, and all records are read from each of them.
//!
//! `--class journal` or `--class auto` sets the default storage class, also with `--restore`. Topics then change their
//! class under load ([`classes`]), power fails everywhere, a zone loses its disks, and every reference to a segment is
//! compared with the disks and the bucket ([`journals`]).
//!
//! With `--growth` there are no faults. The cluster grows from 3 to 12 brokers and shrinks back ([`growth`]).
//!
//! With `--restore` the cluster loses its disks and is restored from its bucket ([`restore`]).
//!
//! With `--lasting` a minority of the brokers has faults that never end, and all work must continue ([`lasting`]).
//!
//! With `--stops` a broker is drained during such faults, and killed if the drain allows that ([`lasting`]).
//!
//! With `--overload` links, store or disks have a limited capacity, and a burst exceeds it ([`overload`]).
//!
//! # Decisions
//! **The simulation replaces the environment, not the code.** Complete brokers, listeners included, run on
//! turmoil's network. `runtime.rs` provides sockets, wall clock and blocking tasks; the disk of the Raft log loses
//! unsynced bytes; time is tokio's paused clock. Random numbers are replaced at the system call, see `entropy.rs`, so
//! that hash maps, uuids, tokio's `select!` and openraft's timeouts all depend on the seed. The alternatives (`--cfg
//! tokio_unstable`, a deterministic random source in openraft's type config and in every task) would need a second
//! build of all dependencies. A process runs only one seed, because the random numbers belong to the process. turmoil
//! is a dev-dependency even without the feature `simulation`, so that tokio has one set of features and only the two
//! crates of this project are built twice.

mod classes;
mod cluster;
mod compacted;
mod connection;
mod entropy;
mod faults;
mod garbage;
mod growth;
mod history;
mod invariants;
mod journals;
mod lasting;
mod layout;
mod leaders;
mod operator;
mod outage;
mod overload;
mod producer;
mod progress;
mod reader;
mod reassignments;
mod restore;
mod session;
mod store;
mod trace;
mod unsequenced;

use std::path::PathBuf;
use std::process::ExitCode;
use std::rc::Rc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant, SystemTime};

use futures::future::join_all;
use nix::sys::resource::{UsageWho, getrusage};
use turmoil::Sim;

use crate::classes::Class;
use crate::cluster::{Mutant, Setup, SimulatedCluster, ZONES, client_host};
use crate::compacted::KeyedProducer;
use crate::faults::FaultInjector;
use crate::garbage::DeletionChecker;
use crate::invariants::InvariantChecker;
use crate::producer::SimulatedProducer;
use crate::reader::BrokerReader;
use crate::reassignments::MoveCounter;
use crate::session::Protocol;
use crate::store::SimulatedStoreFault;
use crate::unsequenced::UnsequencedProducer;

/// Default duration of the phase with faults.
const FAULT_SECONDS: u64 = 45;
/// Time for which clients keep producing after the faults.
const FAULT_FREE_TIME: Duration = Duration::from_secs(5);
/// Time for which they then produce for slow readers.
const SLOW_READER_TIME: Duration = Duration::from_secs(5);
/// Maximum time until the cluster has recovered. It has to cover a producer's slowest retry and the replacement of a
/// broker.
const RECOVERY_MAX: Duration = Duration::from_secs(100);
const JOURNAL_FAULT_WAIT_MAX: Duration = Duration::from_secs(20);
const PROGRESS_INTERVAL: Duration = Duration::from_millis(250);

static PANICKED: AtomicBool = AtomicBool::new(false);

struct SimulationArgs {
    seed: u64,
    seconds: u64,
    trace: PathBuf,
    mutant: Option<Mutant>,
    class: Option<Class>,
    is_growth: bool,
    is_restore: bool,
    is_lasting: bool,
    is_stops: bool,
    is_overload: bool,
}

fn parse_args() -> Option<SimulationArgs> {
    let trace = std::env::temp_dir().join("milepost-simulation.log");
    let mut parsed = SimulationArgs {
        seed: 1,
        seconds: FAULT_SECONDS,
        trace,
        mutant: None,
        class: None,
        is_growth: false,
        is_restore: false,
        is_lasting: false,
        is_stops: false,
        is_overload: false,
    };
    let mut args = std::env::args().skip(1);
    while let Some(arg) = args.next() {
        match arg.as_str() {
            "--seconds" => parsed.seconds = args.next()?.parse().ok()?,
            "--mutant" => parsed.mutant = Some(Mutant::enable(&args.next()?)?),
            "--class" => parsed.class = Some(Class::from_name(&args.next()?)?),
            "--growth" => parsed.is_growth = true,
            "--restore" => parsed.is_restore = true,
            "--lasting" => parsed.is_lasting = true,
            "--stops" => parsed.is_stops = true,
            "--overload" => parsed.is_overload = true,
            "--trace" => parsed.trace = args.next()?.into(),
            seed => parsed.seed = seed.parse().ok()?,
        }
    }
    (!parsed.is_growth || parsed.class.is_none()).then_some(parsed)
}

fn main() -> ExitCode {
    let Some(args) = parse_args() else {
        eprintln!(
            "usage: simulation [SEED] [--seconds N] [--trace FILE] [--mutant KIND] [--growth | --restore | --lasting | --stops | --overload]"
        );
        eprintln!("       except with --growth: [--class journal|auto]");
        eprintln!(
            "KIND: store, producer, gc, cleaner, zones or unregistered; with --restore: fence, commit_wait, horizon, unclaimed or listing_order"
        );
        eprintln!(
            "      with --class: writer_sync, backup_sync or closing; with both: commit_segments; with --lasting: impaired"
        );
        eprintln!(
            "      for the fence: attempts or service_epoch; with --overload: window or saturation; with --stops: cut_links"
        );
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
    } else if args.is_lasting || args.is_stops {
        lasting::run(args.seed, args.mutant, args.class, args.is_stops, started)
    } else if args.is_overload {
        overload::run(args.seed, args.mutant, args.class, started)
    } else if args.is_restore {
        restore::run(args.seed, args.mutant, args.class, started)
    } else {
        let simulation = Simulation::new(args.seed, args.mutant, args.class);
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
    incarnation: u32,
    now: Duration,
}

impl Simulation {
    fn new(seed: u64, mutant: Option<Mutant>, class: Option<Class>) -> Simulation {
        let mut sim = new_sim(seed, Duration::from_millis(1));
        if mutant == Some(Mutant::Gc) {
            milepost_records::lifecycle::simulation::ignore_a_shard();
        }
        milepost_base::simulated::shrink_limits(seed);
        let places = if mutant == Some(Mutant::Zones) { layout::zone_by_zone() } else { layout::random() };
        tracing::info!(?places, "layout chosen");
        let cluster = SimulatedCluster::new(Setup::for_faults(places.len() as i32, class), places, seed, mutant);
        for broker in cluster.broker_ids() {
            cluster.add_broker(&mut sim, broker);
        }
        for zone in 1..=ZONES {
            let cluster = cluster.clone();
            sim.client(client_host(zone), async move {
                run_clients(cluster, zone).await;
                Ok(())
            });
        }
        Simulation::with_hosts(sim, cluster, seed)
    }

    fn with_hosts(sim: Sim<'static>, cluster: Rc<SimulatedCluster>, seed: u64) -> Simulation {
        Simulation {
            sim,
            faults: FaultInjector::new(cluster.clone(), seed),
            cluster,
            invariants: InvariantChecker::default(),
            deletions: DeletionChecker::default(),
            moves: MoveCounter::default(),
            incarnation: 1,
            now: Duration::ZERO,
        }
    }

    fn run(mut self, fault_time: Duration, started: Instant, seed: u64) -> ExitCode {
        let has_outage = outage::has_outage(seed) && self.cluster.mutant.is_none();
        if has_outage {
            self.advance_with_outage(fault_time);
        } else {
            self.advance(fault_time, true);
        }
        println!("fault {} {}", u8::from(has_outage), outage::NAME);
        self.faults.end_all(&mut self.sim);
        self.wait_for_journal_faults();
        self.advance(FAULT_FREE_TIME, false);
        self.cluster.has_slow_readers.set(true);
        self.advance(SLOW_READER_TIME, false);
        // An empty history would pass every check.
        self.advance_until(|cluster| cluster.history.acked_count() > 0, "a record is acknowledged");
        self.cluster.is_producing.set(false);
        self.advance_until(|cluster| cluster.producing_zones.get() == 0, "all records are acknowledged");
        self.advance_until(SimulatedCluster::has_recovered, "all brokers run and no shard is moving");
        // Lost objects stop compaction too, but this mutant is a test of the readers.
        if self.cluster.mutant != Some(Mutant::Store) {
            self.wait_for_progress();
        }
        self.faults.restart_all(&mut self.sim);
        self.cluster.is_scanning.set(true);
        self.advance_until(|cluster| cluster.scanning_zones.get() == 0, "all records are read from every broker");
        tracing::info!(limits = ?milepost_base::simulated::chosen_limits(), "limits chosen");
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
        self.follow_incarnation();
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

    /// Only the replicas of the newest incarnation are compared.
    fn follow_incarnation(&mut self) {
        let incarnation = self.cluster.store.incarnation();
        self.cluster.brokers.borrow_mut().retain(|_, broker| broker.incarnation() == incarnation);
        if std::mem::replace(&mut self.incarnation, incarnation) == incarnation {
            return;
        }
        tracing::warn!(incarnation, "incarnation published");
        self.invariants = InvariantChecker::default();
        self.deletions.forget_states();
        self.cluster.journals.borrow_mut().forget_disks(&self.cluster);
        // A simulated log would not move aside with its directory. Running brokers keep theirs open. Journals stay:
        // a broker that waits for the restore has opened its own, and uses it afterwards.
        for broker in self.cluster.broker_ids() {
            milepost_raft::simulation::erase_disks(&self.cluster.data_dir(broker).join("raft"));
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
        tracing::info!(description, "waiting");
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

    /// The other faults may have left no moment for these.
    fn wait_for_journal_faults(&mut self) {
        let end = self.now + JOURNAL_FAULT_WAIT_MAX;
        while self.faults.lacks_journal_fault() && self.now < end && !self.has_failed() {
            self.advance(PROGRESS_INTERVAL, false);
            self.faults.start_journal_faults(&mut self.sim, self.now);
        }
    }

    /// Continues until all background work is done. No broker restarts in this time, because that could end a stall.
    fn wait_for_progress(&mut self) {
        let end = self.now + RECOVERY_MAX;
        while !self.has_failed() {
            let work = progress::unfinished_work(&self.cluster, self.deletions.newest_states());
            if work.is_empty() && self.faults.has_ended() {
                return;
            }
            tracing::debug!(?work, "waiting for progress");
            if self.now >= end {
                self.cluster.history.report_violation(format!("no progress after the faults: {}", work.join("; ")));
            }
            self.advance(PROGRESS_INTERVAL, false);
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
        for name in faults::fault_names(self.cluster.setup) {
            println!("fault {} {name}", self.faults.counts().get(name).unwrap_or(&0));
        }
        let class = self.cluster.setup.class;
        if class.is_some() {
            println!("event {} records committed in chunks", self.cluster.journals.borrow().record_count());
            println!("event {} segments stored by their backup", self.cluster.store.segments_from_backups());
        }
        let events = self.moves.counts().into_iter().chain(trace::counts(class)).chain(self.deletions.counts());
        for (event, count) in events.chain(self.cluster.compacted.borrow().counts()) {
            println!("event {count} {event}");
        }
        let store_counts = self.cluster.store.counts();
        for fault in SimulatedStoreFault::ALL {
            println!("fault {} {}", store_counts.get(&fault).unwrap_or(&0), fault.name());
        }
        if self.has_failed() { ExitCode::FAILURE } else { ExitCode::SUCCESS }
    }
}

/// Creates the topics, changes their classes, drains and unregisters brokers, and moves shards.
async fn run_operator(cluster: Rc<SimulatedCluster>) {
    if cluster.setup.class.is_some() {
        let cluster = cluster.clone();
        tokio::task::spawn_local(async move { classes::change_topics(&cluster).await });
    }
    let reassigning = async {
        cluster.wait_for_topics().await;
        // In the other runs, the controller places all shards.
        if rand::random_bool(0.6) {
            reassignments::reassign_randomly(&cluster).await;
        }
    };
    tokio::join!(cluster.create_topics(), reassigning, operator::drain_and_unregister(&cluster));
}

/// The clients of a zone: two producers, a reader for each broker of the zone, a client that requests end offsets, and a
/// producer and a consumer of the compacted topic, and a producer without idempotence. The first zone also has the operator. After production has ended, the
/// readers scan all partitions.
async fn run_clients(cluster: Rc<SimulatedCluster>, zone: i32) {
    if zone == 1 {
        tokio::task::spawn_local(run_operator(cluster.clone()));
    }
    let protocol = [Protocol::Idempotent, Protocol::TransactionsV1, Protocol::TransactionsV2][zone as usize - 1];
    let producers = (1..=2).map(|nth| SimulatedProducer::run(cluster.clone(), format!("p{zone}{nth}")));
    let producing = async {
        let keyed = KeyedProducer::run(&cluster, protocol);
        let (.., unsequenced) = tokio::join!(join_all(producers), keyed, UnsequencedProducer::run(&cluster, zone));
        cluster.producing_zones.set(cluster.producing_zones.get() - 1);
        unsequenced
    };
    let brokers = || cluster.brokers_in(zone);
    let tailing = join_all(brokers().map(|broker| BrokerReader::tail(cluster.clone(), broker)));
    let reading = BrokerReader::read_repeatedly(cluster.clone(), brokers().collect());
    let end_offsets = reader::check_end_offsets(cluster.clone());
    let (unsequenced, ..) =
        tokio::join!(producing, tailing, reading, end_offsets, compacted::scan_repeatedly(&cluster));
    join_all(brokers().map(|broker| BrokerReader::scan(cluster.clone(), broker, RECOVERY_MAX / 2))).await;
    join_all(brokers().map(|broker| compacted::final_scan(&cluster, broker))).await;
    unsequenced.check(cluster.random_broker()).await;
    cluster.scanning_zones.set(cluster.scanning_zones.get() - 1);
    // The simulation stops when its clients return.
    std::future::pending().await
}
