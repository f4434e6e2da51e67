//! Faults of one broker that never end.

use std::net::SocketAddr;
use std::sync::atomic::Ordering::Relaxed;

use rand::seq::IndexedRandom;
use turmoil::Sim;

use crate::cluster::{INTERNAL_PORT, SimulatedCluster, ZONES, client_host, host};
use crate::store::{BrokerStoreFault, Effect, StoreRequest};

pub const KINDS: [&str; 5] = ["store", "links", "disk", "pauses", "clock"];
const YEAR_MS: i64 = 365 * 86_400_000;

#[derive(Debug)]
pub enum LastingFault {
    Store(BrokerStoreFault),
    Links {
        peers: Vec<i32>,
        lost: Lost,
    },
    Disk {
        delay_ms: u64,
    },
    /// Its messages move only in the last tenth of each period. turmoil cannot stop the timers of one host.
    Pauses {
        period_ms: u128,
    },
    Clock {
        error_ms: i64,
    },
}

/// The packets of a link that never arrive. turmoil's own partitions refuse connections, which looks like an exit.
#[derive(Debug, Clone, Copy)]
pub enum Lost {
    All,
    OwnCalls,
    CallsOfPeers,
}

fn one_of<T: Copy>(values: &[T]) -> T {
    *values.choose(&mut rand::rng()).expect("there are values")
}

impl LastingFault {
    pub fn random(healthy: &[i32]) -> LastingFault {
        use StoreRequest::{Delete, Get, Head, List, Put};
        match rand::random_range(0..12) {
            0..4 => LastingFault::Store(BrokerStoreFault {
                request: rand::random_bool(0.7).then(|| one_of(&[Put, Get, Head, List, Delete])),
                effect: one_of(&[Effect::Slow, Effect::Hang, Effect::Error, Effect::Refusal]),
            }),
            4..8 => LastingFault::Links {
                peers: if rand::random() { healthy.to_vec() } else { vec![one_of(healthy)] },
                lost: one_of(&[Lost::All, Lost::OwnCalls, Lost::CallsOfPeers]),
            },
            8..10 => LastingFault::Disk { delay_ms: one_of(&[700, 2_000, 10_000_000]) },
            10 => LastingFault::Pauses { period_ms: one_of(&[200, 5_000]) },
            _ => LastingFault::Clock { error_ms: one_of(&[-YEAR_MS, 1_200_000, YEAR_MS]) },
        }
    }

    pub fn kind(&self) -> &'static str {
        match self {
            LastingFault::Store(_) => "store",
            LastingFault::Links { .. } => "links",
            LastingFault::Disk { .. } => "disk",
            LastingFault::Pauses { .. } => "pauses",
            LastingFault::Clock { .. } => "clock",
        }
    }

    pub fn begin(&self, sim: &Sim<'_>, cluster: &SimulatedCluster, victim: i32) {
        let machine = cluster.brokers.borrow()[&victim].machine.clone();
        match self {
            LastingFault::Store(fault) => cluster.store.set_broker_fault(victim, *fault),
            LastingFault::Links { peers, .. } => peers.iter().for_each(|peer| sim.hold(host(victim), host(*peer))),
            LastingFault::Disk { delay_ms } => machine.disk_delay_ms.store(*delay_ms, Relaxed),
            LastingFault::Pauses { .. } => {
                let brokers = cluster.broker_ids().filter(|broker| *broker != victim).map(host);
                brokers.chain((1..=ZONES).map(client_host)).for_each(|other| sim.hold(host(victim), other));
            }
            LastingFault::Clock { error_ms } => machine.clock_error_ms.store(*error_ms, Relaxed),
        }
    }

    /// Delivers the held messages that pass. Called after each step.
    pub fn deliver(&self, sim: &Sim<'_>, victim: i32) {
        let own = sim.lookup(host(victim));
        let passes = |(from, to): (SocketAddr, SocketAddr)| {
            let is_call_of_peer = [from, to].contains(&SocketAddr::new(own, INTERNAL_PORT));
            match self {
                LastingFault::Links { lost: Lost::OwnCalls, .. } => is_call_of_peer,
                LastingFault::Links { lost: Lost::CallsOfPeers, .. } => !is_call_of_peer,
                LastingFault::Pauses { period_ms } => sim.elapsed().as_millis() % period_ms >= period_ms * 9 / 10,
                _ => false,
            }
        };
        sim.links(|links| {
            let sent = links.filter(|link| link.pair().0 == own || link.pair().1 == own).flatten();
            sent.filter(|message| passes(message.pair())).for_each(|message| message.deliver());
        });
    }
}
