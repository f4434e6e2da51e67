//! Types of the settings for listeners, with their text formats.

use std::fmt;
use std::str::FromStr;

use serde::Deserialize;

use super::HostPort;
use super::values::listen_address;

/// How the clients of a listener connect. The names are Kafka's.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SecurityProtocol {
    Plaintext,
    Ssl,
    SaslPlaintext,
    SaslSsl,
}

impl SecurityProtocol {
    const ALL: [SecurityProtocol; 4] = [
        SecurityProtocol::Plaintext,
        SecurityProtocol::Ssl,
        SecurityProtocol::SaslPlaintext,
        SecurityProtocol::SaslSsl,
    ];

    pub fn name(self) -> &'static str {
        match self {
            SecurityProtocol::Plaintext => "PLAINTEXT",
            SecurityProtocol::Ssl => "SSL",
            SecurityProtocol::SaslPlaintext => "SASL_PLAINTEXT",
            SecurityProtocol::SaslSsl => "SASL_SSL",
        }
    }

    pub fn has_tls(self) -> bool {
        matches!(self, SecurityProtocol::Ssl | SecurityProtocol::SaslSsl)
    }

    pub fn has_sasl(self) -> bool {
        matches!(self, SecurityProtocol::SaslPlaintext | SecurityProtocol::SaslSsl)
    }
}

impl FromStr for SecurityProtocol {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, &'static str> {
        let found = SecurityProtocol::ALL.into_iter().find(|protocol| protocol.name().eq_ignore_ascii_case(text));
        found.ok_or("the protocol must be PLAINTEXT, SSL, SASL_PLAINTEXT or SASL_SSL")
    }
}

/// The address of a listener: `INSIDE://10.0.0.1:9092`. Without a host, it is the wildcard address.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ListenerAddress {
    /// In upper case.
    pub name: String,
    pub address: HostPort,
}

impl FromStr for ListenerAddress {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let (name, address) = text.trim().split_once("://").ok_or("expected NAME://host:port")?;
        if name.is_empty() {
            return Err("the name of the listener is missing".to_owned());
        }
        Ok(ListenerAddress { name: name.to_uppercase(), address: listen_address(address)? })
    }
}

/// A value for one listener: `INSIDE:SSL`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ListenerValue<T> {
    /// The name of the listener in upper case.
    pub listener: String,
    pub value: T,
}

impl<T: FromStr<Err: fmt::Display>> FromStr for ListenerValue<T> {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let (listener, value) = text.split_once(':').unwrap_or_default();
        if listener.trim().is_empty() || value.trim().is_empty() {
            return Err("expected the name of a listener and its value, as INSIDE:SSL".to_owned());
        }
        let value = value.trim().parse::<T>().map_err(|error| error.to_string())?;
        Ok(ListenerValue { listener: listener.trim().to_uppercase(), value })
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TlsVersion {
    V12,
    V13,
}

impl FromStr for TlsVersion {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, &'static str> {
        match text.to_ascii_lowercase().as_str() {
            "tlsv1.2" => Ok(TlsVersion::V12),
            "tlsv1.3" => Ok(TlsVersion::V13),
            _ => Err("must be TLSv1.2 or TLSv1.3"),
        }
    }
}

/// Whether clients need a certificate.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Deserialize, clap::ValueEnum)]
#[serde(rename_all = "lowercase")]
pub enum SslClientAuth {
    #[default]
    None,
    Requested,
    Required,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn listener_addresses_have_a_name() {
        let parse = |text: &str| text.parse::<ListenerAddress>();
        let parsed = parse("inside://[::1]:9092").unwrap();
        assert_eq!((parsed.name.as_str(), parsed.address.to_string().as_str()), ("INSIDE", "[::1]:9092"));
        assert_eq!(parse("PLAINTEXT://:9092").unwrap().address, listen_address(":9092").unwrap());
        for text in ["", "h:1", "://h:1", "A://h", "A:h:1", "A://"] {
            assert!(parse(text).is_err(), "{text}");
        }
    }

    #[test]
    fn listener_values_have_a_name_and_a_value() {
        let parse = |text: &str| text.parse::<ListenerValue<SecurityProtocol>>();
        let expected = ListenerValue { listener: "OUTSIDE".to_owned(), value: SecurityProtocol::SaslSsl };
        assert_eq!(parse("outside:sasl_ssl"), Ok(expected));
        for text in ["", "SSL", ":SSL", "A:", "A:TLS"] {
            assert!(parse(text).is_err(), "{text}");
        }
    }
}
