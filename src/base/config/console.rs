//! The settings for TLS and logins on `metrics_listen`.

use std::time::Duration;

use super::check::require;
use super::{Config, ConfigError, ListenerConfig, ListenerTlsConfig, PartialConfig, PasswordFiles, TlsVersion};

/// Versions, cipher suites and the rules for renewals are those of the client listeners.
pub(super) fn tls(settings: &PartialConfig) -> Result<Option<ListenerTlsConfig>, ConfigError> {
    let Some(keystore) = settings.console_keystore.clone() else {
        let has_login = [settings.console_login, settings.metrics_login].contains(&Some(true));
        let reason = "must be set for console_login and metrics_login, unless allow_login_without_tls is true";
        require(!has_login || settings.allow_login_without_tls == Some(true), "console_keystore", reason)?;
        return Ok(None);
    };
    let cipher_suites = settings.ssl_cipher_suites.as_ref();
    Ok(Some(ListenerTlsConfig {
        keystore,
        password_files: PasswordFiles {
            keystore: settings.ssl_keystore_password_file.clone(),
            key: settings.ssl_key_password_file.clone(),
            truststore: None,
        },
        client_certificates: None,
        versions: settings.ssl_enabled_protocols.clone().unwrap_or_else(|| vec![TlsVersion::V12, TlsVersion::V13]),
        cipher_suites: cipher_suites.map(|names| names.iter().map(|name| name.to_uppercase()).collect()),
        principal_mapping_rules: "DEFAULT".to_owned(),
        allow_dn_changes: settings.ssl_allow_dn_changes.unwrap_or(false),
        allow_san_changes: settings.ssl_allow_san_changes.unwrap_or(false),
    }))
}

pub(super) fn login_lifetime(settings: &PartialConfig) -> Result<Duration, ConfigError> {
    let lifetime = settings.console_login_lifetime.map_or(Duration::from_secs(8 * 3600), |lifetime| lifetime.0);
    let allowed = Duration::from_secs(1)..=Duration::from_secs(30 * 24 * 3600);
    require(allowed.contains(&lifetime), "console_login_lifetime", "must be from 1s to 30days")?;
    Ok(lifetime)
}

impl Config {
    /// The listener of `console_token_listener`, if it has OAUTHBEARER.
    pub fn token_listener(&self) -> Option<&ListenerConfig> {
        let name = self.console_token_listener.as_ref()?;
        let listener = self.client_listeners.iter().find(|own| own.name.eq_ignore_ascii_case(name))?;
        listener.sasl.as_ref()?.tokens.is_some().then_some(listener)
    }
}
