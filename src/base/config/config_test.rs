use std::fs;

use clap::Args;
use milepost_types::StorageClass;

use super::*;

/// Loads the configuration from flags, environment variables and the text of a file.
pub(super) fn load(flags: &[&str], variables: &[(&str, &str)], file: Option<&str>) -> Result<Config, ConfigError> {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("milepost.toml");
    let mut flags: Vec<String> = flags.iter().map(|&flag| flag.to_owned()).collect();
    if let Some(text) = file {
        fs::write(&path, text).unwrap();
        flags.push(format!("--config={}", path.display()));
    }
    let variables = variables.iter().map(|&(name, value)| (name.to_owned(), value.to_owned()));
    Config::load_from(parse(&flags), variables)
}

fn parse(flags: &[String]) -> ServeArgs {
    ServeArgs::from_flags(flags).unwrap()
}

fn invalid_key(flags: &[&str]) -> &'static str {
    match load(flags, &[], None) {
        Err(ConfigError::Invalid { key, .. }) => key,
        other => panic!("{flags:?}: {other:?}"),
    }
}

#[test]
fn a_store_on_another_machine_needs_tls_or_a_setting() {
    let store = "--store=s3://bucket?endpoint=http://10.0.0.1:9000";
    assert_eq!(invalid_key(&[store]), "store");
    assert!(load(&[store, "--allow-store-without-tls=true"], &[], None).is_ok());
}

#[test]
fn a_single_broker_starts_without_settings() {
    let config = load(&[], &[], None).unwrap();
    let [listener] = &config.client_listeners[..] else { panic!("{:?}", config.client_listeners) };
    assert_eq!((listener.name.as_str(), listener.listen.to_string()), ("PLAINTEXT", "127.0.0.1:9092".to_owned()));
    assert_eq!(listener.advertise, listener.listen);
    assert_eq!(config.internal_listen.to_string(), "127.0.0.1:9192");
    assert_eq!(config.zone.as_deref(), Some("local"));
    let store = config.store.regional.as_ref().unwrap();
    assert_eq!((store.scheme(), config.store.zonal.len()), ("file", 0));
    assert!(store.path().ends_with("/milepost-data/objects/"));
    assert_eq!(config.message_max_bytes, 1_048_588);
    assert_eq!(config.default_replication_factor, -1);
    assert!(config.auto_create_topics);
}

#[test]
fn flags_override_environment_overrides_file_overrides_defaults() {
    let file = Some("puts_burst = 3\nzone = \"file\"\nobject_bytes = \"2MiB\"\ncache_bytes = 9000000");
    let variables = [("MILEPOST_ZONE", "environment"), ("MILEPOST_OBJECT_BYTES", "3MiB")];
    let config = load(&["--object-bytes", "1MiB"], &variables, file).unwrap();
    assert_eq!(config.object_bytes, 1 << 20);
    assert_eq!(config.zone.as_deref(), Some("environment"));
    assert_eq!(config.puts_burst, 3);
    assert_eq!(config.cache_bytes, 9_000_000);
    assert_eq!(config.hedge_percent, 5.0);
}

#[test]
fn puts_are_limited_in_clouds_and_where_a_limit_is_set() {
    let puts = |flags: &[&str]| {
        let config = load(flags, &[], None).unwrap();
        (config.puts_per_second, config.puts_burst)
    };
    assert_eq!(puts(&[]).0, None);
    assert_eq!(puts(&["--store=file:///shared"]).0, None);
    for store in ["--store=s3://bucket", "--store=gs://bucket", "--store=az://container?account=a"] {
        assert_eq!(puts(&[store]), (Some(10.0), 36_000));
    }
    assert_eq!(puts(&["--store=file:///shared", "--puts-per-second=2"]), (Some(2.0), 7_200));
    assert_eq!(puts(&["--store=s3://bucket", "--put-dollars-per-month=27.18"]), (Some(2.0), 180_000));
}

