//! The measurements that brokers exchange.

use milepost_types::BrokerId;
use serde::{Deserialize, Serialize};

/// The body of a [`BROKER_STATUS`](milepost_base::rpc::BROKER_STATUS) request for vitals.
pub const VITALS_REQUEST: &[u8] = b"v";

/// The latency of an operation that has failed, or that hangs.
pub(super) const FAILED_MS: u32 = 2500;
/// That of an operation that the store has refused, which no load can cause.
pub(super) const DENIED_MS: u32 = FAILED_MS + 1;
/// Nothing that is faster impairs a broker.
pub(super) const SLOW_MS: u32 = 600;

pub(super) const STORE_OPERATIONS: [&str; 5] = ["PUT", "GET", "HEAD", "LIST", "DELETE"];
/// In milliseconds, in the order of [`STORE_OPERATIONS`].
pub(super) type StoreLatencies = [u32; 5];

/// Sent with the names of its fields, so it may grow. Defaults are left out, because idle brokers send it across zones.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Vitals {
    pub wall_ms: i64,
    /// The time of its seal clock (`metadata/seal_clock.rs`).
    #[serde(default, skip_serializing_if = "is_default")]
    pub seal_us: Option<u64>,
    /// How far the wall clock is ahead of the agreed time, if they disagree.
    #[serde(default, skip_serializing_if = "is_default")]
    pub clock_error_ms: Option<i64>,
    /// The controller, if it has sent a recent heartbeat.
    #[serde(default, skip_serializing_if = "is_default")]
    pub hears: Option<BrokerId>,
    /// It leads a Raft group of several voters, and a majority responds.
    #[serde(default, skip_serializing_if = "is_default")]
    pub leads: bool,
    #[serde(default, skip_serializing_if = "is_default")]
    pub unreachable: Vec<BrokerId>,
    #[serde(default, skip_serializing_if = "is_default")]
    pub sync_ms: u32,
    /// The longest recent delay of a timer.
    #[serde(default, skip_serializing_if = "is_default")]
    pub pause_ms: u32,
    /// A request to the store has failed or was slow. All brokers then probe it, so that they can be compared.
    #[serde(default, skip_serializing_if = "is_default")]
    pub doubts_store: bool,
    /// The best of the last probes.
    #[serde(default, skip_serializing_if = "is_default")]
    pub store: Option<StoreLatencies>,
    /// Some probes were slow and others not. Such a store can make any broker look worse than this one.
    #[serde(default, skip_serializing_if = "is_default")]
    pub is_store_erratic: bool,
    /// It has recently failed to open a file, because too many are open.
    #[serde(default, skip_serializing_if = "is_default")]
    pub lacks_descriptors: bool,
    /// Uploads wait, although it stores about as much as usual. Its probes compete with them.
    #[serde(default, skip_serializing_if = "is_default")]
    pub is_saturated: bool,
    /// One of its uploads has recently succeeded.
    #[serde(default, skip_serializing_if = "is_default")]
    pub is_storing: bool,
    /// Only from the controller: the brokers that are out of service. One whose disk hangs may not get that entry of the log.
    #[serde(default, skip_serializing_if = "is_default")]
    pub evicted: Vec<BrokerId>,
}

fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

impl Vitals {
    pub fn can_sync(&self) -> bool {
        self.sync_ms < FAILED_MS
    }

    pub fn has_slow_store(&self) -> bool {
        self.is_store_erratic || self.store.into_iter().flatten().any(|ms| ms >= SLOW_MS)
    }
}

/// The result of a request for vitals.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Contact {
    Reported(Vitals),
    /// It responds, but without vitals.
    Starting,
    Silent,
    /// Its machine refuses connections.
    Exited,
}

impl Contact {
    pub fn vitals(&self) -> Option<&Vitals> {
        if let Contact::Reported(vitals) = self { Some(vitals) } else { None }
    }

    pub fn has_responded(&self) -> bool {
        !matches!(self, Contact::Silent | Contact::Exited)
    }
}

/// Whether the cluster probably continues without this broker. `peers` are those that it knows as alive.
///
/// A missing controller alone proves nothing: without a quorum of the root shard, the other shards still work.
pub(super) fn seems_cut_off(id: BrokerId, own: &Vitals, peers: &[&Contact]) -> bool {
    let reports = || peers.iter().filter_map(|peer| peer.vitals());
    let others_have_controller = reports().any(|peer| peer.hears.is_some_and(|controller| controller != id));
    let this_side = 1 + peers.iter().filter(|peer| peer.has_responded()).count();
    let other_side = peers.iter().filter(|peer| matches!(peer, Contact::Silent)).count();
    let this_side_commits = reports().chain([own]).any(|broker| broker.leads);
    (own.hears.is_none() && others_have_controller) || (other_side > this_side && !this_side_commits)
}

#[cfg(test)]
mod tests {
    use super::Contact::{Exited, Reported, Silent};
    use super::*;

    #[test]
    fn a_broker_is_cut_off_only_if_the_others_may_work_without_it() {
        let hearing = |id| Vitals { hears: Some(BrokerId(id)), ..Vitals::default() };
        let deaf = Vitals::default();
        let is_cut_off = |own, peers: &[Contact]| seems_cut_off(BrokerId(1), own, &Vec::from_iter(peers));
        assert!(is_cut_off(&deaf, &[Silent, Silent]));
        assert!(is_cut_off(&deaf, &[Silent, Reported(hearing(2))]));
        assert!(!is_cut_off(&deaf, &[Silent, Exited]));
        assert!(!is_cut_off(&deaf, &[Silent, Reported(deaf.clone())]), "an election");
        assert!(!is_cut_off(&deaf, &[Exited, Exited, Reported(hearing(1))]), "a controller without a majority");
        let leader = Reported(Vitals { leads: true, ..deaf.clone() });
        assert!(!is_cut_off(&deaf, &[Silent, Silent, Silent, leader]), "a shard works on this side");
    }

    #[test]
    fn vitals_keep_their_names_and_differ_from_a_status() {
        let decode = |json: serde_json::Value| rmp_serde::from_slice::<Vitals>(&rmp_serde::to_vec(&json).unwrap()).ok();
        let all = serde_json::json!({"wall_ms": 1, "clock_error_ms": -2, "hears": 3, "leads": true, "unreachable": [4],
            "sync_ms": 5, "pause_ms": 6, "doubts_store": true, "is_store_erratic": true, "store": [1, 2, 3, 4, 5],
            "lacks_descriptors": true, "is_saturated": true, "is_storing": true, "evicted": [7]});
        assert_eq!(serde_json::to_value(decode(all.clone())).unwrap(), all);
        assert_eq!(decode(serde_json::json!({"wall_ms": 0, "later": 1})), Some(Vitals::default()));
        assert_eq!(decode(serde_json::json!({"broker": 1, "store": null})), None);
    }
}
