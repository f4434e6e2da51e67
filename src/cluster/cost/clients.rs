//! Finds the zone that a client is in, and the clients that move records across zones.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use milepost_base::config::Prices;
use milepost_wire::server::ConnectionState;
use serde::{Deserialize, Serialize};

use crate::cost::{SECONDS_PER_MONTH, TopicUsage};
use crate::zone::{self, ClientOrigin, ZoneMapping};

/// The most misaligned clients that one broker lists.
pub const MISALIGNED_CLIENTS_MAX: usize = 1000;

/// A client is no longer listed after this time without records across zones. Its rate is a mean over about this time.
pub(super) const LISTED_SECONDS: f64 = 60.0;

/// Why the records of a client cross zones.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Misalignment {
    /// Nothing shows the zone of the client, so it gets brokers of all zones.
    UnknownZone,
    /// Its client id has no zone, or another one than its address.
    ClientId,
    /// Its `client.rack` is another zone than its own.
    Rack,
    /// Its zone has no live broker.
    NoBrokerInZone,
    /// It gets brokers of its zone in Metadata responses, but uses another one.
    StaleMetadata,
}

/// The connections with one client id from one address to one broker.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct MisalignedClient {
    /// Chosen by the client. At most 512 characters, all of them printable ASCII.
    pub client_id: String,
    pub address: IpAddr,
    pub client_zone: Option<String>,
    pub broker_zone: String,
    pub reason: Misalignment,
    /// What the operator should do, as a sentence without a final period.
    pub fix: String,
    /// Both directions, since the client was listed.
    pub bytes: u64,
    pub bytes_per_second: f64,
    /// At this rate. An estimate if the zone of the client is unknown.
    pub dollars_per_month: f64,
}

/// The zones as this broker sees them.
pub(super) struct Zones<'a> {
    pub mapping: &'a ZoneMapping,
    pub known: Vec<&'a str>,
    pub with_live_broker: Vec<&'a str>,
    /// Empty if this broker has none.
    pub local: &'a str,
}

/// Whether traffic crosses zones.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Crossing {
    Yes,
    No,
    Unknown,
}

impl<'a> Zones<'a> {
    /// The zone that Metadata responses are made for.
    fn declared_zone(&self, client: &ConnectionState) -> Option<&'a str> {
        let origin =
            ClientOrigin { client_id: client.client_id(), listener: &client.listener, address: client.address };
        zone::client_zone(origin, self.mapping, &self.known)
    }

    fn rack_zone(&self, client: &ConnectionState) -> Option<&'a str> {
        self.mapping.resolve(client.rack(), &self.known)
    }

    /// The zone that the packets of the client come from. Its address decides first, because its settings may be wrong.
    pub fn locate(&self, client: &ConnectionState) -> Option<&'a str> {
        let by_address = self.mapping.of_address(client.address, &self.known);
        by_address.or_else(|| self.declared_zone(client)).or_else(|| self.rack_zone(client))
    }

    pub fn crossing(&self, zone: Option<&str>) -> Crossing {
        match zone {
            _ if self.known.len() < 2 => Crossing::No,
            Some(zone) if zone == self.local => Crossing::No,
            Some(_) if !self.local.is_empty() => Crossing::Yes,
            _ => Crossing::Unknown,
        }
    }

    /// The billed part of these bytes.
    pub fn usage(&self, crossing: Crossing, bytes: u64) -> TopicUsage {
        let mut usage = TopicUsage::default();
        match crossing {
            Crossing::Yes => usage.cross_zone_bytes = bytes as f64,
            Crossing::Unknown => {
                usage.cross_zone_estimated_bytes = bytes as f64 * (1.0 - 1.0 / self.known.len() as f64)
            }
            Crossing::No => {}
        }
        usage
    }

    /// The reason and the fix for a client that is not known to be in this broker's zone.
    fn diagnose(&self, client: &ConnectionState) -> (Misalignment, String) {
        let name = printable(&zone::strip_zone(client.client_id(), self.mapping, &self.known));
        let setting = |zone: &str| format!("client.id={name}{}zone={zone}", if name.is_empty() { "" } else { "," });
        let Some(zone) = self.locate(client) else {
            let mut fix = format!("set {}, or add {}=<zone> to zone_cidrs", setting("<zone>"), network(client.address));
            if !client.rack().is_empty() {
                fix += &format!(", or add its rack as {}=<zone> to zone_aliases", printable(client.rack()));
            }
            return (Misalignment::UnknownZone, fix);
        };
        if !self.with_live_broker.contains(&zone) {
            (Misalignment::NoBrokerInZone, format!("start a broker in {zone}"))
        } else if self.declared_zone(client) != Some(zone) {
            (Misalignment::ClientId, format!("set {}", setting(zone)))
        } else if self.rack_zone(client).is_some_and(|rack| rack != zone) {
            (Misalignment::Rack, format!("set client.rack={zone}"))
        } else {
            (Misalignment::StaleMetadata, "wait until it refreshes its metadata, or lower metadata.max.age.ms".into())
        }
    }
}

