//! Types of settings that are more than a number or a string, with their text formats.

use std::collections::BTreeMap;
use std::fmt;
use std::net::IpAddr;
use std::str::FromStr;
use std::time::Duration;

use milepost_types::{StorageClass, input};
use serde::Deserialize;
use url::{Host, Url};

use super::HostPort;
use super::machine::wildcard_host;
use super::text::without_secrets;

/// Also accepts `:port` for all addresses of this machine.
pub(super) fn listen_address(text: &str) -> Result<HostPort, String> {
    let text = input::trim(text);
    let host = if text.starts_with(':') { wildcard_host() } else { "" };
    format!("{host}{text}").parse()
}

/// More zones than any cloud region has.
const ZONES_MAX: usize = 16;

/// A number of bytes: `1048576`, `4MiB`, `1.5 GiB`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(try_from = "NumberOrText")]
pub struct ByteSize(pub usize);

impl FromStr for ByteSize {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let plain = input::trim(text).replace(char::is_whitespace, " ");
        // Without a unit, the point in `500.000` probably separates thousands.
        let is_clear = !plain.contains('.') || plain.ends_with(char::is_alphabetic);
        let size = plain.parse::<bytesize::ByteSize>().ok().filter(|_| is_clear);
        let size = size.ok_or("expected a size such as 1048576, 4MiB or 1.5GiB")?;
        usize::try_from(size.as_u64()).map(ByteSize).map_err(|_| format!("'{text}' is too large"))
    }
}

#[derive(Deserialize)]
#[serde(untagged)]
enum NumberOrText {
    Number(usize),
    Text(String),
}

impl TryFrom<NumberOrText> for ByteSize {
    type Error = String;

    fn try_from(raw: NumberOrText) -> Result<Self, String> {
        match raw {
            NumberOrText::Number(bytes) => Ok(ByteSize(bytes)),
            NumberOrText::Text(text) => text.parse(),
        }
    }
}

/// A duration: `250ms`, `10min`, `1h 30m`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(try_from = "String")]
pub struct HumanDuration(pub Duration);

impl FromStr for HumanDuration {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let text = input::trim(text);
        // The case is kept if possible, because `M` means months.
        let parsed = humantime::parse_duration(text).or_else(|_| humantime::parse_duration(&text.to_lowercase()));
        parsed
            .map(HumanDuration)
            .map_err(|_| "expected a duration with a unit, such as 250ms, 10min or 7days".to_owned())
    }
}

/// Assigns a zone to clients by network: `10.1.0.0/16=az1`, `fd00:1::/32=az2`.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(try_from = "String")]
pub struct ZoneCidr {
    pub network: IpAddr,
    pub prefix_bits: u8,
    pub zone: String,
}

impl ZoneCidr {
    pub fn contains(&self, address: IpAddr) -> bool {
        match (self.network, address.to_canonical()) {
            (IpAddr::V4(network), IpAddr::V4(address)) => {
                (network.to_bits() ^ address.to_bits()) & mask(32, self.prefix_bits) as u32 == 0
            }
            (IpAddr::V6(network), IpAddr::V6(address)) => {
                (network.to_bits() ^ address.to_bits()) & mask(128, self.prefix_bits) == 0
            }
            _ => false,
        }
    }
}

/// A mask with the `prefix` highest bits of an address of `width` bits.
fn mask(width: u32, prefix: u8) -> u128 {
    let whole = u128::MAX >> (128 - width);
    let below = whole.checked_shr(u32::from(prefix)).unwrap_or(0);
    whole & !below
}

impl FromStr for ZoneCidr {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        const FORMAT: &str = "expected network/bits=zone, as 10.1.0.0/16=az1";
        let (cidr, zone) = text.split_once('=').ok_or(FORMAT)?;
        let (network, bits) = cidr.split_once('/').ok_or(FORMAT)?;
        let network: IpAddr = network.trim().parse().map_err(|_| format!("'{network}' is not an address"))?;
        let width = if network.is_ipv4() { 32 } else { 128 };
        let prefix_bits: u8 = bits.trim().parse().map_err(|_| FORMAT)?;
        if prefix_bits > width {
            return Err(format!("the prefix of {prefix_bits} bits is longer than the address"));
        }
        let value = match network {
            IpAddr::V4(network) => u128::from(network.to_bits()),
            IpAddr::V6(network) => network.to_bits(),
        };
        if value & !mask(u32::from(width), prefix_bits) != 0 {
            return Err(format!("{network} has bits set after its prefix of {prefix_bits}"));
        }
        if zone.trim().is_empty() {
            return Err("the name of the zone is missing".to_owned());
        }
        Ok(ZoneCidr { network, prefix_bits, zone: zone.trim().to_owned() })
    }
}

