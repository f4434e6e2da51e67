//! Brokers of one zone get faults that never end. From [`RECOVERY_TIME`] on, the others must do all the work.
//!
//! | rule | statement |
//! |---|---|
//! | L1 | in each zone, records are acknowledged and transactions committed within [`OPERATION_TIME`] |
//! | L2 | a topic is created within that time. Like a commit, this waits for the log archive |
//! | L3 | the consumer of each zone reads all acknowledged records |
//! | L4 | garbage collection completes cycles. Unless a broker is cut off, it deletes objects from the time of the faults |
//!
//! The objects of a broker that is cut off stay unsettled for ten minutes, and compaction waits for that. The rules for
//! replicas, deletions and journals hold as in the other runs.

mod faults;
mod stops;

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::process::ExitCode;
use std::rc::Rc;
use std::time::{Duration, Instant};

use milepost_base::runtime::now_ms;
use milepost_wire::batch::build::NewRecord;
use tokio::time::sleep;

use self::faults::{KINDS, LastingFault};
use crate::classes::Class;
use crate::cluster::{Mutant, Setup, SimulatedCluster, ZONES, client_host};
use crate::leaders::PartitionLeaders;
use crate::operator::{Resource, alter_config};
use crate::producer::{BACKOFF, ProducerStats, SimulatedProducer};
use crate::reader::ZoneReader;
use crate::session::{NeedsInit, Protocol, Session};
use crate::{Simulation, layout, new_sim, progress, trace};

const RECOVERY_TIME: Duration = Duration::from_secs(30);
const OPERATION_TIME: Duration = Duration::from_secs(5);
/// Clients begin operations for this time after the recovery.
const CHECKED_TIME: Duration = Duration::from_secs(5);
const CLIENT_PAUSE: Duration = Duration::from_secs(2);
/// Longer than in the runs with passing faults, to save CPU time.
const TICK: Duration = Duration::from_millis(10);
const TRANSACTIONAL_TOPIC: &str = "transactional";

struct Run {
    cluster: Rc<SimulatedCluster>,
    producers: RefCell<ProducerStats>,
    commits: Cell<u64>,
    has_recovered: Cell<bool>,
    /// The names of the pending client operations.
    unfinished: RefCell<BTreeSet<String>>,
}

pub fn run(seed: u64, mutant: Option<Mutant>, class: Option<Class>, is_stops: bool, started: Instant) -> ExitCode {
    let mut sim = new_sim(seed, TICK);
    milepost_base::simulated::shrink_limits(seed);
    let is_large = rand::random_bool(if is_stops && mutant.is_none() { 0.6 } else { 0.2 });
    let places = if is_large { layout::random() } else { layout::in_order(&[1, 2, 3], Duration::ZERO) };
    let setup = Setup { topics: &["first", "second"], ..Setup::for_faults(places.len() as i32, class) };
    let cluster = SimulatedCluster::new(setup, places, seed, mutant);
    cluster.broker_ids().for_each(|broker| cluster.add_broker(&mut sim, broker));
    let mut simulation = Simulation::with_hosts(sim, cluster.clone(), seed);
    cluster.store.clear_faults();
    simulation.advance_until(survives_any_zone, "the cluster has formed");

    let (producers, commits, has_recovered, unfinished) = Default::default();
    let run = Rc::new(Run { cluster: cluster.clone(), producers, commits, has_recovered, unfinished });
    (1..=ZONES).for_each(|zone| simulation.sim.client(client_host(zone), run.clone().run_clients(zone)));
    simulation
        .advance_until(|cluster| run.commits.get() > 0 && survives_any_zone(cluster), "a transaction is committed");
    simulation.advance(CLIENT_PAUSE.mul_f64(rand::random()), false);

    if is_stops {
        run.stop_what_is_allowed(&mut simulation);
        return simulation.print_report(started, seed);
    }
    let faults = choose_faults(&cluster);
    tracing::warn!(?faults, "fault started");
    run.check_progress(&mut simulation, &faults);
    if simulation.has_failed() {
        eprintln!("{} brokers, faults: {faults:?}", setup.brokers);
    }
    for kind in KINDS {
        println!("lasting {} {kind}", faults.iter().filter(|(_, fault)| fault.kind() == kind).count());
    }
    tracing::info!(limits = ?milepost_base::simulated::chosen_limits(), "limits chosen");
    simulation.print_report(started, seed)
}

fn survives_any_zone(cluster: &SimulatedCluster) -> bool {
    cluster.has_recovered() && cluster.newest_metadata().is_some_and(|of| progress::shards_in_few_zones(&of).is_empty())
}

/// The controller or any broker, and some others of its zone.
fn choose_faults(cluster: &SimulatedCluster) -> Vec<(i32, LastingFault)> {
    let controller = cluster.newest_metadata().and_then(|metadata| metadata.controller());
    let first = controller.filter(|_| rand::random_bool(0.25)).map_or_else(|| cluster.random_broker(), |id| id.0);
    let is_victim = |id: &i32| *id == first || cluster.zone_of(*id) == cluster.zone_of(first) && rand::random();
    let (victims, healthy): (Vec<i32>, Vec<i32>) = cluster.broker_ids().partition(is_victim);
    let minority = victims.into_iter().take((cluster.setup.brokers as usize - 1) / 2);
    minority.map(|victim| (victim, LastingFault::random(&healthy))).collect()
}

fn gc_cycles() -> u64 {
    trace::counts(None).into_iter().find(|(event, _)| *event == trace::GC_CYCLES).map_or(0, |(_, count)| count)
}

