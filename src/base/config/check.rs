use std::path::{Path, PathBuf};
use std::time::Duration;

use milepost_security::Authorizer;
use milepost_types::{BrokerId, NodeId};
use url::Url;

use super::listeners::client_listeners;
use super::machine::MachineLimits;
use super::{
    ByteSize, CacheDiskConfig, Cloud, Config, ConfigError, DirectReadMode, GroupAssignor, GroupMigrationPolicy,
    HostPort, HumanDuration, InternalTls, LogFormat, PartialConfig, StoreUrl, StoreUrls, ZoneCidr, console, log_filter,
    memory,
};

const MIB: usize = 1024 * 1024;

/// Size of a Produce request without its records: headers and topic name.
const REQUEST_OVERHEAD_BYTES: usize = 1024;

/// With the request that fills it, an object still fits into one part of the cache (8 MiB), so it is not copied there.
const OBJECT_BYTES_DEFAULT: usize = 7 * MIB;

/// Four blocks of the disk tier.
const CACHE_DISK_BYTES_MIN: usize = 64 * MIB;

/// Costs about $131 per month at full use (S3 Standard).
const PUTS_PER_SECOND: f64 = 10.0;
/// One request per second for a month (730 hours) and the 25 hours that may be left from the month before. So no month
/// exceeds its budget.
const THOUSAND_PUTS_PER_MONTH: f64 = (730.0 + 25.0) * 3600.0 / 1000.0;

/// An idle connection takes 5.5 KB.
const CONNECTIONS_MAX: usize = 100_000;

/// About 80 MB in the memory of each replica.
const THROTTLE_POINTERS_MIN: usize = 5_000_000;

const ASSIGNORS: [GroupAssignor; 2] = [GroupAssignor::Uniform, GroupAssignor::Range];
const MIGRATION_POLICY: GroupMigrationPolicy = GroupMigrationPolicy::Bidirectional;

/// Hides the verbose logs of libraries.
const LOG_FILTER: &str = "warn,milepost=info,openraft=error";

