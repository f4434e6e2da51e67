//! The subcommands of `milepost topics`. Released variants cannot gain fields, so a private type parses the command line,
//! and later flags select variants of their own.

use clap::{ArgMatches, Command, FromArgMatches, Subcommand};
use uuid::Uuid;

use super::{AlterTopicArgs, ChangeArgs, CreateTopicArgs, ReportArgs};

#[derive(Debug)]
pub enum TopicsCommand {
    List { all: bool, args: ReportArgs },
    Describe { name: String, args: ReportArgs },
    Create(CreateTopicArgs),
    Alter(AlterTopicArgs),
    Delete { name: String, if_exists: bool, args: ChangeArgs },
    ListDeleted(ReportArgs),
    Purge { name: String, id: Option<Uuid>, if_exists: bool, args: ChangeArgs },
    Undelete { name: String, new_name: Option<String>, id: Option<Uuid>, args: ChangeArgs },
}

#[derive(Debug, Subcommand)]
enum Parsed {
    /// Show all topics, with their records and bytes
    List {
        /// Include __consumer_offsets and __transaction_state
        #[arg(long)]
        all: bool,
        /// Show the deleted topics that can be undeleted instead
        #[arg(long, conflicts_with = "all")]
        deleted: bool,
        #[command(flatten)]
        args: ReportArgs,
    },
    /// Show the configs and partitions of a topic, with their pointers, objects and bytes
    Describe {
        name: String,
        #[command(flatten)]
        args: ReportArgs,
    },
    /// Create a topic
    Create(CreateTopicArgs),
    /// Add partitions to a topic, or change its configs
    Alter(AlterTopicArgs),
    /// Delete a topic, with its records and the offsets that groups have committed for it
    Delete {
        name: String,
        /// Succeed if there is no such topic
        #[arg(long)]
        if_exists: bool,
        /// Remove the topic now, also if it is deleted already. It cannot be undeleted then
        #[arg(long)]
        purge: bool,
        /// The id of the topic to purge, if several have this name
        #[arg(long, requires = "purge")]
        id: Option<Uuid>,
        #[command(flatten)]
        args: ChangeArgs,
    },
    /// Bring back a deleted topic, with its records, configs and the offsets of groups
    Undelete {
        name: String,
        /// A new name for the topic [default: its former name]
        #[arg(long = "as", value_name = "NEW")]
        new_name: Option<String>,
        /// The id of the topic, if several deleted ones have this name
        #[arg(long)]
        id: Option<Uuid>,
        #[command(flatten)]
        args: ChangeArgs,
    },
}

impl FromArgMatches for TopicsCommand {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Self, clap::Error> {
        Ok(match Parsed::from_arg_matches(matches)? {
            Parsed::List { deleted: true, args, .. } => Self::ListDeleted(args),
            Parsed::List { all, args, .. } => Self::List { all, args },
            Parsed::Describe { name, args } => Self::Describe { name, args },
            Parsed::Create(args) => Self::Create(args),
            Parsed::Alter(args) => Self::Alter(args),
            Parsed::Delete { purge: true, name, id, if_exists, args } => Self::Purge { name, id, if_exists, args },
            Parsed::Delete { name, if_exists, args, .. } => Self::Delete { name, if_exists, args },
            Parsed::Undelete { name, new_name, id, args } => Self::Undelete { name, new_name, id, args },
        })
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        *self = Self::from_arg_matches(matches)?;
        Ok(())
    }
}

impl Subcommand for TopicsCommand {
    fn augment_subcommands(command: Command) -> Command {
        Parsed::augment_subcommands(command)
    }

    fn augment_subcommands_for_update(command: Command) -> Command {
        Parsed::augment_subcommands_for_update(command)
    }

    fn has_subcommand(name: &str) -> bool {
        Parsed::has_subcommand(name)
    }
}
