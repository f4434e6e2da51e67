//! `milepost restore`: restores a cluster from its bucket, or checks that it can be.

use std::sync::Mutex;
use std::time::{Duration, Instant};

use anyhow::ensure;

use crate::cli::table::escaped;
use crate::config::{Config, RestoreArgs};
use crate::restore::{self, Choices, RestoreOptions};
use crate::runtime::now_ms;
use crate::storage::open_cluster_store;

const PROGRESS_INTERVAL: Duration = Duration::from_secs(2);

pub(crate) async fn run(args: RestoreArgs) -> anyhow::Result<()> {
    let RestoreArgs { verify, execute, to, force, accept_loss, branch, offset_gap, deep, json, settings } = args;
    let config = Config::load(settings)?;
    // Opening it would create a mistyped directory.
    if let Some(url) = config.store.regional.as_ref().filter(|url| url.scheme() == "file") {
        ensure!(url.to_file_path().is_ok_and(|path| path.exists()), "the store {url} does not exist: check --store");
    }
    let store = open_cluster_store(&config.store, config.zone.as_deref()).await?;
    let to = to.map(|time| time.timestamp(now_ms()));
    let choices = Choices { branch, accepted: accept_loss.clone().unwrap_or_default() };
    let accept_loss = accept_loss.is_some_and(|kinds| kinds.is_empty());
    let options = RestoreOptions { execute, force, accept_loss, deep, to, offset_gap, ..RestoreOptions::default() };
    let printed = Mutex::new(Instant::now());
    let progress = |step: String| {
        let mut printed = printed.lock().expect("no holder panics");
        if step.starts_with("fenced") || printed.elapsed() > PROGRESS_INTERVAL {
            *printed = Instant::now();
            eprintln!("{step}");
        }
    };
    let report = restore::run_with(store, &config, &options, choices, &progress).await?;
    if json {
        println!("{}", escaped(&serde_json::to_string_pretty(&report)?));
    } else {
        print!("{report}");
    }
    ensure!(!verify || report.losses.is_empty(), "a restore would lose data");
    Ok(())
}
