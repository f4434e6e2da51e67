//! The listeners for clients: combines the settings of all listeners with those of single ones.

use std::path::PathBuf;
use std::time::Duration;

use ipnet::IpNet;
use milepost_security::SaslMechanism;
use serde::Deserialize;

use super::check::{advertised_address, conflict, invalid, loopback, require};
use super::parse::{self, Setting};
use super::text::SettingText;
use super::{
    ConfigError, HostPort, HumanDuration, ListenerAddress, PartialConfig, SecurityProtocol, SslClientAuth, TlsVersion,
    TokenConfig,
};

/// A listener for clients.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ListenerConfig {
    /// In upper case.
    pub name: String,
    pub listen: HostPort,
    pub advertise: HostPort,
    /// The zone of its clients, if all of them are in one.
    pub zone: Option<String>,
    pub protocol: SecurityProtocol,
    /// The load balancers whose connections begin with a PROXY header.
    pub proxy_protocol_from: Vec<IpNet>,
    /// `None` if the protocol has no TLS.
    pub tls: Option<ListenerTlsConfig>,
    /// `None` if the protocol has no SASL.
    pub sasl: Option<ListenerSaslConfig>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ListenerTlsConfig {
    /// PEM, PKCS#12 or JKS file with the private key and the certificate chain.
    pub keystore: PathBuf,
    pub password_files: PasswordFiles,
    /// `None` if clients do not need a certificate.
    pub client_certificates: Option<ClientCertificates>,
    pub versions: Vec<TlsVersion>,
    /// `None` for all cipher suites.
    pub cipher_suites: Option<Vec<String>>,
    pub principal_mapping_rules: String,
    /// A renewed certificate may have another subject.
    pub allow_dn_changes: bool,
    /// A renewed certificate may lack alternative names of the old one.
    pub allow_san_changes: bool,
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct PasswordFiles {
    pub keystore: Option<PathBuf>,
    pub key: Option<PathBuf>,
    pub truststore: Option<PathBuf>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ClientCertificates {
    /// PEM, PKCS#12 or JKS file with the CAs.
    pub truststore: PathBuf,
    /// If false, clients can connect without a certificate.
    pub are_required: bool,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ListenerSaslConfig {
    pub mechanisms: Vec<SaslMechanism>,
    /// Clients have to authenticate again within this time. `None` if they never have to.
    pub session_max: Option<Duration>,
    pub allow_plain_without_tls: bool,
    /// `None` without OAUTHBEARER.
    pub tokens: Option<TokenConfig>,
}

/// Declares the settings that a single listener can have for itself. They have the same names in [`PartialConfig`].
macro_rules! listener_settings {
    ($($name:ident: $kind:ty,)*) => {
        /// The settings of a single listener. `None` if it has that of all listeners.
        #[derive(Debug, Clone, Default, PartialEq, Deserialize)]
        #[serde(deny_unknown_fields, default)]
        pub struct ListenerSettings {
            $(#[serde(deserialize_with = "parse::deserialize")] pub $name: Option<$kind>,)*
        }

        impl ListenerSettings {
            pub(super) fn trimmed(self) -> ListenerSettings {
                ListenerSettings { $($name: self.$name.map(Setting::trimmed),)* }
            }

            /// Takes missing values from the settings of all listeners.
            fn or(&self, all: &PartialConfig) -> ListenerSettings {
                ListenerSettings { $($name: self.$name.clone().or_else(|| all.$name.clone()),)* }
            }

            /// The name of every setting, and its value if it is set.
            pub(super) fn texts(&self) -> Vec<(&'static str, Option<String>)> {
                vec![$((stringify!($name), self.$name.as_ref().map(SettingText::text)),)*]
            }
        }
    };
}

listener_settings! {
    proxy_protocol_from: Vec<IpNet>,
    ssl_keystore_location: PathBuf,
    ssl_truststore_location: PathBuf,
    ssl_keystore_password_file: PathBuf,
    ssl_key_password_file: PathBuf,
    ssl_truststore_password_file: PathBuf,
    ssl_client_auth: SslClientAuth,
    ssl_enabled_protocols: Vec<TlsVersion>,
    ssl_cipher_suites: Vec<String>,
    ssl_principal_mapping_rules: String,
    ssl_allow_dn_changes: bool,
    ssl_allow_san_changes: bool,
    sasl_enabled_mechanisms: Vec<SaslMechanism>,
    connections_max_reauth: HumanDuration,
    allow_plain_without_tls: bool,
    sasl_oauthbearer_jwks_endpoint_url: String,
    sasl_oauthbearer_expected_issuer: String,
    sasl_oauthbearer_expected_audience: Vec<String>,
    sasl_oauthbearer_allow_unverified_issuer: bool,
    sasl_oauthbearer_allow_unverified_audience: bool,
    sasl_oauthbearer_sub_claim_name: String,
    sasl_oauthbearer_scope_claim_name: String,
}

/// The listeners for clients, the main one first.
pub(super) fn client_listeners(settings: &PartialConfig) -> Result<Vec<ListenerConfig>, ConfigError> {
    let (key, mut listeners) = match &settings.listeners {
        Some(listeners) => ("listeners", named_listeners(settings, listeners)?),
        None => ("zone_listeners", plaintext_listeners(settings)?),
    };
    for (index, listener) in listeners.iter().enumerate() {
        let earlier = &listeners[..index];
        if earlier.iter().any(|other| conflict(&listener.listen, &other.listen)) {
            return invalid(key, format!("{} is used by another listener", listener.listen));
        }
        if earlier.iter().any(|other| other.name == listener.name) {
            return invalid(key, format!("{} is listed twice", listener.name));
        }
    }
    check_names("listener_name", settings.listener_name.keys(), &listeners)?;
    for listener in &mut listeners {
        let mut own = settings.listener_name.iter();
        let own = own.find(|(name, _)| name.eq_ignore_ascii_case(&listener.name)).map(|(_, own)| own.clone());
        let own = own.unwrap_or_default();
        listener.proxy_protocol_from = own.or(settings).proxy_protocol_from.unwrap_or_default();
        if listener.protocol.has_tls() {
            listener.tls = Some(tls(listener, &own, settings)?);
        }
        if listener.protocol.has_sasl() {
            listener.sasl = Some(sasl(listener, own.or(settings))?);
        }
    }
    Ok(listeners)
}

fn check_names<'a>(
    key: &'static str,
    mut names: impl Iterator<Item = &'a String>,
    listeners: &[ListenerConfig],
) -> Result<(), ConfigError> {
    let is_unknown = |name: &&String| !listeners.iter().any(|listener| listener.name.eq_ignore_ascii_case(name));
    names.find(is_unknown).map_or(Ok(()), |name| invalid(key, format!("there is no listener {name}")))
}

/// The listeners of the short settings `listen` and `zone_listeners`.
fn plaintext_listeners(settings: &PartialConfig) -> Result<Vec<ListenerConfig>, ConfigError> {
    require(settings.advertised_listeners.is_none(), "advertised_listeners", "requires listeners")?;
    require(settings.listener_zones.is_none(), "listener_zones", "requires listeners")?;
    let plaintext = |name: &str, listen, advertise, zone| ListenerConfig {
        name: name.to_uppercase(),
        listen,
        advertise,
        zone,
        protocol: SecurityProtocol::Plaintext,
        proxy_protocol_from: Vec::new(),
        tls: None,
        sasl: None,
    };
    let listen = settings.listen.clone().unwrap_or_else(|| loopback(9092));
    let advertise = advertised_address("advertise", settings.advertise.clone(), "listen", &listen)?;
    let zones = settings.zone_listeners.iter().flatten().cloned();
    let zones = zones.map(|own| plaintext(&own.zone, own.listen, own.advertise, Some(own.zone.clone())));
    let main = plaintext(SecurityProtocol::Plaintext.name(), listen, advertise, None);
    Ok([main].into_iter().chain(zones).collect())
}

fn named_listeners(
    settings: &PartialConfig,
    addresses: &[ListenerAddress],
) -> Result<Vec<ListenerConfig>, ConfigError> {
    const SHORT_FORM: &str = "cannot be combined with listeners, which contains all listeners";
    require(settings.listen.is_none(), "listen", SHORT_FORM)?;
    require(settings.advertise.is_none(), "advertise", SHORT_FORM)?;
    require(settings.zone_listeners.is_none(), "zone_listeners", SHORT_FORM)?;
    require(!addresses.is_empty(), "listeners", "must not be empty")?;
    let listeners = addresses.iter().map(|ListenerAddress { name, address }| {
        let advertised = settings.advertised_listeners.iter().flatten().find(|advertised| advertised.name == *name);
        let advertised = advertised.map(|advertised| advertised.address.clone());
        let protocol = settings.listener_security_protocol_map.iter().flatten().find(|of| of.listener == *name);
        let Some(protocol) = protocol.map(|of| of.value).or_else(|| name.parse().ok()) else {
            return invalid("listener_security_protocol_map", format!("contains no protocol for the listener {name}"));
        };
        let zone = settings.listener_zones.iter().flatten().find(|of| of.listener == *name);
        Ok(ListenerConfig {
            name: name.clone(),
            listen: address.clone(),
            advertise: advertised_address("advertised_listeners", advertised, name, address)?,
            zone: zone.map(|of| of.value.clone()),
            protocol,
            proxy_protocol_from: Vec::new(),
            tls: None,
            sasl: None,
        })
    });
    let listeners: Vec<ListenerConfig> = listeners.collect::<Result<_, _>>()?;
    let advertised = settings.advertised_listeners.iter().flatten();
    check_names("advertised_listeners", advertised.map(|advertised| &advertised.name), &listeners)?;
    check_names("listener_zones", settings.listener_zones.iter().flatten().map(|of| &of.listener), &listeners)?;
    Ok(listeners)
}

fn tls(
    listener: &ListenerConfig,
    own: &ListenerSettings,
    all: &PartialConfig,
) -> Result<ListenerTlsConfig, ConfigError> {
    let settings = own.or(all);
    let Some(keystore) = settings.ssl_keystore_location else {
        return invalid("ssl_keystore_location", format!("must be set for the listener {}", listener.name));
    };
    // As in Kafka, clients that authenticate with SASL need a certificate only if this is set for their listener.
    let client_auth = if listener.protocol.has_sasl() { own.ssl_client_auth } else { settings.ssl_client_auth };
    let client_auth = client_auth.unwrap_or_default();
    let client_certificates = match settings.ssl_truststore_location {
        _ if client_auth == SslClientAuth::None => None,
        Some(truststore) => {
            Some(ClientCertificates { truststore, are_required: client_auth == SslClientAuth::Required })
        }
        None => {
            let reason = format!("must be set for the listener {}, which checks certificates", listener.name);
            return invalid("ssl_truststore_location", reason);
        }
    };
    Ok(ListenerTlsConfig {
        keystore,
        password_files: PasswordFiles {
            keystore: settings.ssl_keystore_password_file,
            key: settings.ssl_key_password_file,
            truststore: settings.ssl_truststore_password_file,
        },
        client_certificates,
        versions: settings.ssl_enabled_protocols.unwrap_or_else(|| vec![TlsVersion::V12, TlsVersion::V13]),
        cipher_suites: settings.ssl_cipher_suites.map(|names| names.iter().map(|name| name.to_uppercase()).collect()),
        principal_mapping_rules: settings.ssl_principal_mapping_rules.unwrap_or_else(|| "DEFAULT".to_owned()),
        allow_dn_changes: settings.ssl_allow_dn_changes.unwrap_or(false),
        allow_san_changes: settings.ssl_allow_san_changes.unwrap_or(false),
    })
}

fn sasl(listener: &ListenerConfig, settings: ListenerSettings) -> Result<ListenerSaslConfig, ConfigError> {
    let mechanisms = settings.sasl_enabled_mechanisms.clone().unwrap_or_default();
    if mechanisms.is_empty() {
        return invalid("sasl_enabled_mechanisms", format!("must be set for the listener {}", listener.name));
    }
    let allow_plain_without_tls = settings.allow_plain_without_tls.unwrap_or(false);
    require(
        allow_plain_without_tls || listener.protocol.has_tls() || mechanisms != [SaslMechanism::Plain],
        "allow_plain_without_tls",
        "must be true for a listener that has no other mechanism than PLAIN, since others can read the passwords",
    )?;
    let session_max = settings.connections_max_reauth.map(|reauth| reauth.0).filter(|reauth| !reauth.is_zero());
    let accepts_tokens = mechanisms.contains(&SaslMechanism::OAuthBearer);
    let tokens = accepts_tokens.then(|| TokenConfig::new(&listener.name, &settings)).transpose()?;
    Ok(ListenerSaslConfig { mechanisms, session_max, allow_plain_without_tls, tokens })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn listeners(file: &str) -> Result<Vec<ListenerConfig>, ConfigError> {
        client_listeners(&toml::from_str(file).unwrap())
    }

    /// An inner listener with TLS and an outer one with SASL.
    const TWO_LISTENERS: &str = r#"
        listeners = "INSIDE://10.0.0.1:9092,OUTSIDE://:9094"
        advertised_listeners = "OUTSIDE://kafka.example:9094"
        listener_security_protocol_map = "INSIDE:SSL,OUTSIDE:SASL_SSL"
        listener_zones = "INSIDE:az1"
        ssl_keystore_location = "inside.pem"
        ssl_truststore_location = "ca.pem"
        ssl_client_auth = "required"
        sasl_enabled_mechanisms = "SCRAM-SHA-256,PLAIN"
        connections_max_reauth = "1h"
    "#;

    #[test]
    fn each_listener_has_its_own_addresses_protocol_and_zone() {
        let listeners = listeners(TWO_LISTENERS).unwrap();
        let address = |at: &HostPort| at.to_string();
        let [inside, outside] = &listeners[..] else { panic!("{listeners:?}") };
        assert_eq!((inside.name.as_str(), address(&inside.advertise)), ("INSIDE", "10.0.0.1:9092".to_owned()));
        assert_eq!((inside.protocol, inside.zone.as_deref()), (SecurityProtocol::Ssl, Some("az1")));
        assert!(inside.sasl.is_none());
        assert_eq!((outside.listen.is_wildcard(), outside.listen.port, outside.zone.as_ref()), (true, 9094, None));
        assert_eq!(address(&outside.advertise), "kafka.example:9094");
        let sasl = outside.sasl.as_ref().unwrap();
        assert_eq!((sasl.mechanisms.len(), sasl.session_max), (2, Some(Duration::from_secs(3600))));
    }

    #[test]
    fn a_listener_can_have_settings_of_its_own() {
        let file = format!(
            "{TWO_LISTENERS}\n[listener_name.outside]\nssl_keystore_location = \"outside.pem\"\n\
             sasl_enabled_mechanisms = [\"SCRAM-SHA-512\"]"
        );
        let listeners = listeners(&file).unwrap();
        let keystores = listeners.iter().map(|listener| listener.tls.as_ref().unwrap().keystore.to_str().unwrap());
        assert_eq!(keystores.collect::<Vec<_>>(), ["inside.pem", "outside.pem"]);
        assert_eq!(listeners[1].sasl.as_ref().unwrap().mechanisms.len(), 1);
    }

    #[test]
    fn clients_with_sasl_need_a_certificate_only_if_their_listener_requires_it() {
        let certificates = |file: &str| listeners(file).unwrap()[1].tls.as_ref().unwrap().client_certificates.clone();
        assert_eq!(certificates(TWO_LISTENERS), None);
        let own = format!("{TWO_LISTENERS}\n[listener_name.outside]\nssl_client_auth = \"requested\"");
        let expected = ClientCertificates { truststore: PathBuf::from("ca.pem"), are_required: false };
        assert_eq!(certificates(&own), Some(expected));
    }

    #[test]
    fn short_settings_are_plaintext_listeners() {
        let short = listeners("listen = \"h:1\"\nadvertise = \"b:1\"\nzone_listeners = [\"az1=h:2@b:2\"]").unwrap();
        let long = "listeners = \"PLAINTEXT://h:1,AZ1://h:2\"\nadvertised_listeners = \"PLAINTEXT://b:1,AZ1://b:2\"\n\
                    listener_security_protocol_map = \"AZ1:PLAINTEXT\"\nlistener_zones = \"AZ1:az1\"";
        assert_eq!(listeners(long).unwrap(), short);
    }

    #[test]
    fn unusable_listeners_are_rejected_with_the_setting() {
        for (file, expected) in [
            ("listeners = []", "listeners"),
            ("listeners = \"SSL://h:1\"", "ssl_keystore_location"),
            ("listeners = \"INSIDE://h:1\"", "listener_security_protocol_map"),
            ("listeners = \"PLAINTEXT://:1\"", "advertised_listeners"),
            ("listeners = \"PLAINTEXT://h:1\"\nadvertised_listeners = \"SSL://h:1\"", "advertised_listeners"),
            ("advertised_listeners = \"PLAINTEXT://h:1\"", "advertised_listeners"),
            ("listeners = \"PLAINTEXT://h:1\"\nlistener_zones = \"A:az1\"", "listener_zones"),
            ("listeners = \"PLAINTEXT://h:1\"\nlisten = \"h:2\"", "listen"),
            ("listeners = \"PLAINTEXT://h:1,SSL://h:1\"", "listeners"),
            ("listeners = \"PLAINTEXT://h:1,PLAINTEXT://h:2\"", "listeners"),
            ("listeners = \"SASL_PLAINTEXT://h:1\"", "sasl_enabled_mechanisms"),
            ("listeners = \"SASL_PLAINTEXT://h:1\"\nsasl_enabled_mechanisms = \"PLAIN\"", "allow_plain_without_tls"),
            (
                "listeners = \"SSL://h:1\"\nssl_keystore_location = \"a\"\nssl_client_auth = \"required\"",
                "ssl_truststore_location",
            ),
            ("[listener_name.outside]\nssl_client_auth = \"none\"", "listener_name"),
        ] {
            let error = listeners(file).unwrap_err();
            assert!(matches!(error, ConfigError::Invalid { key, .. } if key == expected), "{file}: {error}");
        }
    }
}