/// A listener for clients in one zone: `az1=0.0.0.0:9094@broker-1.example:9094`. The address after the `@` is
/// advertised to clients. It defaults to the listen address.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(try_from = "String")]
pub struct ZoneListener {
    pub zone: String,
    pub listen: HostPort,
    pub advertise: HostPort,
}

impl FromStr for ZoneListener {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        const FORMAT: &str = "expected zone=host:port or zone=host:port@host:port";
        let (zone, addresses) = text.split_once('=').ok_or(FORMAT)?;
        let (listen, advertise) = addresses.split_once('@').unwrap_or((addresses, addresses));
        if zone.trim().is_empty() {
            return Err("the name of the zone is missing".to_owned());
        }
        let listen = listen_address(listen)?;
        let advertise: HostPort = advertise.trim().parse()?;
        if advertise.is_wildcard() {
            return Err(format!("clients cannot connect to {advertise}: add @ and an address to advertise"));
        }
        Ok(ZoneListener { zone: zone.trim().to_owned(), listen, advertise })
    }
}

/// Another name of a zone: `use1-az4=us-east-1b`.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(try_from = "String")]
pub struct ZoneAlias {
    pub alias: String,
    pub zone: String,
}

impl FromStr for ZoneAlias {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let (alias, zone) = text.split_once('=').ok_or("expected alias=zone, as use1-az4=us-east-1b")?;
        let alias = alias.trim().to_owned();
        let zone = zone.trim().to_owned();
        if alias.is_empty() || zone.is_empty() {
            return Err("neither the alias nor the zone may be empty".to_owned());
        }
        Ok(ZoneAlias { alias, zone })
    }
}

/// One value of `store`: the URL of a regional store, or that of a zonal bucket: `az1=s3://bucket1`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StoreUrl {
    pub zone: Option<String>,
    pub url: Url,
}

impl FromStr for StoreUrl {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        // An equals sign before the scheme separates the zone; later ones are part of the URL.
        let (zone, url) = match text.split_once('=') {
            Some((zone, url)) if !zone.contains([':', '/']) => (Some(zone.trim()), url),
            _ => (None, text),
        };
        if zone.is_some_and(str::is_empty) {
            return Err("the name of the zone is missing".to_owned());
        }
        let url = url
            .trim()
            .parse()
            .map_err(|error| format!("this is not a URL like s3://bucket or file:///dir: {error}"))?;
        Ok(StoreUrl { zone: zone.map(str::to_owned), url })
    }
}

/// The object stores of a cluster: a regional store, a bucket in each of at least three zones, or both.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct StoreUrls {
    pub regional: Option<Url>,
    pub zonal: BTreeMap<String, Url>,
}

impl StoreUrls {
    /// # Errors
    /// The combination of stores is invalid.
    pub fn new(urls: impl IntoIterator<Item = StoreUrl>) -> Result<StoreUrls, String> {
        let mut stores = StoreUrls::default();
        for StoreUrl { zone, url } in urls {
            if zone.is_some() && matches!(url.scheme(), "gs" | "az") {
                return Err(format!("{}:// has no zonal buckets: give one URL, without a zone", url.scheme()));
            }
            if stores.all().any(|known| place(known) == place(&url)) {
                return Err(format!("{} is listed twice", without_secrets(url.as_str())));
            }
            let (name, previous) = match zone {
                None => ("the region".to_owned(), stores.regional.replace(url)),
                Some(zone) => (format!("zone {zone}"), stores.zonal.insert(zone, url)),
            };
            if previous.is_some() {
                return Err(format!("there are two stores for {name}"));
            }
        }
        match stores.zonal.len() {
            0 if stores.regional.is_none() => Err("no store is set".to_owned()),
            1 | 2 => {
                Err("there must be at least three zonal buckets, so that writes continue without one of them"
                    .to_owned())
            }
            zones if zones > ZONES_MAX => Err(format!("there are more than {ZONES_MAX} zones")),
            _ => Ok(stores),
        }
    }

