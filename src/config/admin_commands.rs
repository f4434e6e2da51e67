//! Arguments of the commands `topics` and `groups`, and of connections to a listener for clients.

use std::path::PathBuf;
use std::str::FromStr;
use std::time::{Duration, UNIX_EPOCH};

use clap::{ArgGroup, Args, Subcommand};

use super::{ClusterArgs, HostPort};
use crate::security::SaslMechanism;
use crate::types::Timestamp;

/// TLS and SASL for a listener for clients.
#[derive(Debug, Clone, Default, Args)]
pub struct ClientSecurityArgs {
    /// Use TLS for --bootstrap, and trust the CAs in this PEM file
    #[arg(long, env = "MILEPOST_CLIENT_TLS_CA", value_name = "FILE")]
    pub client_tls_ca: Option<PathBuf>,
    /// PEM file with a client certificate for --bootstrap
    #[arg(long, env = "MILEPOST_CLIENT_TLS_CERTIFICATE", value_name = "FILE", requires = "client_tls_ca")]
    pub client_tls_certificate: Option<PathBuf>,
    /// PEM file with its private key [default: the file of the certificate]
    #[arg(long, env = "MILEPOST_CLIENT_TLS_KEY", value_name = "FILE", requires = "client_tls_certificate")]
    pub client_tls_key: Option<PathBuf>,
    /// Use SASL for --bootstrap: PLAIN, SCRAM-SHA-256, SCRAM-SHA-512 or OAUTHBEARER
    #[arg(long, env = "MILEPOST_SASL_MECHANISM", value_name = "NAME")]
    pub sasl_mechanism: Option<SaslMechanism>,
    /// User for SASL. Not needed for OAUTHBEARER
    #[arg(long, env = "MILEPOST_SASL_USERNAME", value_name = "USER", requires = "sasl_mechanism")]
    pub sasl_username: Option<String>,
    /// File with the password, or with the token for OAUTHBEARER [default: the variable MILEPOST_SASL_PASSWORD]
    #[arg(long, env = "MILEPOST_SASL_PASSWORD_FILE", value_name = "FILE", requires = "sasl_mechanism")]
    pub sasl_password_file: Option<PathBuf>,
}

/// Arguments of the commands that change something. They use only Kafka's protocol, so ACLs apply.
#[derive(Debug, Clone, Args)]
pub struct ChangeArgs {
    /// Addresses of brokers for clients, separated by commas [default: MILEPOST_BOOTSTRAP, or 127.0.0.1:9092]
    #[arg(long, value_delimiter = ',')]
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
pub struct CreateTopicArgs {
    pub name: String,
    /// Number of partitions [default: that of the brokers]
    #[arg(long, value_parser = clap::value_parser!(i32).range(1..))]
    pub partitions: Option<i32>,
    /// Replicas of the batch pointers [default: that of the brokers]
    #[arg(long, value_parser = clap::value_parser!(i16).range(1..))]
    pub replication_factor: Option<i16>,
    /// A topic config, such as retention.ms=86400000. May be repeated
    #[arg(long = "config", value_name = "KEY=VALUE", value_parser = parse_config)]
    pub configs: Vec<(String, String)>,
    /// Succeed if the topic exists, and leave it unchanged
    #[arg(long)]
    pub if_not_exists: bool,
    #[command(flatten)]
    pub args: ChangeArgs,
}

#[derive(Debug, Args)]
#[command(group(ArgGroup::new("change").required(true).multiple(true)))]
pub struct AlterTopicArgs {
    pub name: String,
    /// The new number of partitions. It can only grow
    #[arg(long, group = "change", value_parser = clap::value_parser!(i32).range(1..))]
    pub partitions: Option<i32>,
    /// Set a topic config. May be repeated
    #[arg(long = "config", group = "change", value_name = "KEY=VALUE", value_parser = parse_config)]
    pub configs: Vec<(String, String)>,
    /// Return a topic config to its default. May be repeated
    #[arg(long = "delete-config", group = "change", value_name = "KEY")]
    pub deleted_configs: Vec<String>,
    #[command(flatten)]
    pub args: ChangeArgs,
}

#[derive(Debug, Subcommand)]
pub enum GroupsCommand {
    /// Show all groups, with their lag in records and seconds
    List(ReportArgs),
    /// Show the members of a group, and its lag in each partition
    Describe {
        group: String,
        #[command(flatten)]
        args: ReportArgs,
    },
    /// Show new offsets for a group without members; commit them with --execute
    Reset(ResetArgs),
}

#[derive(Debug, Args)]
#[command(group(ArgGroup::new("target").required(true)))]
pub struct ResetArgs {
    pub group: String,
    /// A topic, or some of its partitions as in orders:0,3. May be repeated [default: all partitions for which the group
    /// has an offset]
    #[arg(long = "topic", value_name = "TOPIC[:PARTITIONS]")]
    pub topics: Vec<TopicSelection>,
    /// To the first record that has not been deleted
    #[arg(long, group = "target")]
    pub to_earliest: bool,
    /// To the end of each partition
    #[arg(long, group = "target")]
    pub to_latest: bool,
    /// To this offset, or to the nearest one that the partition has
    #[arg(long, group = "target", value_name = "OFFSET", value_parser = clap::value_parser!(i64).range(0..))]
    pub to_offset: Option<i64>,
    /// To the first record at or after a time in UTC (2026-03-01T08:00:00Z), or a duration before now (90min)
    #[arg(long, group = "target", value_name = "TIME")]
    pub to_time: Option<PointInTime>,
    /// Commit the new offsets
    #[arg(long)]
    pub execute: bool,
    #[command(flatten)]
    pub args: ChangeArgs,
}

/// `orders`, or `orders:0,3`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TopicSelection {
    pub topic: String,
    /// `None` for all.
    pub partitions: Option<Vec<i32>>,
}

