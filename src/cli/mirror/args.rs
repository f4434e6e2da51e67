//! Arguments of `milepost mirror`.

use std::convert::Infallible;
use std::path::PathBuf;

use clap::{ArgGroup, Args, Subcommand};
use milepost_base::config::command_values::{byte_rate, name};
use milepost_base::config::mistakes::is_topic_character;
use milepost_base::config::{ByteSize, HumanDuration, path};

use crate::args::ChangeArgs;

#[derive(Debug, Subcommand)]
pub enum MirrorCommand {
    /// Start to copy topics from another cluster, with their offsets
    Create(CreateMirrorArgs),
    /// Show all mirrors, with their settings
    List(ChangeArgs),
    /// Show the state and the progress of each topic
    Describe {
        /// A mirror [default: all]
        #[arg(value_parser = name)]
        name: Option<String>,
        /// Show only these topics: regular expressions for whole names, separated by commas
        #[arg(long, value_name = "PATTERN")]
        topics: Option<String>,
        #[command(flatten)]
        args: ChangeArgs,
    },
    /// Change what a mirror copies, or its rate
    Alter(AlterMirrorArgs),
    /// Stop copying until `resume`
    Pause(NamedMirror),
    /// Continue after `pause`
    Resume(NamedMirror),
    /// Delete a mirror. Its topics stay as they are
    Delete(NamedMirror),
    /// Make copies writable, when the source no longer gets records for them
    Promote(PromoteArgs),
    /// Make topics read-only
    Demote(SelectedTopics),
    /// Delete read-only topics, so that the mirror copies them again
    Recopy {
        #[command(flatten)]
        selected: MirrorTopics,
        /// Also if group offsets, configs or records would not return
        #[arg(long)]
        force: bool,
    },
    /// Read copies and their sources, and compare their records, configs, group offsets and ACLs
    Verify {
        #[command(flatten)]
        topics: TopicsAtSource,
        /// Exit with 1 after a warning about configs, group offsets or ACLs
        #[arg(long)]
        strict: bool,
    },
    /// Demote topics, and give the source their new records and the offsets of their groups
    CopyBack(TopicsAtSource),
}

#[derive(Debug, Args)]
pub struct NamedMirror {
    #[arg(value_parser = name)]
    pub name: String,
    #[command(flatten)]
    pub args: ChangeArgs,
}

#[derive(Debug, Args)]
pub struct MirrorTopics {
    /// The mirror
    #[arg(value_parser = name)]
    pub name: String,
    /// Names, or regular expressions for whole names, separated by commas
    #[arg(long, value_name = "PATTERN", value_parser = with_literal_names)]
    pub topics: String,
    #[command(flatten)]
    pub args: ChangeArgs,
}

#[derive(Debug, Args)]
pub struct TopicsAtSource {
    #[command(flatten)]
    pub selected: MirrorTopics,
    /// File with the properties of a Kafka client for the source: bootstrap.servers, security.protocol, sasl.* and ssl.*
    #[arg(long, value_name = "FILE", value_parser = path())]
    pub source_file: PathBuf,
}

#[derive(Debug, Args)]
pub struct SelectedTopics {
    /// Select only topics of this mirror
    #[arg(value_parser = name)]
    pub name: Option<String>,
    /// Names, or regular expressions for whole names, separated by commas
    #[arg(long, value_name = "PATTERN", value_parser = with_literal_names)]
    pub topics: String,
    #[command(flatten)]
    pub args: ChangeArgs,
}

#[derive(Debug, Args)]
pub struct CreateMirrorArgs {
    /// Each broker connects to the source with the file NAME.properties in its mirror_sources_dir
    #[arg(value_parser = name)]
    pub name: String,
    /// The topics to copy, also future ones: regular expressions for whole names, separated by commas. One that begins
    /// with ! excludes names: '.*,!canary'
    #[arg(long, value_name = "PATTERN")]
    pub topics: String,
    /// Copy the committed offsets of only these groups, or of none with '' [default: all that have offsets in the topics]
    #[arg(long, value_name = "PATTERN")]
    pub groups: Option<String>,
    /// Copy the ACLs of these topics and groups, and of their producers' transactional ids
    #[arg(long)]
    pub acls: bool,
    /// Bytes per second of the whole cluster, such as 200MiB [default: no limit]
    #[arg(long, value_name = "SIZE", value_parser = byte_rate)]
    pub rate: Option<ByteSize>,
    /// Only check the source, and show what would be copied
    #[arg(long)]
    pub dry_run: bool,
    #[command(flatten)]
    pub args: ChangeArgs,
}

#[derive(Debug, Args)]
#[command(group(ArgGroup::new("change").required(true).multiple(true)))]
pub struct AlterMirrorArgs {
    #[arg(value_parser = name)]
    pub name: String,
    /// The topics to copy: regular expressions for whole names, separated by commas
    #[arg(long, group = "change", value_name = "PATTERN")]
    pub topics: Option<String>,
    /// Copy the committed offsets of these groups, or of none with ''
    #[arg(long, group = "change", value_name = "PATTERN")]
    pub groups: Option<String>,
    /// Copy the ACLs; `--acls false` stops that
    #[arg(long, group = "change", num_args = 0..=1, default_missing_value = "true")]
    pub acls: Option<bool>,
    /// Bytes per second of the whole cluster, such as 200MiB; 0 for no limit
    #[arg(long, group = "change", value_name = "SIZE", value_parser = byte_rate)]
    pub rate: Option<ByteSize>,
    #[command(flatten)]
    pub args: ChangeArgs,
}

#[derive(Debug, Args)]
pub struct PromoteArgs {
    #[command(flatten)]
    pub selected: SelectedTopics,
    /// Do not wait for the source: records that are not copied yet stay there. Also undoes `demote`
    #[arg(long)]
    pub force: bool,
    /// How long the source must have got no records
    #[arg(long, default_value = "10s", value_name = "DURATION")]
    pub quiet: HumanDuration,
    /// Do not wait until this group has no members at the source. May be repeated
    #[arg(long = "ignore-group", value_name = "GROUP")]
    pub ignored_groups: Vec<String>,
    /// Cancel a promotion that is still waiting
    #[arg(long, conflicts_with = "force")]
    pub cancel: bool,
    /// Only compare configs, group offsets and ACLs with the source
    #[arg(long, conflicts_with = "cancel")]
    pub dry_run: bool,
    /// Exit with 1 after this time. The promotion continues [default: no limit]
    #[arg(long, value_name = "DURATION")]
    pub timeout: Option<HumanDuration>,
}

/// The dot in a plain name selects no other topic, because a promotion or `recopy` cannot be undone.
fn with_literal_names(text: &str) -> Result<String, Infallible> {
    let literal = |item: &str| {
        if item.trim().chars().all(is_topic_character) { item.replace('.', r"\.") } else { item.to_owned() }
    };
    Ok(Vec::from_iter(text.split(',').map(literal)).join(","))
}