    /// Whether there is a store for objects of this class.
    pub fn has_class(&self, class: StorageClass) -> bool {
        match class {
            StorageClass::Regional => self.regional.is_some(),
            StorageClass::Zonal => !self.zonal.is_empty(),
        }
    }

    /// The storage class of topics without `milepost.storage.class`.
    pub fn default_class(&self) -> StorageClass {
        if self.regional.is_some() { StorageClass::Regional } else { StorageClass::Zonal }
    }

    pub fn all(&self) -> impl Iterator<Item = &Url> {
        self.regional.iter().chain(self.zonal.values())
    }

    /// Whether `text`, in the format of the `--store` flag, names the same buckets.
    pub fn is_same_as(&self, text: &str) -> bool {
        let urls: Result<Vec<StoreUrl>, String> = text.split(',').map(str::parse).collect();
        let is_same = |other: StoreUrls| {
            self.zonal.keys().eq(other.zonal.keys()) && self.all().map(place).eq(other.all().map(place))
        };
        // A directory may have a comma in its name.
        text == self.to_string() || urls.and_then(StoreUrls::new).is_ok_and(is_same)
    }

    /// The servers that are set instead of those of a cloud.
    pub fn endpoints(&self) -> impl Iterator<Item = String> {
        let parameters = self.all().flat_map(Url::query_pairs);
        parameters.filter(|(name, _)| name == "endpoint").map(|(_, value)| value.into_owned())
    }
}

/// A store's URL without the parameters that do not affect the location of its objects.
fn place(url: &Url) -> (&str, BTreeMap<String, String>) {
    let is_access = |name: &str| matches!(name, "sse" | "kms_key" | "addressing" | "proxy");
    (&url[..url::Position::AfterPath], url.query_pairs().into_owned().filter(|(name, _)| !is_access(name)).collect())
}

/// Whether requests to this endpoint cross a network without TLS.
pub fn is_unprotected(endpoint: &str) -> bool {
    let Ok(url) = Url::parse(endpoint) else { return true };
    let is_loopback = match url.host() {
        Some(Host::Ipv4(ip)) => ip.is_loopback(),
        Some(Host::Ipv6(ip)) => ip.is_loopback(),
        Some(Host::Domain(name)) => name == "localhost",
        None => false,
    };
    url.scheme() != "https" && !is_loopback
}

impl fmt::Display for StoreUrls {
    /// The format of the `--store` flag.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let regional = self.regional.iter().map(Url::to_string);
        let zonal = self.zonal.iter().map(|(zone, url)| format!("{zone}={url}"));
        f.write_str(&regional.chain(zonal).collect::<Vec<_>>().join(","))
    }
}

/// What readers get to load compacted records from the bucket.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize, clap::ValueEnum)]
#[serde(rename_all = "lowercase")]
#[non_exhaustive]
pub enum DirectReadMode {
    Off,
    Signed,
    Keys,
}

/// Format of log lines.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize, clap::ValueEnum)]
#[serde(rename_all = "lowercase")]
pub enum LogFormat {
    Text,
    Json,
}

/// Server-side assignor of consumer groups.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize, clap::ValueEnum)]
#[serde(rename_all = "lowercase")]
pub enum GroupAssignor {
    Uniform,
    Range,
}

/// Allowed migrations of groups with members between the classic and the consumer protocol.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize, clap::ValueEnum)]
#[serde(rename_all = "lowercase")]
pub enum GroupMigrationPolicy {
    Bidirectional,
    Upgrade,
    Downgrade,
    Disabled,
}

macro_rules! try_from_string {
    ($($kind:ty),*) => {
        $(impl TryFrom<String> for $kind {
            type Error = String;

            fn try_from(text: String) -> Result<Self, String> {
                text.parse()
            }
        })*
    };
}

try_from_string!(HumanDuration, ZoneCidr, ZoneListener, ZoneAlias);

#[cfg(test)]
mod tests {
    use super::*;

    fn stores(text: &str) -> Result<StoreUrls, String> {
        StoreUrls::new(text.split(',').map(|url| url.parse().unwrap()))
    }

