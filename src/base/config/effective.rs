//! The value and the source of every setting, for `milepost config show` and the console.

use std::fmt;
use std::sync::LazyLock;

use serde::{Deserialize, Serialize};

use super::machine::MachineLimits;
use super::{
    ByteSize, Config, ListenerAddress, ListenerValue, PartialConfig, SecurityProtocol, StoreUrl, reference, sources,
};

/// Settings that normally differ between the brokers of a cluster: identities, addresses and paths.
const PER_BROKER: &[&str] = &[
    "broker_id",
    "zone",
    "listen",
    "advertise",
    "listeners",
    "advertised_listeners",
    "zone_listeners",
    "internal_listen",
    "internal_advertise",
    "metrics_listen",
    "console_keystore",
    "ssl_keystore_location",
    "ssl_keystore_password_file",
    "ssl_key_password_file",
    "ssl_truststore_password_file",
    "internal_tls_certificate",
    "internal_tls_key",
    "data_dir",
    "journal_dir",
    "cache_disk_dir",
    "audit_log",
    "lost_node",
    "seeds",
    "initial_credentials_file",
];

/// The defaults that the help texts state as a value.
static FIXED_DEFAULTS: LazyLock<PartialConfig> = LazyLock::new(|| {
    let declarations = reference::declarations();
    sources::from_values(declarations.iter().filter_map(|setting| Some((&*setting.name, setting.default_value()?))))
});

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum SettingSource {
    Flag,
    Variable,
    File,
    Default,
}

impl fmt::Display for SettingSource {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            SettingSource::Flag => "flag",
            SettingSource::Variable => "variable",
            SettingSource::File => "file",
            SettingSource::Default => "default",
        })
    }
}

/// A setting as a broker uses it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct EffectiveSetting {
    /// The key in the file. That of a single listener is `listener_name.NAME.KEY`.
    pub name: String,
    /// In the format of the flag, with `***` for secrets. `None` if the setting has no value, or no limit.
    pub value: Option<String>,
    pub source: SettingSource,
}

/// Whether it is normal that the brokers of a cluster have different values of this setting.
pub fn is_per_broker(name: &str) -> bool {
    name.rsplit('.').next().is_some_and(|key| PER_BROKER.contains(&key))
}

/// The settings that each source contains.
pub(super) struct SettingSources {
    pub flags: PartialConfig,
    pub variables: PartialConfig,
    pub file: PartialConfig,
}

impl SettingSources {
    /// Listeners have two forms. The form in a source replaces the other one in the sources that it overrides.
    pub fn new(flags: PartialConfig, mut variables: PartialConfig, mut file: PartialConfig) -> SettingSources {
        remove_other_form(&flags, &mut variables);
        remove_other_form(&flags.clone().or(variables.clone()), &mut file);
        SettingSources { flags, variables, file }
    }

    pub fn merged(&self) -> PartialConfig {
        self.flags.clone().or(self.variables.clone()).or(self.file.clone())
    }

    /// All settings in the order of their declaration, then those of single listeners. `config` is the result of these
    /// sources.
    pub fn effective(&self, config: &Config, machine: MachineLimits) -> Vec<EffectiveSetting> {
        let defaults = computed_defaults(config, self.merged().listeners.is_some(), machine);
        let by_precedence = [
            (SettingSource::Flag, self.flags.texts()),
            (SettingSource::Variable, self.variables.texts()),
            (SettingSource::File, self.file.texts()),
            (SettingSource::Default, defaults.texts()),
        ];
        let shared = by_precedence[0].1.iter().enumerate().map(|(index, (name, _))| {
            let found = by_precedence.iter().find_map(|(source, texts)| Some((*source, texts[index].1.clone()?)));
            let (source, value) = found.unzip();
            EffectiveSetting { name: (*name).to_owned(), value, source: source.unwrap_or(SettingSource::Default) }
        });
        let of_listeners = self.file.listener_name.iter().flat_map(|(listener, own)| {
            own.texts().into_iter().filter(|(_, value)| value.is_some()).map(move |(key, value)| EffectiveSetting {
                name: format!("listener_name.{}.{key}", listener.to_lowercase()),
                value,
                source: SettingSource::File,
            })
        });
        shared.chain(of_listeners).collect()
    }
}

