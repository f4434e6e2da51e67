//! `milepost restore`: restores a cluster from its bucket, or checks that it can be.

use std::sync::Mutex;
use std::time::{Duration, Instant};

use anyhow::ensure;
use clap::{ArgGroup, Args, value_parser};
use milepost_admin::restore::{self, LossKind, RestoreOptions};
use milepost_base::config::{Config, PointInTime, ServeArgs};
use milepost_base::runtime::now_ms;
use milepost_storage::open_cluster_store;

use crate::table::escaped;

#[derive(Debug, Args)]
#[command(group = ArgGroup::new("mode").required(true).args(["verify", "execute"]))]
pub struct RestoreArgs {
    /// Only report what a restore would do, also while the cluster runs. Exits with 1 if anything would be lost
    #[arg(long)]
    verify: bool,
    /// Fence the cluster, and restore it. Its brokers then have to be started again
    #[arg(long)]
    execute: bool,
    /// Give up all that was written after a time (2026-03-01T08:00:00Z), or a duration before now (90min)
    #[arg(long)]
    to: Option<PointInTime>,
    /// Restore although the cluster still runs, or may
    #[arg(long)]
    force: bool,
    /// Restore although the report has losses of these kinds, as in --accept-loss=journal,copy. Without a value: of any kind
    #[arg(long, value_name = "KINDS", num_args = 0.., value_delimiter = ',')]
    accept_loss: Option<Vec<LossKind>>,
    /// The branch to restore, if the log archive has several. The command then names them
    #[arg(long)]
    branch: Option<String>,
    /// Take the bucket for a copy, and skip this many offsets in each partition [default for a copy: 1073741824]
    #[arg(long, value_parser = value_parser!(u64).range(..=1 << 36))]
    offset_gap: Option<u64>,
    /// Also read all records, and check their checksums
    #[arg(long)]
    deep: bool,
    /// Print JSON, with the offset gap of each partition
    #[arg(long)]
    json: bool,
    #[command(flatten, next_help_heading = "Settings")]
    settings: ServeArgs,
}

const PROGRESS_INTERVAL: Duration = Duration::from_secs(2);

pub async fn run(args: RestoreArgs) -> anyhow::Result<()> {
    let RestoreArgs { verify, execute, to, force, accept_loss, branch, offset_gap, deep, json, settings } = args;
    let config = Config::load(settings)?;
    // Opening it would create a mistyped directory.
    if let Some(url) = config.store.regional.as_ref().filter(|url| url.scheme() == "file") {
        ensure!(url.to_file_path().is_ok_and(|path| path.exists()), "the store {url} does not exist: check --store");
    }
    let store = open_cluster_store(&config.store, config.zone.as_deref()).await?;
    let to = to.map(|time| time.timestamp(now_ms()));
    let accepted = accept_loss.clone().unwrap_or_default();
    let accept_loss = accept_loss.is_some_and(|kinds| kinds.is_empty());
    let options = RestoreOptions {
        execute,
        force,
        accept_loss,
        deep,
        to,
        offset_gap,
        branch,
        accepted,
        ..RestoreOptions::default()
    };
    let printed = Mutex::new(Instant::now());
    let progress = |step: String| {
        let mut printed = printed.lock().expect("no holder panics");
        if step.starts_with("fenced") || printed.elapsed() > PROGRESS_INTERVAL {
            *printed = Instant::now();
            eprintln!("{step}");
        }
    };
    let report = restore::run(store, &config, &options, &progress).await?;
    if json {
        println!("{}", escaped(&serde_json::to_string_pretty(&report)?));
    } else {
        print!("{report}");
    }
    ensure!(!verify || report.losses.is_empty(), "a restore would lose data");
    Ok(())
}
