//! A cluster grows from 3 to 12 brokers under load and shrinks back, without faults.
//!
//! Each zone has a producer and a consumer; a fourth producer has no zone. They follow the partition leaders, and
//! refresh Metadata every 5 minutes and after errors. The run fails if a new broker gets less than 0.75 of the mean
//! produced bytes within 10 minutes, if the history has a violation, or if a producer has a fatal error or a delivery
//! timeout.

use std::cell::{Cell, RefCell};
use std::process::ExitCode;
use std::rc::Rc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use milepost_base::config::HostPort;
use milepost_cli::args::ClusterArgs;
use milepost_cli::drain::drain;
use milepost_types::BrokerId;
use tokio::time::sleep;
use turmoil::Sim;

use crate::cluster::{CLIENT_PORT, Mutant, Setup, SimulatedCluster, ZONES, client_host, host};
use crate::invariants::InvariantChecker;
use crate::producer::{ProducerStats, SimulatedProducer};
use crate::reader::{BrokerReader, ZoneReader};
use crate::{PANICKED, cpu_seconds, layout, new_sim, trace};

const SETUP: Setup = Setup {
    brokers: 3,
    brokers_max: 12,
    topics: &["wide"],
    topic_partitions: 128,
    has_fast_lifecycle: false,
    compaction_delay: None,
    compacted_object_bytes: None,
    restore: None,
    class: None,
};
/// Longer than in runs with faults, to save CPU time.
const TICK: Duration = Duration::from_millis(5);
const PRODUCE_PERIOD: Duration = Duration::from_secs(1);
const FETCH_PAUSE: Duration = Duration::from_secs(5);
/// Time with three brokers, at the start and at the end. It is short, so that Metadata is fresh when brokers join.
const SMALL_CLUSTER_TIME: Duration = Duration::from_secs(20);
/// Time from the start of the new brokers to the end of the measurement.
const GROWTH_TIME: Duration = Duration::from_secs(600);
/// In this time every producer writes to every partition twice.
const MEASURED_TIME: Duration = PRODUCE_PERIOD.saturating_mul(2 * SETUP.topic_partitions as u32);
const SHARE_MIN: f64 = 0.75;
const WAIT_MAX: Duration = Duration::from_secs(300);

pub fn run(seed: u64, mutant: Option<Mutant>) -> ExitCode {
    let zones: Vec<i32> = (1..=ZONES).cycle().take(SETUP.brokers_max as usize).collect();
    let mut growth = Growth {
        sim: new_sim(seed, TICK),
        cluster: SimulatedCluster::new(SETUP, layout::in_order(&zones, Duration::ZERO), seed, mutant),
        stats: Rc::default(),
        invariants: InvariantChecker::default(),
    };
    let result = growth.run();
    let stats = growth.stats.borrow();
    println!("failed Produce attempts by error code (None: connection lost): {:?}", stats.errors);
    println!("slowest delivery: {:.1?}", stats.delivery_time_max);
    println!(
        "seed {seed} {}: {:.1} s simulated ({:.1} s of CPU), {} records acknowledged, {} read",
        if result.is_ok() { "ok" } else { "FAILED" },
        growth.sim.elapsed().as_secs_f64(),
        cpu_seconds(),
        growth.cluster.history.acked_count(),
        growth.cluster.history.read_count.get(),
    );
    if let Err(error) = result {
        eprintln!("{error}");
        return ExitCode::FAILURE;
    }
    ExitCode::SUCCESS
}

struct Growth {
    sim: Sim<'static>,
    cluster: Rc<SimulatedCluster>,
    stats: Rc<RefCell<ProducerStats>>,
    invariants: InvariantChecker,
}

impl Growth {
    fn run(&mut self) -> turmoil::Result {
        (1..=SETUP.brokers).for_each(|broker| self.cluster.add_broker(&mut self.sim, broker));
        self.advance_until(SimulatedCluster::has_recovered, "the cluster has formed")?;
        for zone in 1..=ZONES {
            self.sim.client(client_host(zone), run_clients(self.cluster.clone(), zone, self.stats.clone()));
        }
        self.advance(SMALL_CLUSTER_TIME)?;

        new_brokers().for_each(|broker| self.cluster.add_broker(&mut self.sim, broker));
        self.advance(GROWTH_TIME - MEASURED_TIME)?;
        self.stats.borrow_mut().loads.clear();
        self.advance(MEASURED_TIME)?;
        let least_share = self.print_loads();

        new_brokers().try_for_each(|broker| self.drain_and_stop(broker))?;
        self.advance_until(SimulatedCluster::has_recovered, "all shards are on the first brokers")?;
        self.advance(SMALL_CLUSTER_TIME)?;
        self.cluster.is_producing.set(false);
        self.advance_until(|cluster| cluster.producing_zones.get() == 0, "all records are acknowledged")?;
        self.advance_until(|cluster| cluster.scanning_zones.get() == 0, "all records are read from every broker")?;
        if least_share < SHARE_MIN {
            return Err(format!("a new broker has only {least_share:.3} of the mean").into());
        }
        Ok(())
    }

