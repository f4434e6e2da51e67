//! Kafka's broker configs for TLS, authentication and authorization. Each broker has them in its own configuration, and
//! tools cannot change them: a change would have no effect, and secrets would be replicated in clear text.

use crate::dynamic_config::DynamicConfigError;

/// Prefixes of the config names.
const PREFIXES: [&str; 15] = [
    "allow.everyone.if.no.acl.found",
    "authorizer.",
    "connection.failed.authentication.delay.ms",
    "connections.max.reauth.ms",
    "delegation.token.",
    "early.start.listeners",
    "listener.name.",
    "listener.security.protocol.map",
    "org.apache.kafka.sasl.",
    "password.encoder.",
    "principal.builder.",
    "sasl.",
    "security.",
    "ssl.",
    "super.users",
];
/// Parts of names that indicate a secret of another component, such as a remote storage plugin.
const SECRETS: [&str; 3] = ["password", "secret", "credential"];

/// Rejects changes of security configs.
///
/// # Errors
/// [`DynamicConfigError::InvalidRequest`] if one of the names is such a config.
pub fn reject<'a>(names: impl Iterator<Item = &'a str>) -> Result<(), DynamicConfigError> {
    let is_rejected = |name: &&str| {
        PREFIXES.iter().any(|prefix| name.starts_with(prefix)) || SECRETS.iter().any(|secret| name.contains(secret))
    };
    let rejected: Vec<&str> = names.filter(is_rejected).collect();
    if rejected.is_empty() {
        return Ok(());
    }
    Err(DynamicConfigError::InvalidRequest(format!(
        "Security configs are set in the configuration of each broker, and secrets are not replicated, so these were \
         not stored: [{}]",
        rejected.join(", ")
    )))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn security_configs_and_secrets_are_rejected() {
        for name in [
            "ssl.keystore.password",
            "ssl.client.auth",
            "sasl.enabled.mechanisms",
            "sasl.jaas.config",
            "listener.name.external.ssl.keystore.location",
            "listener.security.protocol.map",
            "password.encoder.secret",
            "delegation.token.secret.key",
            "security.inter.broker.protocol",
            "authorizer.class.name",
            "principal.builder.class",
            "super.users",
            "rsm.config.s3.secret.key",
        ] {
            let error = reject([name, "log.retention.ms"].into_iter()).unwrap_err();
            assert!(matches!(error, DynamicConfigError::InvalidRequest(_)), "{name}");
            assert!(error.to_string().ends_with(&format!("[{name}]")), "{error}");
        }
        assert!(reject(["log.retention.ms", "max.connections.per.ip", "some.plugin"].into_iter()).is_ok());
    }
}
