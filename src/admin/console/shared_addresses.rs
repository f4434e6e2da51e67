//! Finds brokers that advertise the same address. Their clients cannot choose a broker, so groups miss their coordinators.

use std::collections::BTreeMap;

use milepost_cluster::metadata::RootState;

pub const ADVICE: &str = "Clients must reach each broker at an address of its own, or consumer groups stall. Set `advertise` \
    or `advertised_listeners`. Behind a load balancer, give each broker its own port.";

/// One sentence for each address of several running brokers.
pub fn find(view: &RootState) -> Vec<String> {
    let mut by_address: BTreeMap<_, Vec<String>> = BTreeMap::new();
    for broker in view.brokers().filter(|broker| broker.alive) {
        for endpoint in &broker.listeners {
            let address = (&endpoint.listener, endpoint.host.to_ascii_lowercase(), endpoint.port);
            by_address.entry(address).or_default().push(broker.id.to_string());
        }
    }
    let shared = by_address.into_iter().filter(|(_, brokers)| brokers.len() > 1);
    let sentences = shared.map(|((listener, host, port), brokers)| {
        let address = milepost_base::config::HostPort { host, port };
        format!("Brokers {} all advertise {address} for the listener {listener}.", brokers.join(", "))
    });
    sentences.collect()
}
