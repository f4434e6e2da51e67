//! `milepost config get`, `set` and `unset`: the dynamic configs of brokers.

use std::collections::BTreeMap;

use anyhow::{Context, ensure};
use clap::Subcommand;
use kafka_protocol::messages::IncrementalAlterConfigsRequest;
use kafka_protocol::messages::describe_configs_response::DescribeConfigsResourceResult as DescribedConfig;
use kafka_protocol::messages::incremental_alter_configs_request::{AlterConfigsResource, AlterableConfig};
use milepost_base::config::HostPort;
use milepost_base::config::command_values::{key_and_value, name};
use milepost_base::kafka_client::requests::configs_request;
use milepost_cluster::dynamic_config::ConfigSource;
use milepost_cluster::dynamic_config::typed::ConfigsOf;
use milepost_types::BrokerId;
use serde_json::json;

use crate::any_broker::AnyBroker;
use crate::args::ConfigScope;
use crate::kafka_client::{BROKER_RESOURCE, DELETE, KafkaClient, NO_RESULT, SET, check_error, string};
use crate::table::{optional, print_report, table, warn};
use crate::undo::{Configured, with_way_back};

#[derive(Debug, Subcommand)]
pub enum DynamicConfigCommand {
    /// Show the dynamic configs that are set for all brokers, or all configs of one broker
    Get {
        /// Show only these configs, also if they have their default
        #[arg(value_name = "KEY", value_parser = name)]
        keys: Vec<String>,
        #[command(flatten)]
        scope: ConfigScope,
    },
    /// Change dynamic configs of running brokers, such as log.retention.ms=7d
    Set {
        /// Configs with Kafka's names
        #[arg(required = true, value_name = "KEY=VALUE", value_parser = key_and_value)]
        configs: Vec<(String, String)>,
        #[command(flatten)]
        scope: ConfigScope,
    },
    /// Return dynamic configs to their defaults
    Unset {
        /// Configs with Kafka's names
        #[arg(required = true, value_name = "KEY", value_parser = name)]
        keys: Vec<String>,
        #[command(flatten)]
        scope: ConfigScope,
    },
}

/// `None` deletes a config.
type Changes = BTreeMap<String, Option<String>>;

pub async fn run(command: DynamicConfigCommand) -> anyhow::Result<()> {
    match command {
        DynamicConfigCommand::Get { keys, scope } => get(&ConfigsOf::Broker.names(&keys), &scope).await,
        DynamicConfigCommand::Set { configs, scope } => {
            let configs = translated(ConfigsOf::Broker, &configs)?;
            change(configs.into_iter().map(|(key, value)| (key, Some(value))).collect(), &scope).await
        }
        DynamicConfigCommand::Unset { keys, scope } => {
            change(ConfigsOf::Broker.deletions(&keys, warn).into_iter().map(|key| (key, None)).collect(), &scope).await
        }
    }
}

/// The configs in Kafka's forms. Shows those that were typed differently.
pub(super) fn translated(kind: ConfigsOf, typed: &[(String, String)]) -> anyhow::Result<Vec<(String, String)>> {
    let configs = kind.values(typed, warn).map_err(anyhow::Error::msg)?;
    for (name, value) in configs.iter().filter(|config| !typed.contains(config)) {
        eprintln!("using {name}={}", value.escape_debug());
    }
    Ok(configs)
}

async fn get(keys: &[String], scope: &ConfigScope) -> anyhow::Result<()> {
    let broker = AnyBroker::connect(&scope.args).await?;
    let (mut configs, mut rows) = (Vec::new(), Vec::new());
    for (name, config) in look_up(&broker, scope.broker, keys).await? {
        let (value, source) = (config.value.as_deref(), source_name(config.config_source));
        configs.push(json!({ "name": name, "value": value, "source": source, "read_only": config.read_only }));
        rows.push(vec![name, source.to_owned(), optional(value)]);
    }
    let report = json!({ "broker": scope.broker, "configs": configs });
    print_report(&report, scope.args.json, |_| table(&["CONFIG", "SOURCE", "VALUE"], &rows))
}

