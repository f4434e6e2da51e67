//! The configuration of a broker, read from flags, environment and a file.
//!
//! - **In**: [`ServeArgs`] (flags), `MILEPOST_*` environment variables, and the TOML file named by `config`. A setting
//!   has the same name in all three: `--data-dir`, `MILEPOST_DATA_DIR`, `data_dir`. Flags override the environment, the
//!   environment overrides the file, the file overrides the defaults.
//! - **Out**: a [`Config`], with the value and source of each setting; the reference of all settings.
//! - **Promises**: a `Config` is validated as a whole. An error names the setting and the reason. Unknown keys in the
//!   file are errors. Unknown variables are only reported, and those that Kubernetes sets for Services
//!   (`MILEPOST_SERVICE_HOST`) are ignored.
//! - **Never**: starts components, listens on sockets, or derives defaults from other brokers.

mod check;
pub mod command_values;
mod console;
mod effective;
mod internal_tls;
mod listener_values;
mod listeners;
mod log_filter;
mod machine;
mod memory;
pub mod mistakes;
mod parse;
mod prices;
pub mod reference;
mod settings;
mod sources;
mod store_scope;
mod text;
mod tokens;
mod values;
mod version;
mod warnings;
mod without_effect;

#[cfg(test)]
mod access_test;
#[cfg(test)]
mod config_test;
#[cfg(test)]
mod input_test;

use std::path::PathBuf;
use std::time::Duration;

pub use command_values::PointInTime;
pub use effective::{EffectiveSetting, SettingSource, is_per_broker};
pub use internal_tls::{InternalTls, InternalTlsMode};
pub use listener_values::{ListenerAddress, ListenerValue, SecurityProtocol, SslClientAuth, TlsVersion};
pub use listeners::{
    ClientCertificates, ListenerConfig, ListenerSaslConfig, ListenerSettings, ListenerTlsConfig, PasswordFiles,
};
pub use milepost_connection::{ClientSecurityArgs, HostPort, broker_address, path, sasl_mechanism};
pub use prices::{Cloud, Prices, StorePrices};
pub use reference::markdown_reference;
pub use settings::{PartialConfig, ServeArgs};
pub use sources::{is_service_link, similar_setting};
pub use store_scope::StoreScope;
pub use tokens::TokenConfig;
pub use values::{
    ByteSize, DirectReadMode, GroupAssignor, GroupMigrationPolicy, HumanDuration, LogFormat, StoreUrl, StoreUrls,
    ZoneAlias, ZoneCidr, ZoneListener, is_unprotected,
};
pub use version::{COMMIT, VERSION, version_and_commit};

use milepost_security::Authorizer;
use milepost_types::{BrokerId, NodeId};

use crate::config::effective::SettingSources;
use crate::config::machine::MachineLimits;
use crate::config::parse::Setting;

/// Prefix of all environment variables with settings.
pub const ENVIRONMENT_PREFIX: &str = "MILEPOST_";

/// The validated configuration of `milepost serve`. The settings are documented in [`PartialConfig`].
#[derive(Debug, Clone, PartialEq)]
pub struct Config {
    pub broker_id: BrokerId,
    /// `None` if the broker has no zone.
    pub zone: Option<String>,
    /// The listeners for clients, the main one first.
    pub client_listeners: Vec<ListenerConfig>,
    pub internal_listen: HostPort,
    pub internal_advertise: HostPort,
    /// `None` for connections between brokers without TLS.
    pub internal_tls: Option<InternalTls>,
    /// Internal addresses of brokers to join. Empty for the first broker of a cluster.
    pub seeds: Vec<HostPort>,
    pub data_dir: PathBuf,
    /// Node id of a lost data directory. The empty directory may replace it even if shards lose their majority.
    pub lost_node: Option<NodeId>,
    pub store: StoreUrls,
    pub store_compare_every: Duration,
    /// `None` for no limit.
    pub puts_per_second: Option<f64>,
    pub puts_burst: u32,
    pub hedge_percent: f64,
    pub prices: Prices,
    pub cost_plan_dollars_per_month: Option<f64>,
    pub object_bytes: usize,
    pub memory_bytes_max: usize,
    pub cache_bytes: usize,
    pub state_bytes: usize,
    /// 0 if the kernel chooses the size.
    pub socket_buffer_bytes: usize,
    pub cache_disk: Option<CacheDiskConfig>,
    pub cluster_id: Option<String>,
    pub num_partitions: i32,
    /// -1 for three, or the number of brokers if there are fewer.
    pub default_replication_factor: i16,
    pub auto_create_topics: bool,
    pub message_max_bytes: usize,
    pub group_initial_rebalance_delay: Duration,
    pub group_min_session_timeout: Duration,
    pub group_max_session_timeout: Duration,
    pub group_max_size: usize,
    pub group_consumer_session_timeout: Duration,
    pub group_consumer_heartbeat_interval: Duration,
    pub group_consumer_max_size: usize,
    pub group_consumer_assignors: Vec<GroupAssignor>,
    pub group_consumer_migration_policy: GroupMigrationPolicy,
    pub group_share_session_timeout: Duration,
    pub group_share_heartbeat_interval: Duration,
    pub group_share_max_size: usize,
    pub group_share_record_lock_duration: Duration,
    pub group_share_delivery_count_limit: u16,
    pub group_share_partition_max_record_locks: usize,
    pub gc_interval: Duration,
    pub compacted_object_bytes: usize,
    pub compaction_delay_max: Duration,
    pub lifecycle_cost_percent: f64,
    pub cleaner_map_bytes: usize,
    pub erase_interval: Duration,
    pub archive_interval: Duration,
    pub restore_window: Duration,
    pub archive_key_file: Option<PathBuf>,
    pub auto_restore: bool,
    pub mirror_sources_dir: Option<PathBuf>,
    pub deleted_topic_retention: Duration,
    pub direct_reads: DirectReadMode,
    pub journal_dir: PathBuf,
    pub journal_bytes: usize,
    pub offsets_retention: Duration,
    pub offsets_topic_partitions: i32,
    pub transaction_max_timeout: Duration,
    pub transactional_id_expiration: Duration,
    pub transaction_topic_partitions: i32,
    pub request_bytes_max: usize,
    pub connections_max: usize,
    pub connections_max_idle: Duration,
    pub exit_delay: Duration,
    pub metrics_listen: Option<HostPort>,
    pub metrics_login: bool,
    pub console: bool,
    /// `None` without `console_keystore`.
    pub console_tls: Option<ListenerTlsConfig>,
    pub console_login: bool,
    pub console_login_lifetime: Duration,
    pub console_token_listener: Option<String>,
    pub console_trusted_proxies: Vec<ipnet::IpNet>,
    pub allow_remote_records_without_login: bool,
    pub allow_records_without_client_certificate: bool,
    pub zone_cidrs: Vec<ZoneCidr>,
    pub zone_aliases: Vec<ZoneAlias>,
    pub authorizer: Authorizer,
    pub initial_credentials_file: Option<PathBuf>,
    pub log_filter: String,
    pub log_format: LogFormat,
    pub audit_log: Option<PathBuf>,
    /// Number of batch pointers in a shard from which on producers are throttled. Not configurable by flags: only tests
    /// change it.
    pub throttle_pointers_min: usize,
    /// `None` for the defaults of milepost-raft.
    pub raft_log: Option<RaftLogConfig>,
    /// Environment variables with our prefix that are not settings.
    pub ignored_environment: Vec<String>,
    /// The value and source of every setting, without secrets.
    pub settings: Vec<EffectiveSetting>,
}