    /// Returns the bytes of the least loaded new broker, divided by the mean.
    fn print_loads(&self) -> f64 {
        let stats = self.stats.borrow();
        let load = |broker: i32| stats.loads.get(&broker).copied().unwrap_or_default();
        let total: usize = stats.loads.values().map(|load| load.bytes).sum();
        let mean = total.max(1) as f64 / f64::from(SETUP.brokers_max);
        let share = |broker: i32| load(broker).bytes as f64 / mean;
        println!("produced from {:?} to {GROWTH_TIME:?} after the new brokers started:", GROWTH_TIME - MEASURED_TIME);
        println!("| broker | zone | records | bytes | bytes / mean |\n|---|---|---|---|---|");
        for broker in 1..=SETUP.brokers_max {
            let load = load(broker);
            println!(
                "| {broker} | az{} | {} | {} | {:.2} |",
                self.cluster.zone_of(broker),
                load.records,
                load.bytes,
                share(broker)
            );
        }
        new_brokers().map(share).fold(f64::INFINITY, f64::min)
    }

    /// Runs `milepost brokers drain` and stops the broker at once, while clients may still use it.
    fn drain_and_stop(&mut self, broker: i32) -> turmoil::Result {
        let started = self.sim.elapsed();
        let is_drained = Rc::new(Cell::new(false));
        self.sim.client(format!("admin{broker}"), {
            let is_drained = is_drained.clone();
            async move {
                let bootstrap = vec![HostPort { host: host(1), port: CLIENT_PORT }];
                let cluster = ClusterArgs { bootstrap, ..ClusterArgs::default() };
                let drained = drain(BrokerId(broker), cluster, false, false).await;
                drained.map_err(|error| format!("draining broker {broker}: {error:#}"))?;
                is_drained.set(true);
                Ok(())
            }
        });
        self.advance_until(|_| is_drained.get(), "the broker is drained")?;
        self.cluster.terminate(broker);
        self.advance_until(|cluster| cluster.exited.borrow().contains(&(broker, true)), "the broker has stopped")?;
        self.sim.crash(host(broker));
        println!("broker {broker} stopped after {:.1?}", self.sim.elapsed() - started);
        Ok(())
    }

    fn advance(&mut self, time: Duration) -> turmoil::Result {
        (0..time.as_millis() / TICK.as_millis()).try_for_each(|_| self.step())
    }

    fn advance_until(&mut self, condition: impl Fn(&SimulatedCluster) -> bool, description: &str) -> turmoil::Result {
        let end = self.sim.elapsed() + WAIT_MAX;
        while !condition(&self.cluster) {
            if self.sim.elapsed() >= end {
                return Err(format!("not reached in time: {description}: {:?}", self.cluster.describe()).into());
            }
            self.step()?;
        }
        Ok(())
    }

    fn step(&mut self) -> turmoil::Result {
        self.sim.step()?;
        let now = self.sim.elapsed();
        trace::set_now(now);
        if now.as_millis().is_multiple_of(100) {
            self.invariants.check_leaders(&self.cluster);
        }
        if now.as_millis().is_multiple_of(10_000) {
            self.invariants.check_states(&self.cluster);
        }
        if PANICKED.load(Ordering::Relaxed) || self.cluster.history.has_violations() {
            return Err("stopped after a panic or a violation".into());
        }
        Ok(())
    }
}

fn new_brokers() -> impl Iterator<Item = i32> {
    SETUP.brokers + 1..=SETUP.brokers_max
}

/// The clients of a zone. After production has ended, they scan all partitions on the remaining broker of the zone.
async fn run_clients(cluster: Rc<SimulatedCluster>, zone: i32, stats: Rc<RefCell<ProducerStats>>) -> turmoil::Result {
    let produce = |name: String| SimulatedProducer::follow_leaders(cluster.clone(), name, PRODUCE_PERIOD, &stats);
    let without_zone = async {
        if zone == 1 {
            cluster.create_topics().await;
            produce("producer-zoneless".to_owned()).await;
        }
    };
    let mut reader = ZoneReader::new(cluster.clone(), zone);
    let reading = reader.tail(FETCH_PAUSE);
    tokio::join!(produce(format!("producer,zone=az{zone}")), without_zone, reading);
    cluster.producing_zones.set(cluster.producing_zones.get() - 1);
    while cluster.producing_zones.get() > 0 {
        sleep(Duration::from_millis(50)).await;
    }
    BrokerReader::scan(cluster.clone(), zone, WAIT_MAX).await;
    cluster.scanning_zones.set(cluster.scanning_zones.get() - 1);
    Ok(())
}
