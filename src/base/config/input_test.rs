//! Settings as people save and type them.

use std::fs;

use super::config_test::{LISTENER_VALUES, VALUES, load, load_from_all_sources};
use super::*;

/// Loads the texts as flags, as variables and as strings of the file.
fn load_texts(texts: &[(&str, impl AsRef<str>)]) -> Config {
    let quoted: Vec<_> = texts.iter().map(|(_, text)| toml::Value::from(text.as_ref()).to_string()).collect();
    let values = texts.iter().zip(&quoted).map(|((name, text), quoted)| (*name, text.as_ref(), quoted.as_str()));
    load_from_all_sources(&values.collect::<Vec<_>>())
}

fn assert_no_effect(change: impl Fn(&str, &str) -> Option<String>) {
    for values in [VALUES, LISTENER_VALUES, &[("put_dollars_per_month", "9", "9")]] {
        let texts = values.iter().map(|&(name, text, _)| (name, change(name, text).unwrap_or(text.to_owned())));
        assert_eq!(load_texts(&texts.collect::<Vec<_>>()), load_from_all_sources(values));
    }
}

fn warnings_of(file: &str) -> Vec<String> {
    warnings::find(&load(&[], &[], Some(file)).unwrap(), &[])
}

#[test]
fn every_value_but_the_zone_is_trimmed() {
    assert_no_effect(|name, text| (name != "zone").then(|| format!("\u{feff} {text}\u{a0}\r\n")));
    assert_eq!(load_texts(&[("zone", "az1 ")]).zone.unwrap(), "az1 ");
}

#[test]
fn every_list_may_have_spaces_and_empty_items() {
    let command = <PartialConfig as clap::Args>::augment_args(clap::Command::new("serve"));
    let lists = command.get_arguments().filter(|flag| matches!(flag.get_action(), clap::ArgAction::Append));
    let lists: Vec<_> = lists.map(|flag| flag.get_id().as_str()).collect();
    assert!(lists.contains(&"seeds"));
    assert_no_effect(|name, text| {
        let separator = if name == "super_users" { ';' } else { ',' };
        lists.contains(&name).then(|| text.split(separator).map(|item| format!(" {item} {separator}")).collect())
    });
    assert_eq!(load(&["--seeds="], &[], Some("seeds = ['a:1 ', '']")).unwrap().seeds, []);
}

#[test]
fn keywords_and_units_have_any_case() {
    let names =
        ["zone", "listen", "advertise", "seeds", "cluster_id", "users", "claim", "expected", "filter", "cipher"];
    let is_keyword = |name: &str, text: &str| !text.contains('/') && !names.iter().any(|part| name.contains(part));
    assert_no_effect(|name, text| is_keyword(name, text).then(|| text.to_uppercase()));
    assert_no_effect(|name, text| is_keyword(name, text).then(|| text.to_lowercase()));
    let listener = |own| {
        let file =
            format!("listeners = 'sasl_ssl://h:1'\nssl_keystore_location = 'k'\n[listener_name.sasl_ssl]\n{own}");
        load(&[], &[], Some(&file)).unwrap().client_listeners
    };
    assert_eq!(
        listener("sasl_enabled_mechanisms = 'scram-sha-512,'\nconnections_max_reauth = 0\nssl_cipher_suites = 'tls_a'"),
        listener(
            "sasl_enabled_mechanisms = ['SCRAM-SHA-512']\nssl_keystore_location = 'k '\nssl_cipher_suites = 'TLS_A'"
        ),
    );
}

const PROTECTIONS_AND_DATA: &str = "archive_key_file audit_log authorizer broker_id cluster_id config \
    connections_max_reauth console data_dir initial_credentials_file internal_tls journal_dir \
    console_keystore console_login metrics_login \
    listener_security_protocol_map listeners ssl_client_auth ssl_enabled_protocols store";

#[test]
fn an_empty_value_neither_turns_a_protection_off_nor_selects_other_data() {
    for name in PROTECTIONS_AND_DATA.split(' ') {
        let variable = format!("MILEPOST_{}", name.to_uppercase());
        for value in ["", " \r\n"] {
            let error = load(&[], &[(&variable, value)], None).unwrap_err().to_string();
            assert!(error.starts_with(&format!("{variable}: is empty")), "{error}");
        }
    }
    for flag in ["--store=", "--store=,", "--listeners="] {
        assert!(load(&[flag], &[], None).is_err(), "{flag}");
    }
}

