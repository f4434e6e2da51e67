//! Finds the zone of a client.
//!
//! - **In**: the `client.id`, the zone of the listener, the client's address, the configured [`ZoneMapping`], the zones
//!   of the cluster.
//! - **Out**: one of these zones, or none; the preferred read replica of a partition in a zone ([`pick_broker`]).
//! - **Promises**: pure, and the same on every broker, so that all brokers return the same metadata to a client. The
//!   first match wins: a token in `client.id`, then the listener's zone, then the narrowest network that contains the
//!   address.
//! - **Never**: returns a zone without a broker. Tokens with other zones are ignored.
//! - **Limits**: linear in the length of the client id, the number of networks and the number of zones.
//!
//! ```text
//! client.id   orders,zone=us-east-1a-StreamThread-1-consumer
//!                    └─key─┘└─ zone ──┘└ appended by the client library
//! ```

mod client_id;
mod pick_broker;

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::net::IpAddr;

pub use pick_broker::pick_broker;

use milepost_base::config::{Config, ZoneCidr};

use crate::metadata::RootState;

/// The configured mapping of networks and alternative names to zones.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ZoneMapping {
    pub cidrs: Vec<ZoneCidr>,
    /// Alternative name → zone name used by the brokers.
    pub aliases: BTreeMap<String, String>,
    /// Name of a listener → zone of its clients.
    pub listeners: BTreeMap<String, String>,
}

impl From<&Config> for ZoneMapping {
    fn from(config: &Config) -> ZoneMapping {
        let aliases = config.zone_aliases.iter().map(|alias| (alias.alias.clone(), alias.zone.clone()));
        let listeners = config.client_listeners.iter();
        let listeners = listeners.filter_map(|listener| Some((listener.name.clone(), listener.zone.clone()?)));
        ZoneMapping { cidrs: config.zone_cidrs.clone(), aliases: aliases.collect(), listeners: listeners.collect() }
    }
}

/// The zones of all registered brokers, including brokers that are down.
pub fn known_zones(view: &RootState) -> Vec<&str> {
    let mut known: Vec<&str> = view.brokers().map(|b| b.zone.as_str()).filter(|zone| !zone.is_empty()).collect();
    known.sort_unstable();
    known.dedup();
    known
}

impl ZoneMapping {
    /// The zone in `known` that has this name or alias.
    pub fn resolve<'k>(&self, name: &str, known: &[&'k str]) -> Option<&'k str> {
        let find = |name: &str| known.iter().copied().find(|zone| *zone == name);
        find(name).or_else(|| find(self.aliases.get(name)?))
    }

    /// The zone of the narrowest network that contains the address.
    pub fn of_address<'k>(&self, address: IpAddr, known: &[&'k str]) -> Option<&'k str> {
        let matching = self.cidrs.iter().filter(|cidr| cidr.contains(address));
        self.resolve(&matching.max_by_key(|cidr| cidr.prefix_bits)?.zone, known)
    }
}

/// The properties of a client connection that determine its zone.
#[derive(Debug, Clone, Copy)]
pub struct ClientOrigin<'a> {
    /// Empty if the client has none.
    pub client_id: &'a str,
    /// The name of the listener that accepted the connection.
    pub listener: &'a str,
    pub address: IpAddr,
}

/// The zone of a client, one of `known`.
pub fn client_zone<'k>(client: ClientOrigin, zones: &ZoneMapping, known: &[&'k str]) -> Option<&'k str> {
    let by_token = client_id::zones_in_client_id(client.client_id, zones, known).find_map(|zone| zone);
    let by_listener = || zones.resolve(zones.listeners.get(client.listener)?, known);
    by_token.or_else(by_listener).or_else(|| zones.of_address(client.address, known))
}

