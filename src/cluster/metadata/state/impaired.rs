//! The brokers that the controller has taken out of service, or reinstated. `impairment/judge.rs` decides.
//!
//! They are configs of a broker that does not exist, so they need no format level. For the same reason `apply` must not depend
//! on them below level 5: earlier releases only replicate them.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use milepost_base::runtime::now_ms;
use milepost_types::{BrokerId, ShardId};

use crate::metadata::{BrokerRegistration, ConfigResourceId, IMPAIRED, RootEntry, RootState};

/// Config of all brokers: clients and leaders leave an impaired broker.
pub const AVOID_IMPAIRED_CONFIG: &str = "milepost.impaired.avoid";
/// For this time after a broker is reinstated, the others refuse its producers. These would stay until they refresh their metadata.
const SEND_BACK_TIME: Duration = Duration::from_secs(30);

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Impairment {
    /// One word. Later releases may have further ones.
    pub cause: String,
    /// Continues the sentence "Broker 2 is impaired: ".
    pub text: String,
}

impl Impairment {
    pub const LINK: &str = "link";
}

/// With the epoch, so that a restart ends an impairment.
fn key(broker: &BrokerRegistration) -> String {
    format!("milepost.impaired.{}.{}", broker.id, broker.epoch)
}

/// Its value is the time in milliseconds.
fn reinstated_key(broker: &BrokerRegistration) -> String {
    format!("milepost.reinstated.{}.{}", broker.id, broker.epoch)
}

impl RootState {
    pub fn impairment(&self, broker: BrokerId) -> Option<Impairment> {
        let (cause, text) = self.configs(&IMPAIRED)?.get(&key(self.broker(broker)?))?.split_once(' ')?;
        Some(Impairment { cause: cause.to_owned(), text: text.to_owned() })
    }

    /// The time since the eviction of this broker was undone.
    pub(crate) fn reinstated_for(&self, broker: BrokerId) -> Option<Duration> {
        let at_ms = self.configs(&IMPAIRED)?.get(&reinstated_key(self.broker(broker)?))?.parse().ok()?;
        Some(Duration::from_millis(now_ms().abs_diff(at_ms)))
    }

    pub(crate) fn has_reinstated(&self) -> bool {
        self.configs(&IMPAIRED).is_some() && self.brokers().any(|broker| self.reinstated_for(broker.id).is_some())
    }

    /// Whether a producer in this zone must leave `broker` for one that has just been reinstated.
    pub fn sends_back(&self, broker: BrokerId, zone: Option<&str>, shard: ShardId, slice: usize) -> bool {
        let Some(shard) = self.shard(shard).filter(|_| self.has_reinstated() && self.avoids_impaired()) else {
            return false;
        };
        let serving = self.serving_brokers(zone)(shard, slice).filter(|serving| *serving != broker);
        serving.and_then(|serving| self.reinstated_for(serving)).is_some_and(|time| time < SEND_BACK_TIME)
    }

    pub fn avoids_impaired(&self) -> bool {
        let value = self.configs(&ConfigResourceId::AllBrokers).and_then(|configs| configs.get(AVOID_IMPAIRED_CONFIG));
        value.is_none_or(|value| !value.trim().eq_ignore_ascii_case("false"))
    }

    pub fn is_avoided(&self, broker: BrokerId) -> bool {
        self.impairment(broker).is_some() && self.avoids_impaired()
    }

    /// The broker does not reach all others, so its leaders and coordinators may be outdated.
    pub fn is_avoided_for_link(&self, broker: BrokerId) -> bool {
        self.impairment(broker).is_some_and(|found| found.cause == Impairment::LINK) && self.avoids_impaired()
    }

    /// Whether the broker may serve clients, lead, and work for other brokers: it is neither down, draining nor impaired.
    pub fn is_in_service(&self, broker: &BrokerRegistration) -> bool {
        self.is_available(broker) && !self.is_avoided(broker.id)
    }

    /// `None` if nothing would change.
    pub(crate) fn set_impaired(
        &self,
        impaired: &BTreeMap<BrokerId, Impairment>,
        reinstated: &BTreeSet<BrokerId>,
    ) -> Option<RootEntry> {
        let config =
            |(id, of): (&BrokerId, &Impairment)| Some((key(self.broker(*id)?), format!("{} {}", of.cause, of.text)));
        let before = self.configs(&IMPAIRED).cloned().unwrap_or_default();
        let time = |key: String| {
            let at_ms = before.get(&key).cloned().unwrap_or_else(|| now_ms().to_string());
            (key, at_ms)
        };
        let times = reinstated.iter().filter_map(|id| self.broker(*id)).map(|broker| time(reinstated_key(broker)));
        let after = impaired.iter().filter_map(config).chain(times).collect();
        (before != after).then_some(RootEntry::AlterConfigs { resource: IMPAIRED, before, after })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::metadata::sample;
    use crate::metadata::state::serving::{SLICES, to_ranges};

    #[test]
    fn other_brokers_send_the_producers_of_a_reinstated_one_back_for_a_while() {
        let (mut view, reinstated) = (sample::cluster(&["a", "b", "c"]), BTreeSet::from([BrokerId(1)]));
        for (zone, broker) in [("b", 1), ("c", 2)] {
            view.set_serving(zone, vec![(ShardId(1), to_ranges(&[BrokerId(broker); SLICES]))]);
        }
        let senders =
            |view: &RootState, zone| [0, 1, 2].map(|id| view.sends_back(BrokerId(id), Some(zone), ShardId(1), 0));
        assert_eq!(senders(&view, "b"), [false; 3]);
        view.apply(view.set_impaired(&BTreeMap::new(), &reinstated).unwrap());
        assert_eq!([senders(&view, "b"), senders(&view, "c")], [[true, false, true], [false; 3]]);

        let before = view.configs(&IMPAIRED).unwrap().clone();
        let earlier = now_ms() - SEND_BACK_TIME.as_millis() as i64;
        let after = before.keys().map(|key| (key.clone(), earlier.to_string())).collect();
        view.apply(RootEntry::AlterConfigs { resource: IMPAIRED, before, after });
        assert!(view.set_impaired(&BTreeMap::new(), &reinstated).is_none(), "the time stays");
        assert_eq!((senders(&view, "b"), view.has_reinstated()), ([false; 3], true));
    }
}
