//! Runs a workload on a system and returns the result rows.

use std::path::PathBuf;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};

use crate::accounting;
use crate::load::{self, ClientLoad, ClientStats, Clients, ReadAssignment, TopicClass};
use crate::measure::{Snapshot, Window};
use crate::report::ReportRow;
use crate::system::{Role, System};
use crate::zone_network::{ZONES, Zone, ZoneNetwork};

/// Time after the creation of the topic until the cluster is idle.
const SETTLE: Duration = Duration::from_secs(5);
/// Time in which brokers with the class `auto` find the cheaper path.
const AUTO_CHOICE: Duration = Duration::from_secs(50);
const TOPIC: &str = "zones";
const SECOND_TOPIC: &str = "misaligned";
const PROGRESS_EVERY: Duration = Duration::from_secs(10);
const CATCH_UP_MAX: Duration = Duration::from_secs(180);
/// The zone of the reader that catches up, and the zone of the broker that is replaced.
const LATE_ZONE: Zone = 1;
const REPLACED_ZONE: Zone = 2;
const SERVING_MAX: Duration = Duration::from_secs(120);
/// After a broker is replaced, waits until the traffic per step is below `REFILLED_BYTES_PER_S`, at most for
/// `REFILL_MAX`.
const REFILL_STEP: Duration = Duration::from_secs(3);
const REFILL_MAX: Duration = Duration::from_secs(180);
const REFILLED_BYTES_PER_S: f64 = 100_000.0;

/// The clients of every zone write and read at a steady rate.
#[derive(Clone, Debug)]
pub struct Workload {
    pub name: String,
    pub class: TopicClass,
    pub partitions: u32,
    /// Rate of each zone's producer.
    pub bytes_per_second: u64,
    pub linger_ms: u32,
    /// Readers per zone. Each is in a group with one reader of each other zone.
    pub readers: u32,
    /// Afterwards a reader in another zone catches up, and a broker is replaced.
    pub with_later_phases: bool,
}

#[derive(Clone, Copy)]
pub struct RunDurations {
    pub idle: Duration,
    pub warm: Duration,
    pub measured: Duration,
}

/// One workload on one system.
pub struct BenchmarkRun<'a> {
    pub network: &'a ZoneNetwork,
    pub clients: PathBuf,
    pub times: RunDurations,
    pub workload: Workload,
    pub system: Box<dyn System>,
}

