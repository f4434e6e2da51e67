//! `milepost quotas`.

use std::collections::BTreeMap;

use anyhow::{Context, ensure};
use clap::{Args, Subcommand, ValueEnum};
use kafka_protocol::messages::alter_client_quotas_request::{EntityData, EntryData, OpData};
use kafka_protocol::messages::{AlterClientQuotasRequest, DescribeClientQuotasRequest};
use milepost_base::config::ByteSize;
use milepost_base::config::command_values::{byte_rate, key_and_value, name, user, without_per_second};
use serde_json::json;

use crate::any_broker::AnyBroker;
use crate::args::ChangeArgs;
use crate::kafka_client::{NO_RESULT, check_error, string};
use crate::table::{print_report, shortened, table};

#[derive(Debug, Subcommand)]
pub enum QuotasCommand {
    /// Show all quotas
    List(ChangeArgs),
    /// Set quotas. They apply to each broker separately
    Set {
        /// producer_byte_rate or consumer_byte_rate (per second, such as 10MB), request_percentage,
        /// controller_mutation_rate; for an address connection_creation_rate
        #[arg(required = true, value_name = "KEY=VALUE", value_delimiter = ',', value_parser = quota)]
        quotas: Vec<(String, f64)>,
        #[command(flatten)]
        entity: QuotaEntity,
        #[command(flatten)]
        args: ChangeArgs,
    },
    /// Delete quotas
    Delete {
        /// The quotas to delete [default: all of this user, client id or address]
        #[arg(value_name = "KEY", value_delimiter = ',', value_parser = quota_key)]
        keys: Vec<String>,
        #[command(flatten)]
        entity: QuotaEntity,
        #[command(flatten)]
        args: ChangeArgs,
    },
}

#[derive(Debug, Args)]
#[group(required = true, multiple = true)]
pub struct QuotaEntity {
    /// For this user
    #[arg(long, value_parser = user)]
    pub user: Option<String>,
    /// For this client id. Can be combined with a user
    #[arg(long, value_parser = name)]
    pub client_id: Option<String>,
    /// For this IP address
    #[arg(long, value_parser = name)]
    pub ip: Option<String>,
    /// For each one that has no quota of its own. May be repeated
    #[arg(long, value_name = "KIND", value_delimiter = ',')]
    pub default: Vec<EntityKind>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum EntityKind {
    User,
    ClientId,
    Ip,
}

fn quota_key(text: &str) -> Result<String, &'static str> {
    Ok(name(text)?.to_ascii_lowercase().replace(['-', '.'], "_"))
}

fn quota(text: &str) -> Result<(String, f64), &'static str> {
    let (key, value) = key_and_value(text)?;
    let key = quota_key(&key)?;
    let size = byte_rate(&value).ok().filter(|_| key.ends_with("byte_rate")).map(|ByteSize(bytes)| bytes as f64);
    let number = if key.ends_with("percentage") { value.trim_end_matches('%') } else { without_per_second(&value) };
    let value = number.trim_end().parse().ok().or(size).filter(|value| value.is_finite() && *value > 0.0);
    Ok((key, value.ok_or("expected a number above 0, or for a byte rate a size such as 10MB")?))
}

/// Kafka's entity types.
const TYPES: [&str; 3] = ["user", "client-id", "ip"];
/// The default entity in tables.
const DEFAULT_NAME: &str = "(default)";

/// Names by entity type. `None` is the default entity.
type Entity = BTreeMap<String, Option<String>>;
type Values = BTreeMap<String, f64>;

