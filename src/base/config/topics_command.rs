//! The subcommands of `milepost topics`. Released variants cannot gain fields, so a private type parses the command line,
//! and later flags select variants of their own.

use clap::{Arg, ArgAction, ArgMatches, Command, FromArgMatches, Subcommand};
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

/// The arguments that [`TopicsCommand`] lacks.
#[derive(Default)]
pub(crate) struct PatternArgs {
    /// The topics of `list`.
    pub listed: Option<String>,
    pub execute: bool,
    /// Of `alter`.
    pub replication_factor: Option<u16>,
}

impl PatternArgs {
    pub fn of(matches: &ArgMatches) -> PatternArgs {
        if let Some((_, inner)) = matches.subcommand() {
            return PatternArgs::of(inner);
        }
        PatternArgs {
            listed: matches.try_get_one::<String>("topics").ok().flatten().cloned(),
            execute: matches!(matches.try_get_one::<bool>("execute"), Ok(Some(true))),
            replication_factor: matches.try_get_one::<u16>(NEW_FACTOR).ok().flatten().copied(),
        }
    }
}

const NEW_FACTOR: &str = "new_replication_factor";

fn factor_flag() -> Arg {
    let flag = Arg::new(NEW_FACTOR).long("replication-factor").short('r').value_name("REPLICATION_FACTOR");
    let help = "The new number of replicas. The command waits until they have caught up";
    flag.group("change").value_parser(clap::value_parser!(u16).range(1..)).help(help)
}

fn execute_flag() -> Arg {
    let help = "Change the topics that a regular expression matches. Topics that are named need no --execute";
    Arg::new("execute").long("execute").action(ArgAction::SetTrue).help(help)
}

#[derive(Debug, Subcommand)]
enum Parsed {
    /// Show all topics, with their records and bytes
    #[command(arg = Arg::new("topics").value_name("TOPICS").help("Only these, as in a,b or 'shop-.*'"))]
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
        /// A topic, several as in a,b, or a regular expression as in 'shop-.*'
        name: String,
        #[command(flatten)]
        args: ReportArgs,
    },
    /// Create a topic
    Create(CreateTopicArgs),
    /// Add partitions to a topic, or change its configs or its replication factor
    #[command(arg = execute_flag(), arg = factor_flag())]
    Alter(AlterTopicArgs),
    /// Delete a topic, with its records and the offsets that groups have committed for it
    #[command(arg = execute_flag())]
    Delete {
        /// A topic, several as in a,b, or a regular expression as in 'shop-.*'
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
        /// A topic, or several as in a,b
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
