//! The whole command line. The enums of [`Cli`] are released and cannot gain variants, so further commands are added here.

use clap::{Arg, ArgMatches, Args, Command, CommandFactory, FromArgMatches, Parser, Subcommand};

use super::access_args::{AclsCommand, QuotasCommand, UsersCommand};
use super::diagnosis_args::DiagnosisCommand;
use super::maintenance_args::{BrokerRemoval, DynamicConfigCommand, GroupDeletion, TopicTrim, TransactionsCommand};
use super::mirror_args::MirrorCommand;
use super::record_args::{ReadArgs, WriteArgs};
use super::undo_args::{GroupRestore, TopicRestore};
use super::{Cli, password_files};
use crate::types::input;

// Doc comments on this enum and on those of its skipped variants would replace the help text of the parent command.
#[derive(Debug, Subcommand)]
pub(crate) enum AddedCommand {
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
    #[command(skip)]
    Topics(TopicTrim),
    #[command(skip)]
    Groups(GroupDeletion),
    #[command(skip)]
    RestoreTopic(TopicRestore),
    #[command(skip)]
    RestoreGroup(GroupRestore),
    #[command(skip)]
    Brokers(BrokerRemoval),
    #[command(skip)]
    Config(DynamicConfigCommand),
}

impl AddedCommand {
    /// `None` for the commands of [`Cli`].
    pub fn of(matches: &ArgMatches) -> Option<AddedCommand> {
        let command = match matches.subcommand()? {
            ("topics", inner) => TopicTrim::from_arg_matches(inner)
                .map(Self::Topics)
                .or_else(|_| TopicRestore::from_arg_matches(inner).map(Self::RestoreTopic)),
            ("groups", inner) => GroupDeletion::from_arg_matches(inner)
                .map(Self::Groups)
                .or_else(|_| GroupRestore::from_arg_matches(inner).map(Self::RestoreGroup)),
            ("brokers", inner) => BrokerRemoval::from_arg_matches(inner).map(Self::Brokers),
            ("config", inner) => DynamicConfigCommand::from_arg_matches(inner).map(Self::Config),
            _ => Self::from_arg_matches(matches),
        };
        command.ok()
    }
}

impl Parser for Cli {}

// The lifetimes are those of clap's derived signatures, which are released.
impl CommandFactory for Cli {
    fn command<'b>() -> Command {
        let command = Cli::augment_args(Command::new("milepost")).mut_subcommands(|parent| match parent.get_name() {
            "topics" => TopicRestore::augment_subcommands(TopicTrim::augment_subcommands(parent)),
            "groups" => GroupRestore::augment_subcommands(GroupDeletion::augment_subcommands(parent)),
            "brokers" => BrokerRemoval::augment_subcommands(parent),
            "config" => DynamicConfigCommand::augment_subcommands(parent),
            _ => parent,
        });
        with_input_rules(AddedCommand::augment_subcommands(password_files::with_flags(command)))
    }

    fn command_for_update<'b>() -> Command {
        Cli::augment_args_for_update(Command::new("milepost"))
    }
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
