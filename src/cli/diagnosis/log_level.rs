//! `milepost log-level`, with Kafka's config resource BROKER_LOGGER (KIP-412).

use std::collections::BTreeMap;

use anyhow::Context;
use kafka_protocol::messages::IncrementalAlterConfigsRequest;
use kafka_protocol::messages::incremental_alter_configs_request::{AlterConfigsResource, AlterableConfig};
use milepost_base::config::HostPort;
use milepost_base::kafka_client::requests::configs_request;
use milepost_types::BrokerId;
use serde_json::json;

use super::brokers::{Brokers, Failures};
use crate::args::ConfigScope;
use crate::kafka_client::{DELETE, KafkaClient, NO_RESULT, SET, check_error, string};
use crate::table::{print_report, table};

const LOGGER_RESOURCE: i8 = 8;

/// By logger.
type Levels = BTreeMap<String, String>;

pub(super) async fn run(levels: &[(String, String)], reset: bool, scope: &ConfigScope) -> anyhow::Result<()> {
    let brokers = Brokers::connect(&scope.args, scope.broker).await?;
    let client = &brokers.client;
    let mut failures = Failures::default();
    let changing = brokers.each(&mut failures, async |id, address| {
        let before = describe(client, id, address).await?;
        let set = levels.iter().map(|(logger, level)| change(logger, SET).with_value(Some(string(level))));
        let deleted = before.keys().filter(|_| reset).map(|logger| change(logger, DELETE));
        let changes: Vec<_> = set.chain(deleted).collect();
        if changes.is_empty() {
            return Ok(before);
        }
        alter(client, id, address, changes).await?;
        describe(client, id, address).await
    });
    let by_broker = changing.await?;
    print_report(&json!({ "brokers": by_broker }), scope.args.json, |_| format(&by_broker))?;
    failures.expect_none()
}

pub(super) async fn describe(client: &KafkaClient, broker: BrokerId, address: &HostPort) -> anyhow::Result<Levels> {
    let request = configs_request(LOGGER_RESOURCE, &[&broker.to_string()]);
    let result = client.send(address, &request).await?.results.pop().context(NO_RESULT)?;
    check_error(result.error_code, result.error_message.as_deref())?;
    let loggers = result.configs.into_iter();
    Ok(loggers.map(|logger| (logger.name.to_string(), logger.value.unwrap_or_default().to_string())).collect())
}

fn change(logger: &str, operation: i8) -> AlterableConfig {
    AlterableConfig::default().with_name(string(logger)).with_config_operation(operation)
}

async fn alter(
    client: &KafkaClient,
    broker: BrokerId,
    address: &HostPort,
    changes: Vec<AlterableConfig>,
) -> anyhow::Result<()> {
    let resource = AlterConfigsResource::default()
        .with_resource_type(LOGGER_RESOURCE)
        .with_resource_name(string(&broker.to_string()))
        .with_configs(changes);
    let request = IncrementalAlterConfigsRequest::default().with_resources(vec![resource]);
    let result = client.send(address, &request).await?.responses.pop().context(NO_RESULT)?;
    check_error(result.error_code, result.error_message.as_deref())
}

/// Brokers with the same level share a row.
fn format(by_broker: &BTreeMap<BrokerId, Levels>) -> String {
    let mut rows: BTreeMap<(&String, &String), Vec<String>> = BTreeMap::new();
    for (broker, levels) in by_broker {
        for logger_and_level in levels {
            rows.entry(logger_and_level).or_default().push(broker.to_string());
        }
    }
    let rows =
        rows.into_iter().map(|((logger, level), brokers)| vec![logger.clone(), level.clone(), brokers.join(",")]);
    table(&["LOGGER", "LEVEL", "BROKERS"], &rows.collect::<Vec<_>>())
}
