use std::time::Duration;

use bytes::Bytes;
use kafka_protocol::messages::create_partitions_request::CreatePartitionsTopic;
use kafka_protocol::messages::create_partitions_response::CreatePartitionsTopicResult;
use kafka_protocol::messages::{CreatePartitionsRequest, CreatePartitionsResponse};
use milepost_cluster::metadata::{RootEntry, RootRejection, RootState};
use milepost_security::{Operation, Resource};
use milepost_shard::Writer;
use milepost_types::TopicId;
use milepost_wire::batch::BufList;
use milepost_wire::protocol::{decode, encode};
use tokio::time::Instant;

use crate::common::error::code_and_message;
use crate::common::mutation_quota::MutationQuota;
use crate::common::replica_assignment::{self, ReplicaAssignment};
use crate::common::{internal_topics, topic_names, topics};
use crate::{AdminError, ApiResult, PARTITIONS_MAX, PARTITIONS_PER_REQUEST_MAX, RequestContext};

/// Clients support THROTTLING_QUOTA_EXCEEDED since this version (KIP-599).
const QUOTA_EXCEEDED_SINCE: i16 = 3;

/// CreatePartitions (API 37, KIP-195). Responds when all new partitions are live. Also returns the throttle time of the
/// client.
///
/// # Errors
/// The body does not follow the protocol.
pub async fn create_partitions(context: &RequestContext, version: i16, body: Bytes) -> ApiResult<(BufList, Duration)> {
    let admin = &context.services.admin;
    let request: CreatePartitionsRequest = decode(version, body)?;
    let deadline = topics::deadline(request.timeout_ms);
    let validate_only = request.validate_only;
    let mutations = MutationQuota::new(context, version >= QUOTA_EXCEEDED_SINCE);
    // Other topics do not count, because the total shows whether they exist.
    let may_alter =
        |topic: &&CreatePartitionsTopic| context.permissions.includes(Operation::Alter, Resource::Topic(&topic.name));
    let new_partitions = count_new_partitions(&admin.cluster.view(), request.topics.iter().filter(may_alter));
    let topics = topic_names::mark_duplicates(request.topics, |topic| topic.name.clone());
    let results = topics::map_concurrently(topics, async |(topic, is_duplicate)| {
        let result = if new_partitions > i64::from(PARTITIONS_PER_REQUEST_MAX) {
            Err(AdminError::PolicyViolation("Excessively large number of additional partitions per request."))
        } else if is_duplicate {
            Err(topics::duplicate_name())
        } else {
            add_partitions(context, &mutations, &topic, validate_only, deadline).await
        };
        let (code, message) = code_and_message(&result);
        CreatePartitionsTopicResult::default().with_name(topic.name).with_error_code(code).with_error_message(message)
    });
    let response = CreatePartitionsResponse::default().with_results(results.await);
    let throttle_time = mutations.throttle_time();
    Ok((encode(version, &response.with_throttle_time_ms(throttle_time.as_millis() as i32))?, throttle_time))
}

/// The number of partitions that a request adds to existing topics.
fn count_new_partitions<'a>(view: &RootState, topics: impl IntoIterator<Item = &'a CreatePartitionsTopic>) -> i64 {
    let new_partitions = topics.into_iter().filter_map(|request| {
        let present = view.topic_by_name(&request.name)?.placement.len() as i64;
        Some((i64::from(request.count) - present).max(0))
    });
    new_partitions.sum()
}