/// Adds defaults, some of which depend on the machine, and validates the result.
#[expect(clippy::too_many_lines, reason = "a table with one line for each setting")]
pub(super) fn resolve(settings: PartialConfig, machine: MachineLimits) -> Result<Config, ConfigError> {
    let buffers = buffer_sizes(&settings, machine.memory);
    let internal_tls = InternalTls::from_settings(&settings)?;
    let duration = |setting: Option<HumanDuration>, default: Duration| setting.map_or(default, |duration| duration.0);
    let client_listeners = client_listeners(&settings)?;
    let authorizer = authorizer(&settings);
    let (console_tls, console_login_lifetime) = (console::tls(&settings)?, console::login_lifetime(&settings)?);
    let internal_listen = settings.internal_listen.unwrap_or_else(|| loopback(9192));
    let internal_advertise =
        advertised_address("internal_advertise", settings.internal_advertise, "internal_listen", &internal_listen)?;
    let data_dir = settings.data_dir.unwrap_or_else(|| PathBuf::from("milepost-data"));
    let seeds = settings.seeds.unwrap_or_default();
    let store = store_urls(settings.store, &data_dir, &seeds)?;
    check_store_tls(&store, settings.allow_store_without_tls.unwrap_or(false))?;
    let puts_per_second = puts_per_second(settings.puts_per_second, settings.put_dollars_per_month, &store)?;
    let list_prices = Cloud::of(&store).list_prices();
    let config = Config {
        broker_id: BrokerId(settings.broker_id.unwrap_or(0)),
        zone: Some(settings.zone.unwrap_or_else(|| "local".to_owned())).filter(|zone| !zone.is_empty()),
        client_listeners,
        internal_listen,
        internal_advertise,
        internal_tls,
        store,
        store_compare_every: duration(settings.store_compare_every, Duration::from_secs(3600)),
        seeds,
        journal_dir: settings.journal_dir.unwrap_or_else(|| data_dir.join("journal")),
        journal_bytes: settings.journal_bytes.map_or(buffers.memory_bytes_max / 4, |size| size.0),
        data_dir,
        lost_node: settings.lost_node.map(NodeId),
        puts_per_second,
        puts_burst: settings.puts_burst.unwrap_or_else(|| saved_puts(puts_per_second, settings.put_dollars_per_month)),
        hedge_percent: settings.hedge_percent.unwrap_or(5.0),
        prices: list_prices.with_file(settings.prices_file.as_deref())?,
        cost_plan_dollars_per_month: settings.cost_plan_dollars_per_month,
        object_bytes: buffers.object_bytes,
        memory_bytes_max: buffers.memory_bytes_max,
        socket_buffer_bytes: buffers.socket_buffer_bytes,
        cache_bytes: buffers.cache_bytes,
        state_bytes: buffers.state_bytes,
        cache_disk: cache_disk(settings.cache_disk_dir, settings.cache_disk_bytes)?,
        cluster_id: settings.cluster_id,
        num_partitions: settings.num_partitions.unwrap_or(1),
        default_replication_factor: settings.default_replication_factor.unwrap_or(-1),
        auto_create_topics: settings.auto_create_topics.unwrap_or(true),
        group_initial_rebalance_delay: duration(settings.group_initial_rebalance_delay, Duration::from_secs(3)),
        group_min_session_timeout: duration(settings.group_min_session_timeout, Duration::from_secs(6)),
        group_max_session_timeout: duration(settings.group_max_session_timeout, Duration::from_secs(1800)),
        group_max_size: settings.group_max_size.unwrap_or(10_000),
        group_consumer_session_timeout: duration(settings.group_consumer_session_timeout, Duration::from_secs(45)),
        group_consumer_heartbeat_interval: duration(settings.group_consumer_heartbeat_interval, Duration::from_secs(5)),
        group_consumer_max_size: settings.group_consumer_max_size.unwrap_or(10_000),
        group_consumer_assignors: settings.group_consumer_assignors.unwrap_or_else(|| ASSIGNORS.to_vec()),
        group_consumer_migration_policy: settings.group_consumer_migration_policy.unwrap_or(MIGRATION_POLICY),
        group_share_session_timeout: duration(settings.group_share_session_timeout, Duration::from_secs(45)),
        group_share_heartbeat_interval: duration(settings.group_share_heartbeat_interval, Duration::from_secs(5)),
        group_share_max_size: settings.group_share_max_size.unwrap_or(200),
        group_share_record_lock_duration: duration(settings.group_share_record_lock_duration, Duration::from_secs(30)),
        group_share_delivery_count_limit: settings.group_share_delivery_count_limit.unwrap_or(5),
        group_share_partition_max_record_locks: settings.group_share_partition_max_record_locks.unwrap_or(2000),
        compacted_object_bytes: settings.compacted_object_bytes.map_or(32 * MIB, |size| size.0),
        compaction_delay_max: duration(settings.compaction_delay_max, Duration::from_secs(600)),
        cleaner_map_bytes: settings
            .cleaner_map_bytes
            .map_or((buffers.memory_bytes_max / 4).clamp(MIB, 16_384 * MIB), |size| size.0),
        lifecycle_cost_percent: settings.lifecycle_cost_percent.unwrap_or(100.0),
        gc_interval: duration(settings.gc_interval, Duration::from_secs(3600)),
        erase_interval: duration(settings.erase_interval, Duration::from_secs(7 * 24 * 3600)),
        archive_interval: duration(settings.archive_interval, Duration::from_secs(1)),
        restore_window: duration(settings.restore_window.or(settings.gc_interval), Duration::from_secs(3600)),
        archive_key_file: settings.archive_key_file,
        direct_reads: settings.direct_reads.unwrap_or(DirectReadMode::Off),
        mirror_sources_dir: settings.mirror_sources_dir,
        auto_restore: settings.auto_restore.unwrap_or(false),
        deleted_topic_retention: duration(settings.deleted_topic_retention, Duration::from_secs(24 * 3600)),
        offsets_retention: duration(settings.offsets_retention, Duration::from_secs(7 * 24 * 3600)),
        offsets_topic_partitions: settings.offsets_topic_partitions.unwrap_or(50),
        transaction_max_timeout: duration(settings.transaction_max_timeout, Duration::from_secs(900)),
        transactional_id_expiration: duration(settings.transactional_id_expiration, Duration::from_secs(7 * 24 * 3600)),
        transaction_topic_partitions: settings.transaction_topic_partitions.unwrap_or(50),
        message_max_bytes: buffers.message_max_bytes,
        request_bytes_max: buffers.request_bytes_max,
        connections_max: settings
            .connections_max
            .unwrap_or_else(|| connections_max(machine, settings.cache_disk_bytes)),
        connections_max_idle: duration(settings.connections_max_idle, Duration::from_secs(600)),
        exit_delay: duration(settings.exit_delay, Duration::ZERO),
        metrics_listen: settings.metrics_listen,
        metrics_login: settings.metrics_login.unwrap_or(false),
        console: settings.console.unwrap_or(true),
        console_tls,
        console_login: settings.console_login.unwrap_or(false),
        console_login_lifetime,
        console_token_listener: settings.console_token_listener.clone(),
        console_trusted_proxies: settings.console_trusted_proxies.clone().unwrap_or_default(),
        allow_remote_records_without_login: settings.allow_remote_records_without_login.unwrap_or(false),
        allow_records_without_client_certificate: settings.allow_records_without_client_certificate.unwrap_or(false),
        zone_cidrs: settings.zone_cidrs.unwrap_or_default(),
        zone_aliases: settings.zone_aliases.unwrap_or_default(),
        authorizer,
        initial_credentials_file: settings.initial_credentials_file,
        log_filter: log_filter::normalize(settings.log_filter.as_deref().unwrap_or(LOG_FILTER)),
        log_format: settings.log_format.unwrap_or(LogFormat::Text),
        audit_log: settings.audit_log,
        throttle_pointers_min: THROTTLE_POINTERS_MIN,
        raft_log: None,
        ignored_environment: Vec::new(),
        settings: Vec::new(),
    };
    validate(&config).map(|()| config)
}

