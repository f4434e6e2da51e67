//! Names the counterparts of Kafka's configuration, for people who have only exchanged the image or the program.
//! No message has a value, which may be a password.

use std::path::Path;

use anyhow::anyhow;
use milepost_base::config::{Config, ConfigError, ServeArgs, is_service_link, similar_setting};
use milepost_base::kafka_client::Properties;
use milepost_cluster::dynamic_config::broker;

/// The image apache/kafka reads this file.
const MOUNTED_FILE: &str = "/mnt/shared/config/server.properties";
/// These describe the installation of Kafka, and are no broker configs.
const OTHER_VARIABLES: [&str; 3] = ["KAFKA_HOME", "KAFKA_VERSION", "KAFKA_CLASSPATH"];

/// Properties of Kafka, and our settings with other names.
const RENAMED: &[(&str, &str)] = &[
    ("advertised.host.name", "advertise"),
    ("authorizer.class.name", "authorizer"),
    ("broker.rack", "zone"),
    ("controller.quorum.bootstrap.servers", "seeds"),
    ("controller.quorum.voters", "seeds"),
    ("heap.opts", "memory"),
    ("inter.broker.listener.name", "internal_listen"),
    ("jmx.port", "metrics_listen"),
    ("kraft.cluster.id", "cluster_id"),
    ("log.dir", "data_dir"),
    ("log.dirs", "data_dir"),
    ("log4j.root.loglevel", "log_filter"),
    ("max.connections", "connections_max"),
    ("node.id", "broker_id"),
    ("offsets.topic.num.partitions", "offsets_topic_partitions"),
    ("offsets.topic.replication.factor", "default_replication_factor"),
    ("sasl.jaas.config", "initial_credentials_file"),
    ("security.inter.broker.protocol", "internal_tls"),
    ("socket.receive.buffer.bytes", "socket_buffer_bytes"),
    ("socket.request.max.bytes", "request_bytes_max"),
    ("socket.send.buffer.bytes", "socket_buffer_bytes"),
    ("transaction.state.log.num.partitions", "transaction_topic_partitions"),
    ("transaction.state.log.replication.factor", "default_replication_factor"),
    ("zookeeper.connect", "seeds"),
];

/// Kafka has these in several units, of which only milliseconds are dynamic.
const IN_MILLISECONDS: &[(&str, &str)] = &[
    ("log.retention.hours", "log.retention.ms"),
    ("log.retention.minutes", "log.retention.ms"),
    ("log.roll.hours", "log.roll.ms"),
];

/// As [`Config::load`]. If the file is one of Kafka, the error has the counterpart of each key.
pub fn load_config(args: ServeArgs) -> anyhow::Result<Config> {
    let error = match Config::load(args) {
        Ok(config) => return Ok(config),
        Err(error) => error,
    };
    let ConfigError::File { path, .. } = &error else { return Err(error.into()) };
    let Some(lines) = of_file(path) else { return Err(error.into()) };
    Err(anyhow!("{error}\nThis seems to be a file of Kafka, but settings are in TOML:\n  {}", lines.join("\n  ")))
}

/// For the variables and the mounted file of Kafka's images.
pub fn warnings() -> Vec<String> {
    let variables =
        std::env::vars_os().filter_map(|(name, value)| of_variable(name.to_str()?, &value.to_string_lossy()));
    let file = of_file(Path::new(MOUNTED_FILE)).into_iter().flatten();
    variables.chain(file.map(|line| format!("{MOUNTED_FILE} is not read; {line}"))).collect()
}

/// For a variable with our prefix that is no setting.
pub fn hint(variable: &str) -> Option<String> {
    known_counterpart(&property_of(variable.strip_prefix("MILEPOST_")?), true)
}

fn property_of(variable: &str) -> String {
    // Kafka's images write an underscore as two.
    variable.to_ascii_lowercase().replace('_', ".").replace("...", "-").replace("..", "_")
}

fn of_variable(name: &str, value: &str) -> Option<String> {
    // Bitnami's image has the longer prefix.
    let rest =
        name.strip_prefix("KAFKA_CFG_").or(name.strip_prefix("KAFKA_")).or((name == "CLUSTER_ID").then_some(name))?;
    let is_for_broker = !OTHER_VARIABLES.contains(&name) && !is_service_link(name, value);
    is_for_broker
        .then(|| format!("{name} is a variable of Kafka, and has no effect: {}", counterpart(&property_of(rest), true)))
}

