//! The brokers that the controller has taken out of service. `impairment/judge.rs` decides.
//!
//! They are configs of a broker that does not exist, so they need no format level. For the same reason `apply` must not depend
//! on them below level 5: earlier releases only replicate them.

use std::collections::BTreeMap;

use crate::metadata::{BrokerRegistration, ConfigResourceId, IMPAIRED, RootEntry, RootState};
use crate::types::BrokerId;

/// Config of all brokers: clients and leaders leave an impaired broker.
pub(crate) const AVOID_IMPAIRED_CONFIG: &str = "milepost.impaired.avoid";

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Impairment {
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

impl RootState {
    pub(crate) fn impairment(&self, broker: BrokerId) -> Option<Impairment> {
        let (cause, text) = self.configs(&IMPAIRED)?.get(&key(self.broker(broker)?))?.split_once(' ')?;
        Some(Impairment { cause: cause.to_owned(), text: text.to_owned() })
    }

    pub(crate) fn avoids_impaired(&self) -> bool {
        let value = self.configs(&ConfigResourceId::AllBrokers).and_then(|configs| configs.get(AVOID_IMPAIRED_CONFIG));
        value.is_none_or(|value| !value.trim().eq_ignore_ascii_case("false"))
    }

    pub(crate) fn is_avoided(&self, broker: BrokerId) -> bool {
        self.impairment(broker).is_some() && self.avoids_impaired()
    }

    /// The broker does not reach all others, so its leaders and coordinators may be outdated.
    pub(crate) fn is_avoided_for_link(&self, broker: BrokerId) -> bool {
        self.impairment(broker).is_some_and(|found| found.cause == Impairment::LINK) && self.avoids_impaired()
    }

    /// Whether the broker may serve clients, lead, and work for other brokers: it is neither down, draining nor impaired.
    pub(crate) fn is_in_service(&self, broker: &BrokerRegistration) -> bool {
        self.is_available(broker) && !self.is_avoided(broker.id)
    }

    /// `None` if nothing would change.
    pub(crate) fn set_impaired(&self, impaired: &BTreeMap<BrokerId, Impairment>) -> Option<RootEntry> {
        let config =
            |(id, of): (&BrokerId, &Impairment)| Some((key(self.broker(*id)?), format!("{} {}", of.cause, of.text)));
        let before = self.configs(&IMPAIRED).cloned().unwrap_or_default();
        let after = impaired.iter().filter_map(config).collect();
        (before != after).then_some(RootEntry::AlterConfigs { resource: IMPAIRED, before, after })
    }
}