/// Replaces the characters that could control a terminal or change the direction of text.
pub(super) fn printable(text: &str) -> String {
    text.chars().map(|c| if c == ' ' || c.is_ascii_graphic() { c } else { '?' }).collect()
}

/// The subnet that an address is probably in.
fn network(address: IpAddr) -> String {
    match address {
        IpAddr::V4(address) => format!("{}/24", Ipv4Addr::from_bits(address.to_bits() >> 8 << 8)),
        IpAddr::V6(address) => format!("{}/64", Ipv6Addr::from_bits(address.to_bits() >> 64 << 64)),
    }
}

#[derive(Debug)]
struct Listed {
    /// Without the rates.
    client: MisalignedClient,
    /// Sums in which older amounts count less.
    recent_bytes: f64,
    recent_dollars: f64,
    recent_seconds: f64,
    idle_seconds: f64,
}

/// The misaligned clients with the most recent bytes.
#[derive(Debug, Default)]
pub(super) struct MisalignedClients(BTreeMap<(IpAddr, String), Listed>);

impl MisalignedClients {
    /// Adds the bytes of a connection with records that is not known to be in this broker's zone.
    pub fn add(&mut self, state: &ConnectionState, bytes: u64, zones: &Zones, prices: &Prices) {
        let zone = zones.locate(state);
        let (reason, fix) = zones.diagnose(state);
        let key = (state.address, printable(state.client_id()));
        let previous = self.0.remove(&key);
        let recent = |amount: fn(&Listed) -> f64| previous.as_ref().map_or(0.0, amount);
        let dollars = zones.usage(zones.crossing(zone), bytes).priced(prices).total();
        let client = MisalignedClient {
            client_id: key.1.clone(),
            address: state.address,
            client_zone: zone.map(str::to_owned),
            broker_zone: zones.local.to_owned(),
            reason,
            fix,
            bytes: previous.as_ref().map_or(0, |listed| listed.client.bytes) + bytes,
            bytes_per_second: 0.0,
            dollars_per_month: 0.0,
        };
        let listed = Listed {
            client,
            recent_bytes: recent(|listed| listed.recent_bytes) + bytes as f64,
            recent_dollars: recent(|listed| listed.recent_dollars) + dollars,
            recent_seconds: recent(|listed| listed.recent_seconds),
            idle_seconds: 0.0,
        };
        self.0.insert(key, listed);
        if self.0.len() >= 2 * MISALIGNED_CLIENTS_MAX {
            self.keep_largest();
        }
    }

    /// Call after the clients of these seconds were added.
    pub fn advance(&mut self, seconds: f64) {
        let decay = (-seconds / LISTED_SECONDS).exp();
        self.0.retain(|_, listed| {
            listed.recent_bytes *= decay;
            listed.recent_dollars *= decay;
            listed.recent_seconds = (listed.recent_seconds + seconds) * decay;
            let is_recent = listed.idle_seconds < LISTED_SECONDS;
            listed.idle_seconds += seconds;
            is_recent
        });
        self.keep_largest();
    }