impl FromStr for TopicSelection {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let Some((topic, list)) = text.split_once(':') else {
            return Ok(TopicSelection { topic: text.to_owned(), partitions: None });
        };
        let partitions =
            list.split(',').map(|index| index.parse().map_err(|_| format!("'{index}' is not a partition")));
        Ok(TopicSelection { topic: topic.to_owned(), partitions: Some(partitions.collect::<Result<_, _>>()?) })
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PointInTime {
    At(Timestamp),
    BeforeNow(Duration),
}

impl PointInTime {
    /// Never negative: negative timestamps have special meanings in ListOffsets.
    pub fn timestamp(self, now: Timestamp) -> Timestamp {
        match self {
            PointInTime::At(timestamp) => timestamp,
            PointInTime::BeforeNow(duration) => (now - i64::try_from(duration.as_millis()).unwrap_or(now)).max(0),
        }
    }
}

impl FromStr for PointInTime {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, &'static str> {
        // After fractions of a second, humantime would ignore an offset.
        let has_offset = text.contains('+') && !text.ends_with("+00:00");
        if !has_offset && let Ok(time) = humantime::parse_rfc3339_weak(text) {
            return Ok(PointInTime::At(time.duration_since(UNIX_EPOCH).map_or(0, |since| since.as_millis() as i64)));
        }
        let duration = humantime::parse_duration(text);
        duration
            .map(PointInTime::BeforeNow)
            .map_err(|_| "expected a time in UTC (2026-03-01T08:00:00Z) or a duration (90min)")
    }
}

fn parse_config(text: &str) -> Result<(String, String), &'static str> {
    let (key, value) = text.split_once('=').filter(|(key, _)| !key.is_empty()).ok_or("expected KEY=VALUE")?;
    Ok((key.to_owned(), value.to_owned()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_are_in_utc_or_before_now_and_never_negative() {
        let at = |text: &str| text.parse::<PointInTime>().map(|time| time.timestamp(100_000)).ok();
        assert_eq!(at("1970-01-01T00:00:01.5Z"), Some(1500));
        assert_eq!([at("30s"), at("1h"), at("500000000000y")], [Some(70_000), Some(0), Some(0)]);
        assert_eq!([at("1500"), at("2026-03-01T08:00:00+02:00"), at("yesterday")], [None; 3]);
        assert_eq!([at("2026-03-01T08:00:00.000+02:00"), at("2026-03-01T08:00:00.000-02:00")], [None; 2]);
    }

    #[test]
    fn a_topic_may_have_a_list_of_partitions() {
        let partitions = |text: &str| text.parse::<TopicSelection>().map(|selection| selection.partitions);
        assert_eq!((partitions("a"), partitions("a:0,3")), (Ok(None), Ok(Some(vec![0, 3]))));
        assert!(partitions("a:").is_err() && partitions("a:0-3").is_err());
    }
}
