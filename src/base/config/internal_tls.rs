//! TLS between brokers.

use std::path::PathBuf;

use milepost_security::AuthorizerMode;
use serde::Deserialize;

use super::{Config, ConfigError, PartialConfig};

/// Whether connections between brokers use TLS.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Deserialize, clap::ValueEnum)]
#[serde(rename_all = "lowercase")]
pub enum InternalTlsMode {
    #[default]
    Off,
    /// Connections without TLS are possible too.
    Accept,
    Require,
}

/// Certificates for requests between brokers. The files have the PEM format.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct InternalTls {
    /// If false, connections without TLS are possible too.
    pub is_required: bool,
    pub certificate: PathBuf,
    pub key: PathBuf,
    /// The CA of all certificates of the cluster.
    pub ca: PathBuf,
}

impl InternalTls {
    pub(super) fn from_settings(settings: &PartialConfig) -> Result<Option<InternalTls>, ConfigError> {
        let PartialConfig { internal_tls_certificate, internal_tls_key, internal_tls_ca, .. } = settings.clone();
        let mode = settings.internal_tls.unwrap_or_default();
        InternalTls::new(mode, internal_tls_certificate, internal_tls_key, internal_tls_ca)
    }

    /// Returns `None` if TLS is off. The files may be set nevertheless.
    pub fn new(
        mode: InternalTlsMode,
        certificate: Option<PathBuf>,
        key: Option<PathBuf>,
        ca: Option<PathBuf>,
    ) -> Result<Option<InternalTls>, ConfigError> {
        if mode == InternalTlsMode::Off {
            return Ok(None);
        }
        let missing = |key| ConfigError::Invalid { key, reason: "must be set for TLS between brokers".to_owned() };
        Ok(Some(InternalTls {
            is_required: mode == InternalTlsMode::Require,
            certificate: certificate.ok_or_else(|| missing("internal_tls_certificate"))?,
            key: key.ok_or_else(|| missing("internal_tls_key"))?,
            ca: ca.ok_or_else(|| missing("internal_tls_ca"))?,
        }))
    }

    /// The refusal of a broker that enforces ACLs while its internal port would accept callers without a certificate.
    pub fn required(cause: &str) -> ConfigError {
        let reason = format!(
            "must be \"require\" with authorizer = \"acl\", because {cause}, and ACLs do not apply on the internal port. \
             See \"Connections between brokers\" in security.md"
        );
        ConfigError::Invalid { key: "internal_tls", reason }
    }
}

impl Config {
    /// Not part of loading, because `milepost restore` takes the same settings and opens no port.
    ///
    /// # Errors
    /// The broker enforces ACLs, but could not close its internal port.
    pub fn check_internal_port(&self) -> Result<(), ConfigError> {
        let has_seeds = self.seeds.iter().any(|seed| *seed != self.internal_advertise);
        match &self.internal_tls {
            _ if self.authorizer.mode != AuthorizerMode::Acl => Ok(()),
            Some(tls) if !tls.is_required => Err(InternalTls::required("\"accept\" admits every caller")),
            None if has_seeds => Err(InternalTls::required("the seeds name other brokers")),
            _ => Ok(()),
        }
    }

    pub fn own_certificates_dir(&self) -> PathBuf {
        self.data_dir.join("internal-tls")
    }

    /// The files that a single broker creates for itself if it enforces ACLs and has no configured certificate.
    pub fn own_internal_tls(&self) -> Option<InternalTls> {
        let dir = self.own_certificates_dir();
        (self.authorizer.mode == AuthorizerMode::Acl && self.internal_tls.is_none()).then(|| InternalTls {
            is_required: true,
            certificate: dir.join(format!("broker-{}.pem", self.broker_id)),
            key: dir.join(format!("broker-{}-key.pem", self.broker_id)),
            ca: dir.join("ca.pem"),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_files_are_needed_unless_tls_is_off() {
        let file = || Some(PathBuf::from("file.pem"));
        assert_eq!(InternalTls::new(InternalTlsMode::Off, file(), None, None).unwrap(), None);
        for (certificate, key, ca, missing) in [
            (None, file(), file(), "internal_tls_certificate"),
            (file(), None, file(), "internal_tls_key"),
            (file(), file(), None, "internal_tls_ca"),
        ] {
            let error = InternalTls::new(InternalTlsMode::Accept, certificate, key, ca).unwrap_err();
            assert!(matches!(error, ConfigError::Invalid { key, .. } if key == missing), "{error}");
        }
        let accept = InternalTls::new(InternalTlsMode::Accept, file(), file(), file()).unwrap();
        assert!(!accept.unwrap().is_required);
    }
}
