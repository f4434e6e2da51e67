//! Arguments of `topics trim`, `groups delete`, `brokers remove`, `transactions`, and of the commands for dynamic configs.

use clap::{ArgGroup, Args, Subcommand, value_parser};

use super::command_values::{key_and_value, name};
use super::{ChangeArgs, PointInTime, TopicSelection};
use crate::types::BrokerId;

#[derive(Debug, Subcommand)]
pub(crate) enum TopicTrim {
    /// Show the records before an offset or a time; delete them with --execute
    Trim(TrimArgs),
}

#[derive(Debug, Args)]
#[command(group = ArgGroup::new("target").required(true))]
pub(crate) struct TrimArgs {
    /// A topic, several as in a,b or 'shop-.*', or partitions as in orders:0,3
    #[arg(value_name = "TOPIC[:PARTITIONS]")]
    pub topic: TopicSelection,
    /// Keep the records from this offset on
    #[arg(long, group = "target", value_name = "OFFSET", value_parser = value_parser!(i64).range(0..))]
    pub to_offset: Option<i64>,
    /// Keep the records from a time (2026-03-01T08:00:00Z) or a duration before now (90min) on
    #[arg(long, group = "target", value_name = "TIME")]
    pub to_time: Option<PointInTime>,
    /// Keep no record
    #[arg(long, group = "target")]
    pub to_latest: bool,
    /// Delete the records
    #[arg(long)]
    pub execute: bool,
    #[command(flatten)]
    pub args: ChangeArgs,
}

#[derive(Debug, Subcommand)]
pub(crate) enum GroupDeletion {
    /// Delete a group without members, or its offsets for a topic
    Delete {
        group: String,
        /// Delete only the offsets of topics as in a,b, or of partitions as in orders:0,3
        #[arg(long, value_name = "TOPIC[:PARTITIONS]")]
        topic: Option<TopicSelection>,
        /// Succeed if there is no such group
        #[arg(long)]
        if_exists: bool,
        #[command(flatten)]
        args: ChangeArgs,
    },
}

#[derive(Debug, Subcommand)]
pub(crate) enum BrokerRemoval {
    /// Remove a stopped broker from the cluster. Its data directory can then no longer be used
    Remove {
        broker: BrokerId,
        #[command(flatten)]
        args: ChangeArgs,
    },
}

#[derive(Debug, Subcommand)]
pub(crate) enum DynamicConfigCommand {
    /// Show the dynamic configs that are set for all brokers, or all configs of one broker
    Get {
        /// Show only these configs, also if they have their default
        #[arg(value_name = "KEY", value_parser = name)]
        keys: Vec<String>,
        #[command(flatten)]
        scope: ConfigScope,
    },
    /// Change dynamic configs of running brokers, such as log.retention.ms=7d
    Set {
        /// Configs with Kafka's names
        #[arg(required = true, value_name = "KEY=VALUE", value_parser = key_and_value)]
        configs: Vec<(String, String)>,
        #[command(flatten)]
        scope: ConfigScope,
    },
    /// Return dynamic configs to their defaults
    Unset {
        /// Configs with Kafka's names
        #[arg(required = true, value_name = "KEY", value_parser = name)]
        keys: Vec<String>,
        #[command(flatten)]
        scope: ConfigScope,
    },
}

#[derive(Debug, Args)]
pub(crate) struct ConfigScope {
    /// Only for this broker [default: for all brokers]
    #[arg(long, value_name = "ID")]
    pub broker: Option<BrokerId>,
    #[command(flatten)]
    pub args: ChangeArgs,
}

#[derive(Debug, Subcommand)]
pub(crate) enum TransactionsCommand {
    /// Show the open transactions, oldest first
    List {
        /// Include transactional ids without an open transaction
        #[arg(long)]
        all: bool,
        #[command(flatten)]
        args: ChangeArgs,
    },
    /// Show the state, producer and partitions of a transactional id
    Describe {
        transactional_id: String,
        #[command(flatten)]
        args: ChangeArgs,
    },
    /// Abort the open transaction of a transactional id, and fence its producer
    Abort {
        transactional_id: String,
        #[command(flatten)]
        args: ChangeArgs,
    },
}
