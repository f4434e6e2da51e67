//! The flags of `milepost restore`.

use clap::{ArgGroup, Args, ValueEnum, value_parser};

use crate::config::{PointInTime, ServeArgs};

#[derive(Debug, Args)]
#[command(group = ArgGroup::new("mode").required(true).args(["verify", "execute"]))]
pub struct RestoreArgs {
    /// Only report what a restore would do, also while the cluster runs. Exits with 1 if anything would be lost
    #[arg(long)]
    pub(crate) verify: bool,
    /// Fence the cluster, and restore it. Its brokers then have to be started again
    #[arg(long)]
    pub(crate) execute: bool,
    /// Give up all that was written after a time (2026-03-01T08:00:00Z), or a duration before now (90min)
    #[arg(long)]
    pub(crate) to: Option<PointInTime>,
    /// Restore although the cluster still runs, or may
    #[arg(long)]
    pub(crate) force: bool,
    /// Restore although the report has losses of these kinds, as in --accept-loss=journal,copy. Without a value: of any kind
    #[arg(long, value_name = "KINDS", num_args = 0.., value_delimiter = ',')]
    pub(crate) accept_loss: Option<Vec<LossKind>>,
    /// The branch to restore, if the log archive has several. The command then names them
    #[arg(long)]
    pub(crate) branch: Option<String>,
    /// Take the bucket for a copy, and skip this many offsets in each partition [default for a copy: 1073741824]
    #[arg(long, value_parser = value_parser!(u64).range(..=1 << 36))]
    pub(crate) offset_gap: Option<u64>,
    /// Also read all records, and check their checksums
    #[arg(long)]
    pub(crate) deep: bool,
    /// Print JSON, with the offset gap of each partition
    #[arg(long)]
    pub(crate) json: bool,
    #[command(flatten, next_help_heading = "Settings")]
    pub(crate) settings: ServeArgs,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum LossKind {
    /// The last records of journal topics
    Journal,
    /// The newest objects, in a copy of the bucket
    Copy,
    /// Users and hidden configs, because no key decrypts them
    Key,
    /// What the archive lacks because it was off or starting
    Incomplete,
    /// Missing and damaged objects
    Damage,
}
