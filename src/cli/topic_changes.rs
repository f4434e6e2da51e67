//! `milepost topics create`, `alter`, `delete` and `undelete`. Several topics are changed one after the other, up to the
//! first failure.

use std::collections::BTreeSet;

use anyhow::{Context, bail, ensure};
use clap::{ArgGroup, Args};
use kafka_protocol::messages::create_partitions_request::CreatePartitionsTopic;
use kafka_protocol::messages::create_topics_request::{CreatableTopic, CreatableTopicConfig};
use kafka_protocol::messages::delete_topics_response::DeletableTopicResult;
use kafka_protocol::messages::incremental_alter_configs_request::{AlterConfigsResource, AlterableConfig};
use kafka_protocol::messages::{
    CreatePartitionsRequest, CreateTopicsRequest, DeleteTopicsRequest, IncrementalAlterConfigsRequest,
};
use milepost_admin::reports::{DeletedTopics, ReportRequest};
use milepost_api::{DELETED_TOPIC_TAG, DeletedTopicAction, DeletedTopicRequest};
use milepost_base::config::command_values::{key_and_value, name};
use milepost_cluster::dynamic_config::typed::ConfigsOf;
use milepost_cluster::metadata::is_internal;
use milepost_reader::ReaderConfig;
use milepost_wire::protocol::ErrorCode;
use serde::Serialize;
use serde_json::json;
use uuid::Uuid;

use crate::any_broker::AnyBroker;
use crate::args::{ChangeArgs, ClusterArgs};
use crate::broker_configs::translated;
use crate::kafka_client::{DELETE, NO_RESULT, REQUEST_TIMEOUT_MS, SET, TOPIC_RESOURCE, check_error, string};
use crate::replication_factor;
use crate::report_client::read_report;
use crate::table::{print_report, warn};
use crate::topic_names::{TopicNames, existing};
use crate::undo::{Configured, UndoPoint, hint_at_undelete, with_way_back};

#[derive(Debug, Args)]
pub struct CreateTopicArgs {
    /// A topic, or several as in a,b
    pub name: String,
    /// Number of partitions [default: that of the brokers]
    #[arg(long, short, value_parser = clap::value_parser!(i32).range(1..))]
    pub partitions: Option<i32>,
    /// Replicas of the batch pointers [default: that of the brokers]
    #[arg(long, short, value_parser = clap::value_parser!(i16).range(1..))]
    pub replication_factor: Option<i16>,
    /// A topic config, such as retention.ms=7d. May be repeated
    #[arg(long = "config", short, value_name = "KEY=VALUE", value_parser = key_and_value)]
    pub configs: Vec<(String, String)>,
    /// Succeed if the topic exists, and leave it unchanged
    #[arg(long)]
    pub if_not_exists: bool,
    #[command(flatten)]
    pub args: ChangeArgs,
}

#[derive(Debug, Args)]
#[command(group(ArgGroup::new("change").required(true).multiple(true)))]
pub struct AlterTopicArgs {
    /// A topic, several as in a,b, or a regular expression as in 'shop-.*'
    pub name: String,
    /// The new number of partitions. It can only grow
    #[arg(long, short, group = "change", value_parser = clap::value_parser!(i32).range(1..))]
    pub partitions: Option<i32>,
    /// Set a topic config. May be repeated
    #[arg(long = "config", short, group = "change", value_name = "KEY=VALUE", value_parser = key_and_value)]
    pub configs: Vec<(String, String)>,
    /// Return a topic config to its default. May be repeated
    #[arg(long = "delete-config", group = "change", value_name = "KEY", value_parser = name)]
    pub deleted_configs: Vec<String>,
    /// The new number of replicas. The command waits until they have caught up
    #[arg(long, short, group = "change", value_parser = clap::value_parser!(u16).range(1..))]
    pub replication_factor: Option<u16>,
    /// Change the topics that a regular expression matches. Topics that are named need no --execute
    #[arg(long)]
    pub execute: bool,
    #[command(flatten)]
    pub args: ChangeArgs,
}

#[derive(Serialize)]
struct TopicChange {
    topic: String,
    /// False if `--if-exists` or `--if-not-exists` applied, and in a preview.
    changed: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    partitions: Option<i32>,
    #[serde(skip_serializing_if = "Option::is_none")]
    replication_factor: Option<i16>,
    /// Continues a sentence that begins with the topic.
    #[serde(skip)]
    text: String,
}

