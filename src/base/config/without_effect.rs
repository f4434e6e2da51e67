//! Settings that are set, but have no effect because of other ones.

use milepost_security::AuthorizerMode;

use super::{Config, ListenerConfig, SettingSource};

/// The console has no settings of its own for these.
const SHARED_WITH_CONSOLE: [&str; 6] = [
    "ssl_enabled_protocols",
    "ssl_cipher_suites",
    "ssl_allow_dn_changes",
    "ssl_allow_san_changes",
    "ssl_keystore_password_file",
    "ssl_key_password_file",
];

pub(super) fn warnings(config: &Config) -> Vec<String> {
    let set = config.settings.iter().filter(|setting| setting.source != SettingSource::Default);
    // What turns something off promises no protection.
    let enabled = set.filter(|setting| !matches!(setting.value.as_deref(), None | Some("" | "false" | "none" | "0s")));
    let warning = |name: &str| {
        let reason = of_broker(name, config).map(str::to_owned).or_else(|| of_listeners(name, config))?;
        Some(format!("{name}: has no effect {reason}"))
    };
    enabled.filter_map(|setting| warning(&setting.name)).collect()
}

fn is_set(name: &str, config: &Config) -> bool {
    config.settings.iter().any(|setting| setting.name == name && setting.source != SettingSource::Default)
}

fn of_broker(name: &str, config: &Config) -> Option<&'static str> {
    let has_logins =
        config.console_login || config.metrics_login || config.client_listeners.iter().any(|own| own.sasl.is_some());
    Some(match name {
        "super_users" | "allow_everyone_if_no_acl_found" if config.authorizer.mode == AuthorizerMode::Off => {
            "while authorizer is off: every client is allowed everything"
        }
        "internal_tls_certificate" | "internal_tls_key" | "internal_tls_ca" if config.internal_tls.is_none() => {
            "while internal_tls is off"
        }
        "console" | "console_keystore" | "console_login" | "metrics_login" if config.metrics_listen.is_none() => {
            "without metrics_listen"
        }
        "console_login" if !config.console => "while console is false",
        "allow_remote_records_without_login" if config.console_login => "with console_login",
        "console_login_lifetime" | "allow_records_without_client_certificate" if !config.console_login => {
            "without console_login"
        }
        "console_trusted_proxies" | "console_token_listener" if !config.console_login && !config.metrics_login => {
            "without console_login or metrics_login"
        }
        "console_token_listener" if config.token_listener().is_none() => "unless it names a listener with OAUTHBEARER",
        "initial_credentials_file" if !has_logins => "on clients without a listener with SASL",
        "listener_security_protocol_map" if !is_set("listeners", config) => "without listeners",
        "store_compare_every" if config.store.zonal.is_empty() => "without zonal buckets",
        "default_replication_factor" if config.auto_restore && matches!(config.default_replication_factor, 1 | 2) => {
            "with auto_restore, which needs three replicas"
        }
        _ => return None,
    })
}

fn of_listeners(name: &str, config: &Config) -> Option<String> {
    let key = name.rsplit('.').next()?;
    let own_name = |listener: &ListenerConfig| format!("listener_name.{}.{key}", listener.name.to_lowercase());
    let gets_it = |listener: &&ListenerConfig| {
        if name == key { !is_set(&own_name(listener), config) } else { own_name(listener) == name }
    };
    let listeners = || config.client_listeners.iter().filter(gets_it);
    if name == "ssl_client_auth"
        && let Some(listener) = listeners().find(|listener| listener.tls.is_some() && listener.sasl.is_some())
    {
        return Some(format!("on the listener {}, which has SASL: set {}", listener.name, own_name(listener)));
    }
    let (uses_it, needed): (fn(&ListenerConfig) -> bool, _) = match key {
        _ if SHARED_WITH_CONSOLE.contains(&name) && config.console_tls.is_some() => return None,
        "ssl_truststore_location" | "ssl_truststore_password_file" => (checks_certificates, "TLS and ssl_client_auth"),
        "ssl_principal_mapping_rules" => {
            (|own| checks_certificates(own) && own.sasl.is_none(), "the protocol SSL and ssl_client_auth")
        }
        "sasl_enabled_mechanisms" | "connections_max_reauth" | "allow_plain_without_tls" => {
            (|own| own.sasl.is_some(), "SASL")
        }
        _ if key.starts_with("ssl_") => (|own| own.tls.is_some(), "TLS"),
        _ if key.starts_with("sasl_oauthbearer_") => {
            (|own| own.sasl.as_ref().is_some_and(|sasl| sasl.tokens.is_some()), "OAUTHBEARER")
        }
        _ => return None,
    };
    (!listeners().any(uses_it)).then(|| format!("because it applies to no listener with {needed}"))
}

fn checks_certificates(listener: &ListenerConfig) -> bool {
    listener.tls.as_ref().is_some_and(|tls| tls.client_certificates.is_some())
}