/// `None` unless the file has a property of Kafka's brokers that is not written like our setting.
fn of_file(path: &Path) -> Option<Vec<String>> {
    let file = Properties::decode(&std::fs::read(path).ok().filter(|_| path.is_file())?).ok()?;
    let is_key =
        |key: &&str| key.starts_with(|c: char| c.is_ascii_lowercase()) && (key.contains('.') || *key == "listeners");
    let is_plain = |key: &&str| key.chars().all(|c| c.is_ascii_alphanumeric() || "._-".contains(c));
    let keys = Vec::from_iter(file.keys().filter(is_key).filter(is_plain));
    let is_kafkas = keys.iter().any(|key| key.contains('.') && known_counterpart(key, false).is_some());
    is_kafkas.then(|| keys.iter().map(|key| format!("{key}: {}", counterpart(key, false))).collect())
}

fn counterpart(property: &str, is_variable: bool) -> String {
    known_counterpart(property, is_variable).unwrap_or_else(|| "Milepost has no counterpart".to_owned())
}

fn known_counterpart(property: &str, is_variable: bool) -> Option<String> {
    let find = |table: &[(&str, &'static str)]| table.iter().find(|(name, _)| *name == property).map(|(_, ours)| *ours);
    if let Some((listener, key)) = property.strip_prefix("listener.name.").and_then(|rest| rest.split_once('.')) {
        // The key may begin with a mechanism of SASL.
        let setting = similar_setting(key).or_else(|| similar_setting(key.split_once('.')?.1));
        let own = setting.map(|setting| format!("set {setting} in the table [listener_name.{listener}] of the file"));
        return own.or_else(|| known_counterpart(key.split_once('.')?.1, is_variable));
    }
    if let Some(setting) = find(RENAMED).or_else(|| similar_setting(property)) {
        let name = if is_variable { format!("MILEPOST_{}", setting.to_uppercase()) } else { setting.to_owned() };
        let has_unit = [".ms", ".minutes"].iter().any(|unit| property.ends_with(unit));
        return Some(format!("set {name}{}", if has_unit { ", with a unit as in 500ms" } else { "" }));
    }
    let name = find(IN_MILLISECONDS).unwrap_or(property);
    let (config, is_dynamic) = broker::find(name)?;
    let has_effect = is_dynamic && !config.documentation.contains("no effect");
    Some(if has_effect {
        format!("run `milepost config set {name}=VALUE`")
    } else {
        "Milepost does not need it".to_owned()
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_variable_of_kafka_has_its_counterpart_or_is_said_to_have_none() {
        for (name, end) in [
            ("KAFKA_ADVERTISED_LISTENERS", "set MILEPOST_ADVERTISED_LISTENERS"),
            ("KAFKA_CFG_NODE_ID", "set MILEPOST_BROKER_ID"),
            ("KAFKA_AUTO_CREATE_TOPICS_ENABLE", "set MILEPOST_AUTO_CREATE_TOPICS"),
            (
                "KAFKA_GROUP_INITIAL_REBALANCE_DELAY_MS",
                "MILEPOST_GROUP_INITIAL_REBALANCE_DELAY, with a unit as in 500ms",
            ),
            ("KAFKA_SSL_KEYSTORE_PASSWORD", "set MILEPOST_SSL_KEYSTORE_PASSWORD_FILE"),
            ("KAFKA_LOG_RETENTION_HOURS", "`milepost config set log.retention.ms=VALUE`"),
            ("KAFKA_PROCESS_ROLES", "does not need it"),
            ("KAFKA_OPTS", "has no counterpart"),
            ("CLUSTER_ID", "set MILEPOST_CLUSTER_ID"),
        ] {
            let warning = of_variable(name, "secret").unwrap();
            assert!(warning.ends_with(end) && !warning.contains("secret"), "{warning}");
        }
        assert_eq!([of_variable("KAFKA_PORT", "tcp://10.0.0.1:9092"), of_variable("PATH", "/")], [None, None]);
        assert!(RENAMED.iter().all(|(_, setting)| similar_setting(setting) == Some(setting)));
    }

    #[test]
    fn only_a_file_of_kafka_is_explained() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let explain = |text: &str| std::fs::write(&file, text).ok().and_then(|()| of_file(file.path()));
        let lines = explain("# Kafka\nlisteners=PLAINTEXT://:9092\nlog.dirs=/data\nunknown.key=1").unwrap();
        assert_eq!(
            lines,
            ["listeners: set listeners", "log.dirs: set data_dir", "unknown.key: Milepost has no counterpart"]
        );
        assert_eq!(explain("listeners = 'A://h:1'\nlistener_name.a.ssl_client_auth = 'none'\nzome = 'a'"), None);
    }
}