impl TopicChange {
    fn new(topic: &str, changed: bool, text: &str) -> TopicChange {
        TopicChange {
            topic: topic.to_owned(),
            changed,
            partitions: None,
            replication_factor: None,
            text: text.to_owned(),
        }
    }
}

/// Also prints the changes before a failure.
async fn change_each<'a, F: Future<Output = anyhow::Result<TopicChange>>>(
    names: &TopicNames,
    selected: &'a BTreeSet<String>,
    args: &ChangeArgs,
    change: impl Fn(&'a str) -> F,
) -> anyhow::Result<()> {
    let is_json_list = args.json && !names.is_single();
    let mut changes = Vec::new();
    let changing = async {
        for name in selected {
            let done = change(name).await?;
            if !is_json_list {
                print_report(&done, args.json, |done| format!("topic {} {}\n", done.topic, done.text))?;
            }
            changes.push(done);
        }
        anyhow::Ok(())
    };
    let result = changing.await;
    if names.is_single() {
        return result;
    }
    print_report(&json!({ "topics": changes }), args.json, |_| String::new())?;
    result.with_context(|| format!("stopped after {} of {} topics", changes.len(), selected.len()))
}

fn preview(selected: &BTreeSet<String>, verb: &str, args: &ChangeArgs) -> anyhow::Result<()> {
    let topics: Vec<_> = selected.iter().map(|name| TopicChange::new(name, false, "")).collect();
    print_report(&json!({ "topics": topics }), args.json, |_| {
        let names: Vec<_> = selected.iter().map(String::as_str).collect();
        format!("{}\n\nnothing was changed: --execute {verb} these topics\n", names.join("\n"))
    })
}

pub(super) async fn create(mut create: CreateTopicArgs) -> anyhow::Result<()> {
    create.configs = translated(ConfigsOf::Topic, &create.configs)?;
    let names = TopicNames::parse(&create.name)?;
    let selected = names.named()?;
    let broker = AnyBroker::connect(&create.args).await?;
    if !names.is_single() {
        for name in &selected {
            create_one(&broker, name, &create, true).await?;
        }
    }
    change_each(&names, &selected, &create.args, |name| create_one(&broker, name, &create, false)).await
}

async fn create_one(
    broker: &AnyBroker,
    name: &str,
    create: &CreateTopicArgs,
    validate_only: bool,
) -> anyhow::Result<TopicChange> {
    let configs = create.configs.iter();
    let configs =
        configs.map(|(k, v)| CreatableTopicConfig::default().with_name(string(k)).with_value(Some(string(v))));
    let topic = CreatableTopic::default()
        .with_name(string(name).into())
        .with_num_partitions(create.partitions.unwrap_or(-1))
        .with_replication_factor(create.replication_factor.unwrap_or(-1))
        .with_configs(configs.collect());
    let request = CreateTopicsRequest::default().with_topics(vec![topic]).with_timeout_ms(REQUEST_TIMEOUT_MS);
    let result = broker.send(&request.with_validate_only(validate_only)).await?.topics.pop().context(NO_RESULT)?;
    if create.if_not_exists && result.error_code == ErrorCode::TopicAlreadyExists.code() {
        return Ok(TopicChange::new(name, false, "exists already"));
    }
    check_error(result.error_code, result.error_message.as_deref())
        .with_context(|| format!("cannot create topic {name:?}"))?;
    // The response has -1 for a client that may not describe the configs of the topic.
    let partitions = Some(result.num_partitions).filter(|count| *count > 0);
    let replication_factor = Some(result.replication_factor).filter(|count| *count > 0);
    let details = partitions.zip(replication_factor);
    let details = details.map(|(count, factor)| format!(": partitions {count}, replication factor {factor}"));
    let text = format!("created{}", details.unwrap_or_default());
    Ok(TopicChange { partitions, replication_factor, ..TopicChange::new(name, true, &text) })
}