fn authorizer(settings: &PartialConfig) -> Authorizer {
    Authorizer {
        mode: settings.authorizer.unwrap_or_default(),
        super_users: settings.super_users.iter().flatten().cloned().collect(),
        allow_everyone_if_no_acl_found: settings.allow_everyone_if_no_acl_found.unwrap_or(false),
    }
}

/// Leaves the files of the disk tier, and a thousand or half of the others for the Raft log, other brokers and the object store.
fn connections_max(machine: MachineLimits, cache_disk_bytes: Option<ByteSize>) -> usize {
    let cache_files = cache_disk_bytes.map_or(0, |ByteSize(bytes)| bytes / CacheDiskConfig::block_bytes(bytes));
    let files = machine.open_files.map(|files| files.saturating_sub(cache_files));
    files.map_or(CONNECTIONS_MAX, |files| files.saturating_sub(1000).max(files / 2).clamp(1, CONNECTIONS_MAX))
}

struct BufferSizes {
    object_bytes: usize,
    message_max_bytes: usize,
    request_bytes_max: usize,
    memory_bytes_max: usize,
    cache_bytes: usize,
    state_bytes: usize,
    socket_buffer_bytes: usize,
}

/// Divides the memory, so that it suffices for the sizes that are set.
fn buffer_sizes(settings: &PartialConfig, memory_limit: Option<usize>) -> BufferSizes {
    let size = |setting: Option<ByteSize>, default: usize| setting.map_or(default, |size| size.0);
    let object_bytes = size(settings.object_bytes, OBJECT_BYTES_DEFAULT);
    let message_max_bytes = size(settings.message_max_bytes, MIB + 12);
    let memory = settings.memory.map(|memory| memory.0).or(memory_limit);
    let shares =
        memory::divide(memory, settings.cache_bytes.map(|cache| cache.0), settings.state_bytes.map(|state| state.0));
    let largest_request = size(settings.request_bytes_max, message_max_bytes.saturating_add(REQUEST_OVERHEAD_BYTES));
    let memory_bytes_max =
        size(settings.memory_bytes_max, shares.memory_bytes_max.max(largest_request.saturating_mul(2)));
    BufferSizes {
        object_bytes,
        message_max_bytes,
        request_bytes_max: size(settings.request_bytes_max, (memory_bytes_max / 2).min(100 * MIB)),
        memory_bytes_max,
        cache_bytes: size(settings.cache_bytes, shares.cache_bytes.max(object_bytes)),
        state_bytes: shares.state_bytes,
        socket_buffer_bytes: size(settings.socket_buffer_bytes, memory::socket_buffer_bytes(memory)),
    }
}

fn validate(config: &Config) -> Result<(), ConfigError> {
    check_numbers(config)?;
    check_groups(config)?;
    check_share_groups(config)?;
    check_transactions(config)?;
    check_sizes(config)?;
    check_addresses(config)?;
    check_zones(config)
}

pub(super) fn loopback(port: u16) -> HostPort {
    HostPort { host: "127.0.0.1".to_owned(), port }
}

