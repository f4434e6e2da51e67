use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use kafka_protocol::messages::delete_topics_request::DeleteTopicState;
use kafka_protocol::messages::delete_topics_response::DeletableTopicResult;
use kafka_protocol::messages::{DeleteTopicsRequest, DeleteTopicsResponse};
use milepost_base::runtime::now_ms;
use milepost_cluster::dynamic_config::limits;
use milepost_cluster::metadata::{Deletion, MetadataError, RootEntry, RootRejection, RootState, Topic};
use milepost_security::{Operation, Permissions, Resource};
use milepost_types::FormatLevel;
use milepost_wire::batch::BufList;
use milepost_wire::protocol::{ErrorCode, StrBytes, TopicRef, decode, encode};
use tokio::time::Instant;

use crate::common::error::{code_and_message, unknown_topic};
use crate::common::leader_epochs::LeaderEpochs;
use crate::common::mutation_quota::MutationQuota;
use crate::common::{internal_topics, topic_names, topics};
use crate::deleted_topics::{self, DELETED_TOPIC_TAG};
use crate::{AdminError, AdminService, ApiResult, RequestContext};

/// Clients support THROTTLING_QUOTA_EXCEEDED since this version (KIP-599).
const QUOTA_EXCEEDED_SINCE: i16 = 5;
const DISABLED: &str = "Topic deletion is disabled by delete.topic.enable=false.";
/// Clients support TOPIC_DELETION_DISABLED since this version.
const DISABLED_SINCE: i16 = 3;
/// A century, so that its end is a valid date.
const RETENTION_MAX: Duration = Duration::from_hours(100 * 365 * 24);

/// DeleteTopics (API 20, KIP-4). Also returns the throttle time of the client.
///
/// # Errors
/// The body does not follow the protocol.
pub async fn delete_topics(context: &RequestContext, version: i16, body: Bytes) -> ApiResult<(BufList, Duration)> {
    let request: DeleteTopicsRequest = decode(version, body)?;
    let deadline = topics::deadline(request.timeout_ms);
    let mutations = MutationQuota::new(context, version >= QUOTA_EXCEEDED_SINCE);
    let mut results = match request.unknown_tagged_fields.get(&DELETED_TOPIC_TAG) {
        Some(field) => vec![deleted_topics::handle(context, &mutations, field, deadline).await],
        None => delete_all(context, &mutations, request, deadline).await,
    };
    for result in results.iter_mut().filter(|result| result.error_message.as_deref() == Some(DISABLED)) {
        let error =
            if version >= DISABLED_SINCE { ErrorCode::TopicDeletionDisabled } else { ErrorCode::InvalidRequest };
        result.error_code = error.code();
    }
    let response = DeleteTopicsResponse::default().with_responses(results);
    let throttle_time = mutations.throttle_time();
    Ok((encode(version, &response.with_throttle_time_ms(throttle_time.as_millis() as i32))?, throttle_time))
}

async fn delete_all(
    context: &RequestContext,
    mutations: &MutationQuota,
    request: DeleteTopicsRequest,
    deadline: Instant,
) -> Vec<DeletableTopicResult> {
    let admin = &context.services.admin;
    let planned = plan(&admin.cluster.view(), &context.permissions, request);
    let results = topics::map_concurrently(planned, async |(result, topic)| {
        let deleted = match topic {
            Ok(topic) => delete(admin, mutations, topic, admin.deleted_topic_retention, deadline).await,
            Err(e) => Err(e),
        };
        (result, deleted)
    });
    let mut results = results.await;
    let gone = results.iter_mut().map(|(_, deleted)| deleted).filter(|deleted| is_gone(deleted)).collect();
    admin.fail_unless_archived(gone, deadline).await;
    let results = results.into_iter().map(|(result, deleted)| {
        let (code, message) = code_and_message(&deleted);
        result.with_error_code(code).with_error_message(message)
    });
    results.collect()
}

pub(super) fn check_enabled(view: &RootState) -> Result<(), AdminError> {
    if limits::is_on(view, limits::DELETE_TOPICS) { Ok(()) } else { Err(AdminError::PolicyViolation(DISABLED)) }
}

/// Whether a client concludes from this result that the topic does not exist.
fn is_gone(result: &Result<(), AdminError>) -> bool {
    let code = result.as_ref().map_err(AdminError::code);
    matches!(code, Ok(()) | Err(ErrorCode::UnknownTopicOrPartition | ErrorCode::UnknownTopicId))
}

