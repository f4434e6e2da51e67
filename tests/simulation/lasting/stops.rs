//! Stops what `milepost brokers drain` allows, in a cluster that has a fault and perhaps a move. L1 to L3 must hold afterwards.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use milepost_base::config::HostPort;
use milepost_cli::args::ClusterArgs;
use milepost_cli::drain::drain;
use milepost_types::BrokerId;
use rand::seq::SliceRandom;

use super::faults::{LastingFault, Lost};
use super::{RECOVERY_TIME, Run, advance};
use crate::Simulation;
use crate::cluster::{CLIENT_PORT, Mutant, REPLICAS, host};
use crate::reassignments::reassign;

const KINDS: [&str; 4] = ["cut link", "hanging disk", "dead broker", "healthy cluster"];
/// Longer than a stalled move, which a drain may have to wait for.
const DRAIN_TIME_MAX: Duration = Duration::from_secs(60);
/// Until the brokers have noticed a fault.
const DETECTION_TIME: Duration = Duration::from_secs(10);

impl Run {
    pub(super) fn stop_what_is_allowed(&self, simulation: &mut Simulation) {
        let shuffled = || {
            let mut brokers = Vec::from_iter(self.cluster.broker_ids());
            brokers.shuffle(&mut rand::rng());
            brokers
        };
        let [victim, peer, other, ..] = shuffled()[..] else { unreachable!("there are three brokers") };
        let has_mutant = self.cluster.mutant == Some(Mutant::CutLinks);
        let kind = KINDS[if has_mutant { 0 } else { [0, 0, 0, 1, 2, 3][rand::random_range(0..6)] }];
        let lost = [Lost::All, Lost::OwnCalls, Lost::CallsOfPeers][rand::random_range(0..3)];
        let fault = match kind {
            "cut link" => Some(LastingFault::Links { peers: vec![peer], lost }),
            "hanging disk" => Some(LastingFault::Disk { delay_ms: 10_000_000 }),
            _ => None,
        };
        let faults = Vec::from_iter(fault.map(|fault| (victim, fault)));
        faults.iter().for_each(|(victim, fault)| fault.begin(&simulation.sim, &self.cluster, *victim));
        if kind == "dead broker" {
            self.kill(simulation, victim);
        }
        advance(simulation, &faults, DETECTION_TIME.mul_f64(1.0 + rand::random::<f64>()), &|| false);

        let drained = if kind == "dead broker" { peer } else { [victim, peer, other, other][rand::random_range(0..4)] };
        let (cluster, replicas) = (self.cluster.clone(), rand::random_bool(0.3).then(shuffled));
        tracing::warn!(kind, ?faults, victim, drained, ?replicas, "drain started");
        let is_allowed = Rc::new(Cell::new(None));
        let result = is_allowed.clone();
        simulation.sim.client("operator", async move {
            if let Some(replicas) = replicas {
                reassign(&cluster, cluster.setup.topics[0], Some(&replicas[..REPLICAS])).await;
            }
            let bootstrap = vec![HostPort { host: host(other), port: CLIENT_PORT }];
            let drained =
                drain(BrokerId(drained), ClusterArgs { bootstrap, ..ClusterArgs::default() }, false, false).await;
            tracing::warn!(error = drained.as_ref().err().map(|error| format!("{error:#}")), "drain ended");
            result.set(Some(drained.is_ok()));
            Ok(())
        });
        advance(simulation, &faults, DRAIN_TIME_MAX, &|| is_allowed.get().is_some());
        let is_allowed = is_allowed.get() == Some(true);
        self.expect(
            is_allowed || kind != "healthy cluster",
            format!("S1: broker {drained} of a healthy cluster must not stop"),
        );
        if is_allowed {
            self.kill(simulation, drained);
            advance(simulation, &faults, RECOVERY_TIME, &|| false);
            self.check_clients(simulation, &faults);
        }
        for name in KINDS {
            println!("stops {} stop allowed with a {name}", u8::from(name == kind && is_allowed));
        }
        for name in &KINDS[..3] {
            println!("stops {} stop refused with a {name}", u8::from(*name == kind && !is_allowed));
        }
    }

    fn kill(&self, simulation: &mut Simulation, broker: i32) {
        tracing::warn!(broker, "broker killed");
        self.cluster.brokers.borrow_mut().remove(&broker);
        self.cluster.killed.borrow_mut().push(broker);
        simulation.sim.crash(host(broker));
    }
}
