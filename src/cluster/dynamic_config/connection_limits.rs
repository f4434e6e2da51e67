//! The broker configs that limit client connections.

use std::collections::BTreeMap;
use std::net::IpAddr;

use crate::dynamic_config::{ConfigResolver, DynamicConfigError, split_list};
use crate::metadata::Configs;

const PER_ADDRESS: &str = "max.connections.per.ip";
const OVERRIDES: &str = "max.connections.per.ip.overrides";
const CREATION_RATE: &str = "max.connection.creation.rate";

impl ConfigResolver<'_> {
    /// The most connections that clients with this address can have. `None` for no limit.
    pub fn connections_max(self, address: IpAddr) -> Option<usize> {
        let overrides = self.broker_value(OVERRIDES).and_then(|overrides| parse_overrides(overrides).ok());
        let own = overrides.and_then(|overrides| overrides.get(&address.to_canonical()).copied());
        own.or_else(|| self.broker_value(PER_ADDRESS)?.parse().ok())
    }

    /// The most connections that the broker accepts per second. `None` for no limit.
    pub fn connection_creation_rate(self) -> Option<f64> {
        self.broker_value(CREATION_RATE)?.parse().ok()
    }
}

/// # Errors
/// The reason why the value is invalid. Host names are, because a broker does not look them up.
pub(super) fn parse_overrides(value: &str) -> Result<BTreeMap<IpAddr, usize>, String> {
    let parse = |entry: &str| {
        let (address, max) = entry.rsplit_once(':')?;
        Some((address.trim().parse::<IpAddr>().ok()?.to_canonical(), max.trim().parse().ok()?))
    };
    let entries = split_list(value);
    entries.map(|entry| parse(entry).ok_or_else(|| format!("{entry} is not an IP address and a number"))).collect()
}

/// Rejects a limit of 0 for all addresses, because then nobody could remove it.
///
/// # Errors
/// [`DynamicConfigError::InvalidRequest`], with Kafka's message.
pub(super) fn reject_lockout(configs: &Configs) -> Result<(), DynamicConfigError> {
    let value = |name: &str| configs.get(name).map_or("", |value| value.trim());
    if value(PER_ADDRESS).parse::<i64>() == Ok(0) && value(OVERRIDES).is_empty() {
        let message = format!("{PER_ADDRESS} can be set to zero only if {OVERRIDES} property is set.");
        return Err(DynamicConfigError::InvalidRequest(message));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use milepost_types::BrokerId;

    use super::*;
    use crate::dynamic_config::StaticBrokerConfigs;
    use crate::metadata::{ConfigResourceId, RootEntry, RootState};

    fn configs(values: &[(&str, &str)]) -> Configs {
        values.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect()
    }

    #[test]
    fn an_address_has_its_own_limit_or_that_of_all() {
        let max = |values: &[(&str, &str)], address: &str| {
            let mut view = RootState::default();
            let resource = ConfigResourceId::AllBrokers;
            view.apply(RootEntry::AlterConfigs { resource, before: Configs::new(), after: configs(values) });
            let resolver = StaticBrokerConfigs::default();
            resolver.resolver(&view, BrokerId(1)).connections_max(address.parse().unwrap())
        };
        assert_eq!(max(&[], "10.0.0.1"), None);
        let limits = [(PER_ADDRESS, "3"), (OVERRIDES, "10.0.0.1:5, 2001:db8::1:7")];
        assert_eq!(max(&limits, "10.0.0.1"), Some(5));
        assert_eq!(max(&limits, "::ffff:10.0.0.1"), Some(5));
        assert_eq!(max(&limits, "2001:db8::1"), Some(7));
        assert_eq!(max(&limits, "10.0.0.2"), Some(3));
        assert_eq!(max(&limits[1..], "10.0.0.2"), None);
    }

    #[test]
    fn a_limit_of_zero_needs_an_exception() {
        assert!(reject_lockout(&configs(&[(PER_ADDRESS, "0")])).is_err());
        assert!(reject_lockout(&configs(&[(PER_ADDRESS, "0"), (OVERRIDES, "10.0.0.1:5")])).is_ok());
        assert!(reject_lockout(&configs(&[(PER_ADDRESS, "1")])).is_ok());
    }
}