/// The topics to delete, each with its part of the response. A topic that the request contains twice is not deleted,
/// even if it is given once by name and once by id.
///
/// The response shows neither whether a name exists nor the name of an id, if the client may not describe the topic.
fn plan(
    view: &RootState,
    permissions: &Permissions,
    request: DeleteTopicsRequest,
) -> Vec<(DeletableTopicResult, Result<Arc<Topic>, AdminError>)> {
    let may_delete_all = permissions.has(Operation::Delete, Resource::Cluster);
    let by_name = request.topic_names.into_iter().map(|name| DeleteTopicState::default().with_name(Some(name)));
    let topics =
        topic_names::mark_duplicates(by_name.chain(request.topics), |topic| (topic.name.clone(), topic.topic_id));
    let mut planned: Vec<(_, Result<Arc<Topic>, AdminError>)> = Vec::with_capacity(topics.len());
    let mut indexes = HashMap::new();
    for (requested, is_duplicate) in topics {
        let result = DeletableTopicResult::default();
        let result = result.with_name(requested.name.clone()).with_topic_id(requested.topic_id);
        let topic = topic_ref(requested, is_duplicate).and_then(|topic| match &topic {
            TopicRef::Name(name)
                if !may_delete_all && !permissions.allows(Operation::Describe, Resource::Topic(name)) =>
            {
                Err(AdminError::TopicAuthorizationFailed)
            }
            _ => view.resolve_topic(&topic).ok_or_else(|| unknown_topic(&topic)),
        });
        let topic = match topic {
            Ok(topic) => topic,
            Err(e) => {
                planned.push((result, Err(e)));
                continue;
            }
        };
        let name = StrBytes::from_string(topic.name.clone()).into();
        if !permissions.allows_in_cluster(Operation::Delete, Resource::Topic(&topic.name)) {
            let may_describe = permissions.includes(Operation::Describe, Resource::Topic(&topic.name));
            let result = if may_describe { result.with_name(Some(name)) } else { result };
            planned.push((result, Err(AdminError::TopicAuthorizationFailed)));
            continue;
        }
        if let Some(index) = indexes.insert(topic.id, planned.len()) {
            let message = "The provided topic name maps to an ID that was already supplied.";
            planned[index].1 = Err(AdminError::InvalidRequest(message.into()));
            indexes.insert(topic.id, index);
            continue;
        }
        let result = result.with_name(Some(name)).with_topic_id(topic.id.into());
        planned.push((result, internal_topics::reject_internal(&topic.name).map(|()| topic.clone())));
    }
    planned
}

fn topic_ref(requested: DeleteTopicState, is_duplicate: bool) -> Result<TopicRef, AdminError> {
    let invalid = |message: &str| Err(AdminError::InvalidRequest(message.into()));
    match requested.name {
        None if requested.topic_id.is_nil() => invalid("Neither topic name nor id were specified."),
        Some(_) if !requested.topic_id.is_nil() => invalid("You may not specify both topic name and topic id."),
        Some(_) if is_duplicate => Err(topics::duplicate_name()),
        Some(name) => Ok(TopicRef::Name(name.0)),
        None if is_duplicate => invalid("Duplicate topic id."),
        None => Ok(TopicRef::Id(requested.topic_id.into())),
    }
}

/// From the second format level on, the topic can be undeleted for the time of `retention`.
pub(super) async fn delete(
    admin: &AdminService,
    mutations: &MutationQuota,
    topic: Arc<Topic>,
    retention: Duration,
    deadline: Instant,
) -> Result<(), AdminError> {
    mutations.record(topic.placement.len())?;
    delete_without_quota(admin, topic, retention, deadline).await
}

pub(super) async fn delete_without_quota(
    admin: &AdminService,
    topic: Arc<Topic>,
    retention: Duration,
    deadline: Instant,
) -> Result<(), AdminError> {
    check_enabled(&admin.cluster.view())?;
    let epoch = LeaderEpochs::max_of_topic(admin, &topic).await;
    let entry = if retention.is_zero() || admin.cluster.view().format_level() < FormatLevel::SECOND {
        RootEntry::DeleteTopic { topic: topic.id, epoch }
    } else {
        let time = now_ms();
        let retention_ms = retention.min(RETENTION_MAX).as_millis() as i64;
        let deletion = Deletion { time, retention_ms, purge_time: time + retention_ms };
        RootEntry::DeleteAndRetainTopic { topic: topic.id, epoch, deletion }
    };
    // Metadata that includes this entry does not contain the topic any more, so the shards are not waited for.
    match admin.propose(entry, deadline).await {
        // The response to a first attempt was lost, or another client has deleted the topic.
        Err(AdminError::Cluster(MetadataError::Rejected(RootRejection::UnknownTopic))) | Ok(_) => Ok(()),
        Err(e) => Err(e),
    }
}