pub(super) fn invalid<T>(key: &'static str, reason: impl Into<String>) -> Result<T, ConfigError> {
    Err(ConfigError::Invalid { key, reason: reason.into() })
}

pub(super) fn require(condition: bool, key: &'static str, reason: &str) -> Result<(), ConfigError> {
    if condition { Ok(()) } else { invalid(key, reason) }
}

fn check_store_tls(store: &StoreUrls, allow_without_tls: bool) -> Result<(), ConfigError> {
    require(
        allow_without_tls || !store.endpoints().any(|endpoint| super::is_unprotected(&endpoint)),
        "store",
        "an endpoint on another machine must be an https:// URL, unless allow_store_without_tls is true",
    )
}

/// Returns the advertised address, or the listen address if it is not set.
pub(super) fn advertised_address(
    key: &'static str,
    advertised: Option<HostPort>,
    listen_key: &str,
    listen: &HostPort,
) -> Result<HostPort, ConfigError> {
    match advertised {
        Some(address) if address.is_wildcard() => {
            invalid(key, format!("{address} is a wildcard address: nothing can connect to it"))
        }
        Some(address) => Ok(address),
        None if listen.is_wildcard() => {
            invalid(key, format!("must be set, since {listen_key} is the wildcard address {listen}"))
        }
        None => Ok(listen.clone()),
    }
}

fn cache_disk(dir: Option<PathBuf>, bytes: Option<ByteSize>) -> Result<Option<CacheDiskConfig>, ConfigError> {
    match (dir, bytes) {
        (Some(dir), Some(ByteSize(bytes))) => {
            require(bytes >= CACHE_DISK_BYTES_MIN, "cache_disk_bytes", "must be at least 64MiB")?;
            Ok(Some(CacheDiskConfig { dir, bytes }))
        }
        (None, None) => Ok(None),
        (Some(_), None) => invalid("cache_disk_bytes", "must be set if cache_disk_dir is set"),
        (None, Some(_)) => invalid("cache_disk_dir", "must be set if cache_disk_bytes is set"),
    }
}

fn store_urls(urls: Option<Vec<StoreUrl>>, data_dir: &Path, seeds: &[HostPort]) -> Result<StoreUrls, ConfigError> {
    let Some(urls) = urls else {
        require(
            seeds.is_empty(),
            "store",
            "must be set if there are seeds: the default is a directory that only this broker uses",
        )?;
        let directory = std::path::absolute(data_dir.join("objects")).ok();
        return match directory.and_then(|directory| Url::from_directory_path(directory).ok()) {
            Some(url) => Ok(StoreUrls { regional: Some(url), ..StoreUrls::default() }),
            None => invalid("data_dir", format!("{} is not a usable path", data_dir.display())),
        };
    };
    for StoreUrl { url, .. } in &urls {
        match url.scheme() {
            "s3" | "gs" | "az" | "file" => {}
            "memory" if seeds.is_empty() => {}
            "memory" => return invalid("store", "several brokers cannot share memory://"),
            other => return invalid("store", format!("'{other}' is not one of s3, gs, az, file, memory")),
        }
    }
    StoreUrls::new(urls).or_else(|reason| invalid("store", reason))
}

/// The default limit applies to stores that charge for requests. A configured limit applies to every store.
fn puts_per_second(limit: Option<f64>, dollars: Option<f64>, store: &StoreUrls) -> Result<Option<f64>, ConfigError> {
    let charges = store.all().any(|url| matches!(url.scheme(), "s3" | "gs" | "az"));
    let put_thousand = Cloud::of(store).list_prices().regional.put_thousand;
    match (limit, dollars) {
        (Some(_), Some(_)) => invalid("put_dollars_per_month", "cannot be combined with puts_per_second"),
        (None, Some(dollars)) => Ok(Some(dollars / (THOUSAND_PUTS_PER_MONTH * put_thousand))),
        (limit, None) => Ok(limit.or(charges.then_some(PUTS_PER_SECOND))),
    }
}

/// The requests of an hour are saved for light load, and with a monthly budget those of a day for busy hours.
fn saved_puts(per_second: Option<f64>, dollars_per_month: Option<f64>) -> u32 {
    let hours = if dollars_per_month.is_some() { 25.0 } else { 1.0 };
    (per_second.unwrap_or(PUTS_PER_SECOND) * hours * 3600.0).ceil() as u32
}

