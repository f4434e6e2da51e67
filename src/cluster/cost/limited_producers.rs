//! The list of producers that their window has limited recently.

use std::collections::BTreeMap;
use std::net::IpAddr;

use milepost_base::config::Prices;
use milepost_wire::server::{ConnectionState, Verdict, WindowLimit};
use serde::{Deserialize, Serialize};

use crate::cost::SECONDS_PER_MONTH;
use crate::cost::clients::{LISTED_SECONDS, printable};

/// Further producers are listed when others have expired.
const LISTED_MAX: usize = 100;

/// The connections with one client id from one address.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct LimitedProducer {
    /// Chosen by the client. At most 512 characters, all of them printable ASCII.
    pub client_id: String,
    pub address: IpAddr,
    /// The topic with most of its recent bytes.
    pub topic: String,
    pub window: WindowLimit,
    /// Its topics have the class `auto` or `journal` already.
    #[serde(default)]
    pub allows_journal: bool,
    /// Set if the storage class `auto` prevents the limit: the price of the bytes that it sends to the journal's backup.
    #[serde(default)]
    pub journal_dollars_per_month: Option<f64>,
}

impl LimitedProducer {
    /// The arguments of the `milepost` command that ends the limit. `None` if the class is right already.
    pub fn command(&self) -> Option<String> {
        let command = format!("topics alter {} --config milepost.storage.class=auto", self.topic);
        (!self.allows_journal && self.journal_dollars_per_month.is_none()).then_some(command)
    }
}

/// Each producer with the seconds since it was last limited.
#[derive(Debug, Default)]
pub(super) struct LimitedProducers(BTreeMap<(IpAddr, String), (LimitedProducer, f64)>);

impl LimitedProducers {
    pub fn add(&mut self, client: &ConnectionState, topic: &str, verdict: Verdict, prices: &Prices) {
        let key = (client.address, printable(client.client_id()));
        if self.0.len() < LISTED_MAX || self.0.contains_key(&key) {
            let (address, client_id) = key.clone();
            let Verdict { window, journal_bytes_per_second } = verdict;
            let journal_dollars_per_month =
                journal_bytes_per_second.map(|rate| rate * SECONDS_PER_MONTH / 1e9 * prices.cross_zone_gb);
            let (topic, allows_journal) = (topic.to_owned(), client.window.allows_journal());
            let producer =
                LimitedProducer { client_id, address, topic, window, allows_journal, journal_dollars_per_month };
            self.0.insert(key, (producer, 0.0));
        }
    }

    pub fn advance(&mut self, seconds: f64) {
        self.0.retain(|_, (_, age)| {
            *age += seconds;
            *age <= LISTED_SECONDS
        });
    }

    pub fn iter(&self) -> impl Iterator<Item = &LimitedProducer> {
        self.0.values().map(|(producer, _)| producer)
    }
}

#[cfg(test)]
mod tests {
    use milepost_wire::server::WindowCause;

    use super::*;

    #[test]
    fn the_list_is_bounded_and_keeps_only_producers_that_are_still_limited() {
        let add = |listed: &mut LimitedProducers, number: usize| {
            let client = ConnectionState::new([10, 0, 0, 1].into(), "MAIN".into());
            client.set_client_id(&format!("app\n{number}"));
            let cause = WindowCause::FullBatches;
            let window =
                WindowLimit { cause, requests: 5, batch_bytes: 16_000, latency_seconds: 0.1, has_full_requests: false };
            listed.add(&client, "t", Verdict { window, journal_bytes_per_second: None }, &Prices::default());
        };
        let mut listed = LimitedProducers::default();
        (0..3 * LISTED_MAX).for_each(|number| add(&mut listed, number));
        listed.advance(LISTED_SECONDS);
        assert_eq!(listed.iter().count(), LISTED_MAX);
        add(&mut listed, 7);
        listed.advance(1.0);
        assert!(listed.iter().map(|producer| &producer.client_id).eq(["app?7"]));
    }
}
