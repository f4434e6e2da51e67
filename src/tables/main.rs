//! Writes topics to Iceberg tables. docs/tables.md is the manual.
//!
//! ```text
//! source ──▶ writer's buffer ──▶ rows (registry) ──▶ table: files, one commit with the offsets, maintenance
//! ```
//!
//! - **In**: the committed records of topics, through Kafka's protocol.
//! - **Out**: a table for each topic, in a warehouse or a REST catalog.
//! - **Promises**: each record becomes exactly one row. The table is the only state and the only fence.
//! - **Never**: lacks or changes a value without the bytes of its record in the row, except for digits below a microsecond; deletes a
//!   file that a snapshot needs.
//! - **Limits**: [`args::Memory`].

mod args;
mod decode;
mod http;
mod metrics;
mod properties;
mod registry;
mod rows;
mod source;
mod start;
mod status;
mod table;
mod writer;

use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Result, bail};
use clap::Parser;
use tokio::runtime::Handle;
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::watch;
use tracing::Level;
use tracing_subscriber::filter::Targets;
use tracing_subscriber::prelude::*;

use crate::args::{Command, RunArgs};
use crate::metrics::Metrics;

/// Kubernetes kills a process after 30 seconds.
const SHUTDOWN_TIME_MAX: Duration = Duration::from_secs(25);
/// Decoders and writers recurse into nested values.
const STACK_BYTES: usize = 16 << 20;

/// An error that a retry cannot resolve.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
struct Fatal(String);

impl Fatal {
    fn of(error: anyhow::Error) -> anyhow::Error {
        Fatal(one_line(&error)).into()
    }
}

fn main() -> ExitCode {
    let command = Command::parse().checked().unwrap_or_else(|e| e.exit());
    let log = tracing_subscriber::fmt::layer().with_writer(std::io::stderr).with_ansi(false).with_target(false);
    tracing_subscriber::registry().with(log).with(Targets::new().with_target("milepost", Level::INFO)).init();
    milepost_connection::tls::crypto_provider().install_default().expect("it is the first");
    let mut builder = tokio::runtime::Builder::new_multi_thread();
    let runtime = builder.worker_threads(2).thread_stack_size(STACK_BYTES).enable_all().build().expect("a runtime");
    let result = match command {
        Command::Run(args) => runtime.block_on(run(Arc::from(args))),
        Command::Status { tables, json } => runtime.block_on(status::print(&tables, json)),
        Command::Decode { registry, registry_config, topic } => {
            runtime.block_on(decode::lines(&registry, registry_config.as_deref(), topic.as_deref()))
        }
    };
    runtime.shutdown_background();
    let has_succeeded = result.inspect_err(|e| eprintln!("error: {}", one_line(e))).unwrap_or(false);
    if has_succeeded { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

/// Each table has a thread, on which it may compute. Returns whether all have succeeded.
async fn run(args: Arc<RunArgs>) -> Result<bool> {
    let mut terminate = signal(SignalKind::terminate())?;
    let mut interrupt = signal(SignalKind::interrupt())?;
    let connection = args.tables.connection()?;
    let metrics = Metrics::serve(args.metrics_listen.as_deref()).await?;
    let (stop, is_stopping) = watch::channel(false);
    args.check_files()?;
    let writers = args.tables.topics.iter().map(|topic| {
        let (args, connection, mut is_stopping) = (args.clone(), connection.clone(), is_stopping.clone());
        let metrics = metrics.of_topic(topic);
        let is_stopped = metrics.is_stopped.clone();
        let name = topic.to_owned();
        let thread = tokio::task::spawn_blocking(move || {
            let _span = tracing::info_span!("table", topic = name).entered();
            Handle::current().block_on(async {
                start::open_writer(&args, &connection, &name, &metrics, &mut is_stopping).await?.run(is_stopping).await
            })
        });
        async move {
            let result = thread.await.unwrap_or_else(|panic| Err(panic.into()));
            is_stopped.set(1);
            result.inspect_err(|e| eprintln!("error: {topic}: {}", one_line(e))).is_ok()
        }
    });
    let shutdown = async {
        tokio::select! { _ = terminate.recv() => {}, _ = interrupt.recv() => {} }
        stop.send_replace(true);
        tokio::select! { () = tokio::time::sleep(SHUTDOWN_TIME_MAX) => {}, _ = interrupt.recv() => {} }
    };
    tokio::select! {
        results = futures::future::join_all(writers) => Ok(!results.contains(&false)),
        () = shutdown => bail!("stopped before the last commit had ended: the next start continues at the table's offsets"),
    }
}

/// Some libraries repeat the cause in their message.
fn one_line(error: &anyhow::Error) -> String {
    let mut text = error.to_string();
    for cause in error.chain().map(ToString::to_string) {
        if !text.contains(&cause) {
            text = format!("{text}: {cause}");
        }
    }
    text.replace(char::is_control, " ")
}
