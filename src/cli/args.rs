//! The arguments that several commands share.

use std::path::PathBuf;
use std::str::FromStr;

use clap::{Args, ValueEnum};
use milepost_base::config::command_values::name;
use milepost_base::config::{
    ClientSecurityArgs, ConfigError, HostPort, InternalTls, InternalTlsMode, broker_address, path,
};
use milepost_types::{BrokerId, input};
use serde::{Deserialize, Serialize};

/// How a command reaches the brokers. The certificate has the same environment variables as that of a broker.
#[derive(Debug, Clone, Default, Args)]
pub struct ClusterArgs {
    /// Addresses of brokers for clients, separated by commas [default: MILEPOST_BOOTSTRAP, --command-config, or 127.0.0.1:9092]
    #[arg(long, alias = "bootstrap-server", value_delimiter = ',', value_parser = broker_address)]
    pub bootstrap: Vec<HostPort>,
    /// Addresses of brokers for other brokers (internal_listen), separated by commas, instead of --bootstrap. Needs a
    /// certificate
    #[arg(long, conflicts_with = "bootstrap", value_delimiter = ',', value_parser = broker_address)]
    pub internal: Vec<HostPort>,
    /// TLS for the internal port of the brokers, as their setting `internal_tls` [default: require if there is a
    /// certificate, otherwise off]
    #[arg(long, env = "MILEPOST_INTERNAL_TLS", value_parser = InternalTlsMode::flag_parser())]
    pub tls: Option<InternalTlsMode>,
    /// PEM file with the certificate of a reader (see `milepost certificate`) or of a broker
    #[arg(long, env = "MILEPOST_INTERNAL_TLS_CERTIFICATE")]
    #[arg(value_parser = path())]
    pub tls_certificate: Option<PathBuf>,
    /// PEM file with the private key of the certificate
    #[arg(long, env = "MILEPOST_INTERNAL_TLS_KEY")]
    #[arg(value_parser = path())]
    pub tls_key: Option<PathBuf>,
    /// PEM file with the certificate of the CA that signs those of the brokers
    #[arg(long, env = "MILEPOST_INTERNAL_TLS_CA")]
    #[arg(value_parser = path())]
    pub tls_ca: Option<PathBuf>,
    #[command(flatten)]
    pub security: ClientSecurityArgs,
}

impl ClusterArgs {
    /// # Errors
    /// Not all three files are set.
    pub fn internal_tls(&self) -> Result<Option<InternalTls>, ConfigError> {
        let default = if self.tls_certificate.is_some() { InternalTlsMode::Require } else { InternalTlsMode::Off };
        let ClusterArgs { tls, tls_certificate, tls_key, tls_ca, .. } = self.clone();
        InternalTls::new(tls.unwrap_or(default), tls_certificate, tls_key, tls_ca)
    }
}

/// Arguments of the commands that change something. They use only Kafka's protocol, so ACLs apply.
#[derive(Debug, Clone, Args)]
pub struct ChangeArgs {
    /// Addresses of brokers for clients, separated by commas [default: MILEPOST_BOOTSTRAP, --command-config, or 127.0.0.1:9092]
    #[arg(long, alias = "bootstrap-server", value_delimiter = ',', value_parser = broker_address)]
    pub bootstrap: Vec<HostPort>,
    #[command(flatten)]
    pub security: ClientSecurityArgs,
    /// Print JSON instead of text
    #[arg(long)]
    pub json: bool,
}

/// Arguments of the commands that print a report.
#[derive(Debug, Clone, Args)]
pub struct ReportArgs {
    #[command(flatten)]
    pub cluster: ClusterArgs,
    /// Print JSON instead of tables
    #[arg(long)]
    pub json: bool,
}

#[derive(Debug, Args)]
pub struct ConfigScope {
    /// Only for this broker [default: for all brokers]
    #[arg(long, value_name = "ID")]
    pub broker: Option<BrokerId>,
    #[command(flatten)]
    pub args: ChangeArgs,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum, Serialize, Deserialize)]
#[value(rename_all = "snake_case")]
#[serde(rename_all = "snake_case")]
pub enum Isolation {
    #[value(alias = "read-uncommitted")]
    ReadUncommitted,
    #[value(alias = "read-committed")]
    ReadCommitted,
}

impl From<Isolation> for milepost_reader::Isolation {
    fn from(isolation: Isolation) -> Self {
        match isolation {
            Isolation::ReadUncommitted => Self::ReadUncommitted,
            Isolation::ReadCommitted => Self::ReadCommitted,
        }
    }
}

/// `orders`, or `orders:0,3`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TopicSelection {
    pub topic: String,
    /// `None` for all.
    pub partitions: Option<Vec<i32>>,
}

const SELECTED_MAX: usize = 100_000;

impl FromStr for TopicSelection {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let Some((topic, list)) = text.split_once(':') else {
            return Ok(TopicSelection { topic: name(text)?, partitions: None });
        };
        let mut partitions: Vec<i32> = Vec::new();
        for item in input::items(list, ',') {
            let ends = item.split_once('-').filter(|(first, _)| !first.is_empty()).unwrap_or((item, item));
            let range = input::trim(ends.0).parse::<i32>().ok().zip(input::trim(ends.1).parse::<i32>().ok());
            let range = range.map(|(first, last)| first..=last).filter(|range| !range.is_empty());
            let range = range.ok_or_else(|| format!("'{item}' is not a partition, as in orders:0,3 or orders:0-2"))?;
            partitions.extend(range.take(SELECTED_MAX + 1));
            if partitions.len() > SELECTED_MAX {
                return Err(format!("a topic has at most {SELECTED_MAX} partitions"));
            }
        }
        if partitions.is_empty() {
            return Err("expected partitions after the colon, as in orders:0,3".to_owned());
        }
        Ok(TopicSelection { topic: name(topic)?, partitions: Some(partitions) })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_topic_may_have_a_list_of_partitions() {
        let partitions = |text: &str| text.parse::<TopicSelection>().map(|selection| selection.partitions);
        assert_eq!((partitions("a"), partitions("a:0, 3,")), (Ok(None), Ok(Some(vec![0, 3]))));
        assert_eq!(partitions("a:0-2,7"), Ok(Some(vec![0, 1, 2, 7])));
        assert!(["a:", "a:3-0", "a:0-", "a:0-2000000000"].iter().all(|text| partitions(text).is_err()));
    }
}
