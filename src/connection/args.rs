//! Arguments for connections to a listener for clients.

use std::ffi::OsStr;
use std::fmt;
use std::net::IpAddr;
use std::path::PathBuf;
use std::str::FromStr;
use std::sync::{Arc, OnceLock};

use clap::builder::{PathBufValueParser, TypedValueParser};
use clap::parser::ValueSource;
use clap::{Arg, ArgGroup, Args, Command};
use milepost_security::SaslMechanism;
use milepost_types::input;
use serde::Deserialize;

use crate::Connection;

pub(crate) const COMMAND_CONFIG_VARIABLE: &str = "MILEPOST_COMMAND_CONFIG";

/// TLS and SASL for a listener for clients.
#[derive(Debug, Clone, Default, Args)]
#[command(group = ArgGroup::new("with_tls").args(["client_tls_ca", "command_config"]).multiple(true))]
#[command(group = ArgGroup::new("with_sasl").args(["sasl_mechanism", "command_config"]).multiple(true))]
pub struct ClientSecurityArgs {
    /// Use TLS for --bootstrap, and trust the CAs in this PEM file
    #[arg(long, env = "MILEPOST_CLIENT_TLS_CA", value_name = "FILE")]
    #[arg(value_parser = path())]
    pub client_tls_ca: Option<PathBuf>,
    /// PEM file with a client certificate for --bootstrap
    #[arg(long, env = "MILEPOST_CLIENT_TLS_CERTIFICATE", value_name = "FILE", requires = "with_tls")]
    #[arg(value_parser = path())]
    pub client_tls_certificate: Option<PathBuf>,
    /// PEM file with its private key [default: the file of the certificate]
    #[arg(long, env = "MILEPOST_CLIENT_TLS_KEY", value_name = "FILE", requires = "client_tls_certificate")]
    #[arg(value_parser = path())]
    pub client_tls_key: Option<PathBuf>,
    /// Use SASL for --bootstrap: PLAIN, SCRAM-SHA-256, SCRAM-SHA-512 or OAUTHBEARER
    #[arg(long, env = "MILEPOST_SASL_MECHANISM", value_name = "NAME", value_parser = sasl_mechanism)]
    pub sasl_mechanism: Option<SaslMechanism>,
    /// User for SASL. Not needed for OAUTHBEARER
    #[arg(long, env = "MILEPOST_SASL_USERNAME", value_name = "USER", requires = "with_sasl")]
    pub sasl_username: Option<String>,
    /// File with the password, or with the token for OAUTHBEARER [default: the variable MILEPOST_SASL_PASSWORD]
    #[arg(long, env = "MILEPOST_SASL_PASSWORD_FILE", value_name = "FILE", requires = "with_sasl")]
    #[arg(value_parser = path())]
    pub sasl_password_file: Option<PathBuf>,
    /// File with the properties of a Kafka client: bootstrap.servers, security.protocol, sasl.* and ssl.*
    #[arg(long, env = COMMAND_CONFIG_VARIABLE, value_name = "FILE", value_parser = CommandConfigParser)]
    pub command_config: Option<CommandConfig>,
    /// Shared by all clients of a command, because a file may be a pipe, which can be read only once.
    #[arg(skip)]
    pub loaded: Arc<OnceLock<Connection>>,
}

impl ClientSecurityArgs {
    pub fn has_command_config_flag(&self) -> bool {
        self.command_config.as_ref().is_some_and(|config| config.is_flag)
    }
}

#[derive(Debug, Clone)]
pub struct CommandConfig {
    pub path: PathBuf,
    /// False for the variable.
    pub(crate) is_flag: bool,
}

#[derive(Clone)]
struct CommandConfigParser;

impl TypedValueParser for CommandConfigParser {
    type Value = CommandConfig;

    fn parse_ref(&self, command: &Command, flag: Option<&Arg>, value: &OsStr) -> Result<CommandConfig, clap::Error> {
        self.parse_ref_(command, flag, value, ValueSource::CommandLine)
    }

    fn parse_ref_(
        &self,
        command: &Command,
        flag: Option<&Arg>,
        value: &OsStr,
        source: ValueSource,
    ) -> Result<CommandConfig, clap::Error> {
        Ok(CommandConfig { path: path().parse_ref(command, flag, value)?, is_flag: source == ValueSource::CommandLine })
    }
}

/// `host:port`, the host in brackets if it is an IPv6 address.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Deserialize)]
#[serde(try_from = "String")]
pub struct HostPort {
    pub host: String,
    pub port: u16,
}

impl HostPort {
    pub fn is_wildcard(&self) -> bool {
        self.host.parse::<IpAddr>().is_ok_and(|ip| ip.is_unspecified())
    }

    pub fn is_loopback(&self) -> bool {
        self.host == "localhost" || self.host.parse::<IpAddr>().is_ok_and(|ip| ip.is_loopback())
    }
}

impl FromStr for HostPort {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let (host, port) = input::trim(text).rsplit_once(':').ok_or("expected host:port")?;
        let port = port.parse().map_err(|_| format!("'{port}' is not a port: expected host:port"))?;
        let bare = host.strip_prefix('[').and_then(|host| host.strip_suffix(']'));
        let host = bare.unwrap_or(host);
        let needs_brackets = host.contains(':');
        if host.is_empty() || needs_brackets != bare.is_some() || host.contains(char::is_whitespace) {
            return Err("expected host:port, or [address]:port for IPv6".to_owned());
        }
        Ok(HostPort { host: host.to_owned(), port })
    }
}

impl TryFrom<String> for HostPort {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        text.parse()
    }
}

impl fmt::Display for HostPort {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.host.contains(':') {
            write!(f, "[{}]:{}", self.host, self.port)
        } else {
            write!(f, "{}:{}", self.host, self.port)
        }
    }
}

/// An item of a list of brokers. A prefix such as `SSL://` is ignored, as in Kafka's clients. A parser of clap cannot
/// skip an item, so an empty one has an empty host.
pub fn broker_address(text: &str) -> Result<HostPort, String> {
    match input::trim(text) {
        "" => Ok(HostPort { host: String::new(), port: 0 }),
        text => text.split_once("://").map_or(text, |(_, address)| address).parse(),
    }
}

pub fn sasl_mechanism(text: &str) -> Result<SaslMechanism, &'static str> {
    input::trim(text).to_ascii_uppercase().parse()
}

/// Trims the path, unless a file has exactly this name.
pub fn path() -> impl TypedValueParser<Value = PathBuf> {
    PathBufValueParser::new().map(|path| match path.to_str() {
        Some(text) if !path.exists() => input::trim(text).into(),
        _ => path,
    })
}
