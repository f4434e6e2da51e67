//! The command line.

use clap::{Arg, Command, Parser, Subcommand};
use milepost_base::config::{ServeArgs, StoreUrl, version_and_commit};
use milepost_types::input;

use crate::acls::AclsCommand;
use crate::args::{ChangeArgs, ClusterArgs, ReportArgs};
use crate::brokers::BrokersCommand;
use crate::certificate::CertificateCommand;
use crate::config::ConfigCommand;
use crate::cost::CostArgs;
use crate::diagnosis::DiagnosisCommand;
use crate::finalize_upgrade::FinalizeUpgradeArgs;
use crate::groups::GroupsCommand;
use crate::inspect::InspectCommand;
use crate::mirror::args::MirrorCommand;
use crate::quotas::QuotasCommand;
use crate::read::args::ReadArgs;
use crate::restore::RestoreArgs;
use crate::topics::TopicsCommand;
use crate::transactions::TransactionsCommand;
use crate::users::UsersCommand;
use crate::write::args::WriteArgs;

/// A Kafka-protocol broker that keeps record bytes in object storage and replicates only pointers
#[derive(Debug, Parser)]
#[command(name = "milepost", version = version_and_commit(), propagate_version = true, mut_subcommands = with_input_rules)]
pub struct Cli {
    #[command(subcommand)]
    pub command: CliCommand,
}

#[derive(Debug, Subcommand)]
pub enum CliCommand {
    /// Run a broker
    #[command(after_help = "Every flag can also be set by an environment variable (--data-dir by MILEPOST_DATA_DIR) \
                            or by a key of the file (data_dir). Flags override variables, variables override \
                            the file.")]
    Serve(Box<ServeArgs>),
    /// Print the content of files and objects that a broker has written
    #[command(subcommand)]
    Inspect(InspectCommand),
    /// Show brokers, zones and shards, with their leaders and replication lag
    Cluster {
        #[command(flatten)]
        cluster: ClusterArgs,
        /// Print JSON instead of tables
        #[arg(long)]
        json: bool,
    },
    /// Show the problems of the cluster, and whether a zone may fail. Exits with 1 unless the cluster is healthy
    Health(ReportArgs),
    /// List, describe, create, alter, trim and delete topics
    #[command(subcommand)]
    Topics(TopicsCommand),
    /// Show the lag of groups, reset their offsets, and delete them
    #[command(subcommand)]
    Groups(GroupsCommand),
    /// List brokers, prepare them for maintenance, and remove them
    #[command(subcommand)]
    Brokers(BrokersCommand),
    /// Raise the format level after all brokers were upgraded. Older releases can then no longer start
    FinalizeUpgrade(FinalizeUpgradeArgs),
    /// Show what each topic of a running cluster costs, or compute the cost of a planned cluster
    Cost(Box<CostArgs>),
    /// Compare the objects that brokers reference with the content of the object store
    Audit {
        #[command(flatten)]
        cluster: ClusterArgs,
        /// Object store of the cluster, or several, as in the setting `store` [default: that of the brokers]
        #[arg(long, value_delimiter = ',')]
        store: Option<Vec<StoreUrl>>,
        /// Print the copies of every object that is missing in a zone
        #[arg(long)]
        copies: bool,
    },
    /// List the records in damaged or missing objects, and give them up so that consumers can continue
    Repair {
        /// Check all records of these topics (a,b or 'shop-.*'), and no others. May be repeated [default: the objects that
        /// brokers have reported]
        #[arg(long)]
        topic: Vec<String>,
        /// Replace the lost records of these topics by a gap in the offsets. This cannot be undone
        #[arg(long, requires = "topic")]
        accept_loss: bool,
        #[command(flatten)]
        args: ChangeArgs,
    },
    /// Restore a cluster from its bucket, or check that it can be
    Restore(Box<RestoreArgs>),
    /// Create certificates for TLS between brokers
    #[command(subcommand)]
    Certificate(CertificateCommand),
    /// Check, show and document the settings of brokers, and change their dynamic configs
    #[command(subcommand)]
    Config(ConfigCommand),
    /// Print the script with which a shell completes commands and flags
    Completions { shell: clap_complete::Shell },
    /// Print the records of a topic, or export them to files
    #[command(alias = "consume")]
    Read(ReadArgs),
    /// Write each line of the standard input to a topic
    #[command(alias = "produce")]
    Write(WriteArgs),
    /// List, create and delete users, and change their passwords
    #[command(subcommand)]
    Users(UsersCommand),
    /// List, create and delete ACLs
    #[command(subcommand)]
    Acls(AclsCommand),
    /// List, set and delete the quotas of clients
    #[command(subcommand)]
    Quotas(QuotasCommand),
    /// Show open transactions, and abort them
    #[command(subcommand)]
    Transactions(TransactionsCommand),
    /// Copy topics from another cluster with equal offsets, and switch over to them
    #[command(subcommand)]
    Mirror(MirrorCommand),
    #[command(flatten)]
    Diagnosis(DiagnosisCommand),
}

/// Keywords have any letter case, an empty variable is not set, and a time may be `-2h`.
fn with_input_rules(command: Command) -> Command {
    command.mut_subcommands(with_input_rules).mut_args(|arg: Arg| {
        let variable = arg.get_env().and_then(|name| std::env::var(name).ok());
        let arg = if variable.is_some_and(|value| input::trim(&value).is_empty()) { arg.env(None) } else { arg };
        let is_time = arg.get_value_names().is_some_and(|names| names.iter().any(|name| name.as_str() == "TIME"));
        let arg = if is_time { arg.allow_hyphen_values(true) } else { arg };
        let takes_values = arg.get_action().takes_values();
        arg.ignore_case(takes_values)
    })
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;

    use super::*;

    #[test]
    fn other_commands_are_parsed() {
        let command = |arguments: &[&str]| Cli::try_parse_from([&["milepost"], arguments].concat()).unwrap().command;
        assert!(matches!(
            command(&["inspect", "raft-log", "dir"]),
            CliCommand::Inspect(InspectCommand::RaftLog { .. })
        ));
        let object = command(&["inspect", "object", "s3://bucket/prefix", "wal/key"]);
        assert!(matches!(object, CliCommand::Inspect(InspectCommand::Object { key, .. }) if key == "wal/key"));
        let audit = command(&["audit", "--bootstrap", "a:1,b:2", "--store", "file:///dir"]);
        assert!(matches!(
            audit,
            CliCommand::Audit { cluster, store: Some(_), copies: false } if cluster.bootstrap.len() == 2
        ));
        let CliCommand::Cluster { cluster, .. } = command(&["cluster", "--internal", "a:1,b:2"]) else { panic!() };
        assert_eq!((cluster.bootstrap.len(), cluster.internal.len()), (0, 2));
        assert!(matches!(command(&["cluster"]), CliCommand::Cluster { cluster, .. } if cluster.bootstrap.is_empty()));
        Cli::command().debug_assert();
    }
}
