use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use milepost_base::config::{Config, HostPort, ListenerConfig};
use milepost_security::AuthorizerMode;

use crate::dynamic_config::{STORAGE_CLASS, broker};

/// The configs that this broker was started with, under Kafka's names. Clones are cheap.
#[derive(Debug, Clone, Default)]
pub struct StaticBrokerConfigs {
    pub(super) values: Arc<BTreeMap<&'static str, String>>,
}

impl StaticBrokerConfigs {
    pub fn new(values: impl IntoIterator<Item = (&'static str, String)>) -> StaticBrokerConfigs {
        StaticBrokerConfigs { values: Arc::new(values.into_iter().collect()) }
    }
}

impl From<&Config> for StaticBrokerConfigs {
    fn from(config: &Config) -> StaticBrokerConfigs {
        let addresses = |address: fn(&ListenerConfig) -> &HostPort| {
            let listeners = config.client_listeners.iter();
            listeners.map(|own| format!("{}://{}", own.name, address(own))).collect::<Vec<_>>().join(",")
        };
        fn value_names<V: clap::ValueEnum>(values: &[V]) -> String {
            let names = values.iter().filter_map(|value| Some(value.to_possible_value()?.get_name().to_owned()));
            names.collect::<Vec<_>>().join(",")
        }
        let minutes = config.offsets_retention.as_secs() / 60;
        let configs = [
            ("advertised.listeners", addresses(|listener| &listener.advertise)),
            ("auto.create.topics.enable", config.auto_create_topics.to_string()),
            ("broker.id", config.broker_id.to_string()),
            ("broker.rack", config.zone.clone().unwrap_or_default()),
            ("connections.max.idle.ms", config.connections_max_idle.as_millis().to_string()),
            ("default.replication.factor", config.default_replication_factor.to_string()),
            ("group.consumer.assignors", value_names(&config.group_consumer_assignors)),
            ("group.consumer.heartbeat.interval.ms", config.group_consumer_heartbeat_interval.as_millis().to_string()),
            ("group.consumer.max.size", config.group_consumer_max_size.to_string()),
            ("group.consumer.migration.policy", value_names(&[config.group_consumer_migration_policy])),
            ("group.consumer.session.timeout.ms", config.group_consumer_session_timeout.as_millis().to_string()),
            ("group.initial.rebalance.delay.ms", config.group_initial_rebalance_delay.as_millis().to_string()),
            ("group.max.session.timeout.ms", config.group_max_session_timeout.as_millis().to_string()),
            ("group.max.size", config.group_max_size.to_string()),
            ("group.min.session.timeout.ms", config.group_min_session_timeout.as_millis().to_string()),
            ("group.share.delivery.count.limit", config.group_share_delivery_count_limit.to_string()),
            ("group.share.heartbeat.interval.ms", config.group_share_heartbeat_interval.as_millis().to_string()),
            ("group.share.max.size", config.group_share_max_size.to_string()),
            ("group.share.partition.max.record.locks", config.group_share_partition_max_record_locks.to_string()),
            ("group.share.record.lock.duration.ms", config.group_share_record_lock_duration.as_millis().to_string()),
            ("group.share.session.timeout.ms", config.group_share_session_timeout.as_millis().to_string()),
            ("listeners", addresses(|listener| &listener.listen)),
            ("log.dirs", config.data_dir.display().to_string()),
            ("max.connections", config.connections_max.to_string()),
            ("message.max.bytes", config.message_max_bytes.to_string()),
            ("milepost.internal.listener", config.internal_advertise.to_string()),
            ("milepost.store", config.store.to_string()),
            (STORAGE_CLASS, config.store.default_class().name().to_owned()),
            ("node.id", config.broker_id.to_string()),
            ("num.partitions", config.num_partitions.to_string()),
            ("offsets.retention.minutes", minutes.to_string()),
            ("offsets.topic.num.partitions", config.offsets_topic_partitions.to_string()),
            ("process.roles", "broker,controller".to_owned()),
            ("socket.request.max.bytes", config.request_bytes_max.to_string()),
            ("transaction.max.timeout.ms", config.transaction_max_timeout.as_millis().to_string()),
            ("transaction.state.log.num.partitions", config.transaction_topic_partitions.to_string()),
            ("transactional.id.expiration.ms", config.transactional_id_expiration.as_millis().to_string()),
        ];
        // In Kafka a value that is set explicitly counts as static, even if it equals the default. A parsed `Config`
        // does not contain whether a value was set, so values equal to the default count as defaults.
        let differs = |(name, value): &(&'static str, String)| {
            broker::find(name).is_none_or(|(config, _)| config.no_broker_default || config.default != value)
        };
        StaticBrokerConfigs::new(configs.into_iter().chain(security_configs(config)).filter(differs))
    }
}

/// A config that listeners have for themselves has one value here for all of them.
fn security_configs(config: &Config) -> [(&'static str, String); 8] {
    let listeners = &config.client_listeners;
    let protocols = listeners.iter().map(|listener| format!("{}:{}", listener.name, listener.protocol.name()));
    let client_certificates = listeners.iter().filter_map(|own| own.tls.as_ref()?.client_certificates.as_ref());
    let client_auth = match client_certificates.map(|clients| clients.are_required).max() {
        Some(true) => "required",
        Some(false) => "requested",
        None => "none",
    };
    let sasl = || listeners.iter().filter_map(|listener| listener.sasl.as_ref());
    let mechanisms: BTreeSet<&str> =
        sasl().flat_map(|sasl| &sasl.mechanisms).map(|mechanism| mechanism.name()).collect();
    let session_max = sasl().filter_map(|sasl| sasl.session_max).min().unwrap_or_default();
    let authorizer = match config.authorizer.mode {
        AuthorizerMode::Off => "",
        AuthorizerMode::Report => "report",
        AuthorizerMode::Acl => "acl",
    };
    let has_internal_tls = config.internal_tls.is_some() || config.own_internal_tls().is_some();
    let super_users: Vec<String> = config.authorizer.super_users.iter().map(ToString::to_string).collect();
    [
        ("allow.everyone.if.no.acl.found", config.authorizer.allow_everyone_if_no_acl_found.to_string()),
        ("authorizer.class.name", authorizer.to_owned()),
        ("connections.max.reauth.ms", session_max.as_millis().to_string()),
        ("listener.security.protocol.map", protocols.collect::<Vec<_>>().join(",")),
        ("sasl.enabled.mechanisms", mechanisms.into_iter().collect::<Vec<_>>().join(",")),
        ("security.inter.broker.protocol", if has_internal_tls { "SSL" } else { "PLAINTEXT" }.to_owned()),
        ("ssl.client.auth", client_auth.to_owned()),
        ("super.users", super_users.join(";")),
    ]
}

#[cfg(test)]
mod tests {
    use milepost_base::config::ServeArgs;

    use super::*;

    #[test]
    fn security_configs_summarize_the_listeners() {
        let flags = [
            "--listeners=SSL://h:1,IN://h:2,SASL_SSL://h:3",
            "--listener-security-protocol-map=IN:SASL_PLAINTEXT",
            "--ssl-keystore-location=broker.pem",
            "--ssl-truststore-location=ca.pem",
            "--ssl-client-auth=requested",
            "--sasl-enabled-mechanisms=SCRAM-SHA-512,PLAIN",
            "--connections-max-reauth=1h",
            "--authorizer=acl",
        ];
        let configs = StaticBrokerConfigs::from(&Config::load_from(ServeArgs::from_flags(flags).unwrap(), []).unwrap());
        for (name, expected) in [
            ("listeners", Some("SSL://h:1,IN://h:2,SASL_SSL://h:3")),
            ("listener.security.protocol.map", Some("SSL:SSL,IN:SASL_PLAINTEXT,SASL_SSL:SASL_SSL")),
            ("ssl.client.auth", Some("requested")),
            ("sasl.enabled.mechanisms", Some("PLAIN,SCRAM-SHA-512")),
            ("connections.max.reauth.ms", Some("3600000")),
            ("authorizer.class.name", Some("acl")),
            ("super.users", None),
        ] {
            assert_eq!(configs.values.get(name).map(String::as_str), expected, "{name}");
        }
    }
}