pub async fn run(command: QuotasCommand) -> anyhow::Result<()> {
    match command {
        QuotasCommand::List(args) => print(&describe(&AnyBroker::connect(&args).await?).await?, "", &args),
        QuotasCommand::Set { quotas, entity, args } => {
            let (entity, values) = (entity_of(entity)?, Values::from_iter(quotas));
            let broker = AnyBroker::connect(&args).await?;
            let entity = with_defaults(&broker, entity).await?;
            alter(&broker, &entity, &values, false).await?;
            print(&[(entity, values)].into(), "\nthese quotas were set\n", &args)
        }
        QuotasCommand::Delete { keys, entity, args } => {
            let entity = entity_of(entity)?;
            let broker = AnyBroker::connect(&args).await?;
            let entity = with_defaults(&broker, entity).await?;
            let values = describe(&broker).await?.remove(&entity);
            let mut values = values.context("there is no such quota (see `milepost quotas list`)")?;
            for key in &keys {
                ensure!(values.contains_key(key), "{key:?} is not set, only {:?}", values.keys());
            }
            values.retain(|key, _| keys.is_empty() || keys.contains(key));
            alter(&broker, &entity, &values, true).await?;
            print(&[(entity, values)].into(), "\nthese quotas were deleted\n", &args)
        }
    }
}

fn entity_of(flags: QuotaEntity) -> anyhow::Result<Entity> {
    let names = [(EntityKind::User, flags.user), (EntityKind::ClientId, flags.client_id), (EntityKind::Ip, flags.ip)];
    let mut entity = Entity::new();
    for (flag, (kind, name)) in TYPES.into_iter().zip(names) {
        let is_default = flags.default.contains(&kind);
        ensure!(name.is_none() || !is_default, "--{flag} cannot be combined with --default {flag}");
        ensure!(name.as_deref() != Some("*"), "quotas have no wildcard: use --default {flag}");
        if is_default || name.is_some() {
            entity.insert(flag.to_owned(), name);
        }
    }
    Ok(entity)
}

/// Accepts [`DEFAULT_NAME`], unless there is a quota for exactly this name.
async fn with_defaults(broker: &AnyBroker, entity: Entity) -> anyhow::Result<Entity> {
    if entity.values().flatten().all(|name| name != DEFAULT_NAME) || describe(broker).await?.contains_key(&entity) {
        return Ok(entity);
    }
    Ok(entity.into_iter().map(|(kind, name)| (kind, name.filter(|name| name != DEFAULT_NAME))).collect())
}

async fn describe(broker: &AnyBroker) -> anyhow::Result<BTreeMap<Entity, Values>> {
    let response = broker.send(&DescribeClientQuotasRequest::default()).await?;
    check_error(response.error_code, response.error_message.as_deref()).context("cannot read the quotas")?;
    let entries = response.entries.into_iter().flatten().map(|entry| {
        let parts = entry.entity.iter();
        let entity = parts.map(|part| (part.entity_type.to_string(), part.entity_name.as_deref().map(str::to_owned)));
        (entity.collect(), entry.values.iter().map(|quota| (quota.key.to_string(), quota.value)).collect())
    });
    Ok(entries.collect())
}

async fn alter(broker: &AnyBroker, entity: &Entity, values: &Values, remove: bool) -> anyhow::Result<()> {
    let parts = entity.iter().map(|(kind, name)| {
        EntityData::default().with_entity_type(string(kind)).with_entity_name(name.as_deref().map(string))
    });
    let ops = values
        .iter()
        .map(|(key, value)| OpData::default().with_key(string(key)).with_value(*value).with_remove(remove));
    let entry = EntryData::default().with_entity(parts.collect()).with_ops(ops.collect());
    let mut response = broker.send(&AlterClientQuotasRequest::default().with_entries(vec![entry])).await?;
    let result = response.entries.pop().context(NO_RESULT)?;
    check_error(result.error_code, result.error_message.as_deref()).context("cannot change the quotas")
}

fn print(quotas: &BTreeMap<Entity, Values>, result: &str, args: &ChangeArgs) -> anyhow::Result<()> {
    let (mut entries, mut rows) = (Vec::new(), Vec::new());
    for (entity, values) in quotas {
        entries.push(json!({ "entity": entity, "values": values }));
        let names =
            TYPES.map(|kind| shortened(entity.get(kind).map_or("-", |name| name.as_deref().unwrap_or(DEFAULT_NAME))));
        rows.extend(values.iter().map(|(key, value)| [&names[..], &[key.clone(), value.to_string()]].concat()));
    }
    let header = ["USER", "CLIENT ID", "IP", "QUOTA", "VALUE"];
    print_report(&json!({ "quotas": entries }), args.json, |_| table(&header, &rows) + result)
}