fn source_name(code: i8) -> &'static str {
    let names = [
        (ConfigSource::DynamicBroker, "broker"),
        (ConfigSource::DynamicDefaultBroker, "cluster"),
        (ConfigSource::StaticBroker, "setting"),
    ];
    names.into_iter().find(|(source, _)| *source as i8 == code).map_or("default", |(_, name)| name)
}

async fn change(changes: Changes, scope: &ConfigScope) -> anyhow::Result<()> {
    let broker = AnyBroker::connect(&scope.args).await?;
    // As in Kafka, brokers would store a mistyped name.
    look_up(&broker, scope.broker, &changes.keys().cloned().collect::<Vec<_>>()).await?;
    let altering = alter(&broker.client, address(&broker, scope.broker)?, scope.broker, &changes);
    let keys = changes.keys().map(String::as_str).collect();
    with_way_back(&broker, Configured::Brokers(scope.broker), keys, altering)
        .await
        .context("cannot change the configs")?;
    let brokers = scope.broker.map_or("all brokers".to_owned(), |id| format!("broker {id}"));
    let report = json!({ "broker": scope.broker, "changes": changes });
    print_report(&report, scope.args.json, |_| format!("configs of {brokers} changed\n"))
}

/// A broker handles only its own configs, and those for all brokers.
fn address(broker: &AnyBroker, id: Option<BrokerId>) -> anyhow::Result<&HostPort> {
    Ok(if id.is_some() { &broker.listed(id)?.1 } else { broker.address() })
}

/// The configs with these names, or all. One that is not set for all brokers has the value of a single broker.
async fn look_up(
    broker: &AnyBroker,
    id: Option<BrokerId>,
    keys: &[String],
) -> anyhow::Result<BTreeMap<String, DescribedConfig>> {
    let mut configs = describe(&broker.client, address(broker, id)?, id).await?;
    if !keys.iter().all(|key| configs.contains_key(key)) {
        let (id, address) = broker.listed(id)?;
        configs = describe(&broker.client, address, Some(*id)).await?.into_iter().chain(configs).collect();
        for key in keys {
            ensure!(
                configs.contains_key(key),
                "there is no config {key:?}: `milepost config get --broker {id}` lists them"
            );
        }
    }
    configs.retain(|name, _| keys.is_empty() || keys.contains(name));
    Ok(configs)
}

/// Without `broker`, the configs that are set for all brokers.
pub(super) async fn describe(
    client: &KafkaClient,
    address: &HostPort,
    broker: Option<BrokerId>,
) -> anyhow::Result<BTreeMap<String, DescribedConfig>> {
    let request = configs_request(BROKER_RESOURCE, &[&broker.map(|id| id.to_string()).unwrap_or_default()]);
    let result = client.send(address, &request).await?.results.pop().context(NO_RESULT)?;
    check_error(result.error_code, result.error_message.as_deref())?;
    Ok(result.configs.into_iter().map(|config| (config.name.to_string(), config)).collect())
}

pub(super) async fn alter(
    client: &KafkaClient,
    address: &HostPort,
    broker: Option<BrokerId>,
    changes: &Changes,
) -> anyhow::Result<()> {
    let configs = changes.iter().map(|(name, value)| {
        AlterableConfig::default()
            .with_name(string(name))
            .with_config_operation(if value.is_some() { SET } else { DELETE })
            .with_value(value.as_deref().map(string))
    });
    let resource = AlterConfigsResource::default()
        .with_resource_type(BROKER_RESOURCE)
        .with_resource_name(broker.map(|id| string(&id.to_string())).unwrap_or_default())
        .with_configs(configs.collect());
    let request = IncrementalAlterConfigsRequest::default().with_resources(vec![resource]);
    let result = client.send(address, &request).await?.responses.pop().context(NO_RESULT)?;
    check_error(result.error_code, result.error_message.as_deref())
}