/// `listen` has neither TLS nor SASL, so it replaces no listeners that have these. Both forms together are then refused.
fn remove_other_form(first: &PartialConfig, overridden: &mut PartialConfig) {
    let protocols = overridden.listener_security_protocol_map.iter().flatten().map(|of| of.value);
    let mut protocols = protocols.chain(overridden.listeners.iter().flatten().filter_map(|of| of.name.parse().ok()));
    let is_plaintext = protocols.all(|protocol| protocol == SecurityProtocol::Plaintext)
        && first.listener_security_protocol_map.is_none();
    if first.listeners.is_some() {
        (overridden.listen, overridden.advertise, overridden.zone_listeners) = (None, None, None);
    } else if first.listen.is_some() && is_plaintext && overridden.listeners.take().is_some() {
        overridden.advertised_listeners = None;
        overridden.listener_security_protocol_map = None;
        overridden.listener_zones = None;
    }
}

/// Adds the defaults that depend on other settings or on the machine to the fixed ones.
fn computed_defaults(config: &Config, has_named_listeners: bool, machine: MachineLimits) -> PartialConfig {
    let listeners = &config.client_listeners;
    let advertised =
        listeners.iter().map(|own| ListenerAddress { name: own.name.clone(), address: own.advertise.clone() });
    let protocols = listeners.iter().map(|own| ListenerValue { listener: own.name.clone(), value: own.protocol });
    let main = listeners.first().filter(|_| !has_named_listeners);
    PartialConfig {
        listen: main.map(|main| main.listen.clone()),
        advertise: main.map(|main| main.advertise.clone()),
        advertised_listeners: has_named_listeners.then(|| advertised.collect()),
        listener_security_protocol_map: has_named_listeners.then(|| protocols.collect()),
        internal_advertise: Some(config.internal_advertise.clone()),
        data_dir: Some(config.data_dir.clone()),
        store: config.store.regional.clone().map(|url| vec![StoreUrl { zone: None, url }]),
        puts_per_second: config.puts_per_second,
        puts_burst: Some(config.puts_burst),
        restore_window: Some(super::HumanDuration(config.restore_window)),
        memory: machine.memory.map(ByteSize),
        memory_bytes_max: Some(ByteSize(config.memory_bytes_max)),
        cache_bytes: Some(ByteSize(config.cache_bytes)),
        state_bytes: Some(ByteSize(config.state_bytes)),
        journal_dir: Some(config.journal_dir.clone()),
        journal_bytes: Some(ByteSize(config.journal_bytes)),
        request_bytes_max: Some(ByteSize(config.request_bytes_max)),
        socket_buffer_bytes: Some(ByteSize(config.socket_buffer_bytes)),
        connections_max: Some(config.connections_max),
        log_filter: Some(config.log_filter.clone()),
        ..FIXED_DEFAULTS.clone()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::config_test::load;

    #[test]
    fn a_variable_replaces_the_other_form_of_listeners_in_the_file_but_removes_no_protection() {
        let address =
            |variable, file| Some(load(&[], &[variable], Some(file)).ok()?.client_listeners[0].advertise.to_string());
        let short = "listen = ':9092'\nadvertise = 'localhost:9092'";
        assert_eq!(address(("MILEPOST_LISTENERS", "PLAINTEXT://kafka:1"), short).as_deref(), Some("kafka:1"));
        let long = "listeners = 'PLAINTEXT://:1'\nadvertised_listeners = 'PLAINTEXT://a:1'";
        assert_eq!(address(("MILEPOST_LISTEN", "b:2"), long).as_deref(), Some("b:2"));
        assert_eq!(address(("MILEPOST_LISTEN", "b:2"), "listeners = 'SSL://a:1'\nssl_keystore_location = 'k'"), None);
    }

    #[test]
    fn settings_per_broker_exist() {
        let declared = reference::declarations();
        for name in PER_BROKER {
            assert!(declared.iter().any(|setting| setting.name == *name), "{name}");
        }
        assert!(is_per_broker("listener_name.outside.ssl_keystore_location") && !is_per_broker("object_bytes"));
    }
}