pub(super) async fn alter(mut alter: AlterTopicArgs) -> anyhow::Result<()> {
    let AlterTopicArgs { replication_factor: factor, execute, .. } = alter;
    alter.configs = translated(ConfigsOf::Topic, &alter.configs)?;
    alter.deleted_configs = ConfigsOf::Topic.deletions(&alter.deleted_configs, warn);
    let names = TopicNames::parse(&alter.name)?;
    let broker = AnyBroker::connect(&alter.args).await?;
    let selected = names.resolve(&broker).await?;
    // All requests are validated first, so that an invalid command changes nothing.
    for name in &selected {
        alter_one(&broker, name, &alter, factor, true).await?;
    }
    if names.is_pattern() && !execute {
        return preview(&selected, "changes", &alter.args);
    }
    names.refuse_empty_prefix()?;
    let keys =
        Vec::from_iter(alter.configs.iter().map(|(key, _)| key).chain(&alter.deleted_configs).map(String::as_str));
    let change = |name| {
        with_way_back(&broker, Configured::Topic(name), keys.clone(), alter_one(&broker, name, &alter, factor, false))
    };
    change_each(&names, &selected, &alter.args, change).await
}

async fn alter_one(
    broker: &AnyBroker,
    name: &str,
    alter: &AlterTopicArgs,
    factor: Option<u16>,
    validate_only: bool,
) -> anyhow::Result<TopicChange> {
    // First, because the brokers cannot validate this change without making it.
    if let Some(factor) = factor {
        let changed = replication_factor::change(broker, name, factor.into(), validate_only).await;
        changed.with_context(|| format!("cannot change the replication factor of topic {name:?}"))?;
    }
    if !alter.configs.is_empty() || !alter.deleted_configs.is_empty() {
        let request = alter_configs_request(name, alter).with_validate_only(validate_only);
        let mut response = broker.send(&request).await?;
        let result = response.responses.pop().context(NO_RESULT)?;
        check_error(result.error_code, result.error_message.as_deref())
            .with_context(|| format!("cannot change the configs of topic {name:?}"))?;
    }
    if let Some(count) = alter.partitions {
        let topic = CreatePartitionsTopic::default().with_name(string(name).into());
        let request = CreatePartitionsRequest::default()
            .with_topics(vec![topic.with_count(count).with_assignments(None)])
            .with_timeout_ms(REQUEST_TIMEOUT_MS)
            .with_validate_only(validate_only);
        let mut response = broker.send(&request).await?;
        let result = response.results.pop().context(NO_RESULT)?;
        check_error(result.error_code, result.error_message.as_deref())
            .with_context(|| format!("cannot add partitions to topic {name:?}"))?;
    }
    let replication_factor = factor.map(|factor| factor as i16);
    Ok(TopicChange { partitions: alter.partitions, replication_factor, ..TopicChange::new(name, true, "changed") })
}

fn alter_configs_request(name: &str, alter: &AlterTopicArgs) -> IncrementalAlterConfigsRequest {
    let set = alter.configs.iter().map(|(key, value)| (key, SET, Some(string(value))));
    let deleted = alter.deleted_configs.iter().map(|key| (key, DELETE, None));
    let configs = set.chain(deleted).map(|(key, operation, value)| {
        AlterableConfig::default().with_name(string(key)).with_config_operation(operation).with_value(value)
    });
    let resource = AlterConfigsResource::default()
        .with_resource_type(TOPIC_RESOURCE)
        .with_resource_name(string(name))
        .with_configs(configs.collect());
    IncrementalAlterConfigsRequest::default().with_resources(vec![resource])
}

pub(super) async fn delete(text: &str, if_exists: bool, execute: bool, args: &ChangeArgs) -> anyhow::Result<()> {
    let names = TopicNames::parse(text)?;
    let broker = AnyBroker::connect(args).await?;
    let may_be_empty = names.is_pattern() && if_exists;
    let is_selected = |name: &String| names.matches(name) && !is_internal(name);
    let selected = if may_be_empty && !existing(&broker).await?.iter().any(is_selected) {
        warn(format!("no topic matches {text:?}"));
        BTreeSet::new()
    } else {
        names.resolve(&broker).await?
    };
    if names.is_pattern() && !execute && !selected.is_empty() {
        return preview(&selected, "deletes", args);
    }
    names.refuse_empty_prefix()?;
    if !names.is_single() && !if_exists {
        for name in &selected {
            broker.reader(ReaderConfig::default()).topic(name).await.context("nothing was deleted")?;
        }
    }
    change_each(&names, &selected, args, |name| delete_one(&broker, name, if_exists)).await
}

