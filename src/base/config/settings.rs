use std::collections::BTreeMap;
use std::marker::PhantomData;
use std::path::PathBuf;

use clap::{ArgMatches, Args, Command, FromArgMatches};
use ipnet::IpNet;
use milepost_security::{AuthorizerMode, Principal, SaslMechanism};
use serde::Deserialize;

use super::parse::{self, FlagParser, Setting};
use super::text::SettingText;
use super::{
    ByteSize, DirectReadMode, GroupAssignor, GroupMigrationPolicy, HostPort, HumanDuration, InternalTlsMode,
    ListenerAddress, ListenerSettings, ListenerValue, LogFormat, SecurityProtocol, SslClientAuth, StoreUrl, TlsVersion,
    ZoneAlias, ZoneCidr, ZoneListener,
};

/// Hides a `Vec` from the macro of clap, which would parse its items.
type Single<T> = T;

/// Declares each setting once: the field, the flag and the key of the TOML file have the same name and help text.
macro_rules! settings {
    ($($(#[$attribute:meta])* $name:ident: $kind:ty,)*) => {
        /// The settings of one source: flags, environment or file. `None` if the source does not set the value.
        #[derive(Debug, Clone, Default, PartialEq, Deserialize)]
        #[serde(deny_unknown_fields, default)]
        pub struct PartialConfig {
            $($(#[$attribute])* #[serde(deserialize_with = "parse::deserialize")] pub $name: Option<$kind>,)*
            /// Settings of single listeners, by name (Kafka: `listener.name.*`). Only the file has them.
            pub listener_name: BTreeMap<String, ListenerSettings>,
        }

        /// The values of each flag. A whole list is one value, because clap cannot skip empty items.
        #[derive(Args)]
        struct Flags {
            $(
                $(#[$attribute])*
                #[arg(long, allow_negative_numbers = true)]
                #[arg(action = <$kind>::ACTION, value_parser = FlagParser::<$kind>(PhantomData))]
                $name: Vec<Single<$kind>>,
            )*
        }

        impl PartialConfig {
            fn from_flags(flags: Flags) -> PartialConfig {
                let listener_name = BTreeMap::new();
                PartialConfig { $($name: flags.$name.into_iter().reduce(Setting::append),)* listener_name }
            }

            /// Trims names and paths, except the zone: the broker may be registered with it.
            pub(super) fn trimmed(self) -> PartialConfig {
                let zone = self.zone.clone();
                let listener_name = self.listener_name.into_iter().map(|(name, own)| (name, own.trimmed())).collect();
                PartialConfig { zone, ..PartialConfig { $($name: self.$name.map(Setting::trimmed),)* listener_name } }
            }

            /// Takes missing values from `fallback`.
            pub(super) fn or(self, fallback: PartialConfig) -> PartialConfig {
                let listener_name = fallback.listener_name.into_iter().chain(self.listener_name).collect();
                PartialConfig { $($name: self.$name.or(fallback.$name),)* listener_name }
            }

            /// The name of every setting, and its value if it is set.
            pub(super) fn texts(&self) -> Vec<(&'static str, Option<String>)> {
                vec![$((stringify!($name), self.$name.as_ref().map(SettingText::text)),)*]
            }
        }
    };
}

settings! {
    /// Id of this broker (Kafka: node.id) [default: 0]
    broker_id: i32,
    /// Availability zone of this broker; empty for none [default: local]
    zone: String,
    /// Listen address for clients [default: 127.0.0.1:9092]
    listen: HostPort,
    /// Address of this broker in the metadata that clients receive [default: that of listen]
    advertise: HostPort,
    /// Listeners for clients, as INSIDE://10.0.0.1:9092,OUTSIDE://:9094, instead of listen. All brokers need
    /// listeners with the same names [default: none]
    listeners: Vec<ListenerAddress>,
    /// Addresses of the listeners in the metadata that clients receive, as OUTSIDE://kafka.example:9094 [default: those
    /// of listeners]
    advertised_listeners: Vec<ListenerAddress>,
    /// Protocols of the listeners, as INSIDE:SSL,OUTSIDE:SASL_SSL: PLAINTEXT, SSL, SASL_PLAINTEXT or SASL_SSL [default:
    /// the names of the listeners]
    listener_security_protocol_map: Vec<ListenerValue<SecurityProtocol>>,
    /// Zones of listeners that have the clients of one zone, as AZ1:az1 [default: none]
    listener_zones: Vec<ListenerValue<String>>,
    /// Addresses or networks of load balancers, as 10.1.0.0/24, separated by commas. Their connections must begin with a
    /// PROXY header, which names the client. No others may [default: none]
    proxy_protocol_from: Vec<IpNet>,
    /// PEM, PKCS#12 or JKS file with the private key and the certificate chain that clients see. It is read again when
    /// it changes [default: none]
    ssl_keystore_location: PathBuf,
    /// PEM, PKCS#12 or JKS file with the CAs of the clients' certificates [default: none]
    ssl_truststore_location: PathBuf,
    /// File with the password of ssl_keystore_location and console_keystore [default: none]
    ssl_keystore_password_file: PathBuf,
    /// File with the password of their private key [default: that of ssl_keystore_password_file]
    ssl_key_password_file: PathBuf,
    /// File with the password of ssl_truststore_location. Without it, the integrity of the store is not checked
    /// [default: none]
    ssl_truststore_password_file: PathBuf,
    /// Whether clients need a certificate. For a SASL listener only its own setting counts [default: none]
    ssl_client_auth: SslClientAuth,
    /// Versions of TLS for clients [default: TLSv1.2,TLSv1.3]
    ssl_enabled_protocols: Vec<TlsVersion>,
    /// Cipher suites for clients, separated by commas [default: all that are supported]
    ssl_cipher_suites: Vec<String>,
    /// Rules for the principal of a client with a certificate, as RULE:^CN=(.*?),.*$/$1/L,DEFAULT. DEFAULT is the whole
    /// subject [default: DEFAULT]
    ssl_principal_mapping_rules: String,
    /// Accept a renewed certificate with another subject [default: false]
    ssl_allow_dn_changes: bool,
    /// Accept a renewed certificate that lacks alternative names of the old one [default: false]
    ssl_allow_san_changes: bool,
    /// SASL mechanisms, separated by commas: SCRAM-SHA-256, SCRAM-SHA-512, PLAIN and OAUTHBEARER [default: none]
    sasl_enabled_mechanisms: Vec<SaslMechanism>,
    /// Time after which clients have to authenticate with SASL again; 0 for never [default: 0s]
    connections_max_reauth: HumanDuration,
    /// Enable PLAIN on listeners without TLS, where others can read the passwords [default: false]
    allow_plain_without_tls: bool,
    /// Public keys of the issuer of tokens (JWKS) for OAUTHBEARER, as an https or file URL. They are read every hour
    /// [default: none]
    sasl_oauthbearer_jwks_endpoint_url: String,
    /// Issuer of the tokens [default: none]
    sasl_oauthbearer_expected_issuer: String,
    /// Audiences, separated by commas. A token must be for one of them [default: none]
    sasl_oauthbearer_expected_audience: Vec<String>,
    /// Accept tokens of any issuer with these keys [default: false]
    sasl_oauthbearer_allow_unverified_issuer: bool,
    /// Accept tokens for any audience, such as other services of the issuer [default: false]
    sasl_oauthbearer_allow_unverified_audience: bool,
    /// Claim with the name of the user [default: sub]
    sasl_oauthbearer_sub_claim_name: String,
    /// Claim with the scopes. Tokens with blank or repeated scopes are rejected, as in Kafka [default: scope]
    sasl_oauthbearer_scope_claim_name: String,
    /// Listen address for other brokers [default: 127.0.0.1:9192]
    internal_listen: HostPort,
    /// Address of this broker for other brokers [default: that of internal_listen]
    internal_advertise: HostPort,
    /// TLS between brokers. With `accept`, connections without it are possible too, so that a running cluster can
    /// change over [default: off]
    internal_tls: InternalTlsMode,
    /// PEM file with the certificate of this broker for requests to other brokers (see `milepost certificate`)
    /// [default: none]
    internal_tls_certificate: PathBuf,
    /// PEM file with the private key of that certificate [default: none]
    internal_tls_key: PathBuf,
    /// PEM file with the certificate of the CA that signs those of all brokers, and nothing else [default: none]
    internal_tls_ca: PathBuf,
    /// Internal addresses of brokers to join, separated by commas [default: none]
    seeds: Vec<HostPort>,
    /// Directory for Raft logs and snapshots [default: ./milepost-data]
    data_dir: PathBuf,
    /// Node id of this broker's former data directory, to confirm that an empty one at another internal address
    /// replaces it. No effect on other nodes, or while a shard needs the former one for its majority [default: none]
    lost_node: u64,
    /// Object store: s3://bucket/prefix, gs://bucket/prefix, az://container/prefix?account=name, file:///dir or
    /// memory://. Give it once per zone, as az1=s3://bucket1, to write objects to the buckets of all
    /// zones [default: file://<data_dir>/objects]
    store: Vec<StoreUrl>,
    /// Accept a store with an http:// endpoint on another machine. Records then cross the network unencrypted
    /// [default: false]
    allow_store_without_tls: bool,
    /// Interval at which zonal buckets are compared to repair missing copies [default: 1h]
    store_compare_every: HumanDuration,
    /// Time between two garbage collection cycles. An unreferenced object is deleted after one to two of them
    /// [default: 1h]
    gc_interval: HumanDuration,
    /// Time between two passes that remove deleted records from objects with live ones; 0s for none [default: 7days]
    erase_interval: HumanDuration,
    /// Longest time until a change is written to the log archive, from which a cluster is restored [default: 1s]
    archive_interval: HumanDuration,
    /// How far back a restore can go at least. Deleted objects stay that long [default: that of gc_interval]
    restore_window: HumanDuration,
    /// File with keys for the users in the log archive, 64 hex digits per line. The first encrypts, all decrypt. Without
    /// it, the bucket has the salted hashes of their passwords [default: none]
    archive_key_file: PathBuf,
    /// Restore the cluster without an operator when too many data directories are lost [default: false]
    auto_restore: bool,
    /// Directory with the sources of mirrors. NAME.properties has the properties of a Kafka client [default: none]
    mirror_sources_dir: PathBuf,
    /// How long a deleted topic can be undeleted; 0s to remove it immediately [default: 1day]
    deleted_topic_retention: HumanDuration,
    /// Directory for the records of journal topics until the bucket has them, on a disk that keeps them in a power
    /// failure [default: <data_dir>/journal]
    journal_dir: PathBuf,
    /// Limit for these records, on disk and also in memory. Beyond it, new ones wait for the bucket
    /// [default: a quarter of `memory_bytes_max`]
    journal_bytes: ByteSize,
    /// Lets `milepost read` load compacted records from the bucket: with `signed` URLs, or with `keys` and its own
    /// credentials, which read all topics [default: off]
    direct_reads: DirectReadMode,
    /// Size of compacted objects [default: 32MiB]
    compacted_object_bytes: ByteSize,
    /// Records are compacted after this time at the latest [default: 10min]
    compaction_delay_max: HumanDuration,
    /// Memory for the keys of a log cleaning pass, 27 bytes each. More new keys need several passes
    /// [default: a quarter of `memory_bytes_max`]
    cleaner_map_bytes: ByteSize,
    /// Limit for the price of compaction requests, in percent of the price of the PUT requests for new records
    /// [default: 100]
    lifecycle_cost_percent: f64,
    /// PUT requests per second, averaged over time [default: 10 on S3, GCS and Azure, otherwise unlimited]
    puts_per_second: f64,
    /// Price of all PUT requests of this broker per month in dollars, instead of `puts_per_second`, at the list
    /// price of the store's cloud. Requests that are not used in quiet hours are saved for busy ones
    put_dollars_per_month: f64,
    /// PUT requests that can be saved up for bursts [default: those of one hour; of 25 hours for a monthly price]
    puts_burst: u32,
    /// Maximum share of PUTs, GETs and reads from other brokers that are sent a second time because they are slow, in
    /// percent; 0 disables hedging [default: 5]
    hedge_percent: f64,
    /// TOML file with the prices of the object store and of traffic between zones, for cost accounting [default: list
    /// prices of the store's cloud]
    prices_file: PathBuf,
    /// Planned cost of the whole cluster per month in dollars. An alert compares the cost with it [default: none]
    cost_plan_dollars_per_month: f64,
    /// Size at which a write-ahead object is sealed and uploaded [default: 7MiB]
    object_bytes: ByteSize,
    /// Memory of the whole process, which is divided among the read cache, the replicated state and all buffers
    /// [default: the limit of the control group; without one 2.9GiB, or 3/4 of a smaller machine]
    memory: ByteSize,
    /// Memory for requests in progress. Responses, decoding, rebalances and recompression use up to about twice as
    /// much in addition [default: a share of memory]
    memory_bytes_max: ByteSize,
    /// Memory of the read cache [default: a share of memory]
    cache_bytes: ByteSize,
    /// Memory for replicated state: topics, producers, groups, transactional ids and the like. New ones are refused when
    /// it is full [default: an eighth of memory, at least 128MiB; 1GiB without a memory limit]
    state_bytes: ByteSize,
    /// Size of the send and of the receive buffer of each client connection; 0 lets the kernel choose, up to several MB.
    /// Their memory counts for a control group [default: 1/8192 of memory if that is below 8GiB, else 0]
    socket_buffer_bytes: ByteSize,
    /// Directory for the disk tier of the read cache. Brokers cannot share it [default: no disk tier]
    cache_disk_dir: PathBuf,
    /// Size of the disk tier; required with cache_disk_dir [default: none]
    cache_disk_bytes: ByteSize,
    /// Id of the cluster to create or join [default: any]
    cluster_id: String,
    /// Partitions of new topics, if the request has no count [default: 1]
    num_partitions: i32,
    /// Replication factor of new topics, if the request has none; -1 for three, or the number of brokers if there are
    /// fewer [default: -1]
    default_replication_factor: i16,
    /// Create topics when clients request their metadata [default: true]
    auto_create_topics: bool,
    /// Time that a new classic group waits for more members before its first rebalance [default: 3s]
    group_initial_rebalance_delay: HumanDuration,
    /// Shortest session timeout that members of classic groups can request [default: 6s]
    group_min_session_timeout: HumanDuration,
    /// Longest session timeout that members of classic groups can request [default: 30min]
    group_max_session_timeout: HumanDuration,
    /// Maximum members of a classic group [default: 10000]
    group_max_size: usize,
    /// Session timeout of consumer groups (KIP-848) [default: 45s]
    group_consumer_session_timeout: HumanDuration,
    /// Heartbeat interval of consumer groups (KIP-848) [default: 5s]
    group_consumer_heartbeat_interval: HumanDuration,
    /// Maximum members of a consumer group (KIP-848) [default: 10000]
    group_consumer_max_size: usize,
    /// Assignors that consumer groups can use, separated by commas; the first is the default assignor
    /// [default: uniform,range]
    group_consumer_assignors: Vec<GroupAssignor>,
    /// Allowed migrations of groups with members between the classic and the consumer protocol [default: bidirectional]
    group_consumer_migration_policy: GroupMigrationPolicy,
    /// Session timeout of share groups [default: 45s]
    group_share_session_timeout: HumanDuration,
    /// Heartbeat interval of share groups [default: 5s]
    group_share_heartbeat_interval: HumanDuration,
    /// Maximum members of a share group [default: 200]
    group_share_max_size: usize,
    /// Time after which an acquired record is available to other members of a share group [default: 30s]
    group_share_record_lock_duration: HumanDuration,
    /// Maximum deliveries of a record to a share group [default: 5]
    group_share_delivery_count_limit: u16,
    /// Maximum records in delivery, per share group and partition [default: 2000]
    group_share_partition_max_record_locks: usize,
    /// Retention of committed offsets after a group becomes empty [default: 7days]
    offsets_retention: HumanDuration,
    /// Partitions of __consumer_offsets, which spread groups over brokers; used when the topic is created [default: 50]
    offsets_topic_partitions: i32,
    /// Longest transaction timeout that producers can request [default: 15min]
    transaction_max_timeout: HumanDuration,
    /// Retention of transactional ids after their last use [default: 7days]
    transactional_id_expiration: HumanDuration,
    /// Partitions of __transaction_state, which spread transactional ids over brokers; used when the topic is created
    /// [default: 50]
    transaction_topic_partitions: i32,
    /// Maximum size of a record batch [default: 1048588]
    message_max_bytes: ByteSize,
    /// Maximum size of a Produce request [default: 100MiB, or half of memory_bytes_max if that is less]
    request_bytes_max: ByteSize,
    /// Maximum number of client connections [default: 100000, or the limit of open files less 1000, but at least half of it; the files of the disk tier are subtracted first]
    connections_max: usize,
    /// Time after which idle client connections are closed [default: 10min]
    connections_max_idle: HumanDuration,
    /// Time for which a broker that has stopped refuses connections before its process exits. For containers, whose
    /// address vanishes with the process: connections to it would hang [default: 0s]
    exit_delay: HumanDuration,
    /// Listen address for metrics [default: disabled]
    metrics_listen: HostPort,
    /// Require HTTP Basic for the metrics, which name all topics and groups. The user needs Describe on the cluster
    /// [default: false]
    metrics_login: bool,
    /// Serve the console and its API on `metrics_listen`. Without console_login, they show everybody the names of topics,
    /// groups and clients [default: true]
    console: bool,
    /// Keystore with a private key and a certificate chain. The console then requires HTTPS, while probes and metrics
    /// also accept HTTP. It is read again when it changes [default: none]
    console_keystore: PathBuf,
    /// Require the password of a user for the console, and show only what the ACLs allow [default: false]
    console_login: bool,
    /// Time after which a login to the console ends [default: 8h]
    console_login_lifetime: HumanDuration,
    /// Listener with OAUTHBEARER whose tokens the console and the metrics accept too [default: none]
    console_token_listener: String,
    /// Addresses or networks of proxies whose header X-Forwarded-For names the client of a login, as 10.1.0.0/16,
    /// separated by commas [default: none]
    console_trusted_proxies: Vec<IpNet>,
    /// Accept console_login and metrics_login without console_keystore, for a proxy that provides TLS [default: false]
    allow_login_without_tls: bool,
    /// Show the records and configs of a cluster without security to everybody who reaches `metrics_listen`, not only to
    /// callers on loopback. For the published port of a container [default: false]
    allow_remote_records_without_login: bool,
    /// Show records in the console after a login, although the listeners accept a password or a token only with a client
    /// certificate [default: false]
    allow_records_without_client_certificate: bool,
    /// Zones of clients by address, as 10.1.0.0/16=az1, separated by commas [default: none]
    zone_cidrs: Vec<ZoneCidr>,
    /// Additional client listeners, one per zone, as az1=:9094@broker-1:9094 with the advertised address after
    /// the @, separated by commas. All brokers need listeners for the same zones [default: none]
    zone_listeners: Vec<ZoneListener>,
    /// Other names of zones, as use1-az4=us-east-1b, separated by commas [default: none]
    zone_aliases: Vec<ZoneAlias>,
    /// Authorization of clients: `acl` enforces ACLs, `report` only logs requests that they would deny. With several
    /// brokers, `acl` needs internal_tls with the value `require` [default: off]
    authorizer: AuthorizerMode,
    /// Principals that are allowed everything, as User:alice, separated by semicolons [default: none]
    super_users: Vec<Principal>,
    /// Allow all clients to use resources without ACLs [default: false]
    allow_everyone_if_no_acl_found: bool,
    /// File with the users of a new cluster, one per line, as SCRAM-SHA-512=[name=admin,password=secret]. Only the
    /// broker that creates the cluster reads it [default: none]
    initial_credentials_file: PathBuf,
    /// Log level or filter, as info or milepost=debug [default: info for the broker, warn for libraries]
    log_filter: String,
    /// Log format [default: text]
    log_format: LogFormat,
    /// File for a copy of the audit log, as JSON: denied requests, failed logins, and changes of topics, configs, quotas,
    /// ACLs, users, groups and brokers [default: none]
    audit_log: PathBuf,
}

impl Args for PartialConfig {
    fn group_id() -> Option<clap::Id> {
        Flags::group_id()
    }

    fn augment_args(command: Command) -> Command {
        Flags::augment_args(command)
    }

    fn augment_args_for_update(command: Command) -> Command {
        Flags::augment_args_for_update(command)
    }
}

impl FromArgMatches for PartialConfig {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Self, clap::Error> {
        Flags::from_arg_matches(matches).map(PartialConfig::from_flags)
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        *self = Self::from_arg_matches(matches)?.or(self.clone());
        Ok(())
    }
}

/// Arguments of `milepost serve`. Every flag can also be set by an environment variable (--data-dir by
/// MILEPOST_DATA_DIR) or by a key of the file (data_dir).
#[derive(Debug, Clone, Default, PartialEq, Args)]
pub struct ServeArgs {
    /// TOML file with settings
    #[arg(long, value_name = "FILE")]
    pub config: Option<PathBuf>,
    #[command(flatten)]
    pub settings: PartialConfig,
}
