//! A cluster under load loses data directories and is restored from its bucket, up to three times. Its clients keep
//! running. Two of three seeds also have the faults of the other runs.
//!
//! | rule | statement |
//! |---|---|
//! | R1 | a record outside of transactions that was acknowledged is in the final log, and so is an idempotent one that was read |
//! | R2 | no offset has two records, timestamps or leader epochs, and leader epochs never decrease |
//! | R3 | no record is in the final log twice |
//! | R4 | a record moves only to a higher offset, out of a reported gap, and not after it was archived |
//! | R5 | the records of an idempotent producer keep their order, as do others that were sent to one broker |
//! | R6 | a transaction has all of its records, at their offsets, and its group offset; or nothing, unless it was confirmed |
//! | R7 | in a strict topic, acknowledged records keep their offsets, and acknowledged group offsets stay |
//! | R8 | a consumer that keeps its position receives the whole final log |
//! | R9 | a created topic keeps its id, and a deleted one does not return |
//! | R10 | a restore fails only because of a fault of the store, and at most one publishes an incarnation |
//! | R11 | every restore point from the horizon on is complete, and the points cover `restore_window` |
//! | R12 | an idempotent batch is refused only if its producer begins with a later one, both were sent before a restore, and nothing was acknowledged until then. It never appears |
//! | R13 | offsets that are reported as `lost` were in a segment that the bucket did not have, and have no records |
//! | R14 | a report has no loss but that of journals, and no strict partition is `uncertain` |
//! | R15 | before the first restore, all brokers start from disk snapshots, and none accepts clients. Not with a storage class |
//! | R16 | no record follows one that was sent after its acknowledgement, although the clocks of brokers differ by 20 ms |
//!
//! With a storage class, R1 excepts the offsets that a report has as `lost` or `uncertain`. An uncertain partition
//! forgets its producers, so R3 to R5 except the idempotent batches that were in flight to it during a restore.
//!
//! A18, A19 and the rules for replicas, deletions, log cleaning and progress hold as in the other runs. Listings are never
//! incomplete: a restore relies on the contract of `ObjectStore` to find the tail.

mod clients;
mod command;
mod consumer;
mod disasters;
mod history;
mod losses;
mod plan;
mod points;
mod snapshots;
mod transactions;

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::process::ExitCode;
use std::rc::Rc;
use std::time::{Duration, Instant};

pub use plan::{Buckets, Plan};

use self::disasters::Disasters;
use self::history::RestoreHistory;
use self::plan::Loss;
use crate::classes::Class;
use crate::cluster::{Mutant, Setup, SimulatedCluster, ZONES, client_host};
use crate::store::SimulatedStoreFault;
use crate::{Simulation, layout, new_sim};

pub const STRICT_TOPIC: &str = "strict";
const PLAIN_TOPIC: &str = "plain";
/// Longer than in the other runs with faults, to save CPU time.
const TICK: Duration = Duration::from_millis(10);

/// `run.sh` fails if one of these occurs in none of many seeds.
const EVENTS: [&str; 21] = [
    "starts from old disks",
    "stalls of the archive before a loss",
    "losses of all disks",
    "losses of the majority of the root shard",
    "losses of a data shard",
    "losses during a restore",
    "losses right after a restore",
    "restores",
    "restores of a running cluster",
    "restores of a cluster that misses the fence",
    "restores without an operator",
    "restores with zonal buckets",
    "interrupted restores",
    "concurrent restores",
    "shards taken from brokers",
    "records in tails",
    "records seen at two offsets",
    "transactions committed by a restore",
    "transactions aborted by a restore",
    "transactions committed by clients",
    "restore points verified",
];

const JOURNAL_EVENTS: [&str; 2] = ["missing records at lost offsets", "missing records at uncertain offsets"];

fn events(class: Option<Class>) -> impl Iterator<Item = &'static str> {
    let common = EVENTS.into_iter().filter(move |event| {
        class.is_none() || !["restores without an operator", "starts from old disks"].contains(event)
    });
    common.chain(JOURNAL_EVENTS.into_iter().filter(move |_| class.is_some()))
}

