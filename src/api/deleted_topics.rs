//! The requests of `milepost topics undelete` and `milepost topics delete --purge`. Each is a tagged field of a
//! DeleteTopics request without topics. So ACLs and the audit log apply, and a broker of an earlier release does nothing.

use std::sync::Arc;
use std::time::Duration;

use kafka_protocol::messages::delete_topics_response::DeletableTopicResult;
use milepost_cluster::metadata::{RootEntry, RootState, Topic};
use milepost_security::{Operation, Resource};
use milepost_types::FormatLevel;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use crate::common::authorized_operations::authorize_cluster_operation;
use crate::common::error::code_and_message;
use crate::common::mutation_quota::MutationQuota;
use crate::common::{internal_topics, topic_names};
use crate::delete_topics::delete;
use crate::{AdminError, RequestContext};

/// Far above the tags that Kafka assigns. The field has a [`DeletedTopicRequest`] as JSON. The response has one result.
pub const DELETED_TOPIC_TAG: i32 = 19_793;

/// Ids in an error message.
const LISTED_IDS_MAX: usize = 5;

#[derive(Debug, Serialize, Deserialize)]
pub struct DeletedTopicRequest {
    pub name: String,
    /// Selects one of several topics with this name.
    pub id: Option<String>,
    pub action: DeletedTopicAction,
}

#[derive(Debug, Serialize, Deserialize)]
pub enum DeletedTopicAction {
    Undelete { new_name: String },
    Purge,
}

pub(super) async fn handle(
    context: &RequestContext,
    mutations: &MutationQuota,
    field: &[u8],
    deadline: Instant,
) -> DeletableTopicResult {
    let result = match serde_json::from_slice::<DeletedTopicRequest>(field) {
        Ok(request) => match &request.action {
            DeletedTopicAction::Undelete { new_name } => undelete(context, &request, new_name, deadline).await,
            DeletedTopicAction::Purge => purge(context, mutations, &request, deadline).await,
        },
        Err(_) => Err(AdminError::InvalidRequest("The request for a deleted topic is malformed.".into())),
    };
    let (code, message) = code_and_message(&result);
    DeletableTopicResult::default().with_error_code(code).with_error_message(message)
}

/// Needs a permission on the cluster, because the ACLs of the new name apply to the topic.
async fn undelete(
    context: &RequestContext,
    request: &DeletedTopicRequest,
    name: &str,
    deadline: Instant,
) -> Result<(), AdminError> {
    authorize_cluster_operation(&context.permissions, Operation::Alter)?;
    topic_names::validate(name)?;
    internal_topics::reject_reserved(name)?;
    internal_topics::reject_internal(name)?;
    let admin = &context.services.admin;
    let view = admin.cluster.view();
    if view.format_level() < FormatLevel::SECOND {
        let message = "Deleted topics are kept only from format level 2 on. See `milepost finalize-upgrade`.";
        return Err(AdminError::InvalidRequest(message.into()));
    }
    let Some(topic) = select(&view, request, None)? else {
        // An earlier attempt may have timed out. Only the id shows that this is not a new topic.
        let active = view.topic_by_name(name).ok_or(AdminError::NotRetained)?;
        admin.wait_until_live(active.id, active.placement.len() as i32, deadline).await?;
        let id = active.id.to_string();
        if request.id.as_ref() == Some(&id) {
            return Ok(());
        }
        let message =
            format!("No such topic is deleted. '{name}' is in use with id {id}: it is undeleted already, or new.");
        return Err(AdminError::InvalidRequest(message));
    };
    admin.check_readers_of_copy(&topic.name, name)?;
    context.audit.log_topic_change("Undelete", &topic.name, format!("id {}, as {name}", topic.id));
    let proposed = admin.propose(RootEntry::UndeleteTopic { topic: topic.id, name: name.to_owned() }, deadline).await;
    match proposed.map_err(|e| e.with_topic_name(name)) {
        // The controller waits for the archive.
        Ok(_) => admin.wait_until_live(topic.id, topic.placement.len() as i32, deadline).await.map(drop),
        Err(AdminError::UnknownTopic(_)) => Err(AdminError::NotRetained),
        Err(e) => Err(e),
    }
}

async fn purge(
    context: &RequestContext,
    mutations: &MutationQuota,
    request: &DeletedTopicRequest,
    deadline: Instant,
) -> Result<(), AdminError> {
    let name = &request.name;
    topic_names::validate(name)?;
    if !context.permissions.allows_in_cluster(Operation::Delete, Resource::Topic(name)) {
        return Err(AdminError::TopicAuthorizationFailed);
    }
    internal_topics::reject_internal(name)?;
    let admin = &context.services.admin;
    let view = admin.cluster.view();
    let Some(topic) = select(&view, request, view.topic_by_name(name))? else {
        admin.wait_for_archive(&[], deadline).await?;
        return Err(AdminError::UnknownTopic(name.clone()));
    };
    super::delete_topics::check_enabled(&view)?;
    context.audit.log_topic_change("Purge", name, format!("id {}", topic.id));
    if let Some(deletion) = view.deletion(topic.id) {
        admin.propose(RootEntry::PurgeTopics { topics: vec![(topic.id, deletion)] }, deadline).await?;
        let view = admin.cluster.view();
        if view.active_topic(topic.id).is_some() || view.is_retained(topic.id) {
            return Err(AdminError::InvalidRequest("Another request has undeleted the topic.".into()));
        }
    } else {
        delete(admin, mutations, topic, Duration::ZERO, deadline).await?;
    }
    admin.wait_for_archive(&[], deadline).await
}

/// The requested topic, among the retained ones and `active`.
///
/// # Errors
/// Several match. None is a safe choice: clients often create a deleted topic again, so the newest may be empty.
fn select(
    view: &RootState,
    request: &DeletedTopicRequest,
    active: Option<&Arc<Topic>>,
) -> Result<Option<Arc<Topic>>, AdminError> {
    let candidates = active.into_iter().chain(view.retained_topics().into_iter().rev().map(|(topic, _)| topic));
    let has_id = |topic: &Topic| request.id.as_ref().is_none_or(|id| *id == topic.id.to_string());
    let matching: Vec<_> = candidates.filter(|topic| topic.name == request.name && has_id(topic)).collect();
    if matching.len() <= 1 {
        return Ok(matching.first().copied().cloned());
    }
    let describe =
        |topic: &&Arc<Topic>| format!("{} ({})", topic.id, if topic.deleting { "deleted" } else { "in use" });
    let ids: Vec<String> = matching.iter().take(LISTED_IDS_MAX).map(describe).collect();
    let (count, ids) = (matching.len(), ids.join(", "));
    Err(AdminError::InvalidRequest(format!("{count} topics have this name: select one with --id. Newest first: {ids}")))
}