#[test]
fn the_scheme_of_the_store_selects_the_prices() {
    for (store, expected) in
        [("file:///a", "0.0186 10.0"), ("gs://b", "0.0093 10.0"), ("az://c?account=a", "0.0000 8.0")]
    {
        let config = load(&["--store", store, "--put-dollars-per-month=136"], &[], None).unwrap();
        assert_eq!(format!("{:.4} {:.1}", config.prices.cross_zone_gb, config.puts_per_second.unwrap()), expected);
    }
}

/// A setting, and its value as a flag and in the file.
type SettingValue<'a> = (&'a str, &'a str, &'a str);

pub(super) const VALUES: &[SettingValue] = &[
    ("broker_id", "7", "7"),
    ("zone", "az1", "\"az1\""),
    ("listen", "0.0.0.0:1", "\"0.0.0.0:1\""),
    ("advertise", "a:1", "\"a:1\""),
    ("internal_listen", "0.0.0.0:2", "\"0.0.0.0:2\""),
    ("internal_advertise", "a:2", "\"a:2\""),
    ("internal_tls", "require", "\"require\""),
    ("internal_tls_certificate", "/tls/broker.pem", "\"/tls/broker.pem\""),
    ("internal_tls_key", "/tls/broker-key.pem", "\"/tls/broker-key.pem\""),
    ("internal_tls_ca", "/tls/ca.pem", "\"/tls/ca.pem\""),
    ("seeds", "b:2,c:2", "[\"b:2\", \"c:2\"]"),
    ("data_dir", "/data", "\"/data\""),
    ("lost_node", "3", "3"),
    ("store", "s3://bucket/prefix", "\"s3://bucket/prefix\""),
    ("store_compare_every", "10min", "\"10min\""),
    ("puts_per_second", "2.5", "2.5"),
    ("puts_burst", "5", "5"),
    ("hedge_percent", "2.5", "2.5"),
    ("object_bytes", "1MiB", "\"1MiB\""),
    ("memory", "3GiB", "\"3GiB\""),
    ("socket_buffer_bytes", "1MiB", "\"1MiB\""),
    ("memory_bytes_max", "300MiB", "\"300MiB\""),
    ("cache_bytes", "20MiB", "\"20MiB\""),
    ("state_bytes", "200MiB", "\"200MiB\""),
    ("cache_disk_dir", "/cache", "\"/cache\""),
    ("cache_disk_bytes", "1GiB", "\"1GiB\""),
    ("cluster_id", "abc", "\"abc\""),
    ("num_partitions", "4", "4"),
    ("default_replication_factor", "2", "2"),
    ("auto_create_topics", "false", "false"),
    ("group_initial_rebalance_delay", "0s", "\"0s\""),
    ("group_min_session_timeout", "1s", "\"1s\""),
    ("group_max_session_timeout", "1h", "\"1h\""),
    ("group_max_size", "50", "50"),
    ("group_consumer_session_timeout", "30s", "\"30s\""),
    ("group_consumer_heartbeat_interval", "1s", "\"1s\""),
    ("group_consumer_max_size", "60", "60"),
    ("group_consumer_assignors", "range,uniform", "[\"range\", \"uniform\"]"),
    ("group_consumer_migration_policy", "upgrade", "\"upgrade\""),
    ("group_share_session_timeout", "30s", "\"30s\""),
    ("group_share_heartbeat_interval", "1s", "\"1s\""),
    ("group_share_max_size", "60", "60"),
    ("group_share_record_lock_duration", "20s", "\"20s\""),
    ("group_share_delivery_count_limit", "3", "3"),
    ("group_share_partition_max_record_locks", "300", "300"),
    ("compacted_object_bytes", "8MiB", "\"8MiB\""),
    ("compaction_delay_max", "1min", "\"1min\""),
    ("cleaner_map_bytes", "8MiB", "\"8MiB\""),
    ("lifecycle_cost_percent", "50", "50.0"),
    ("prices_file", "/dev/null", "\"/dev/null\""),
    ("cost_plan_dollars_per_month", "900", "900.0"),
    ("gc_interval", "30min", "\"30min\""),
    ("erase_interval", "2days", "\"2days\""),
    ("archive_interval", "2s", "\"2s\""),
    ("restore_window", "2days", "\"2days\""),
    ("archive_key_file", "/keys", "\"/keys\""),
    ("auto_restore", "true", "true"),
    ("mirror_sources_dir", "/sources", "\"/sources\""),
    ("deleted_topic_retention", "2days", "\"2days\""),
    ("journal_dir", "/journal", "\"/journal\""),
    ("journal_bytes", "3MiB", "\"3MiB\""),
    ("offsets_retention", "2days", "\"2days\""),
    ("offsets_topic_partitions", "10", "10"),
    ("transaction_max_timeout", "1h", "\"1h\""),
    ("transactional_id_expiration", "1day", "\"1day\""),
    ("transaction_topic_partitions", "10", "10"),
    ("message_max_bytes", "2000", "2000"),
    ("request_bytes_max", "10MiB", "\"10MiB\""),
    ("connections_max", "9", "9"),
    ("connections_max_idle", "30s", "\"30s\""),
    ("exit_delay", "5s", "\"5s\""),
    ("metrics_listen", "0.0.0.0:3", "\"0.0.0.0:3\""),
    ("metrics_login", "true", "true"),
    ("console", "false", "false"),
    ("console_keystore", "/tls/console.pem", "\"/tls/console.pem\""),
    ("console_login", "true", "true"),
    ("console_login_lifetime", "1h", "\"1h\""),
    ("allow_login_without_tls", "true", "true"),
    ("allow_remote_records_without_login", "true", "true"),
    ("allow_records_without_client_certificate", "true", "true"),
    ("zone_cidrs", "10.1.0.0/16=az1,10.2.0.0/16=az2", "[\"10.1.0.0/16=az1\", \"10.2.0.0/16=az2\"]"),
    ("zone_listeners", "az1=h:4@b:5,az2=h:5", "[\"az1=h:4@b:5\", \"az2=h:5\"]"),
    ("zone_aliases", "use1-az4=az1,use1-az6=az2", "[\"use1-az4=az1\", \"use1-az6=az2\"]"),
    ("authorizer", "report", "\"report\""),
    ("super_users", "User:a;User:b", "[\"User:a\", \"User:b\"]"),
    ("allow_everyone_if_no_acl_found", "true", "true"),
    ("allow_store_without_tls", "true", "true"),
    ("initial_credentials_file", "/users", "\"/users\""),
    ("log_filter", "debug", "\"debug\""),
    ("direct_reads", "keys", "\"keys\""),
    ("log_format", "json", "\"json\""),
    ("audit_log", "/log/audit.json", "\"/log/audit.json\""),
];

