use std::fs::File;
use std::io::IsTerminal;
use std::process::ExitCode;

use anyhow::Context;
use clap::Parser;
use milepost::broker::{BrokerServer, WithBrokerId, notify_systemd};
use milepost::config::{BrokersCommand, Cli, CliCommand, Config, LogFormat};
use milepost::console::Readiness;
use milepost::types::with_causes;
use nix::sys::stat::{Mode, umask};
use tokio::signal::unix::{SignalKind, signal};
use tracing::{Level, error, info, warn};
use tracing_subscriber::filter::Targets;
use tracing_subscriber::prelude::*;
use tracing_subscriber::{EnvFilter, Registry, fmt};

#[cfg(feature = "jemalloc")]
#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

/// Options of jemalloc, which reads this symbol when the process starts. All buffers above 32 KiB share one arena, so that
/// new frames and objects take the memory of evicted ones, whichever thread receives them. Otherwise they cause page faults, and
/// the process needs a fifth more memory. Without background threads, that arena would return its memory to the system
/// immediately. `cache_oblivious` would add 4 KiB to every large frame. By default, a thread may trim its cache of small buffers
/// after each 64 KiB that it allocates. With large frames, it would then discard those that the next object needs.
#[cfg(feature = "jemalloc")]
#[expect(unsafe_code, reason = "the symbol has the type that jemalloc expects: a pointer to a C string")]
#[unsafe(export_name = "_rjem_malloc_conf")]
pub static JEMALLOC_OPTIONS: &[u8; 100] =
    b"background_thread:true,oversize_threshold:32768,cache_oblivious:false,tcache_gc_incr_bytes:16777216\0";

fn main() -> ExitCode {
    let runtime = tokio::runtime::Runtime::new().expect("the system has threads");
    let result = runtime.block_on(run(Cli::parse().command));
    // Does not wait for blocking tasks. Their results are no longer needed.
    runtime.shutdown_background();
    match result {
        Ok(()) => ExitCode::SUCCESS,
        Err(e) => {
            eprintln!("milepost: {}", with_causes(e.as_ref()));
            ExitCode::FAILURE
        }
    }
}

async fn run(command: CliCommand) -> anyhow::Result<()> {
    match command {
        CliCommand::Serve(args) => serve(Config::load(*args)?).await,
        CliCommand::Inspect(command) => milepost::cli::inspect::run(command).await,
        CliCommand::Cluster { cluster, json } => milepost::cli::cluster::cluster(cluster, json).await,
        CliCommand::Health(args) => milepost::cli::health::run(&args).await,
        CliCommand::Topic { name, cluster, json } => milepost::cli::topics::describe(&name, cluster, json).await,
        CliCommand::Topics(command) => milepost::cli::topics::run(command).await,
        CliCommand::Groups(command) => milepost::cli::groups::run(command).await,
        CliCommand::Brokers(BrokersCommand::List(args)) => milepost::cli::cluster::list_brokers(&args).await,
        CliCommand::Brokers(BrokersCommand::Drain { broker, cluster, cancel, json }) => {
            milepost::cli::drain::drain(broker, cluster, cancel, json).await
        }
        CliCommand::FinalizeUpgrade(args) => milepost::cli::finalize_upgrade::run(args).await,
        CliCommand::Cost(args) => milepost::cli::cost::run(*args).await,
        CliCommand::Audit { cluster, store, copies } => milepost::cli::audit::run(cluster, store, copies).await,
        CliCommand::Repair { topic, accept_loss, args } => milepost::cli::repair::run(topic, accept_loss, args).await,
        CliCommand::Certificate(command) => milepost::cli::certificate::run(command),
        CliCommand::Config(command) => milepost::cli::config::run(command).await,
        CliCommand::Completions { shell } => milepost::cli::config::completions(shell),
    }
}

async fn serve(config: Config) -> anyhow::Result<()> {
    // Other users can read no file of the broker, whoever creates it: the disk cache is written by a library.
    umask(Mode::S_IRWXG | Mode::S_IRWXO);
    start_logging(&config)?;
    for name in &config.ignored_environment {
        warn!(name, "unknown setting in environment variable");
    }
    info!(memory_bytes_max = config.memory_bytes_max, cache_bytes = config.cache_bytes, "starting");
    let mut terminate = signal(SignalKind::terminate())?;
    let mut interrupt = signal(SignalKind::interrupt())?;
    let readiness = Readiness::default();
    let systemd =
        std::env::var_os("NOTIFY_SOCKET").map(|socket| tokio::spawn(notify_systemd(socket, readiness.clone())));
    let exit_delay = config.exit_delay;
    let starting = BrokerServer::start_with_readiness(readiness, config);
    let broker = tokio::select! {
        started = starting => started?,
        _ = terminate.recv() => return Ok(()),
        _ = interrupt.recv() => return Ok(()),
    };
    let failed = tokio::select! {
        _ = terminate.recv() => None,
        _ = interrupt.recv() => None,
        reason = broker.failed() => Some(reason),
    };
    match &failed {
        Some(reason) => error!(reason, "broker failed, shutting down"),
        None => info!("stopping"),
    }
    broker.shut_down().await;
    if let Some(systemd) = systemd {
        systemd.await?;
    }
    info!("stopped");
    tokio::time::sleep(exit_delay).await;
    failed.map_or(Ok(()), |reason| Err(anyhow::anyhow!(reason)))
}

fn start_logging(config: &Config) -> anyhow::Result<()> {
    let filter = EnvFilter::try_new(&config.log_filter)?;
    let broker = config.broker_id;
    let has_colors = std::io::stderr().is_terminal();
    let stderr = fmt::layer::<Registry>().with_writer(std::io::stderr).with_ansi(has_colors);
    let format = config.log_format;
    let stderr = match format {
        LogFormat::Text => {
            stderr.event_format(WithBrokerId { broker, format, inner: fmt::format().with_ansi(has_colors) }).boxed()
        }
        LogFormat::Json => stderr.json().map_event_format(|inner| WithBrokerId { broker, format, inner }).boxed(),
    };
    let mut layers = vec![stderr.with_filter(filter).boxed()];
    if let Some(path) = &config.audit_log {
        let file = File::options().create(true).append(true).open(path);
        let file = file.with_context(|| format!("audit_log {}", path.display()))?;
        let audit_log = fmt::layer::<Registry>().json().flatten_event(true).with_writer(file);
        let audit_log = audit_log.map_event_format(|inner| WithBrokerId { broker, format: LogFormat::Json, inner });
        layers.push(audit_log.with_filter(Targets::new().with_target("milepost::audit", Level::INFO)).boxed());
    }
    tracing_subscriber::registry().with(layers).init();
    Ok(())
}