fn check_numbers(config: &Config) -> Result<(), ConfigError> {
    require(config.broker_id >= BrokerId(0), "broker_id", "must not be negative")?;
    require(
        config.puts_per_second.is_none_or(|puts| puts.is_finite() && puts > 0.0),
        "puts_per_second",
        "must be more than 0, also as a price: without PUTs no record is acknowledged",
    )?;
    require(
        (0.0..=100.0).contains(&config.hedge_percent),
        "hedge_percent",
        "must be from 0 to 100: a request is sent twice at most",
    )?;
    require(config.puts_burst >= 1, "puts_burst", "must be at least 1")?;
    require(config.connections_max >= 1, "connections_max", "must be at least 1")?;
    require(config.store_compare_every >= Duration::from_secs(1), "store_compare_every", "must be at least a second")?;
    require(
        (MIB..=256 * MIB).contains(&config.compacted_object_bytes),
        "compacted_object_bytes",
        "must be from 1MiB to 256MiB",
    )?;
    require((48..=16_384 * MIB).contains(&config.cleaner_map_bytes), "cleaner_map_bytes", "must be from 48B to 16GiB")?;
    let is_valid_plan = config.cost_plan_dollars_per_month.is_none_or(|dollars| dollars.is_finite() && dollars > 0.0);
    require(is_valid_plan, "cost_plan_dollars_per_month", "must be above 0")?;
    require(
        config.lifecycle_cost_percent.is_finite() && config.lifecycle_cost_percent >= 0.0,
        "lifecycle_cost_percent",
        "must not be negative",
    )?;
    require(
        config.compaction_delay_max >= Duration::from_secs(1),
        "compaction_delay_max",
        "must be at least a second",
    )?;
    require(config.gc_interval >= Duration::from_secs(1), "gc_interval", "must be at least a second")?;
    let has_erase_interval = config.erase_interval.is_zero() || config.erase_interval >= Duration::from_secs(1);
    require(has_erase_interval, "erase_interval", "must be 0s, or at least a second")?;
    let archive_intervals = Duration::from_millis(10)..=Duration::from_secs(3600);
    require(archive_intervals.contains(&config.archive_interval), "archive_interval", "must be from 10ms to 1h")?;
    require(!config.connections_max_idle.is_zero(), "connections_max_idle", "must be more than 0")?;
    require((1..=100_000).contains(&config.num_partitions), "num_partitions", "must be from 1 to 100000")?;
    require(
        config.default_replication_factor == -1 || config.default_replication_factor >= 1,
        "default_replication_factor",
        "must be -1 or at least 1",
    )?;
    let in_alphabet = |c: char| c.is_ascii_alphanumeric() || c == '_' || c == '-';
    require(
        config.cluster_id.as_ref().is_none_or(|id| (1..=64).contains(&id.len()) && id.chars().all(in_alphabet)),
        "cluster_id",
        "must have 1 to 64 letters, digits, '_' or '-', since it is part of object keys",
    )
}

fn check_groups(config: &Config) -> Result<(), ConfigError> {
    require(
        config.group_min_session_timeout <= config.group_max_session_timeout,
        "group_min_session_timeout",
        "must not be longer than group_max_session_timeout",
    )?;
    require(config.group_max_size >= 1, "group_max_size", "must be at least 1")?;
    require(config.group_consumer_max_size >= 1, "group_consumer_max_size", "must be at least 1")?;
    require(
        config.group_consumer_heartbeat_interval < config.group_consumer_session_timeout,
        "group_consumer_heartbeat_interval",
        "must be shorter than group_consumer_session_timeout",
    )?;
    require(!config.group_consumer_heartbeat_interval.is_zero(), "group_consumer_heartbeat_interval", "must not be 0")?;
    require(!config.group_consumer_assignors.is_empty(), "group_consumer_assignors", "must not be empty")?;
    require((1..=1000).contains(&config.offsets_topic_partitions), "offsets_topic_partitions", "must be from 1 to 1000")
}

