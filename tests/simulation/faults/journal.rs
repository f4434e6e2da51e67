//! The faults of runs with a storage class. They wait for a moment at which committed batches are only in journals.

use std::collections::BTreeSet;
use std::time::Duration;

use milepost_types::NodeId;
use rand::RngExt;
use turmoil::Sim;

use super::{FaultEnd, FaultInjector};
use crate::cluster::{REPLICAS, SimulatedCluster, ZONES};

pub const POWER_CUT: &str = "power cut of all brokers with unstored segments";
pub const ZONE_LOSS: &str = "zone lost with its disks and unstored segments";

impl FaultInjector {
    pub(super) fn schedule_journal_faults(&mut self, seed: u64) {
        self.power_cut_at = Some(self.random_end(Duration::from_secs(4), 14_000));
        // The only loss of the run, so that each segment keeps its copy in another zone.
        if !seed.is_multiple_of(4) && self.cluster.setup.restore.is_none() {
            self.may_lose_directory = false;
            self.zone_loss_at = Some(self.random_end(Duration::from_secs(3), 9_000));
        }
    }

    /// Whether a scheduled kind of fault has not occurred yet.
    pub fn lacks_journal_fault(&self) -> bool {
        self.zone_loss_at.is_some() || self.power_cut_at.is_some() && !self.counts.contains_key(POWER_CUT)
    }

    pub fn start_journal_faults(&mut self, sim: &mut Sim<'_>, now: Duration) {
        let cluster = self.cluster.clone();
        let is_needed = |broker| cluster.journals.borrow().is_needed(&cluster, broker);
        if self.zone_loss_at.is_some_and(|at| at <= now) {
            let zone = self.rng.random_range(1..=ZONES);
            if cluster.brokers_in(zone).any(is_needed) && survives_without(&cluster, zone) {
                self.lose_zone(sim, now, zone);
            }
        }
        // Few seeds are left for these faults.
        if self.may_lose_directory && self.counts.contains_key(POWER_CUT) && cluster.setup.restore.is_none() {
            self.start_cluster_fault(sim, now, self.directory_loss);
        }
        if self.power_cut_at.is_some_and(|at| at <= now) && cluster.broker_ids().any(is_needed) {
            self.cut_all_power(sim, now);
        }
    }

    fn lose_zone(&mut self, sim: &mut Sim<'_>, now: Duration, zone: i32) {
        tracing::warn!(fault = ZONE_LOSS, zone, "fault started");
        self.count(ZONE_LOSS);
        self.zone_loss_at = None;
        for broker in self.cluster.clone().brokers_in(zone) {
            self.lose_disk(sim, broker);
            let start = self.random_end(now, 8_000);
            self.start_if_stopped(broker, start);
        }
        // The last copies have to survive a power cut too.
        if self.rng.random_bool(0.3) {
            self.power_cut_at = Some(now);
        }
    }

    fn cut_all_power(&mut self, sim: &mut Sim<'_>, now: Duration) {
        tracing::warn!(fault = POWER_CUT, "fault started");
        self.count(POWER_CUT);
        self.power_cut_at = Some(self.random_end(now, 60_000));
        for broker in self.cluster.clone().broker_ids() {
            if !self.stopped_brokers.contains(&broker) {
                self.stop_broker(sim, broker);
                let start = self.random_end(now, 2_000);
                self.scheduled_ends.push((start, FaultEnd::StartBroker(broker)));
            }
        }
    }
}

/// Whether each group has a majority in the other zones, with every set of voters that it may have.
fn survives_without(cluster: &SimulatedCluster, zone: i32) -> bool {
    let Some(metadata) = cluster.newest_metadata().filter(|_| cluster.can_lose_any_directory()) else { return false };
    let (view, zone) = (metadata.view(), format!("az{zone}"));
    let survives = |node: &&NodeId| view.broker_by_node(**node).is_some_and(|broker| broker.zone != zone);
    let keeps_majority =
        |voters: &BTreeSet<NodeId>| voters.iter().filter(survives).count() * 2 > voters.len().max(REPLICAS);
    cluster.brokers.borrow().values().all(|broker| keeps_majority(&broker.cluster.root().voters()))
        && view.shards().all(|shard| {
            keeps_majority(&shard.voters.iter().copied().collect()) && shard.possible_voters.iter().all(keeps_majority)
        })
}
