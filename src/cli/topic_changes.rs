//! `milepost topics create`, `alter`, `delete` and `undelete`.

use anyhow::{Context, bail};
use kafka_protocol::messages::create_partitions_request::CreatePartitionsTopic;
use kafka_protocol::messages::create_topics_request::{CreatableTopic, CreatableTopicConfig};
use kafka_protocol::messages::delete_topics_response::DeletableTopicResult;
use kafka_protocol::messages::incremental_alter_configs_request::{AlterConfigsResource, AlterableConfig};
use kafka_protocol::messages::{
    CreatePartitionsRequest, CreateTopicsRequest, DeleteTopicsRequest, IncrementalAlterConfigsRequest,
};
use serde::Serialize;
use uuid::Uuid;

use crate::api::{DELETED_TOPIC_TAG, DeletedTopicAction, DeletedTopicRequest};
use crate::cli::any_broker::AnyBroker;
use crate::cli::kafka_client::{DELETE, NO_RESULT, REQUEST_TIMEOUT_MS, SET, TOPIC_RESOURCE, check_error, string};
use crate::cli::table::print_report;
use crate::config::{AlterTopicArgs, ChangeArgs, CreateTopicArgs};
use crate::protocol::ErrorCode;

#[derive(Serialize)]
struct TopicChange<'a> {
    topic: &'a str,
    /// False if `--if-exists` or `--if-not-exists` applied.
    changed: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    partitions: Option<i32>,
    #[serde(skip_serializing_if = "Option::is_none")]
    replication_factor: Option<i16>,
}

impl TopicChange<'_> {
    fn new(topic: &str, changed: bool) -> TopicChange<'_> {
        TopicChange { topic, changed, partitions: None, replication_factor: None }
    }

    fn print(&self, args: &ChangeArgs, text: &str) -> anyhow::Result<()> {
        print_report(self, args.json, |_| format!("topic {} {text}\n", self.topic))
    }
}

pub(super) async fn create(create: &CreateTopicArgs) -> anyhow::Result<()> {
    let CreateTopicArgs { name, args, .. } = create;
    let broker = AnyBroker::connect(args).await?;
    let configs = create.configs.iter();
    let configs =
        configs.map(|(k, v)| CreatableTopicConfig::default().with_name(string(k)).with_value(Some(string(v))));
    let topic = CreatableTopic::default()
        .with_name(string(name).into())
        .with_num_partitions(create.partitions.unwrap_or(-1))
        .with_replication_factor(create.replication_factor.unwrap_or(-1))
        .with_configs(configs.collect());
    let request = CreateTopicsRequest::default().with_topics(vec![topic]).with_timeout_ms(REQUEST_TIMEOUT_MS);
    let result = broker.send(&request).await?.topics.pop().context(NO_RESULT)?;
    if create.if_not_exists && result.error_code == ErrorCode::TopicAlreadyExists.code() {
        return TopicChange::new(name, false).print(args, "exists already");
    }
    check_error(result.error_code, result.error_message.as_deref())
        .with_context(|| format!("cannot create topic {name:?}"))?;
    // The response has -1 for a client that may not describe the configs of the topic.
    let partitions = Some(result.num_partitions).filter(|count| *count > 0);
    let replication_factor = Some(result.replication_factor).filter(|count| *count > 0);
    let details = partitions.zip(replication_factor);
    let details = details.map(|(count, factor)| format!(": partitions {count}, replication factor {factor}"));
    let change = TopicChange { partitions, replication_factor, ..TopicChange::new(name, true) };
    change.print(args, &format!("created{}", details.unwrap_or_default()))
}

