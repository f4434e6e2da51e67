//! The program `milepost`: runs a command, or a broker with its logs and signals.

use std::io::IsTerminal;
use std::process::ExitCode;

use clap::{CommandFactory, FromArgMatches};
use milepost_admin::console::{Readiness, ReadinessState};
use milepost_base::config::{Config, LogFormat};
use milepost_cli::{self as cli, Cli, CliCommand, check_arguments};
use milepost_cluster::dynamic_config::loggers;
use milepost_cluster::journal::Segments;
use milepost_types::with_causes;
use nix::sys::stat::{Mode, umask};
use tokio::signal::unix::{SignalKind, signal};
use tracing::{Level, error, info, warn};
use tracing_subscriber::filter::{self, filter_fn};
use tracing_subscriber::prelude::*;
use tracing_subscriber::{EnvFilter, Registry, fmt, reload};

use crate::broker::{BrokerServer, WithBrokerId, may_have_credentials, notify_systemd};

/// Log filters of operators name this target, not the module.
const TARGET: &str = "milepost";

/// Runs the command line of this process.
///
/// This is not async and not in `main.rs`: an optimized build compiles a future in the crate that awaits it, so the binary
/// would compile much of the broker a second time.
pub fn run_program() -> ExitCode {
    let runtime = tokio::runtime::Runtime::new().expect("the system has threads");
    let matches = Cli::command().get_matches();
    check_arguments(&matches);
    let result = runtime.block_on(run(Cli::from_arg_matches(&matches).unwrap_or_else(|e| e.exit()).command));
    // A shutdown would wait for blocking tasks, or cancel tasks while others wait for them, which then panic.
    std::mem::forget(runtime);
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
        CliCommand::Serve(args) => {
            if cli::config_wait::wait_for_file(&args).await?.is_break() {
                return Ok(());
            }
            serve(cli::kafka_settings::load_config(*args)?).await
        }
        CliCommand::Inspect(command) => cli::inspect::run(command).await,
        CliCommand::Cluster { cluster, json } => cli::cluster::cluster(cluster, json).await,
        CliCommand::Health(args) => cli::health::run(&args).await,
        CliCommand::Topics(command) => cli::topics::run(command).await,
        CliCommand::Groups(command) => cli::groups::run(command).await,
        CliCommand::Brokers(command) => cli::brokers::run(command).await,
        CliCommand::FinalizeUpgrade(args) => cli::finalize_upgrade::run(args).await,
        CliCommand::Cost(args) => cli::cost::run(*args).await,
        CliCommand::Audit { cluster, store, copies } => cli::audit::run(cluster, store, copies).await,
        CliCommand::Repair { topic, accept_loss, args } => cli::repair::run(topic, accept_loss, args).await,
        CliCommand::Restore(args) => cli::restore::run(*args).await,
        CliCommand::Certificate(command) => cli::certificate::run(command),
        CliCommand::Config(command) => cli::config::run(command).await,
        CliCommand::Completions { shell } => cli::config::completions(shell),
        CliCommand::Read(command) => cli::read::run(command).await,
        CliCommand::Write(command) => cli::write::run(command).await,
        CliCommand::Users(command) => cli::users::run(command).await,
        CliCommand::Acls(command) => cli::acls::run(command).await,
        CliCommand::Quotas(command) => cli::quotas::run(command).await,
        CliCommand::Transactions(command) => cli::transactions::run(command).await,
        CliCommand::Mirror(command) => cli::mirror::run(command).await,
        CliCommand::Diagnosis(command) => cli::diagnosis::run(command).await,
    }
}

async fn serve(config: Config) -> anyhow::Result<()> {
    // Makes all files private, including those of the disk cache, which a library creates.
    umask(Mode::S_IRWXG | Mode::S_IRWXO);
    start_logging(&config)?;
    // The handler stays installed, so SIGHUP does not end a broker without a file for the audit log either.
    drop(signal(SignalKind::hangup())?);
    for name in &config.ignored_environment {
        warn!(target: TARGET, name, hint = cli::kafka_settings::hint(name), "unknown setting in environment variable");
    }
    for warning in cli::kafka_settings::warnings() {
        warn!(target: TARGET, "{warning}");
    }
    info!(target: TARGET, memory_bytes_max = config.memory_bytes_max, cache_bytes = config.cache_bytes, "starting");
    if cfg!(debug_assertions) {
        info!(target: TARGET, "this is a debug build: for measurements and production, build with --release");
    }
    milepost_storage::start_store_threads()?;
    let mut terminate = signal(SignalKind::terminate())?;
    let mut interrupt = signal(SignalKind::interrupt())?;
    let readiness = Readiness::default();
    let systemd =
        std::env::var_os("NOTIFY_SOCKET").map(|socket| tokio::spawn(notify_systemd(socket, readiness.clone())));
    let (exit_delay, journal_dir) = (config.exit_delay, config.journal_dir.clone());
    let started = tokio::select! {
        started = BrokerServer::start_with_readiness(readiness.clone(), config) => Some(started?),
        _ = terminate.recv() => None,
        _ = interrupt.recv() => None,
    };
    let Some(broker) = started else {
        info!(target: TARGET, "stopping before the start has ended");
        readiness.set(ReadinessState::Stopping);
        if let Some(systemd) = systemd {
            systemd.await?;
        }
        return Segments::check_stored(journal_dir).await.map_err(anyhow::Error::msg);
    };
    let failed = tokio::select! {
        _ = terminate.recv() => None,
        _ = interrupt.recv() => None,
        reason = broker.failed() => Some(reason),
    };
    match &failed {
        Some(reason) => error!(target: TARGET, reason, "broker failed, shutting down"),
        None => info!(target: TARGET, "stopping"),
    }
    let unstored = broker.stop().await.err();
    let failed = failed.into_iter().chain(unstored).reduce(|first, second| format!("{first}; {second}"));
    if let Some(systemd) = systemd {
        systemd.await?;
    }
    info!(target: TARGET, "stopped");
    tokio::time::sleep(exit_delay).await;
    failed.map_or(Ok(()), |reason| Err(anyhow::anyhow!(reason)))
}

fn start_logging(config: &Config) -> anyhow::Result<()> {
    let filter = EnvFilter::try_new(&config.log_filter)?;
    let (filter, handle) = reload::Layer::new(filter);
    loggers::enable(config.log_filter.clone(), move |filter| drop(handle.reload(EnvFilter::new(filter))));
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
    // Without the hint, the other filter could not turn a level off globally.
    let without_credentials = filter_fn(|metadata| !may_have_credentials(metadata)).with_max_level_hint(Level::TRACE);
    tracing_subscriber::registry().with(stderr.with_filter(filter::FilterExt::and(filter, without_credentials))).init();
    Ok(())
}
