//! The commands that undo a change of retention or `cleanup.policy`.

use milepost_base::kafka_client::requests::configs_request;
use milepost_cluster::dynamic_config::ConfigSource;
use milepost_types::BrokerId;

use super::hint::{UndoPoint, command};
use crate::any_broker::AnyBroker;
use crate::kafka_client::{BROKER_RESOURCE, TOPIC_RESOURCE};

#[derive(Clone, Copy)]
pub(crate) enum Configured<'a> {
    Topic(&'a str),
    /// `None` for all.
    Brokers(Option<BrokerId>),
}

/// Runs the change of these keys, and prints the way back if it may delete records.
pub(crate) async fn with_way_back<T>(
    broker: &AnyBroker,
    configured: Configured<'_>,
    mut keys: Vec<&str>,
    change: impl Future<Output = anyhow::Result<T>>,
) -> anyhow::Result<T> {
    keys.retain(|key| matches!(key.trim_start_matches("log."), "retention.ms" | "retention.bytes" | "cleanup.policy"));
    if keys.is_empty() {
        return change.await;
    }
    let commands = configured.way_back(broker, &keys).await;
    let point = UndoPoint::before_change(broker).await;
    let changed = change.await?;
    eprintln!("to undo this: {}", commands.unwrap_or_else(|| format!("set the former {}", keys.join(" and "))));
    point.hint_at_topic(if let Configured::Topic(name) = configured { name } else { "TOPIC" });
    Ok(changed)
}

impl Configured<'_> {
    /// `None` if the configs cannot be read.
    async fn way_back(self, broker: &AnyBroker, keys: &[&str]) -> Option<String> {
        let (kind, name, source, address) = match self {
            Self::Topic(name) => (TOPIC_RESOURCE, name.to_owned(), ConfigSource::DynamicTopic, broker.address()),
            Self::Brokers(None) => {
                (BROKER_RESOURCE, String::new(), ConfigSource::DynamicDefaultBroker, broker.address())
            }
            Self::Brokers(Some(id)) => {
                (BROKER_RESOURCE, id.to_string(), ConfigSource::DynamicBroker, &broker.listed(Some(id)).ok()?.1)
            }
        };
        let request = configs_request(kind, &[&name]);
        let result = broker.client.send(address, &request).await.ok()?.results.pop().filter(|of| of.error_code == 0)?;
        let scope = if name.is_empty() { Vec::new() } else { vec!["--broker", name.as_str()] };
        let commands = keys.iter().map(|&key| {
            let own = result.configs.iter().find(|of| of.name.as_str() == key && of.config_source == source as i8);
            match (self, own.and_then(|of| Some(format!("{key}={}", of.value.as_deref()?)))) {
                (Self::Topic(name), Some(pair)) => command("topics alter", name, &["--config", &pair]),
                (Self::Topic(name), None) => command("topics alter", name, &["--delete-config", key]),
                (Self::Brokers(_), Some(pair)) => command("config set", &pair, &scope),
                (Self::Brokers(_), None) => command("config unset", key, &scope),
            }
        });
        Some(Vec::from_iter(commands).join(" && "))
    }
}