/// State that the clients, the commands and the driver share.
struct Run {
    cluster: Rc<SimulatedCluster>,
    plan: Plan,
    history: RefCell<RestoreHistory>,
    counts: RefCell<BTreeMap<&'static str, u64>>,
}

impl Run {
    fn count(&self, event: &'static str, count: u64) {
        *self.counts.borrow_mut().get_mut(event).expect("the event is in EVENTS") += count;
    }

    fn report(&self, violation: String) {
        self.cluster.history.report_violation(violation);
    }

    fn check<T>(&self, result: Result<T, String>) -> Option<T> {
        result.map_err(|violation| self.report(violation)).ok()
    }

    async fn pause(&self) {
        tokio::time::sleep(random_time(self.plan.pause_ms_max)).await;
    }
}

fn random_time(ms_max: u64) -> Duration {
    Duration::from_millis(rand::random_range(0..ms_max))
}

pub fn run(seed: u64, mutant: Option<Mutant>, class: Option<Class>, started: Instant) -> ExitCode {
    let (mut simulation, run) = start(seed, mutant, class);
    Disasters::new(&mut simulation, &run).run();
    simulation.faults.end_all(&mut simulation.sim);
    let acked = run.cluster.history.acked_count();
    // In addition to the usual time, a restored cluster waits a minute for a broker that is gone for good.
    let end = simulation.now + Duration::from_secs(if run.cluster.removed.get().is_some() { 60 } else { 0 });
    while run.cluster.history.acked_count() == acked && simulation.now < end && !simulation.has_failed() {
        simulation.step(false);
    }
    simulation.advance_until(|cluster| cluster.history.acked_count() > acked, "a record is acknowledged");
    simulation.advance(Duration::from_secs(2), false);
    run.cluster.is_producing.set(false);
    simulation.advance_until(|cluster| cluster.producing_zones.get() == 0, "all records are acknowledged");
    simulation.wait_for_progress();
    simulation.faults.restart_all(&mut simulation.sim);
    run.cluster.is_scanning.set(true);
    simulation.advance_until(|cluster| cluster.scanning_zones.get() == 0, "all records are read");
    let restores = u64::from(run.cluster.store.incarnation() - 1);
    run.count("restores", restores);
    run.count("restores with zonal buckets", if run.plan.buckets == Buckets::Regional { 0 } else { restores });
    for event in events(class) {
        println!("restore {} {event}", run.counts.borrow()[event]);
    }
    println!("rare {} first batches refused after a restore", run.cluster.history.refused.borrow().len());
    tracing::info!(limits = ?milepost_base::simulated::chosen_limits(), "limits chosen");
    simulation.print_report(started, seed)
}

fn start(seed: u64, mutant: Option<Mutant>, class: Option<Class>) -> (Simulation, Rc<Run>) {
    let mut sim = new_sim(seed, TICK);
    milepost_base::simulated::shrink_limits(seed);
    let plan = Plan::new(seed, mutant, class);
    // With three brokers, no data shard is lost without the root shard.
    let is_large = plan.first_loss == Loss::Shard || rand::random_bool(0.15);
    let places = if is_large { layout::random() } else { layout::in_order(&[1, 2, 3], Duration::ZERO) };
    tracing::info!(?plan, ?places, "layout chosen");
    let topics = &[PLAIN_TOPIC, STRICT_TOPIC];
    let setup = Setup { topics, restore: Some(plan), ..Setup::for_faults(places.len() as i32, class) };
    let cluster = SimulatedCluster::new(setup, places, seed, mutant);
    let counts = RefCell::new(events(class).map(|event| (event, 0)).collect());
    let run = Rc::new(Run { cluster: cluster.clone(), plan, history: RefCell::default(), counts });
    for broker in cluster.broker_ids() {
        cluster.add_broker(&mut sim, broker);
    }
    for zone in 1..=ZONES {
        sim.client(client_host(zone), clients::run_zone(run.clone(), zone));
    }
    points::add_host(&mut sim, &run);
    let simulation = Simulation::with_hosts(sim, cluster.clone(), seed);
    cluster.store.set_fault_rate(SimulatedStoreFault::IncompleteList, 0.0);
    if !plan.has_faults {
        cluster.store.clear_faults();
    }
    (simulation, run)
}