/// Snapshot and log retention of Raft groups, in log entries. Not configurable by flags: only tests change them.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RaftLogConfig {
    pub snapshot_entries: u64,
    pub kept_entries: u64,
    pub caught_up_entries: u64,
}

/// The disk tier of the read cache.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CacheDiskConfig {
    pub dir: PathBuf,
    pub bytes: usize,
}

impl CacheDiskConfig {
    /// The disk tier evicts whole blocks, and keeps a file open for each. So a larger tier has larger blocks: there are at most
    /// 256 up to 1 TiB, where they reach the largest size that foyer can address. A part of an object must fit into one.
    pub fn block_bytes(capacity_bytes: usize) -> usize {
        capacity_bytes.div_ceil(256).next_power_of_two().clamp(16 << 20, 4 << 30)
    }
}

impl Config {
    /// Loads the configuration of this process.
    ///
    /// # Errors
    /// See [`ConfigError`]. The message names the setting to change.
    pub fn load(args: ServeArgs) -> Result<Config, ConfigError> {
        Config::load_with(args, environment(), MachineLimits::of_process())
    }

    /// Like [`Config::load`], with the given environment, and without the limits of the machine.
    ///
    /// # Errors
    /// See [`ConfigError`].
    pub fn load_from(
        args: ServeArgs,
        environment: impl IntoIterator<Item = (String, String)>,
    ) -> Result<Config, ConfigError> {
        Config::load_with(args, environment, MachineLimits::default())
    }

    /// Values that are probably mistakes, for a configuration from [`Config::load`].
    pub fn warnings(&self) -> Vec<String> {
        [
            warnings::find(self, &environment()),
            warnings::of_files(self),
            without_effect::warnings(self),
            store_scope::warnings(self),
        ]
        .concat()
    }

    fn load_with(
        args: ServeArgs,
        environment: impl IntoIterator<Item = (String, String)>,
        machine: MachineLimits,
    ) -> Result<Config, ConfigError> {
        let (from_environment, ignored_environment) = sources::from_environment(environment)?;
        let path = args.config.or(from_environment.config).map(Setting::trimmed);
        let from_file = path.as_deref().map(sources::from_file).transpose()?.unwrap_or_default();
        let [flags, variables, file] =
            [args.settings, from_environment.settings, from_file].map(PartialConfig::trimmed);
        let sources = SettingSources::new(flags, variables, file);
        let mut config = check::resolve(sources.merged(), machine)?;
        config.settings = sources.effective(&config, machine);
        config.ignored_environment = ignored_environment;
        Ok(config)
    }
}

/// The configuration cannot be read or is invalid.
#[derive(Debug, thiserror::Error)]
pub enum ConfigError {
    #[error("cannot read {path}: {cause}")]
    Unreadable { path: PathBuf, cause: std::io::Error },
    /// The reason contains the line and the key.
    #[error("{path}: {reason}")]
    File { path: PathBuf, reason: String },
    #[error("{variable}: {reason}")]
    Environment { variable: String, reason: String },
    #[error("{key}: {reason}")]
    Invalid { key: &'static str, reason: String },
}

/// The environment variables with our prefix. No setting has a name or value that is not Unicode.
fn environment() -> Vec<(String, String)> {
    std::env::vars_os()
        .filter_map(|(name, value)| Some((name.into_string().ok()?, value.into_string().ok()?)))
        .filter(|(name, _)| name.starts_with(ENVIRONMENT_PREFIX))
        .collect()
}