/// They cannot be combined with the short settings of listeners.
pub(super) const LISTENER_VALUES: &[SettingValue] = &[
    ("listeners", "A://h:1,B://h:2", "\"A://h:1,B://h:2\""),
    ("advertised_listeners", "A://a:1,B://a:2", "[\"A://a:1\", \"B://a:2\"]"),
    ("listener_security_protocol_map", "A:SSL,B:SASL_PLAINTEXT", "\"A:SSL,B:SASL_PLAINTEXT\""),
    ("listener_zones", "A:az1", "\"A:az1\""),
    ("ssl_keystore_location", "/tls/broker.pem", "\"/tls/broker.pem\""),
    ("ssl_truststore_location", "/tls/ca.pem", "\"/tls/ca.pem\""),
    ("ssl_keystore_password_file", "/tls/store", "\"/tls/store\""),
    ("ssl_key_password_file", "/tls/key", "\"/tls/key\""),
    ("ssl_truststore_password_file", "/tls/trust", "\"/tls/trust\""),
    ("proxy_protocol_from", "10.1.0.0/24", "\"10.1.0.0/24\""),
    ("console_trusted_proxies", "10.2.0.0/16", "[\"10.2.0.0/16\"]"),
    ("console_token_listener", "B", "\"B\""),
    ("ssl_client_auth", "requested", "\"requested\""),
    ("ssl_enabled_protocols", "TLSv1.3", "\"TLSv1.3\""),
    ("ssl_cipher_suites", "TLS_AES_128_GCM_SHA256", "\"TLS_AES_128_GCM_SHA256\""),
    ("ssl_principal_mapping_rules", "RULE:^CN=(.*?),.*$/$1/,DEFAULT", "\"RULE:^CN=(.*?),.*$/$1/,DEFAULT\""),
    ("ssl_allow_dn_changes", "true", "true"),
    ("ssl_allow_san_changes", "true", "true"),
    ("sasl_enabled_mechanisms", "OAUTHBEARER,PLAIN", "\"OAUTHBEARER,PLAIN\""),
    ("connections_max_reauth", "1h", "\"1h\""),
    ("allow_plain_without_tls", "true", "true"),
    ("sasl_oauthbearer_jwks_endpoint_url", "https://issuer/keys", "\"https://issuer/keys\""),
    ("sasl_oauthbearer_expected_issuer", "https://issuer", "\"https://issuer\""),
    ("sasl_oauthbearer_expected_audience", "kafka,logs", "[\"kafka\", \"logs\"]"),
    ("sasl_oauthbearer_allow_unverified_issuer", "true", "true"),
    ("sasl_oauthbearer_allow_unverified_audience", "true", "true"),
    ("sasl_oauthbearer_sub_claim_name", "client_id", "\"client_id\""),
    ("sasl_oauthbearer_scope_claim_name", "scp", "\"scp\""),
];