fn check_share_groups(config: &Config) -> Result<(), ConfigError> {
    require(config.group_share_max_size >= 1, "group_share_max_size", "must be at least 1")?;
    require(
        config.group_share_heartbeat_interval < config.group_share_session_timeout,
        "group_share_heartbeat_interval",
        "must be shorter than group_share_session_timeout",
    )?;
    require(!config.group_share_heartbeat_interval.is_zero(), "group_share_heartbeat_interval", "must not be 0")?;
    require(!config.group_share_record_lock_duration.is_zero(), "group_share_record_lock_duration", "must not be 0")?;
    let deliveries = 1..=10;
    require(
        deliveries.contains(&config.group_share_delivery_count_limit),
        "group_share_delivery_count_limit",
        "must be from 1 to 10",
    )?;
    let locks = 1..=10_000;
    require(
        locks.contains(&config.group_share_partition_max_record_locks),
        "group_share_partition_max_record_locks",
        "must be from 1 to 10000",
    )
}

fn check_transactions(config: &Config) -> Result<(), ConfigError> {
    let timeouts = Duration::from_millis(1)..=Duration::from_millis(i32::MAX as u64);
    require(
        timeouts.contains(&config.transaction_max_timeout),
        "transaction_max_timeout",
        "must be from 1ms to 24days",
    )?;
    require(
        config.transactional_id_expiration >= Duration::from_millis(1),
        "transactional_id_expiration",
        "must be at least 1ms",
    )?;
    let partitions = (1..=1000).contains(&config.transaction_topic_partitions);
    require(partitions, "transaction_topic_partitions", "must be from 1 to 1000")
}

fn check_sizes(config: &Config) -> Result<(), ConfigError> {
    require(config.message_max_bytes >= 61, "message_max_bytes", "must be at least 61, the size of an empty batch")?;
    require(config.journal_bytes >= 1, "journal_bytes", "must be more than 0")?;
    require(config.object_bytes >= 1, "object_bytes", "must be more than 0")?;
    require(
        config.request_bytes_max <= i32::MAX as usize,
        "request_bytes_max",
        "must be less than 2GiB, the limit of the protocol",
    )?;
    require(
        config.message_max_bytes.saturating_add(REQUEST_OVERHEAD_BYTES) <= config.request_bytes_max,
        "message_max_bytes",
        "must be smaller than request_bytes_max by 1KiB for the rest of the request",
    )?;
    require(
        config.memory_bytes_max / 2 >= config.request_bytes_max,
        "memory_bytes_max",
        "must be at least twice request_bytes_max: large requests use one half, small requests the other",
    )?;
    require(config.cache_bytes >= config.object_bytes, "cache_bytes", "must not be less than object_bytes")
}

fn check_addresses(config: &Config) -> Result<(), ConfigError> {
    let is_for_clients = |address| config.client_listeners.iter().any(|listener| conflict(&listener.listen, address));
    require(
        !is_for_clients(&config.internal_listen),
        "internal_listen",
        "must differ from the listen addresses for clients",
    )?;
    if let Some(metrics) = &config.metrics_listen {
        require(
            !is_for_clients(metrics) && !conflict(metrics, &config.internal_listen),
            "metrics_listen",
            "must differ from the other listen addresses",
        )?;
    }
    require(
        !config.internal_advertise.is_loopback() || config.seeds.iter().all(HostPort::is_loopback),
        "internal_advertise",
        "is a loopback address, which seeds on other machines cannot reach",
    )
}

/// Port 0 selects any free port, so it never conflicts.
pub(super) fn conflict(a: &HostPort, b: &HostPort) -> bool {
    a.port != 0 && a.port == b.port && (a.host == b.host || a.is_wildcard() || b.is_wildcard())
}

fn check_zones(config: &Config) -> Result<(), ConfigError> {
    for (index, cidr) in config.zone_cidrs.iter().enumerate() {
        let is_same = |other: &ZoneCidr| other.network == cidr.network && other.prefix_bits == cidr.prefix_bits;
        if config.zone_cidrs[..index].iter().any(is_same) {
            return invalid("zone_cidrs", format!("{}/{} is listed twice", cidr.network, cidr.prefix_bits));
        }
    }
    for (index, alias) in config.zone_aliases.iter().enumerate() {
        if config.zone_aliases[..index].iter().any(|other| other.alias == alias.alias) {
            return invalid("zone_aliases", format!("{} is listed twice", alias.alias));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clients_cannot_take_the_files_of_the_disk_tier() {
        let machine = MachineLimits { memory: None, open_files: Some(4096) };
        let of_gib = |gib: usize| connections_max(machine, Some(ByteSize(gib << 30)));
        assert_eq!(connections_max(machine, None), 3096);
        assert_eq!([1, 4, 5, 100, 1024, 2048].map(|gib| 3096 - of_gib(gib)), [64, 256, 160, 200, 256, 512]);
    }
}