    fn keep_largest(&mut self) {
        if self.0.len() > MISALIGNED_CLIENTS_MAX {
            let mut all: Vec<_> = std::mem::take(&mut self.0).into_iter().collect();
            all.sort_by(|a, b| b.1.recent_bytes.total_cmp(&a.1.recent_bytes));
            self.0 = all.into_iter().take(MISALIGNED_CLIENTS_MAX).collect();
        }
    }

    pub fn count(&self) -> usize {
        self.0.len()
    }

    /// The most expensive one first.
    pub fn list(&self) -> Vec<MisalignedClient> {
        let with_rates = |listed: &Listed| {
            let seconds = listed.recent_seconds.max(f64::EPSILON);
            MisalignedClient {
                bytes_per_second: listed.recent_bytes / seconds,
                dollars_per_month: listed.recent_dollars / seconds * SECONDS_PER_MONTH,
                ..listed.client.clone()
            }
        };
        let mut clients: Vec<MisalignedClient> = self.0.values().map(with_rates).collect();
        clients.sort_by(|a, b| {
            b.dollars_per_month.total_cmp(&a.dollars_per_month).then(b.bytes_per_second.total_cmp(&a.bytes_per_second))
        });
        clients
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn client(client_id: &str, address: &str, rack: &str) -> ConnectionState {
        let client = ConnectionState::new(address.parse().unwrap(), "MAIN".into());
        client.set_client_id(client_id);
        client.set_rack(rack);
        client
    }

    fn zones(mapping: &ZoneMapping) -> Zones<'_> {
        Zones { mapping, known: vec!["az1", "az2", "az3"], with_live_broker: vec!["az1", "az2"], local: "az1" }
    }

    #[test]
    fn each_cause_has_its_own_fix() {
        let mapping = ZoneMapping { cidrs: vec!["10.2.0.0/16=az2".parse().unwrap()], ..ZoneMapping::default() };
        let cases = [
            ("app", "10.9.8.7", "", "set client.id=app,zone=<zone>, or add 10.9.8.0/24=<zone> to zone_cidrs"),
            ("app,zone=az1", "10.2.0.1", "", "set client.id=app,zone=az2"),
            ("\x1b[2J\n", "10.9.8.7", "az2", "set client.id=?[2J?,zone=az2"),
            ("app,zone=az2", "10.9.8.7", "az1", "set client.rack=az2"),
            ("app,zone=az3", "10.9.8.7", "", "start a broker in az3"),
            ("app", "10.2.0.1", "", "wait until it refreshes its metadata, or lower metadata.max.age.ms"),
        ];
        for (client_id, address, rack, fix) in cases {
            assert_eq!(zones(&mapping).diagnose(&client(client_id, address, rack)).1, fix);
        }
    }

    #[test]
    fn many_small_clients_do_not_displace_a_large_one_and_all_age_out() {
        let mapping = ZoneMapping::default();
        let mut listed = MisalignedClients::default();
        listed.add(&client("large,zone=az2", "10.0.0.1", ""), 1_000_000, &zones(&mapping), &Prices::default());
        for number in 0..5000 {
            let hostile = client(&format!("{number}{}", "é".repeat(2000)), "10.0.0.2", "");
            listed.add(&hostile, 100, &zones(&mapping), &Prices::default());
        }
        listed.advance(1.0);
        let clients = listed.list();
        assert_eq!(clients.len(), MISALIGNED_CLIENTS_MAX);
        assert!(clients.iter().all(|client| client.client_id.len() <= 512));
        assert_eq!(format!("{} {:.2}", clients[0].client_id, clients[0].dollars_per_month), "large,zone=az2 48.95");
        (0..59).for_each(|_| listed.advance(1.0));
        assert_eq!(listed.count(), MISALIGNED_CLIENTS_MAX);
        listed.advance(1.0);
        assert_eq!(listed.count(), 0);
    }
}