fn advance(simulation: &mut Simulation, faults: &[(i32, LastingFault)], time: Duration, is_done: &dyn Fn() -> bool) {
    let end = simulation.now + time;
    while simulation.now < end && !simulation.has_failed() && !is_done() {
        simulation.step(false);
        faults.iter().for_each(|(victim, fault)| fault.deliver(&simulation.sim, *victim));
    }
}

impl Run {
    fn check_progress(&self, simulation: &mut Simulation, faults: &[(i32, LastingFault)]) {
        let cluster = &self.cluster;
        faults.iter().for_each(|(victim, fault)| fault.begin(&simulation.sim, cluster, *victim));
        let earlier_objects = cluster.store.record_objects();
        advance(simulation, faults, RECOVERY_TIME, &|| false);
        let objects = &cluster.store.record_objects() - &earlier_objects;
        let cycles = gc_cycles();
        self.check_clients(simulation, faults);

        let is_cut_off = faults.iter().any(|(_, fault)| !matches!(fault.kind(), "store" | "clock"));
        let collects = || gc_cycles() > cycles && (is_cut_off || !objects.is_subset(&cluster.store.record_objects()));
        advance(simulation, faults, RECOVERY_TIME, &collects);
        self.expect(collects(), format!("L4: no garbage was collected in {} cycles", gc_cycles() - cycles));
    }

    /// L1 to L3.
    fn check_clients(&self, simulation: &mut Simulation, faults: &[(i32, LastingFault)]) {
        self.has_recovered.set(true);
        self.producers.take();
        advance(simulation, faults, CHECKED_TIME, &|| false);
        self.cluster.is_producing.set(false);
        let has_ended = || self.cluster.scanning_zones.get() == 0;
        advance(simulation, faults, 2 * OPERATION_TIME, &has_ended);
        self.expect(has_ended(), format!("{:?} did not end", self.unfinished.borrow()));
        let delivery = self.producers.borrow().delivery_time_max;
        self.expect(!delivery.is_zero() && delivery <= OPERATION_TIME, format!("L1: a delivery took {delivery:?}"));
    }

    fn expect(&self, holds: bool, violation: String) {
        if !holds && !self.cluster.history.has_violations() {
            self.cluster.history.report_violation(violation);
        }
    }

    async fn run_clients(self: Rc<Self>, zone: i32) -> turmoil::Result {
        let cluster = &self.cluster;
        if zone == 1 {
            self.prepare().await;
        }
        cluster.wait_for_topics().await;
        let name = format!("producer,zone=az{zone}");
        let producing = async {
            let producer = SimulatedProducer::follow_leaders(cluster.clone(), name, CLIENT_PAUSE, &self.producers);
            self.finish(format!("L1: the producer of zone {zone}"), producer).await;
            cluster.producing_zones.update(|zones| zones - 1);
        };
        let reading = self.finish(format!("L3: the consumer of zone {zone}"), async {
            let mut reader = ZoneReader::new(cluster.clone(), zone);
            reader.tail(CLIENT_PAUSE / 2).await;
            wait_for(|| cluster.producing_zones.get() == 0).await;
            reader.read_to_end().await;
        });
        let creating = async {
            if zone == 1 {
                wait_for(|| self.has_recovered.get()).await;
                self.operation("L2: a new topic".to_owned(), cluster.create(&["new"])).await;
            }
        };
        tokio::join!(producing, reading, creating, self.transact(zone));
        cluster.scanning_zones.update(|zones| zones - 1);
        // The simulation stops when its clients return.
        std::future::pending().await
    }

    async fn prepare(&self) {
        if self.cluster.mutant == Some(Mutant::Impaired) {
            while alter_config(1, Resource::AllBrokers, "milepost.impaired.avoid", Some("false")).await != Some(0) {
                sleep(BACKOFF).await;
            }
        }
        self.cluster.create(&[TRANSACTIONAL_TOPIC]).await;
        self.cluster.create_topics().await;
    }

    async fn transact(&self, zone: i32) {
        let protocol = if zone == 1 { Protocol::TransactionsV1 } else { Protocol::TransactionsV2 };
        let mut session = Session::new(&self.cluster, format!("transactions{zone}"), protocol);
        let setup = Setup { topics: &[TRANSACTIONAL_TOPIC], ..self.cluster.setup };
        session.leaders = Some(PartitionLeaders::new(setup, format!("transactions,zone=az{zone}")));
        let mut needs_init = true;
        let mut attempt = async || {
            if std::mem::replace(&mut needs_init, true) {
                session.init().await?;
            }
            session.produce((TRANSACTIONAL_TOPIC, 0), &[NewRecord::value(b"value", now_ms())]).await?;
            session.end_transaction(true).await?;
            needs_init = session.has_lost_request;
            Ok::<(), NeedsInit>(())
        };
        while self.cluster.is_producing.get() {
            let committing = async { while attempt().await.is_err() {} };
            self.operation(format!("L1: a transaction of zone {zone}"), committing).await;
            self.commits.update(|commits| commits + 1);
            let next = trace::now() + 2 * CLIENT_PAUSE;
            wait_for(|| trace::now() >= next || !self.cluster.is_producing.get()).await;
        }
    }

    async fn operation(&self, name: String, work: impl Future<Output = ()>) {
        let began = trace::now();
        self.finish(name.clone(), work).await;
        let time = trace::now() - began;
        self.expect(!self.has_recovered.get() || time <= OPERATION_TIME, format!("{name} took {time:?}"));
    }

    async fn finish(&self, name: String, work: impl Future<Output = ()>) {
        self.unfinished.borrow_mut().insert(name.clone());
        work.await;
        self.unfinished.borrow_mut().remove(&name);
    }
}

async fn wait_for(condition: impl Fn() -> bool) {
    while !condition() {
        sleep(BACKOFF).await;
    }
}