/// The client id without its zone token. Clients whose ids differ only in the zone share one quota.
pub fn strip_zone<'a>(client_id: &'a str, zones: &ZoneMapping, known: &[&str]) -> Cow<'a, str> {
    if client_id.contains('=') {
        Cow::Owned(client_id::strip_tokens(client_id, zones, known))
    } else {
        Cow::Borrowed(client_id)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const KNOWN: [&str; 4] = ["us-east-1a", "us-east-1b", "az-1", "az-1-b"];

    fn zones() -> ZoneMapping {
        let cidrs = ["10.1.0.0/16=us-east-1a", "10.0.0.0/8=us-east-1b", "fd00:1::/32=az-1", "0.0.0.0/0=nowhere"];
        let aliases = [("use1-az4", "us-east-1b"), ("old", "gone")];
        let listeners = [("NEAR", "az-1"), ("ALIAS", "use1-az4"), ("FAR", "mars")];
        ZoneMapping {
            cidrs: cidrs.map(|cidr| cidr.parse().unwrap()).into(),
            aliases: aliases.map(|(alias, zone)| (alias.into(), zone.into())).into(),
            listeners: listeners.map(|(listener, zone)| (listener.into(), zone.into())).into(),
        }
    }

    fn zone_of(client_id: &str, address: &str) -> Option<&'static str> {
        zone_with_listener(client_id, "PLAINTEXT", address)
    }

    fn zone_with_listener(client_id: &str, listener: &str, address: &str) -> Option<&'static str> {
        let client = ClientOrigin { client_id, listener, address: address.parse().unwrap() };
        client_zone(client, &zones(), &KNOWN)
    }

    #[test]
    fn the_zone_token_is_not_part_of_the_client_name() {
        let cases = [
            ("orders", "orders"),
            ("zone=us-east-1a", ""),
            ("zone=us-east-1a,orders", "orders"),
            ("orders,zone=us-east-1a", "orders"),
            ("orders,zone=us-east-1a,fast", "orders,fast"),
            ("app,zone=us-east-1a-producer-1", "app-producer-1"),
            ("timezone=us-east-1a", "timezone=us-east-1a"),
            ("a=b,ws_az=nowhere,c", "a=b,c"),
        ];
        for (client_id, name) in cases {
            assert_eq!(strip_zone(client_id, &zones(), &KNOWN), name, "{client_id}");
        }
    }

    #[test]
    fn client_ids_of_known_clients_contain_the_zone() {
        let cases = [
            ("zone=us-east-1a", "us-east-1a"),
            ("orders,zone=us-east-1a", "us-east-1a"),
            ("zone=us-east-1a,orders", "us-east-1a"),
            ("app,diskless_az=us-east-1b", "us-east-1b"),
            ("app,ws_az=us-east-1a,ws_si=on", "us-east-1a"),
            ("warpstream_az=us-east-1a&warpstream_x=1", "us-east-1a"),
            ("automq_type=producer&automq_az=us-east-1b", "us-east-1b"),
            ("a b|zone=us-east-1a|c", "us-east-1a"),
            ("a;zone=us-east-1a;c", "us-east-1a"),
            ("a zone=us-east-1a b", "us-east-1a"),
            ("zone=us-east-1a|rdkafka", "us-east-1a"),
            ("automq_type=consumer&automq_az=us-east-1b-0|admin", "us-east-1b"),
            // suffixes of Kafka Streams, Spring, Flink and Connect
            ("app,zone=us-east-1a-StreamThread-1-consumer", "us-east-1a"),
            ("app,zone=us-east-1a-StreamThread-12-restore-consumer", "us-east-1a"),
            ("app,zone=us-east-1a-0", "us-east-1a"),
            ("zone=us-east-1b-producer-1", "us-east-1b"),
            ("zone=us-east-1b-enumerator-admin-client", "us-east-1b"),
            ("connector-producer-s3-zone=us-east-1a-3", "us-east-1a"),
            ("zone=us-east-1a.admin", "us-east-1a"),
            // zones that end with a number, and a zone that is a prefix of another
            ("zone=az-1-0", "az-1"),
            ("zone=az-1-b-0", "az-1-b"),
            // an alias; the first token with a known zone counts
            ("zone=use1-az4-7", "us-east-1b"),
            ("zone=mars,ws_az=us-east-1a", "us-east-1a"),
        ];
        for (client_id, zone) in cases {
            assert_eq!(zone_of(client_id, "192.0.2.1"), Some(zone), "{client_id}");
        }
    }

    #[test]
    fn client_ids_without_a_known_zone_have_no_zone() {
        let ids = [
            "",
            "rdkafka",
            "zone",
            "zone=",
            "zone=us-east-1",
            "zone=us-east-1abc",
            "timezone=us-east-1a",
            "my_zone=us-east-1a",
            "ZONE=us-east-1a",
            "zone=old",
            "zone=é",
            "é=zone",
            "automq_az=,x",
        ];
        for client_id in ids {
            assert_eq!(zone_of(client_id, "192.0.2.1"), None, "{client_id}");
        }
    }

    #[test]
    fn the_listener_decides_when_the_id_does_not() {
        assert_eq!(zone_with_listener("app", "NEAR", "10.1.2.3"), Some("az-1"));
        assert_eq!(zone_with_listener("app", "ALIAS", "10.1.2.3"), Some("us-east-1b"));
        assert_eq!(zone_with_listener("app,zone=us-east-1b", "NEAR", "10.1.2.3"), Some("us-east-1b"));
        assert_eq!(zone_with_listener("app", "FAR", "10.1.2.3"), Some("us-east-1a"));
    }

    #[test]
    fn the_narrowest_network_decides_when_the_id_does_not() {
        assert_eq!(zone_of("app", "10.1.2.3"), Some("us-east-1a"));
        assert_eq!(zone_of("app", "10.2.2.3"), Some("us-east-1b"));
        assert_eq!(zone_of("app", "::ffff:10.1.2.3"), Some("us-east-1a"));
        assert_eq!(zone_of("app", "fd00:1::7"), Some("az-1"));
        assert_eq!(zone_of("app", "fd00:2::7"), None);
        assert_eq!(zone_of("app,zone=us-east-1b", "10.1.2.3"), Some("us-east-1b"));
        assert_eq!(zone_of("app,zone=mars", "10.1.2.3"), Some("us-east-1a"));
    }
}