async fn add_partitions(
    context: &RequestContext,
    mutations: &MutationQuota,
    request: &CreatePartitionsTopic,
    validate_only: bool,
    deadline: Instant,
) -> Result<(), AdminError> {
    if !context.permissions.allows(Operation::Alter, Resource::Topic(&request.name)) {
        return Err(AdminError::TopicAuthorizationFailed);
    }
    internal_topics::reject_internal(&request.name)?;
    let admin = &context.services.admin;
    let view = admin.cluster.view();
    // An earlier attempt may have timed out. Live partitions are in the archive.
    let is_repeated = view.topic_by_name(&request.name).is_some_and(|topic| !topic.is_live());
    let validated = validate(&view, request);
    if is_repeated && validated.is_err() && !validate_only {
        admin.wait_for_archive(&[], deadline).await?;
    }
    let (topic, assignments) = validated?;
    mutations.record(request.count as usize - view.topic(topic).map_or(0, |topic| topic.placement.len()))?;
    if validate_only {
        return Ok(());
    }
    // The replicas of the first partitions may have been assigned manually.
    if let Some(topic) = view.topic(topic).filter(|_| assignments.is_empty()) {
        admin.wait_for_shards(topic.replication_factor, deadline).await?;
    }
    let entry = RootEntry::AddPartitions { topic, partitions: request.count, assignments };
    admin.propose(entry, deadline).await?;
    admin.wait_until_live(topic, request.count, deadline).await.map(drop)
}

/// The topic, and the manual assignment of its new partitions, if the request has one.
fn validate(view: &RootState, request: &CreatePartitionsTopic) -> Result<(TopicId, ReplicaAssignment), AdminError> {
    let topic = view.topic_by_name(&request.name).ok_or(RootRejection::UnknownTopic)?;
    if view.writer(topic.id) != Writer::Clients {
        return Err(AdminError::PolicyViolation("The topic is read-only, and gets its partitions from its source."));
    }
    let present = topic.placement.len();
    let added = match usize::try_from(request.count) {
        Ok(count) if count > present && request.count <= PARTITIONS_MAX => count - present,
        Ok(count) if count > present => {
            return Err(AdminError::InvalidPartitions(format!("A topic has at most {PARTITIONS_MAX} partitions.")));
        }
        Ok(count) if count == present => {
            return Err(AdminError::InvalidPartitions(format!("Topic already has {present} partition(s).")));
        }
        _ => {
            let name = request.name.as_str();
            let count = request.count;
            return Err(AdminError::InvalidPartitions(format!(
                "The topic {name} currently has {present} partition(s); {count} would not be an increase."
            )));
        }
    };
    let assignments = match request.assignments.as_deref() {
        None => Vec::new(),
        Some(assignments) => {
            replica_assignment::for_added_partitions(view, added, topic.replication_factor, assignments)?
        }
    };
    Ok((topic.id, assignments))
}

#[cfg(test)]
mod tests {
    use kafka_protocol::messages::create_partitions_request::CreatePartitionsAssignment;
    use milepost_wire::protocol::{ErrorCode, StrBytes};

    use super::*;
    use crate::common::sample;

    #[test]
    fn the_number_of_partitions_only_increases() {
        let mut view = sample::cluster(&["a"]);
        sample::topic(&mut view, "t", 1, 3, 3);
        let request = |name, count| {
            let name = StrBytes::from_static_str(name).into();
            CreatePartitionsTopic::default().with_name(name).with_count(count).with_assignments(None)
        };
        assert_eq!(validate(&view, &request("t", 4)).unwrap(), (sample::topic_id(1), Vec::new()));
        for count in [3, 0, -1, i32::MIN, PARTITIONS_MAX + 1] {
            assert_eq!(validate(&view, &request("t", count)).unwrap_err().code(), ErrorCode::InvalidPartitions);
        }
        assert_eq!(
            count_new_partitions(
                &view,
                &[request("t", 5), request("t", 1), request("t", -1), request("u", 9), request("t", 4)]
            ),
            3
        );
        assert_eq!(
            count_new_partitions(&view, &[request("t", i32::MAX), request("t", i32::MAX)]),
            2 * (i64::from(i32::MAX) - 3)
        );
        assert_eq!(validate(&view, &request("u", 4)).unwrap_err().code(), ErrorCode::UnknownTopicOrPartition);
        for invalid in [vec![], vec![CreatePartitionsAssignment::default()]] {
            let invalid = request("t", 4).with_assignments(Some(invalid));
            assert_eq!(validate(&view, &invalid).unwrap_err().code(), ErrorCode::InvalidReplicaAssignment);
        }
    }
}