#[cfg(test)]
mod tests {
    use milepost_cluster::metadata::CONSUMER_OFFSETS;
    use milepost_types::TopicId;
    use milepost_wire::protocol::ErrorCode;

    use super::*;
    use crate::common::sample;

    fn requested(name: &'static str, id: Option<TopicId>) -> DeleteTopicState {
        let topic = DeleteTopicState::default().with_topic_id(id.map(Into::into).unwrap_or_default());
        topic.with_name((!name.is_empty()).then(|| StrBytes::from_static_str(name).into()))
    }

    #[test]
    fn a_topic_that_is_requested_twice_is_not_deleted() {
        let mut view = sample::cluster(&["a"]);
        let t = sample::topic(&mut view, "t", 1, 1, 1);
        let u = sample::topic(&mut view, "u", 2, 1, 1);
        sample::topic(&mut view, CONSUMER_OFFSETS, 3, 1, 1);
        let plan_of = |topics| {
            let request = DeleteTopicsRequest::default().with_topics(topics);
            let planned = plan(&view, &Permissions::unrestricted(), request).into_iter();
            planned.map(|(_, topic)| topic.map(|topic| topic.id).map_err(|e| e.code())).collect::<Vec<_>>()
        };
        let invalid = || Err(ErrorCode::InvalidRequest);
        assert_eq!(plan_of(vec![requested("t", None), requested("", Some(u))]), [Ok(t), Ok(u)]);
        // Once by name and once by id. Other topics are still deleted.
        assert_eq!(
            plan_of(vec![requested("", Some(t)), requested("u", None), requested("t", None)]),
            [invalid(), Ok(u)]
        );
        assert_eq!(
            plan_of(vec![requested("t", None), requested("", Some(t)), requested("t", None)]).first(),
            Some(&invalid())
        );
        assert_eq!(plan_of(vec![requested("t", None), requested("t", None)]), [invalid()]);
        assert_eq!(plan_of(vec![requested("", Some(t)), requested("", Some(t))]), [invalid()]);
        assert_eq!(plan_of(vec![requested("t", Some(t)), requested("", None)]), [invalid(), invalid()]);
        let unknown = plan_of(vec![requested("v", None), requested("", Some(sample::topic_id(9)))]);
        assert_eq!(unknown, [Err(ErrorCode::UnknownTopicOrPartition), Err(ErrorCode::UnknownTopicId)]);
        assert_eq!(plan_of(vec![requested(CONSUMER_OFFSETS, None)]), [invalid()]);
    }

    #[test]
    fn denied_topics_show_their_name_or_id_only_to_clients_that_may_describe_them() {
        let mut view = sample::cluster(&["a"]);
        let t = sample::topic(&mut view, "t", 1, 1, 1);
        let plan_with = |allowed: &[(Operation, Resource<'_>)]| {
            let topics = vec![requested("t", None), requested("u", None), requested("", Some(t))];
            let request = DeleteTopicsRequest::default().with_topics(topics);
            let planned = plan(&view, &sample::permissions(allowed), request).into_iter();
            let described = planned.map(|(result, topic)| {
                let name = result.name.map(|name| name.to_string()).unwrap_or_default();
                (name, result.topic_id.is_nil(), topic.err().map(|e| e.code()))
            });
            described.collect::<Vec<_>>()
        };
        let denied = Some(ErrorCode::TopicAuthorizationFailed);
        let unknown = Some(ErrorCode::UnknownTopicOrPartition);
        let result = |name: &str, has_no_id, code| (name.to_owned(), has_no_id, code);
        assert_eq!(plan_with(&[]), [result("t", true, denied), result("u", true, denied), result("", false, denied)]);
        assert_eq!(
            plan_with(&[(Operation::Describe, Resource::Topic("t")), (Operation::Describe, Resource::Topic("u"))]),
            [result("t", true, denied), result("u", true, unknown), result("t", false, denied)]
        );
        // The name and the id are of the same topic.
        let twice = result("t", false, Some(ErrorCode::InvalidRequest));
        assert_eq!(plan_with(&[(Operation::Delete, Resource::Cluster)]), [twice, result("u", true, unknown)]);
    }
}