impl BenchmarkRun<'_> {
    /// Adds the faults of cost accounting to `problems`.
    pub async fn rows(mut self, problems: &mut Vec<String>) -> Result<Vec<ReportRow>> {
        let system = self.system.name();
        let workload = self.workload.name.clone();
        self.print_progress("starting");
        self.system.start(self.network).await.context("starting")?;
        let bootstrap = self.system.bootstrap(0, Role::Producer);
        load::create_topic(&self.clients, self.network, 0, &bootstrap, &self.plan()).await?;
        tokio::time::sleep(SETTLE).await;
        let start_bytes = accounting::unaccounted_bytes(self.system.as_ref(), self.network)?;
        let before = self.snapshot(&mut []).await?;
        self.wait(self.times.idle, "idle").await;
        let idle = self.snapshot(&mut []).await?.since(before);

        let mut clients = self.start_clients().await?;
        let requests_at_start = self.system.store_requests(self.network)?;
        let hedges_at_start = self.system.get_hedges(self.network)?;
        clients.iter_mut().try_for_each(Clients::begin)?;
        if self.workload.class == TopicClass::Auto {
            self.wait(AUTO_CHOICE, "the brokers select a class").await;
        }
        self.wait(self.times.warm, "warming up").await;
        let before = self.snapshot(&mut clients).await?;
        self.wait(self.times.measured, "measured").await;
        let mut load = self.snapshot(&mut clients).await?.since(before);
        let now = self.system.store_requests(self.network)?;
        load.requests_since_start =
            now.into_iter().zip(requests_at_start).map(|(now, earlier)| now.since(earlier)).collect();
        load.get_hedges_since_start = self.system.get_hedges(self.network)? - hedges_at_start;
        let mut rows = vec![ReportRow::new(&system, &workload, &idle, &load, load.total_stats().acked_bytes)];
        let mut written = ClientStats::default();
        for zone in &mut clients {
            written.add(&zone.halt().await?);
        }
        drop(clients);
        if self.system.has_cost_accounting() {
            problems.extend(self.check_accounting(start_bytes).await?);
        }
        if self.workload.with_later_phases {
            rows.push(self.catch_up(&idle, written.acked_bytes).await?);
            rows.push(self.replace(&idle).await?);
        }
        Ok(rows)
    }

    async fn check_accounting(&self, start_bytes: f64) -> Result<Vec<String>> {
        self.wait(SETTLE, "checking cost accounting").await;
        let (system, class) = (self.system.as_ref(), self.workload.class);
        let mut problems = accounting::compare(system, self.network, start_bytes, &[TOPIC], class).await?;
        if !self.workload.with_later_phases {
            return Ok(problems);
        }
        // The clients of the first zone use the broker of the second one. Those of the third zone are aligned.
        let read = ReadAssignment::Partitions((0..self.workload.partitions).collect());
        let aligned = ClientLoad { topic: SECOND_TOPIC.to_owned(), bytes_per_second: 100_000, read, ..self.plan() };
        let misaligned = ClientLoad { wrong_zone: Some(1), ..aligned.clone() };
        load::create_topic(&self.clients, self.network, 0, &self.system.bootstrap(0, Role::Producer), &aligned).await?;
        let mut clients = [self.start_in(0, &misaligned).await?, self.start_in(2, &aligned).await?];
        clients.iter_mut().try_for_each(Clients::begin)?;
        self.wait(SETTLE * 2, "a second topic, with clients in the wrong zone").await;
        drop(clients);
        self.wait(SETTLE, "checking cost accounting").await;
        problems.extend(accounting::compare(system, self.network, start_bytes, &[TOPIC, SECOND_TOPIC], class).await?);
        Ok(problems)
    }

    /// (e): one zone reads everything again from the beginning.
    async fn catch_up(&mut self, idle: &Window, written: u64) -> Result<ReportRow> {
        self.print_progress("a reader catches up");
        let plan = self.late_plan((0..self.workload.partitions).collect());
        let before = self.snapshot(&mut []).await?;
        let mut clients = self.start_in(LATE_ZONE, &plan).await?;
        let started = Instant::now();
        let stats = loop {
            let stats = clients.mark().await?;
            if stats.read_bytes >= written {
                break stats;
            }
            ensure!(started.elapsed() < CATCH_UP_MAX, "{} of {written} bytes were read", stats.read_bytes);
            tokio::time::sleep(Duration::from_millis(100)).await;
        };
        let mut load = self.snapshot(&mut []).await?.since(before);
        let read = stats.read_bytes;
        // The latency of old records is meaningless.
        load.stats.clear();
        Ok(ReportRow::new(&self.system.name(), "e: catch-up", idle, &load, read))
    }

    /// (f): replaces a broker with an empty one.
    async fn replace(&mut self, idle: &Window) -> Result<ReportRow> {
        self.print_progress("replacing a broker");
        let third = (0..self.workload.partitions).filter(|partition| *partition as usize % ZONES == REPLACED_ZONE);
        let plan = self.late_plan(third.collect());
        let cross_before = self.network.links()?;
        let started = Instant::now();
        self.system.replace_broker(self.network, REPLACED_ZONE).await?;
        let bootstrap = self.system.bootstrap(REPLACED_ZONE, Role::Producer);
        load::wait_brokers(&self.clients, self.network, REPLACED_ZONE, &bootstrap, ZONES).await?;
        let mut clients = self.start_in(REPLACED_ZONE, &plan).await?;
        while clients.mark().await?.read_records == 0 {
            ensure!(started.elapsed() < SERVING_MAX, "no records read after {SERVING_MAX:?}");
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        let serving = started.elapsed();
        drop(clients);
        loop {
            let before = self.network.cross_bytes()?;
            self.wait(REFILL_STEP, "filling the new broker").await;
            let rate = (self.network.cross_bytes()? - before) as f64 / REFILL_STEP.as_secs_f64();
            if rate < REFILLED_BYTES_PER_S || started.elapsed() > REFILL_MAX {
                break;
            }
        }
        let load = Window::of_links(&cross_before, &self.network.links()?, started.elapsed());
        let row = ReportRow::new(&self.system.name(), "f: replaced broker", idle, &load, 0);
        Ok(ReportRow { serving_after_s: Some(serving.as_secs_f64()), ..row })
    }

    fn plan(&self) -> ClientLoad {
        let workload = &self.workload;
        ClientLoad {
            topic: TOPIC.to_owned(),
            class: workload.class,
            partitions: workload.partitions,
            bytes_per_second: workload.bytes_per_second,
            linger_ms: workload.linger_ms,
            read: ReadAssignment::GroupAssignment,
            readers: workload.readers,
            from_beginning: false,
            wrong_zone: None,
        }
    }

    /// Only reads, from the beginning.
    fn late_plan(&self, partitions: Vec<u32>) -> ClientLoad {
        let read = ReadAssignment::Partitions(partitions);
        ClientLoad { bytes_per_second: 0, readers: 1, from_beginning: true, read, ..self.plan() }
    }

    /// Starts all clients concurrently, because a group is complete when its last member has joined.
    async fn start_clients(&self) -> Result<Vec<Clients>> {
        let plan = self.plan();
        futures::future::try_join_all((0..ZONES).map(|zone| self.start_in(zone, &plan))).await
    }

    async fn start_in(&self, zone: Zone, plan: &ClientLoad) -> Result<Clients> {
        let write = self.system.bootstrap(zone, Role::Producer);
        let read = self.system.bootstrap(zone, Role::Consumer);
        Clients::start(&self.clients, self.network, zone, (&write, &read), plan).await
    }

    async fn snapshot(&self, clients: &mut [Clients]) -> Result<Snapshot> {
        Snapshot::take(self.network, self.system.as_ref(), clients).await
    }

    /// Waits and prints the remaining time at intervals.
    async fn wait(&self, time: Duration, phase: &str) {
        let mut left = time;
        while !left.is_zero() {
            self.print_progress(&format!("{phase}, {} s left", left.as_secs()));
            let step = left.min(PROGRESS_EVERY);
            tokio::time::sleep(step).await;
            left -= step;
        }
    }

    fn print_progress(&self, phase: &str) {
        eprintln!("  {}, {}: {phase}", self.system.name(), self.workload.name);
    }
}