async fn delete_one(broker: &AnyBroker, name: &str, if_exists: bool) -> anyhow::Result<TopicChange> {
    let metadata = broker.client.metadata(&[name]).await;
    let request = DeleteTopicsRequest::default().with_topic_names(vec![string(name).into()]);
    let request = request.with_timeout_ms(REQUEST_TIMEOUT_MS);
    let result = broker.send(&request).await?.responses.pop().context(NO_RESULT)?;
    if if_exists && result.error_code == ErrorCode::UnknownTopicOrPartition.code() {
        return Ok(TopicChange::new(name, false, "does not exist"));
    }
    check_error(result.error_code, result.error_message.as_deref())
        .with_context(|| format!("cannot delete topic {name:?}"))?;
    if let Some(topic) = metadata.ok().and_then(|mut of| of.1.topics.pop()) {
        hint_at_undelete(name, topic.topic_id);
    }
    Ok(TopicChange::new(name, true, "deleted"))
}

pub(super) async fn purge(text: &str, id: Option<Uuid>, if_exists: bool, args: &ChangeArgs) -> anyhow::Result<()> {
    let names = TopicNames::parse(text)?;
    let selected = names.named().context("--purge")?;
    ensure!(names.is_single() || id.is_none(), "--id needs a single topic");
    let broker = AnyBroker::connect(args).await?;
    if !names.is_single() {
        let ChangeArgs { bootstrap, security, .. } = args.clone();
        let cluster = ClusterArgs { bootstrap, security, ..ClusterArgs::default() };
        let deleted: DeletedTopics = read_report(&cluster, ReportRequest::DeletedTopics).await?;
        let mut all = existing(&broker).await?;
        all.extend(deleted.topics.into_iter().map(|topic| topic.topic));
        for name in &selected {
            let count = all.iter().filter(|other| *other == name).count();
            ensure!(count == 1 || (count == 0 && if_exists), "nothing was purged: {count} topics are named {name:?}");
        }
    }
    change_each(&names, &selected, args, |name| purge_one(&broker, name, id, if_exists)).await
}

async fn purge_one(broker: &AnyBroker, name: &str, id: Option<Uuid>, if_exists: bool) -> anyhow::Result<TopicChange> {
    // A restore finds a topic by its name.
    let point = if id.is_none() { UndoPoint::before_change(broker).await } else { UndoPoint::default() };
    let result = send_action(broker, name, id, DeletedTopicAction::Purge).await?;
    if if_exists && result.error_code == ErrorCode::UnknownTopicOrPartition.code() {
        return Ok(TopicChange::new(name, false, "does not exist"));
    }
    check_error(result.error_code, result.error_message.as_deref())
        .with_context(|| format!("cannot purge topic {name:?}"))?;
    point.hint_at_topic(name);
    Ok(TopicChange::new(name, true, "purged"))
}

pub(super) async fn undelete(
    text: &str,
    id: Option<Uuid>,
    new_name: Option<&str>,
    args: &ChangeArgs,
) -> anyhow::Result<()> {
    let names = TopicNames::parse(text)?;
    let selected = names.named()?;
    ensure!(names.is_single() || (id.is_none() && new_name.is_none()), "--id and --as need a single topic");
    let broker = AnyBroker::connect(args).await?;
    change_each(&names, &selected, args, |name| undelete_one(&broker, name, id, new_name.unwrap_or(name))).await
}

async fn undelete_one(broker: &AnyBroker, name: &str, id: Option<Uuid>, new_name: &str) -> anyhow::Result<TopicChange> {
    let result = send_action(broker, name, id, DeletedTopicAction::Undelete { new_name: new_name.to_owned() }).await?;
    if result.error_code == ErrorCode::TopicAlreadyExists.code() {
        bail!("the name {new_name:?} is in use: delete that topic, or choose another name with --as");
    }
    check_error(result.error_code, result.error_message.as_deref())
        .with_context(|| format!("cannot undelete topic {name:?}"))?;
    Ok(TopicChange::new(new_name, true, "undeleted"))
}

async fn send_action(
    broker: &AnyBroker,
    name: &str,
    id: Option<Uuid>,
    action: DeletedTopicAction,
) -> anyhow::Result<DeletableTopicResult> {
    let field =
        serde_json::to_vec(&DeletedTopicRequest { name: name.to_owned(), id: id.map(|id| id.to_string()), action })?;
    let request = DeleteTopicsRequest::default()
        .with_timeout_ms(REQUEST_TIMEOUT_MS)
        .with_unknown_tagged_field(DELETED_TOPIC_TAG, field.into());
    let result = broker.send(&request).await?.responses.pop();
    result.with_context(|| format!("{} has a release that keeps no deleted topics", broker.address()))
}
