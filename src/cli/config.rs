//! `milepost config` and `milepost completions`: check, show and document the settings, without starting a broker.

use std::io::{ErrorKind, Write};
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, ensure};
use clap::{CommandFactory, Subcommand};
use clap_complete::Shell;
use milepost_admin::reports::ReportRequest;
use milepost_admin::status::SettingsReport;
use milepost_base::config::{Config, ListenerConfig, ServeArgs, markdown_reference};
use milepost_base::tls::{CertificateExpiry, ListenerTls, internal_tls};
use milepost_cluster::archive::ArchiveKeys;
use milepost_cluster::metadata::{DirectoryIdentity, IdentityError, JoinError, read_initial_credentials};
use milepost_storage::{self as storage, ObjectStore, StorageError, marker};
use milepost_types::{BrokerId, with_causes};
use milepost_wire::server::Jwks;
use nix::unistd::{AccessFlags, access};
use serde::Serialize;
use tokio::time::Instant;
use tracing_subscriber::EnvFilter;

use crate::args::ClusterArgs;
use crate::broker_configs::DynamicConfigCommand;
use crate::man_page::man_page;
use crate::report_client::read_report;
use crate::table::{print_report, table};
use crate::{Cli, broker_configs, kafka_settings};

#[derive(Debug, Subcommand)]
pub enum ConfigCommand {
    /// Check flags, variables, the file and the certificates as `serve` does, without starting a broker
    Check {
        /// Also write and read a small object, to test the bucket and the credentials
        #[arg(long)]
        probe_store: bool,
        /// Print JSON
        #[arg(long)]
        json: bool,
        #[command(flatten, next_help_heading = "Settings")]
        args: Box<ServeArgs>,
    },
    /// Print the value and source of every setting; with --bootstrap, --command-config or --internal, compare the
    /// running brokers
    Show {
        /// Print JSON instead of a table
        #[arg(long)]
        json: bool,
        #[command(flatten)]
        cluster: Box<ClusterArgs>,
        #[command(flatten, next_help_heading = "Settings")]
        args: Box<ServeArgs>,
    },
    /// Print the reference of all settings
    Reference {
        /// The man page also describes all commands
        #[arg(long, default_value = "markdown")]
        format: ReferenceFormat,
    },
    #[command(flatten)]
    Dynamic(Box<DynamicConfigCommand>),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub enum ReferenceFormat {
    Markdown,
    Man,
}

const PROBE_TIMEOUT: Duration = Duration::from_secs(20);

/// # Errors
/// The configuration is invalid, or the cluster cannot be reached.
pub async fn run(command: ConfigCommand) -> anyhow::Result<()> {
    match command {
        ConfigCommand::Check { probe_store, json, args } => check(*args, probe_store, json).await,
        ConfigCommand::Show { json, cluster, args }
            if cluster.bootstrap.is_empty()
                && cluster.internal.is_empty()
                && !cluster.security.has_command_config_flag() =>
        {
            show_local(*args, json)
        }
        ConfigCommand::Show { json, cluster, args } => {
            ensure!(*args == ServeArgs::default(), "settings and --config cannot be combined with a cluster's address");
            show_cluster(&cluster, json).await
        }
        ConfigCommand::Reference { format: ReferenceFormat::Markdown } => print(markdown_reference()),
        ConfigCommand::Reference { format: ReferenceFormat::Man } => print(man_page()),
        ConfigCommand::Dynamic(command) => broker_configs::run(*command).await,
    }
}

/// # Errors
/// The output cannot be written.
pub fn completions(shell: Shell) -> anyhow::Result<()> {
    let mut script = Vec::new();
    clap_complete::generate(shell, &mut Cli::command(), "milepost", &mut script);
    print(script)
}

/// A reader that stops early, such as `head`, is no error.
fn print(text: impl AsRef<[u8]>) -> anyhow::Result<()> {
    match std::io::stdout().write_all(text.as_ref()) {
        Err(error) if error.kind() != ErrorKind::BrokenPipe => Err(error.into()),
        _ => Ok(()),
    }
}

#[derive(Serialize)]
struct CheckReport {
    valid: bool,
    /// Contains the setting and the reason.
    error: Option<String>,
    warnings: Vec<String>,
    /// All that the probe has found wrong.
    store_problems: Vec<String>,
}

async fn check(args: ServeArgs, probe_store: bool, json: bool) -> anyhow::Result<()> {
    let (mut warnings, mut store_problems) = (Vec::new(), Vec::new());
    let checking = async {
        let config = kafka_settings::load_config(args)?;
        warnings.extend(config.ignored_environment.iter().map(|name| {
            let hint = kafka_settings::hint(name).map(|hint| format!("; {hint}"));
            format!("{name}: there is no such setting{}", hint.unwrap_or_default())
        }));
        warnings.extend(config.warnings().into_iter().chain(kafka_settings::warnings()));
        check_files(&config, &mut warnings).await?;
        if probe_store {
            let store = storage::open_cluster_store(&config.store, config.zone.as_deref()).await.context("store")?;
            store_problems = storage::diagnose(&*store, Instant::now() + PROBE_TIMEOUT, &mut warnings).await;
            ensure!(store_problems.is_empty(), store_problems.join("\n"));
            storage::RangeSigner::probe(&store, &config).await.context("store")?;
            warnings.extend(config.store.all().find_map(|url| unchecked_expiration(url.scheme())));
            warnings.extend(
                other_cluster(&config, &*store).await.map(|error| format!("the broker will not start: {error}")),
            );
        }
        anyhow::Ok(())
    };
    let result = checking.await;
    if !json {
        warnings.iter().for_each(|warning| eprintln!("warning: {warning}"));
    }
    let error = result.as_ref().err().map(|error| with_causes(error.as_ref()));
    let text = |report: &CheckReport| if report.valid { "the configuration is valid\n" } else { "" }.to_owned();
    print_report(&CheckReport { valid: result.is_ok(), error, warnings, store_problems }, json, text)?;
    if result.is_ok() && !json {
        eprintln!(
            "the store {}",
            if probe_store { "has passed its test" } else { "was not tested: add --probe-store" }
        );
    }
    result
}

/// The probe finds expiration rules in the headers of responses. Reading the rules needs permissions that brokers lack.
fn unchecked_expiration(scheme: &str) -> Option<String> {
    let reason = match scheme {
        "az" => "were not checked, because Azure does not announce them",
        "gs" => {
            "were checked only in part: GCS announces a rule only if age is its only condition and soft delete is off"
        }
        _ => return None,
    };
    Some(format!("store: expiration rules {reason}. Make sure that no lifecycle rule deletes objects of the cluster"))
}

/// No error of the check, because operators also probe a new store with the file of a running broker.
async fn other_cluster(config: &Config, store: &dyn ObjectStore) -> Option<JoinError> {
    let found = DirectoryIdentity::load(&config.data_dir).ok()?.filter(|identity| identity.started)?.cluster_id;
    match marker::read(store, Instant::now() + PROBE_TIMEOUT).await {
        Ok(marker) if marker.cluster_id != found => {
            Some(JoinError::ClusterMismatch { found, expected: marker.cluster_id })
        }
        Err(StorageError::NotFound { .. }) => Some(JoinError::NoMarker { found }),
        _ => None,
    }
}

/// Checks the files that the settings name, with the functions that a broker uses.
async fn check_files(config: &Config, warnings: &mut Vec<String>) -> anyhow::Result<()> {
    EnvFilter::try_new(&config.log_filter).context("log_filter")?;
    for url in config.store.all() {
        storage::check_store_url(url).map_err(anyhow::Error::msg).context("store")?;
    }
    for listener in &config.client_listeners {
        check_listener(listener, warnings).await.with_context(|| format!("listener {}", listener.name))?;
    }
    milepost_admin::console::open_tls(config, &CertificateExpiry::default())?;
    config.check_internal_port()?;
    if let Some(files) = config.internal_tls.clone() {
        internal_tls(files, Some(config.broker_id)).context("internal_tls")?;
    }
    match &config.initial_credentials_file {
        // Only the broker that creates the cluster needs the file, so operators delete it afterwards.
        Some(file) if matches!(file.try_exists(), Ok(false)) => {
            let file = file.display();
            warnings.push(format!(
                "initial_credentials_file: {file} does not exist, so this broker cannot create a cluster"
            ));
        }
        Some(file) => {
            let users = read_initial_credentials(file)?.into_iter().map(|change| change.user);
            for user in users.filter(|user| user.trim() != user || user.contains(char::is_control)) {
                warnings.push(format!("initial_credentials_file: the name {user:?} is used literally"));
            }
        }
        None => {}
    }
    ArchiveKeys::read(config.archive_key_file.as_deref()).map_err(anyhow::Error::msg)?;
    check_directory(&config.data_dir).context("data_dir")?;
    match DirectoryIdentity::load(&config.data_dir) {
        Err(IdentityError::Io { cause, .. }) if cause.kind() == ErrorKind::Unsupported => {
            return Err(cause).context("data_dir");
        }
        // The user of this command may not be allowed to read the directory.
        Err(error @ IdentityError::Io { .. }) => warnings.push(format!("data_dir: was not checked: {error}")),
        other => _ = other.context("data_dir")?,
    }
    if let Err(error) = check_directory(&config.journal_dir) {
        warnings.push(format!("journal_dir: {error:#}, so journal topics would use the bucket"));
    }
    if let Some(disk) = &config.cache_disk {
        check_directory(&disk.dir).context("cache_disk_dir")?;
    }
    if let Some(file) = &config.audit_log {
        check_appendable(file).context("audit_log")?;
    }
    Ok(())
}

async fn check_listener(listener: &ListenerConfig, warnings: &mut Vec<String>) -> anyhow::Result<()> {
    if let Some(tls) = listener.tls.clone() {
        let tls = ListenerTls::open(tls, &listener.name, &CertificateExpiry::default())?;
        warnings.extend(tls.check_host(&listener.advertise.host));
    }
    // A broker also starts if a server with the keys does not respond.
    let tokens = listener.sasl.as_ref().and_then(|sasl| sasl.tokens.clone());
    if let Some(tokens) = tokens.filter(|tokens| tokens.jwks_url.scheme() == "file") {
        Jwks::open(tokens).await.context("sasl_oauthbearer_jwks_endpoint_url")?;
    }
    Ok(())
}

/// The broker creates missing directories, so the nearest one that exists must be writable.
fn check_directory(directory: &Path) -> anyhow::Result<()> {
    let directory = std::path::absolute(directory)?;
    let existing = directory.ancestors().find(|path| path.exists()).unwrap_or(&directory);
    ensure!(existing.is_dir(), "{} is not a directory", existing.display());
    check_writable(existing)
}

fn check_appendable(file: &Path) -> anyhow::Result<()> {
    let file = std::path::absolute(file)?;
    ensure!(!file.is_dir(), "{} is a directory", file.display());
    check_writable(file.parent().filter(|_| !file.exists()).unwrap_or(&file))
}

fn check_writable(path: &Path) -> anyhow::Result<()> {
    let result = access(path, AccessFlags::W_OK).map_err(std::io::Error::from);
    result.with_context(|| format!("cannot write to {}", path.display()))
}

fn show_local(args: ServeArgs, json: bool) -> anyhow::Result<()> {
    print_report(&kafka_settings::load_config(args)?.settings, json, |settings| {
        let rows =
            settings.iter().map(|own| vec![own.name.clone(), own.source.to_string(), value_text(own.value.as_deref())]);
        table(&["SETTING", "SOURCE", "VALUE"], &rows.collect::<Vec<_>>())
    })
}

async fn show_cluster(cluster: &ClusterArgs, json: bool) -> anyhow::Result<()> {
    let report: SettingsReport = read_report(cluster, ReportRequest::Settings).await?;
    ensure!(!report.brokers.is_empty(), "no broker returned its settings");
    print_report(&report, json, comparison)
}

/// One row for each value and source of a setting, then the names of those that differ.
fn comparison(report: &SettingsReport) -> String {
    let ids = |brokers: &[BrokerId]| brokers.iter().map(ToString::to_string).collect::<Vec<_>>().join(",");
    let rows = report.settings.iter().flat_map(|setting| {
        setting.values.iter().map(move |own| {
            let mark = if setting.differs { "!" } else { "" };
            let brokers = if own.brokers == report.brokers { "all".to_owned() } else { ids(&own.brokers) };
            vec![
                mark.to_owned(),
                setting.name.clone(),
                brokers,
                own.source.to_string(),
                value_text(own.value.as_deref()),
            ]
        })
    });
    let mut text = table(&["", "SETTING", "BROKERS", "SOURCE", "VALUE"], &rows.collect::<Vec<_>>());
    let different: Vec<&str> = report.settings.iter().filter(|own| own.differs).map(|own| own.name.as_str()).collect();
    let brokers = ids(&report.brokers);
    text += &match different[..] {
        [] => format!("\nbrokers {brokers} have the same settings, except ids, addresses and paths\n"),
        _ => format!("\nbrokers {brokers} differ in: {}\n", different.join(", ")),
    };
    if !report.missing_brokers.is_empty() {
        text += &format!("no response from brokers: {}\n", ids(&report.missing_brokers));
    }
    text
}

fn value_text(value: Option<&str>) -> String {
    match value {
        None => "-".to_owned(),
        Some("") => "\"\"".to_owned(),
        Some(value) => value.replace(char::is_control, "?"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_probe_names_the_stores_whose_expiration_rules_it_cannot_see() {
        assert!(unchecked_expiration("az").unwrap().contains("were not checked"));
        assert!(unchecked_expiration("gs").unwrap().contains("only in part"));
        assert_eq!(["s3", "file", "memory"].map(unchecked_expiration), [None, None, None]);
    }
}