#[test]
fn settings_have_the_same_name_in_all_sources() {
    let config = load_from_all_sources(VALUES);
    assert_eq!((config.seeds.len(), config.zone_cidrs.len()), (2, 2));
    assert_eq!(load_from_all_sources(LISTENER_VALUES).client_listeners.len(), 2);

    let serve = ServeArgs::augment_args(clap::Command::new("serve"));
    // The price of PUT requests cannot be combined with their number.
    let separate = ["config", "put_dollars_per_month"];
    let settings = serve.get_arguments().filter(|argument| !separate.contains(&argument.get_id().as_str()));
    assert_eq!(settings.count(), VALUES.len() + LISTENER_VALUES.len(), "a setting is missing from this test");
}

/// Checks that flags, variables and the file result in the same configuration.
pub(super) fn load_from_all_sources(values: &[SettingValue]) -> Config {
    let flags: Vec<String> =
        values.iter().map(|(key, value, _)| format!("--{}={value}", key.replace('_', "-"))).collect();
    let flags: Vec<&str> = flags.iter().map(String::as_str).collect();
    let names: Vec<String> = values.iter().map(|(key, ..)| format!("MILEPOST_{}", key.to_uppercase())).collect();
    let variables: Vec<_> = names.iter().zip(values).map(|(name, (_, value, _))| (name.as_str(), *value)).collect();
    let file: String = values.iter().map(|(key, _, value)| format!("{key} = {value}\n")).collect();
    let from_flags = load(&flags, &[], None).unwrap();
    let expected = without_sources(from_flags);
    assert_eq!(without_sources(load(&[], &variables, None).unwrap()), expected);
    assert_eq!(without_sources(load(&[], &[], Some(&file)).unwrap()), expected);
    expected
}

fn without_sources(mut config: Config) -> Config {
    config.settings.iter_mut().for_each(|setting| setting.source = SettingSource::Default);
    config
}

