//! Loses data directories, and takes the steps of the operator afterwards.

use std::rc::Rc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use milepost_cluster::metadata::DirectoryIdentity;
use rand::seq::{IndexedRandom, IteratorRandom, SliceRandom};

use super::command::{Arguments, Command};
use super::plan::Loss;
use super::snapshots::Snapshots;
use super::{Run, random_time};
use crate::Simulation;
use crate::cluster::Mutant;

/// While the driver waits for something, new faults begin only for this time.
const FAULT_TIME: Duration = Duration::from_secs(18);
/// Covers the minute until `auto_restore` begins, twice.
const WAIT_MAX: Duration = Duration::from_secs(240);

pub struct Disasters<'a> {
    simulation: &'a mut Simulation,
    run: &'a Run,
    commands: [Command; 2],
}

impl<'a> Disasters<'a> {
    pub fn new(simulation: &'a mut Simulation, run: &'a Rc<Run>) -> Disasters<'a> {
        let commands = ["restore1", "restore2"].map(|host| Command::add_host(&mut simulation.sim, run, host));
        Disasters { simulation, run, commands }
    }

    pub fn run(mut self) {
        let cluster = &self.run.cluster;
        if cluster.setup.class.is_none() && matches!(cluster.mutant, None | Some(Mutant::Unclaimed)) {
            self.try_old_disks();
        } else {
            self.run_under_load();
        }
        self.lose_and_restore(self.run.plan.first_loss);
        if self.run.cluster.mutant == Some(Mutant::CommitSegments) {
            return;
        }
        for probability in [0.5, 0.2] {
            if !rand::random_bool(probability) || self.simulation.has_failed() {
                return;
            }
            if rand::random() {
                self.run.count("losses right after a restore", 1);
                self.advance(random_time(4_000));
            } else {
                self.run_under_load();
            }
            self.lose_and_restore(*Loss::KINDS.choose(&mut rand::rng()).expect("there are kinds"));
        }
    }

    /// R15. Afterwards the current disks return, and run again unless all of them are lost next.
    fn try_old_disks(&mut self) {
        let run = self.run;
        let cluster = &run.cluster;
        self.wait_until("a record is acknowledged", |_| cluster.history.acked_count() > 0);
        let old = Snapshots::take(cluster, "old");
        self.run_under_load();
        self.wait_until("the snapshots are outdated", |_| old.are_outdated(cluster));
        run.history.borrow_mut().begin_outage();
        run.count("starts from old disks", 1);
        self.kill_brokers();
        let current = Snapshots::take(cluster, "current");
        old.mount(cluster);
        tracing::warn!("old disks mounted");
        self.start_brokers();
        // Until it has listed the claims, a start is neither refused nor confirmed.
        cluster.store.delay_claim_listings(random_time(6_000));
        self.simulation.advance(Duration::from_secs(9), false);
        if let Some(broker) = cluster.brokers.borrow().keys().next() {
            run.report(format!("R15: broker {broker} runs from an old disk"));
        }
        self.kill_brokers();
        current.mount(cluster);
        cluster.store.delay_claim_listings(Duration::ZERO);
        if run.plan.first_loss != Loss::All || rand::random_bool(0.3) {
            self.start_brokers();
            self.run_under_load();
        }
        run.history.borrow_mut().end_outage();
    }

    fn kill_brokers(&mut self) {
        for broker in 1..=self.run.cluster.setup.brokers {
            self.simulation.faults.kill(&mut self.simulation.sim, broker);
        }
    }

    fn run_under_load(&mut self) {
        let acked = self.run.cluster.history.acked_count();
        self.wait_until("a record is acknowledged", |this| this.run.cluster.history.acked_count() > acked);
        self.advance(random_time(12_000));
        if self.run.cluster.mutant == Some(Mutant::CommitSegments) {
            let now = self.simulation.now;
            self.wait_until("a commit is confirmed", |this| this.run.history.borrow().commit_requested_at > now);
        }
    }

    fn lose_and_restore(&mut self, loss: Loss) {
        let run = self.run;
        let incarnation = run.cluster.store.incarnation();
        run.history.borrow_mut().begin_outage();
        if run.cluster.mutant.map_or_else(|| rand::random_bool(0.5), |mutant| mutant == Mutant::ListingOrder) {
            run.count("stalls of the archive before a loss", 1);
            run.cluster.store.set_refuses_segments(true);
            self.advance(random_time(5_000));
            run.cluster.store.set_refuses_segments(false);
        }
        let (event, brokers) = self.choose_brokers(loss);
        tracing::warn!(?loss, ?brokers, "disaster started");
        run.count(event, 1);
        brokers.into_iter().for_each(|broker| self.lose_disk(broker));
        // A supervisor may start the brokers before the restore.
        let is_supervised = run.plan.auto_restore || rand::random_bool(0.3);
        if is_supervised {
            self.start_brokers();
        }
        if run.plan.auto_restore && loss != Loss::Nothing {
            self.wait_for_auto_restore(incarnation);
        } else {
            self.advance(random_time(3_000));
            let misses_fence = loss != Loss::All && run.cluster.mutant.is_none() && rand::random();
            for broker in run.cluster.brokers.borrow().values() {
                broker.misses_fence.store(misses_fence, Ordering::Relaxed);
            }
            run.count("restores of a cluster that misses the fence", misses_fence.into());
            // Without the number, a repeated command would restore the cluster that the supervisor has started.
            let force = loss != Loss::All || is_supervised;
            self.restore(Arguments { force, incarnation: is_supervised.then_some(incarnation) });
            self.replace_brokers(misses_fence);
        }
        run.history.borrow_mut().end_outage();
    }

    fn choose_brokers(&self, loss: Loss) -> (&'static str, Vec<i32>) {
        let cluster = &self.run.cluster;
        let all = ("losses of all disks", cluster.broker_ids().collect());
        if loss == Loss::Nothing {
            return ("restores of a running cluster", Vec::new());
        }
        let Some(metadata) = cluster.newest_metadata().filter(|_| loss != Loss::All) else { return all };
        let view = metadata.view();
        let root = metadata.root().voters();
        let (event, mut voters) = match view.shards().choose(&mut rand::rng()).filter(|_| loss == Loss::Shard) {
            Some(shard) => ("losses of a data shard", shard.voters.clone()),
            None => ("losses of the majority of the root shard", root.iter().copied().collect()),
        };
        voters.shuffle(&mut rand::rng());
        // The root shard survives if it can.
        voters.sort_by_key(|node| root.contains(node));
        if loss == Loss::RootMajority || rand::random() {
            voters.truncate(voters.len() / 2 + 1);
        }
        (event, voters.into_iter().filter_map(|node| Some(view.broker_by_node(node)?.id.0)).collect())
    }

    fn wait_for_auto_restore(&mut self, incarnation: u32) {
        let cluster = &self.run.cluster;
        // No restore is needed if the lost brokers had not joined, or their replicas had just moved.
        let has_ended = || cluster.store.incarnation() > incarnation || cluster.has_recovered();
        if rand::random_bool(0.3) {
            self.wait_until("a restore writes", |_| has_ended() || cluster.store.put_count(incarnation + 1) > 0);
            if !has_ended() {
                self.run.count("losses during a restore", 1);
                cluster.broker_ids().for_each(|broker| self.lose_disk(broker));
                self.start_brokers();
            }
        }
        self.wait_until("the brokers restore the cluster", |_| has_ended());
        self.run.count("restores without an operator", (cluster.store.incarnation() - incarnation).into());
    }

    fn restore(&mut self, arguments: Arguments) {
        self.commands[0].start(&mut self.simulation.sim, arguments);
        if rand::random_bool(0.3) {
            self.run.count("concurrent restores", 1);
            self.advance(random_time(500));
            self.commands[1].start(&mut self.simulation.sim, arguments);
        }
        if self.run.cluster.mutant.is_none() && rand::random() {
            self.wait_for_random_step();
            if rand::random() {
                self.run.count("losses during a restore", 1);
                self.lose_disk(self.run.cluster.random_broker());
            }
            // The loss may have hit the next incarnation, whose only voter is its first broker.
            let incarnation = arguments.incarnation.map(|_| self.run.cluster.store.incarnation());
            if incarnation != arguments.incarnation || rand::random_bool(0.7) {
                self.run.count("interrupted restores", self.commands[0].is_running().into());
                self.commands[0].start(&mut self.simulation.sim, Arguments { incarnation, ..arguments });
            }
        }
        self.wait_until("the restore ends", |this| !this.commands.iter().any(Command::is_running));
    }

    /// A restore waits for most of its time. So the moment is often chosen by the number of its PUTs.
    fn wait_for_random_step(&mut self) {
        let store = &self.run.cluster.store;
        let (next, puts) = (store.incarnation() + 1, rand::random_range(1..10));
        let end = self.simulation.now + random_time(40_000);
        self.wait_until("the restore advances", |this| {
            let has_advanced = store.put_count(next) >= puts || store.incarnation() == next;
            has_advanced || this.simulation.now >= end || !this.commands[0].is_running()
        });
    }

    /// Old brokers that miss the fence keep running next to the new ones for a while.
    fn replace_brokers(&mut self, misses_fence: bool) {
        let cluster = &self.run.cluster;
        for broker in cluster.broker_ids() {
            self.advance(random_time(if misses_fence { 3_000 } else { 300 }));
            let identity = DirectoryIdentity::load(&cluster.data_dir(broker)).expect("the identity is readable");
            let is_old = identity.is_some_and(|identity| identity.incarnation < cluster.store.incarnation());
            if is_old && !self.run.plan.auto_restore {
                self.lose_disk(broker);
            } else if is_old && misses_fence {
                self.simulation.faults.kill(&mut self.simulation.sim, broker);
            }
            self.start_brokers();
        }
    }

    fn lose_disk(&mut self, broker: i32) {
        tracing::warn!(broker, "data directory emptied");
        self.simulation.faults.lose_disk(&mut self.simulation.sim, broker);
    }

    fn start_brokers(&mut self) {
        for broker in self.run.cluster.broker_ids() {
            self.simulation.faults.start_if_stopped(broker, self.simulation.now + random_time(1_000));
        }
    }

    fn advance(&mut self, time: Duration) {
        self.simulation.advance(time, self.run.plan.has_faults);
    }

    fn wait_until(&mut self, description: &str, condition: impl Fn(&Self) -> bool) {
        tracing::info!(description, "waiting");
        let start = self.simulation.now;
        while !condition(self) && !self.simulation.has_failed() {
            let waited = self.simulation.now - start;
            if waited > WAIT_MAX {
                self.run.report(format!("not reached in time: {description}: {:?}", self.run.cluster.describe()));
            }
            self.simulation.step(self.run.plan.has_faults && waited < FAULT_TIME);
        }
    }
}