    #[test]
    fn a_store_is_the_same_with_other_parameters_for_its_access() {
        let store = stores("s3://b/p?region=r&endpoint=https://a").unwrap();
        assert!(store.is_same_as("s3://b/p?endpoint=https://a&sse=AES256&region=r&proxy=env"));
        for other in ["s3://b/p?region=r&endpoint=https://b", "s3://b/q?region=r&endpoint=https://a", "s3://b/p", ""] {
            assert!(!store.is_same_as(other), "{other}");
        }
        assert!(stores("a=s3://a,b=s3://b,c=s3://b?proxy=env").unwrap_err().contains("twice"));
    }

    #[test]
    fn gcs_and_azure_are_only_regional_stores() {
        assert!(stores("a=gs://a,b=gs://b,c=gs://c").unwrap_err().contains("no zonal buckets"));
    }

    #[test]
    fn addresses_are_parsed_and_printed_in_the_same_format() {
        for text in ["127.0.0.1:9092", "broker-1.local:0", "[::1]:9092"] {
            assert_eq!(text.parse::<HostPort>().unwrap().to_string(), text);
        }
        for text in ["", "host", ":9092", "host:", "host:70000", "::1:9092", "[host]:1", "a b:1"] {
            assert!(text.parse::<HostPort>().is_err(), "{text}");
        }
    }

    #[test]
    fn sizes_and_durations_have_units() {
        assert_eq!("4MiB".parse(), Ok(ByteSize(4 << 20)));
        assert_eq!("1048588".parse(), Ok(ByteSize(1_048_588)));
        assert_eq!("1.5 GiB".parse(), Ok(ByteSize(3 << 29)));
        assert_eq!("250ms".parse(), Ok(HumanDuration(Duration::from_millis(250))));
        assert!("four".parse::<ByteSize>().is_err());
        assert!("-1".parse::<ByteSize>().is_err());
        assert!("10".parse::<HumanDuration>().is_err(), "a duration needs a unit");
    }

    #[test]
    fn a_network_contains_exactly_its_addresses() {
        let contains = |cidr: &str, address: &str| cidr.parse::<ZoneCidr>().unwrap().contains(address.parse().unwrap());
        assert!(contains("10.1.0.0/16=az1", "10.1.255.255"));
        assert!(contains("10.1.0.0/16=az1", "::ffff:10.1.0.9"));
        assert!(!contains("10.1.0.0/16=az1", "10.2.0.0"));
        assert!(!contains("10.1.0.0/16=az1", "fd00::1"));
        assert!(contains("0.0.0.0/0=az1", "255.1.2.3"));
        assert!(contains("::/0=az1", "fd00::1"));
        assert!(contains("1.2.3.4/32=az1", "1.2.3.4") && !contains("1.2.3.4/32=az1", "1.2.3.5"));
        assert!(contains("fd00:1::/32=az1", "fd00:1:2::3") && !contains("fd00:1::/32=az1", "fd00:2::"));
    }

    #[test]
    fn zone_listeners_have_a_listen_and_an_advertised_address() {
        let parse = |text: &str| text.parse::<ZoneListener>();
        let listener = parse("az1=0.0.0.0:9094@broker-1:19094").unwrap();
        assert_eq!((listener.zone.as_str(), listener.listen.port, listener.advertise.port), ("az1", 9094, 19094));
        let listener = parse("az1=10.0.0.7:9094").unwrap();
        assert_eq!(listener.listen, listener.advertise);
        for text in ["", "az1", "=10.0.0.7:1", "az1=0.0.0.0:9094", "az1=10.0.0.7", "az1=h:1@", "az1=h:1@0.0.0.0:1"] {
            assert!(parse(text).is_err(), "{text}");
        }
    }

    #[test]
    fn aliases_have_a_name_and_a_zone() {
        let alias: ZoneAlias = "use1-az4=us-east-1b".parse().unwrap();
        assert_eq!((alias.alias.as_str(), alias.zone.as_str()), ("use1-az4", "us-east-1b"));
        for text in ["", "a", "=b", "a="] {
            assert!(text.parse::<ZoneAlias>().is_err(), "{text}");
        }
    }

    #[test]
    fn malformed_networks_are_rejected() {
        for text in ["", "10.0.0.0=az1", "10.0.0.0/8", "10.0.0.0/33=a", "10.1.0.0/8=a", "10.0.0.0/8= ", "x/8=a"] {
            assert!(text.parse::<ZoneCidr>().is_err(), "{text}");
        }
    }
}