/// With no setting given, this compares the defaults in the help texts with those in the code.
#[test]
fn the_values_that_are_shown_result_in_the_same_configuration() {
    for values in [&[], VALUES, LISTENER_VALUES] {
        let config = load_from_all_sources(values);
        let flag = |own: &EffectiveSetting| Some(format!("--{}={}", own.name.replace('_', "-"), own.value.as_ref()?));
        let flags: Vec<String> = config.settings.iter().filter_map(flag).collect();
        assert_eq!(without_sources(Config::load_from(parse(&flags), []).unwrap()), config);
    }
}

#[test]
fn each_setting_is_shown_with_the_source_that_counts() {
    let file = "zone = \"a\"\ngc_interval = \"120s\"\n[listener_name.PLAINTEXT]\nssl_allow_dn_changes = true";
    let variables = [("MILEPOST_ZONE", "b"), ("MILEPOST_BROKER_ID", "1")];
    let config = load(&["--broker-id=2"], &variables, Some(file)).unwrap();
    for (name, value, source) in [
        ("broker_id", Some("2"), SettingSource::Flag),
        ("zone", Some("b"), SettingSource::Variable),
        ("gc_interval", Some("2m"), SettingSource::File),
        ("listener_name.plaintext.ssl_allow_dn_changes", Some("true"), SettingSource::File),
        ("compacted_object_bytes", Some("32MiB"), SettingSource::Default),
        ("advertise", Some("127.0.0.1:9092"), SettingSource::Default),
        ("cluster_id", None, SettingSource::Default),
    ] {
        let expected = EffectiveSetting { name: name.to_owned(), value: value.map(str::to_owned), source };
        assert!(config.settings.contains(&expected), "{name}: {:?}", config.settings);
    }
}

#[test]
fn errors_name_the_key_and_contain_no_secret() {
    let in_file = |text| load(&[], &[], Some(text)).unwrap_err();
    for (error, expected) in [
        (in_file("zone = \"a\"\naws_key = \"secret\""), "line 2: aws_key: there is no such setting"),
        (in_file("store = [\n  \"s3://key:secret/1@b\",\n]"), "store: this is not a URL"),
        (in_file("store = \"s3://key:secret@b,s3://key:secret@b\""), "store: s3://***@b is listed twice"),
        (load(&[], &[("MILEPOST_STORE", "s3://key:secret/1@b")], None).unwrap_err(), "MILEPOST_STORE: this is not"),
        (load(&[], &[("MILEPOST_LOG_FORMAT", "secret")], None).unwrap_err(), "must be one of text, json"),
    ] {
        assert!(error.to_string().contains(expected) && !error.to_string().contains("secret"), "{error}");
    }
}

#[test]
fn group_settings_out_of_range_are_rejected() {
    for flags in [
        &["--group-min-session-timeout=1h"][..],
        &["--group-max-size=0"],
        &["--group-consumer-max-size=0"],
        &["--group-consumer-heartbeat-interval=45s"],
        &["--group-consumer-heartbeat-interval=0s"],
        &["--group-share-max-size=0"],
        &["--group-share-heartbeat-interval=45s"],
        &["--group-share-heartbeat-interval=0s"],
        &["--group-share-record-lock-duration=0s"],
        &["--group-share-delivery-count-limit=11"],
        &["--group-share-partition-max-record-locks=0"],
        &["--offsets-topic-partitions=0"],
        &["--offsets-topic-partitions=1001"],
    ] {
        assert!(matches!(load(flags, &[], None), Err(ConfigError::Invalid { .. })), "{flags:?}");
    }
}

#[test]
fn unknown_keys_in_the_file_are_named() {
    let error = load(&[], &[], Some("broker_id = 1\nput_burst = 3")).unwrap_err();
    assert!(matches!(error, ConfigError::File { .. }));
    assert!(error.to_string().contains("put_burst"), "{error}");
}

