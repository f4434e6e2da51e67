//! Finds mistakes in the file of `--command-config`. It may also have the properties of producers and consumers, so an
//! unknown key alone is none.

use anyhow::{bail, ensure};

use super::properties::Properties;

/// The second is librdkafka's.
const BROKER_KEYS: [&str; 2] = ["bootstrap.servers", "metadata.broker.list"];
const OTHER_KEYS: &str = "client.id security.protocol sasl.mechanism sasl.mechanisms sasl.jaas.config sasl.username \
    sasl.password sasl.oauthbearer.token.endpoint.url ssl.ca.location ssl.certificate.location ssl.key.location \
    ssl.key.password ssl.keystore.location ssl.keystore.password ssl.keystore.key ssl.keystore.certificate.chain \
    ssl.truststore.location ssl.truststore.password ssl.truststore.certificates";
/// A key of librdkafka that is similar to one of ours.
const IGNORED_KEY: &str = "ssl.crl.location";
const TYPOS_MAX: usize = 2;

fn known() -> impl Iterator<Item = &'static str> {
    BROKER_KEYS.into_iter().chain(OTHER_KEYS.split(' '))
}

/// The key and the list.
pub(super) fn brokers(file: &Properties) -> Option<(&'static str, &str)> {
    BROKER_KEYS.into_iter().find_map(|key| Some((key, file.get(key)?)))
}

/// Returns warnings.
///
/// # Errors
/// A mistyped key would leave the brokers or their protocol to a default.
pub(super) fn check(file: &Properties, has_bootstrap_flag: bool) -> anyhow::Result<Vec<String>> {
    let mut warnings = Vec::new();
    for (key, meant) in file.keys().filter_map(|key| Some((key, similar(key)?))) {
        let is_harmless = if BROKER_KEYS.contains(&meant) {
            has_bootstrap_flag || brokers(file).is_some()
        } else {
            meant != "security.protocol" || file.get(meant).is_some()
        };
        let message = format!("there is no property {key:?}; did you mean {meant}?");
        ensure!(is_harmless, message);
        warnings.push(message);
    }
    if let [Some(first), Some(second)] = BROKER_KEYS.map(|key| file.get(key))
        && first != second
    {
        warnings.push("metadata.broker.list has no effect beside bootstrap.servers".to_owned());
    }
    let with_variable = known().filter(|key| file.get(key).is_some_and(|value| value.contains("${")));
    warnings.extend(with_variable.map(|key| format!("{key} is used literally: variables are not expanded")));
    Ok(warnings)
}

/// For a file without [`brokers`].
///
/// # Errors
/// It seems meant to name some, as with an empty list or `spring.kafka.bootstrap-servers`.
pub(super) fn allow_default_broker(file: &Properties) -> anyhow::Result<()> {
    let ends = ["bootstrap", "server", "servers", "broker", "brokers", "brokerlist"];
    if let Some(key) = file.keys().find(|key| ends.iter().any(|end| letters(key).ends_with(end))) {
        bail!("{key:?} selects no broker: write bootstrap.servers=HOST:PORT, or use --bootstrap");
    }
    Ok(())
}

fn similar(key: &str) -> Option<&'static str> {
    if key == IGNORED_KEY || known().any(|known| known == key) {
        return None;
    }
    let typed = letters(key);
    let (typos, nearest) = known().map(|known| (strsim::osa_distance(&typed, &letters(known)), known)).min()?;
    (typos <= TYPOS_MAX).then_some(nearest)
}

fn letters(key: &str) -> String {
    key.chars().filter(char::is_ascii_alphabetic).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn file(text: &str) -> Properties {
        Properties::parse(text).unwrap()
    }

    #[test]
    fn a_mistyped_key_is_refused_unless_it_decides_nothing() {
        for text in ["bootstrap.server=a:1", "BOOTSTRAP_SERVERS=a:1", "\"boostrap.servers\": \"a:1\""] {
            assert!(check(&file(text), false).unwrap_err().to_string().ends_with("mean bootstrap.servers?"), "{text}");
            assert_eq!(check(&file(text), true).unwrap().len(), 1);
        }
        assert!(check(&file("security.protocl=SSL"), true).is_err());
        for text in ["ssl.password=a", "sasl.password=${env:P}", "bootstrap.servers=a:1\nmetadata.broker.list=b:1"] {
            assert_eq!(check(&file(text), false).unwrap().len(), 1, "{text}");
        }
    }

    #[test]
    fn other_properties_of_clients_are_ignored() {
        let others =
            file("client.rack\ngroup.id\nssl.crl.location\nssl.keystore.type\nssl.protocol\nbroker.address.ttl");
        assert_eq!(check(&others, false).unwrap(), [""; 0]);
        assert!(allow_default_broker(&others).is_ok());
    }

    #[test]
    fn a_file_that_is_meant_to_name_brokers_does_not_get_the_default() {
        for text in ["bootstrap.servers=", "spring.kafka.bootstrap-servers=a:1", "brokers: a:1", "broker-list=a:1"] {
            assert!(allow_default_broker(&file(text)).is_err(), "{text}");
        }
    }
}
