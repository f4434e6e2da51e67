//! Names the impaired brokers, with the cause and the price.

use milepost_cluster::metadata::{AVOID_IMPAIRED_CONFIG, RootState};

use super::Severity::{Critical, Warning};
use super::problems::Problems;
use crate::console::collector::Histories;
use crate::console::html::units::round_dollars;

impl Problems {
    pub(super) fn check_impaired(&mut self, root: &RootState, histories: &Histories) {
        for broker in root.brokers() {
            let Some(impairment) = root.impairment(broker.id) else { continue };
            let title = format!("Broker {} ({}) is impaired: {}.", broker.id, broker.zone, impairment.text);
            if !root.avoids_impaired() && root.is_available(broker) {
                let advice =
                    format!("It keeps its clients, because {AVOID_IMPAIRED_CONFIG} is false. This command moves them.");
                self.add(Critical, title, &advice, Some(&format!("brokers drain {}", broker.id)));
                continue;
            }
            let dollars: f64 = histories.0.values().map(|history| history.misaligned_dollars).sum();
            let clients = if root.brokers().any(|other| other.zone == broker.zone && root.is_in_service(other)) {
                "The other brokers of its zone serve its clients.".to_owned()
            } else if broker.alive && dollars >= 0.01 {
                format!(
                    "Other zones serve its clients. All such traffic costs about {} a month.",
                    round_dollars(dollars)
                )
            } else {
                "Other zones serve its clients, at the price of traffic between zones.".to_owned()
            };
            let advice = format!(
                "{clients} If it runs, it returns by itself after the cause has ended: see the runbook MilepostBrokerImpaired."
            );
            self.add(Warning, title, &advice, None);
        }
    }
}