#[test]
fn invalid_values_are_named_with_their_source() {
    let error = load(&[], &[("MILEPOST_OBJECT_BYTES", "plenty")], None).unwrap_err();
    assert!(error.to_string().starts_with("MILEPOST_OBJECT_BYTES: "), "{error}");
    let error = load(&[], &[], Some("listen = \"nowhere\"")).unwrap_err();
    assert!(error.to_string().contains("listen"), "{error}");
    let error = load(&["--config=/does/not/exist"], &[], None).unwrap_err();
    assert!(matches!(error, ConfigError::Unreadable { .. }));
}

#[test]
fn the_environment_can_name_the_file_and_unknown_variables_are_ignored() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("milepost.toml");
    fs::write(&path, "puts_burst = 3").unwrap();
    let variables = [
        ("MILEPOST_CONFIG".to_owned(), path.display().to_string()),
        ("MILEPOST_SERVICE_HOST".to_owned(), "10.0.0.1".to_owned()),
        ("MILEPOST_AZ1_SERVICE_PORT_KAFKA".to_owned(), "9092".to_owned()),
        ("MILEPOST_AZ1_PORT".to_owned(), "tcp://10.0.0.1:9092".to_owned()),
        ("MILEPOST_PORT_9092_TCP_ADDR".to_owned(), "10.0.0.1".to_owned()),
        ("MILEPOST_PORT".to_owned(), "9092".to_owned()),
        ("HOME".to_owned(), "/root".to_owned()),
    ];
    let config = Config::load_from(ServeArgs::default(), variables).unwrap();
    assert_eq!(config.puts_burst, 3);
    assert_eq!(config.ignored_environment, ["MILEPOST_PORT"]);
}

#[test]
fn memory_is_divided_unless_its_parts_are_set() {
    let sizes = |flags: &[&str]| {
        let config = load(flags, &[], None).unwrap();
        [config.memory_bytes_max, config.cache_bytes, config.request_bytes_max].map(|bytes| bytes >> 20)
    };
    assert_eq!(sizes(&[]), [1024, 256, 100]);
    assert_eq!(sizes(&["--memory=512MiB"]), [106, 51, 53]);
    assert_eq!(sizes(&["--memory=16GiB", "--cache-bytes=1GiB"]), [4259, 1024, 100]);
    // A small container still starts.
    assert_eq!(sizes(&["--memory=50MiB"]), [16, 7, 8]);
    assert_eq!(sizes(&["--memory=512MiB", "--request-bytes-max=100MiB"]), [200, 51, 100]);
}