#[test]
fn an_empty_zone_has_a_warning_only_as_a_variable() {
    let warnings_with = |zone| warnings::find(&load(&[], &[("MILEPOST_ZONE", zone)], None).unwrap(), &[]);
    assert_eq!(warnings_with(""), ["zone: MILEPOST_ZONE is empty, so the broker has no zone"]);
    assert_eq!([warnings_with("az1"), warnings_of("zone = ''")].concat(), [""; 0]);
}

#[test]
fn any_other_empty_variable_is_not_set() {
    let names = VALUES.iter().chain(LISTENER_VALUES).map(|(name, ..)| *name);
    let names = names.filter(|name| !PROTECTIONS_AND_DATA.split(' ').any(|refused| refused == *name));
    let names = names.filter(|name| *name != "zone" && !name.contains("expected"));
    let empty: Vec<_> = names.map(|name| (format!("MILEPOST_{}", name.to_uppercase()), "\r".to_owned())).collect();
    let config = Config::load_from(ServeArgs::default(), empty.clone()).unwrap();
    assert_eq!(config, load(&[], &[], None).unwrap());
    let warnings = warnings::find(&config, &empty).join("\n");
    assert!(warnings.contains("MILEPOST_GC_INTERVAL is empty") && !warnings.contains("SEEDS"), "{warnings}");
    assert_eq!(load_texts(&[("zone", "")]).zone, None);
    assert!(ServeArgs::from_flags(["--data-dir="]).is_err());
}

#[test]
fn an_empty_issuer_or_audience_is_still_checked() {
    let texts =
        LISTENER_VALUES.iter().map(|&(name, text, _)| (name, if name.contains("expected") { "" } else { text }));
    let sasl = load_texts(&texts.collect::<Vec<_>>()).client_listeners.remove(1).sasl;
    let rules = sasl.unwrap().tokens.unwrap().rules;
    assert_eq!((rules.issuer, rules.audiences), (Some(String::new()), vec![String::new()]));
}

#[test]
fn variables_of_commands_are_not_reported() {
    let config = load(&[], &[("MILEPOST_BOOTSTRAP", "a:1"), ("MILEPOST_SASL_PASSWORD", "p")], None).unwrap();
    assert!(config.ignored_environment.is_empty());
}

#[test]
fn an_existing_directory_keeps_its_odd_name() {
    let parent = tempfile::tempdir().unwrap();
    let directory = parent.path().join("data\r");
    fs::create_dir(&directory).unwrap();
    let config = load(&[], &[("MILEPOST_DATA_DIR", directory.to_str().unwrap())], None).unwrap();
    assert_eq!(config.data_dir, directory);
    assert!(warnings::find(&config, &[])[0].contains("data\\r\" is used literally"));
}

#[test]
fn files_may_be_saved_by_powershell() {
    let save = |text: &str| {
        let file = tempfile::NamedTempFile::new().unwrap();
        let text = format!("\u{feff}# comment\r\n{text}\r\n");
        fs::write(&file, text.encode_utf16().flat_map(u16::to_le_bytes).collect::<Vec<_>>()).unwrap();
        file
    };
    let prices = save("cross_zone_gb = 2");
    let file = save(&format!("prices_file = {:?}", prices.path()));
    let config = load(&[], &[("MILEPOST_CONFIG", &format!("{}\r", file.path().display()))], None).unwrap();
    assert_eq!(config.prices.cross_zone_gb, 2.0);
}

#[test]
fn warning_is_a_log_level() {
    assert_eq!(load_texts(&[("log_filter", "warning, milepost = WARNING,")]).log_filter, "warn,milepost=warn");
}