pub(super) async fn alter(alter: &AlterTopicArgs) -> anyhow::Result<()> {
    let AlterTopicArgs { name, partitions, args, .. } = alter;
    let broker = AnyBroker::connect(args).await?;
    // Both requests are validated first, so that an invalid command changes nothing.
    for validate_only in [true, false] {
        if !alter.configs.is_empty() || !alter.deleted_configs.is_empty() {
            let request = alter_configs_request(alter).with_validate_only(validate_only);
            let mut response = broker.send(&request).await?;
            let result = response.responses.pop().context(NO_RESULT)?;
            check_error(result.error_code, result.error_message.as_deref())
                .with_context(|| format!("cannot change the configs of topic {name:?}"))?;
        }
        if let Some(count) = *partitions {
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
    }
    TopicChange { partitions: *partitions, ..TopicChange::new(name, true) }.print(args, "changed")
}

fn alter_configs_request(alter: &AlterTopicArgs) -> IncrementalAlterConfigsRequest {
    let set = alter.configs.iter().map(|(key, value)| (key, SET, Some(string(value))));
    let deleted = alter.deleted_configs.iter().map(|key| (key, DELETE, None));
    let configs = set.chain(deleted).map(|(key, operation, value)| {
        AlterableConfig::default().with_name(string(key)).with_config_operation(operation).with_value(value)
    });
    let resource = AlterConfigsResource::default()
        .with_resource_type(TOPIC_RESOURCE)
        .with_resource_name(string(&alter.name))
        .with_configs(configs.collect());
    IncrementalAlterConfigsRequest::default().with_resources(vec![resource])
}

pub(super) async fn delete(name: &str, if_exists: bool, args: &ChangeArgs) -> anyhow::Result<()> {
    let broker = AnyBroker::connect(args).await?;
    let request = DeleteTopicsRequest::default().with_topic_names(vec![string(name).into()]);
    let request = request.with_timeout_ms(REQUEST_TIMEOUT_MS);
    let result = broker.send(&request).await?.responses.pop().context(NO_RESULT)?;
    if if_exists && result.error_code == ErrorCode::UnknownTopicOrPartition.code() {
        return TopicChange::new(name, false).print(args, "does not exist");
    }
    check_error(result.error_code, result.error_message.as_deref())
        .with_context(|| format!("cannot delete topic {name:?}"))?;
    TopicChange::new(name, true).print(args, "deleted")
}

pub(super) async fn purge(name: &str, id: Option<Uuid>, if_exists: bool, args: &ChangeArgs) -> anyhow::Result<()> {
    let result = send_action(name, id, DeletedTopicAction::Purge, args).await?;
    if if_exists && result.error_code == ErrorCode::UnknownTopicOrPartition.code() {
        return TopicChange::new(name, false).print(args, "does not exist");
    }
    check_error(result.error_code, result.error_message.as_deref())
        .with_context(|| format!("cannot purge topic {name:?}"))?;
    TopicChange::new(name, true).print(args, "purged")
}

pub(super) async fn undelete(name: &str, id: Option<Uuid>, new_name: &str, args: &ChangeArgs) -> anyhow::Result<()> {
    let result = send_action(name, id, DeletedTopicAction::Undelete { new_name: new_name.to_owned() }, args).await?;
    if result.error_code == ErrorCode::TopicAlreadyExists.code() {
        bail!("the name {new_name:?} is in use: delete that topic, or choose another name with --as");
    }
    check_error(result.error_code, result.error_message.as_deref())
        .with_context(|| format!("cannot undelete topic {name:?}"))?;
    TopicChange::new(new_name, true).print(args, "undeleted")
}

async fn send_action(
    name: &str,
    id: Option<Uuid>,
    action: DeletedTopicAction,
    args: &ChangeArgs,
) -> anyhow::Result<DeletableTopicResult> {
    let broker = AnyBroker::connect(args).await?;
    let field =
        serde_json::to_vec(&DeletedTopicRequest { name: name.to_owned(), id: id.map(|id| id.to_string()), action })?;
    let request = DeleteTopicsRequest::default()
        .with_timeout_ms(REQUEST_TIMEOUT_MS)
        .with_unknown_tagged_field(DELETED_TOPIC_TAG, field.into());
    let result = broker.send(&request).await?.responses.pop();
    result.with_context(|| format!("{} has a release that keeps no deleted topics", broker.address()))
}