#[test]
fn invalid_combinations_are_rejected_with_the_key() {
    let cases: &[(&[&str], &str)] = &[
        (&["--listen=0.0.0.0:9092"], "advertise"),
        (&["--advertise=0.0.0.0:9092"], "advertise"),
        (&["--internal-listen=[::]:9192"], "internal_advertise"),
        (&["--internal-listen=127.0.0.1:9092"], "internal_listen"),
        (&["--metrics-listen=0.0.0.0:9192"], "metrics_listen"),
        (&["--seeds=127.0.0.1:9193"], "store"),
        (&["--seeds=127.0.0.1:9193", "--store=memory://"], "store"),
        (&["--store=ftp://host/dir"], "store"),
        (&["--seeds=10.0.0.2:9192", "--store=s3://bucket"], "internal_advertise"),
        (&["--store=az1=file:///a,az2=file:///b"], "store"),
        (&["--store=az1=file:///a,az2=file:///b,az1=file:///c"], "store"),
        (&["--store=az1=file:///a,az2=file:///b,az3=file:///a"], "store"),
        (&["--store=file:///a", "--store=file:///b"], "store"),
        (&["--store-compare-every=1ms"], "store_compare_every"),
        (&["--memory-bytes-max=50MiB", "--request-bytes-max=30MiB"], "memory_bytes_max"),
        (&["--message-max-bytes=100MiB"], "message_max_bytes"),
        (&["--request-bytes-max=3GiB", "--memory-bytes-max=4GiB"], "request_bytes_max"),
        (&["--cache-bytes=1MiB"], "cache_bytes"),
        (&["--cache-disk-dir=/x"], "cache_disk_bytes"),
        (&["--cache-disk-bytes=1GiB"], "cache_disk_dir"),
        (&["--cache-disk-dir=/x", "--cache-disk-bytes=1MiB"], "cache_disk_bytes"),
        (&["--object-bytes=0"], "object_bytes"),
        (&["--puts-per-second=0"], "puts_per_second"),
        (&["--puts-per-second=NaN"], "puts_per_second"),
        (&["--put-dollars-per-month=0"], "puts_per_second"),
        (&["--put-dollars-per-month=9", "--puts-per-second=2"], "put_dollars_per_month"),
        (&["--puts-burst=0"], "puts_burst"),
        (&["--hedge-percent=101"], "hedge_percent"),
        (&["--hedge-percent=NaN"], "hedge_percent"),
        (&["--broker-id=-1"], "broker_id"),
        (&["--num-partitions=0"], "num_partitions"),
        (&["--default-replication-factor=0"], "default_replication_factor"),
        (&["--cluster-id=a/b"], "cluster_id"),
        (&["--connections-max-idle=0s"], "connections_max_idle"),
        (&["--zone-cidrs=10.0.0.0/8=a,10.0.0.0/8=b"], "zone_cidrs"),
        (&["--zone-listeners=a=h:1,a=h:2"], "zone_listeners"),
        (&["--zone-listeners=a=h:1,b=h:1"], "zone_listeners"),
        (&["--listen=h:1", "--zone-listeners=a=h:1"], "zone_listeners"),
        (&["--listeners=PLAINTEXT://127.0.0.1:9192"], "internal_listen"),
        (&["--zone-aliases=x=a,x=b"], "zone_aliases"),
    ];
    for (flags, key) in cases {
        assert_eq!(invalid_key(flags), *key, "{flags:?}");
    }
}

#[test]
fn brokers_on_one_machine_can_be_seeds_of_each_other() {
    let config = load(&["--seeds=127.0.0.1:9193,localhost:9194", "--store=file:///tmp/objects"], &[], None);
    assert_eq!(config.unwrap().seeds.len(), 2);
    assert_eq!(load(&["--zone="], &[], None).unwrap().zone, None);
    assert!(load(&["--listen=127.0.0.1:0", "--internal-listen=127.0.0.1:0"], &[], None).is_ok());
}

#[test]
fn zonal_buckets_work_with_and_without_a_regional_store() {
    let urls = "az1=s3://one?region=a,az2=s3://two,az3=s3://three";
    let zonal = load(&["--store", urls], &[], None).unwrap();
    assert_eq!(zonal.store.to_string(), urls);
    assert_eq!(zonal.store.default_class(), StorageClass::Zonal);
    assert!(!zonal.store.has_class(StorageClass::Regional));
    let table = "[store]\naz1 = \"s3://one?region=a\"\naz2 = \"s3://two\"\naz3 = \"s3://three\"";
    assert_eq!(load(&[], &[], Some(table)).unwrap().store, zonal.store);
    let flags: Vec<String> = urls.split(',').map(|url| format!("--store={url}")).collect();
    let flags: Vec<&str> = flags.iter().map(String::as_str).chain(["--store=s3://all"]).collect();
    let both = load(&flags, &[], None).unwrap();
    assert_eq!((both.store.zonal, both.store.regional.is_some()), (zonal.store.zonal, true));
    let list = "store = [\"s3://all\", \"az1=s3://one?region=a\", \"az2=s3://two\", \"az3=s3://three\"]";
    let both = load(&[], &[], Some(list)).unwrap();
    assert_eq!(both.store.default_class(), StorageClass::Regional);
    assert!(StorageClass::ALL.iter().all(|class| both.store.has_class(*class)));
}