#[test]
fn a_doubtful_value_has_one_warning() {
    for (file, expected) in [
        ("super_users = 'User:a,User:b'", "semicolons"),
        ("super_users = 'user:a'", "User:NAME"),
        ("super_users = 'User: a'", "space"),
        ("log_filter = 'verbose'", "\"verbose\" is taken for a module"),
        ("compaction_delay_max = '10M'", "write 10min"),
        ("[listener_name.plaintext]\nconnections_max_reauth = '1h 30M'", "write 30min"),
        ("memory = 4096", "memory: is only 4096 bytes"),
        ("object_bytes = 8", "object_bytes: is only 8 bytes"),
        ("memory = '1GiB'\ncache_bytes = '8GiB'", "cache_bytes: 8GiB does not fit"),
        ("zone = 'az1 '", "literally"),
        ("zone = \"az1\\n\"", "\"az1\\n\""),
        ("zone = '\"az1\"'", "literally"),
        ("zone = 'az1 # first'", "literally"),
        ("data_dir = '~/data'", "literally"),
        ("sasl_oauthbearer_expected_audience = ''", "tokens are rejected"),
        ("store = 's3://b?kms_key=k?proxy=env'", "no effect"),
        ("store = 's3://b#region=r'", "no effect"),
        ("store = 's3://b/$(NAMESPACE)'", "not expanded"),
        ("store = 'gs://b/${NAMESPACE}'", "not expanded"),
        ("store = 's3://b/kafka&region=eu-west-1'", "begin them with ?"),
        ("store = 'az://My_Container/k?account=acct'", "lowercase"),
        ("advertise = '$POD_IP:9092'", "not expanded"),
        ("zone = '{{ zone }}'", "not expanded"),
        ("zone = 'az1'\nzone_cidrs = '10.0.0.0/8=AZ1'", "letter case"),
        ("super_users = 'User:*'", "not a wildcard"),
        ("data_dir = '/a,/b'", "not a list"),
        ("super_users = 'User:CN=a, OU=b'", "CN=a,OU=b"),
        ("super_users = 'User:a,b'", "not a list"),
    ] {
        let warnings = warnings_of(file);
        assert!(matches!(&warnings[..], [one] if one.contains(expected)), "{file}: {warnings:?}");
    }
}

#[test]
fn ordinary_values_have_no_warning() {
    let file = |values: &[(_, _, _)]| values.iter().map(|(name, _, value)| format!("{name} = {value}\n")).collect();
    let others = "super_users = 'User:CN=a b,O=c'\nerase_interval = '31days'\nsocket_buffer_bytes = 0\nzone = ''";
    for file in [file(VALUES), file(LISTENER_VALUES), others.to_owned()] {
        assert_eq!(warnings_of(&file), [""; 0]);
    }
}

#[test]
fn an_error_shows_a_correct_form() {
    for (file, expected) in [
        ("num.partitions = 3", "line 1: num.partitions: there is no such setting; did you mean num_partitions?"),
        ("\"num.partitions\" = 3", "num_partitions?"),
        ("MILEPOST_DATA_DIR = 'a'", "data_dir?"),
        ("data-dir = 'a'", "data_dir?"),
        ("zone.cidrs = '10.0.0.0/8=a'", "zone_cidrs?"),
        ("connections.max.idle.ms = 5", "connections_max_idle?"),
        ("[listener_name.a]\nzone = 'a'", "before the first table"),
        ("broker_id =\u{a0}1", "plain spaces"),
        ("zone = “a”", "unexpected character '“'"),
        ("gc_interval = 60", "10min"),
        ("memory = 1.5", "4MiB"),
        ("memory = '1,5GiB'", "1.5GiB"),
        ("num_partitions = 1.000", "whole number"),
        ("console = 'maybe'", "true, false"),
        ("audit_log = false", "in quotes"),
        ("listen = ['a:1']", "one value"),
        ("seeds = ':9192'", "host:port"),
        ("advertise = ':9092'", "wildcard"),
        ("super_users = 'admin'", "User:alice"),
        ("super_users = {'User:a' = 'b'}", "\"a;b\""),
    ] {
        let error = load(&[], &[], Some(file)).unwrap_err().to_string();
        assert!(error.contains(expected), "{file}: {error}");
    }
}

#[test]
fn an_address_without_a_host_accepts_each_family_of_the_machine() {
    use std::net::{TcpListener, TcpStream};
    let short = "listen = ':0'\nadvertise = 'a:1'\nzone_listeners = 'az1=:0@a:2'\nmetrics_listen = ':0'";
    let short = load(&[], &[], Some(short)).unwrap();
    let address = "PLAINTEXT://:0".parse::<ListenerAddress>().unwrap().address;
    assert!(short.client_listeners.iter().map(|own| &own.listen).chain(&short.metrics_listen).eq([&address; 3]));
    let listener = TcpListener::bind(address.to_string()).unwrap();
    for host in ["127.0.0.1", "::1"].into_iter().filter(|host| TcpListener::bind((*host, 0)).is_ok()) {
        TcpStream::connect((host, listener.local_addr().unwrap().port())).expect(host);
    }
}

proptest::proptest! {
    #[test]
    fn any_value_is_accepted_or_refused(
        setting in proptest::sample::select([VALUES, LISTENER_VALUES].concat()),
        text in "([ ,;:=@/.\\[\\]\r\n\u{feff}é-]|[0-9]{1,20}|M|GiB|User|s3://){0,6}",
    ) {
        let file = format!("{} = {}", setting.0, toml::Value::from(text));
        if let Ok(config) = load(&[], &[], Some(&file)) {
            assert!(!warnings::find(&config, &[]).concat().contains(char::is_control));
        }
    }
}
