use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use kafka_protocol::messages::describe_topic_partitions_response::{
    Cursor, DescribeTopicPartitionsResponsePartition, DescribeTopicPartitionsResponseTopic,
};
use kafka_protocol::messages::metadata_response::MetadataResponsePartition;
use kafka_protocol::messages::{DescribeTopicPartitionsRequest, DescribeTopicPartitionsResponse};
use milepost_cluster::metadata::{RootState, Topic};
use milepost_security::{Operation, Permissions, Resource};
use milepost_wire::protocol::{ErrorCode, StrBytes, decode, encode};

use crate::common::authorized_operations::TOPIC_OPERATIONS;
use crate::common::leader_epochs::LeaderEpochs;
use crate::common::topic_description::TopicDescriber;
use crate::common::topic_description::begins_with_leader;
use crate::common::{partition_leaders, topic_names};
use crate::{ApiResult, RequestContext};

/// Partitions per response (Kafka: `max.request.partition.size.limit`).
const PARTITIONS_PER_RESPONSE_MAX: usize = 2000;

/// A topic name, and the range of the topic's partitions on a page.
type PagedTopic = (String, Result<(Arc<Topic>, Range<usize>), ErrorCode>);

/// DescribeTopicPartitions (API 75, KIP-966): topics in pages. Administrators in every zone get the same leaders:
/// those that Metadata has for clients without a zone.
///
/// # Errors
/// The body does not follow the protocol.
pub async fn describe_topic_partitions(context: &RequestContext, version: i16, body: Bytes) -> ApiResult {
    let admin = &context.services.admin;
    let permissions = &context.permissions;
    let request: DescribeTopicPartitionsRequest = decode(version, body)?;
    let requested: BTreeSet<String> = request.topics.iter().map(|topic| topic.name.to_string()).collect();
    let cursor = request.cursor.map(|cursor| (cursor.topic_name.to_string(), cursor.partition_index));
    let limit = usize::try_from(request.response_partition_limit).unwrap_or(0).clamp(1, PARTITIONS_PER_RESPONSE_MAX);
    let view = admin.cluster.view();
    let (page, next) = page(&view, permissions, &requested, cursor.as_ref(), limit);
    let found = page.iter().filter_map(|(_, topic)| topic.as_ref().ok());
    let epochs = LeaderEpochs::collect(admin, found.map(|(topic, range)| (topic, range.clone()))).await;
    let describer = TopicDescriber {
        view: &view,
        shards: partition_leaders::advertised_replicas(&view, None, epochs.leaders()),
        leader_epoch: |shard, topic: &_| epochs.advertised(&view, shard, topic),
    };
    let topics = page.into_iter().map(|(name, topic)| {
        let operations = permissions.authorized_operations(TOPIC_OPERATIONS, Resource::Topic(&name));
        let response =
            DescribeTopicPartitionsResponseTopic::default().with_name(Some(StrBytes::from_string(name).into()));
        match topic {
            Err(code @ (ErrorCode::TopicAuthorizationFailed | ErrorCode::InvalidRequest)) => {
                response.with_error_code(code.code())
            }
            // As in Kafka, a topic that does not exist has operations too.
            Err(code) => response.with_error_code(code.code()).with_topic_authorized_operations(operations),
            Ok((topic, range)) => {
                let partitions = range.map(|index| {
                    let mut partition = describer.partition(&topic, index as i32);
                    if begins_with_leader(describer.view, &topic, index as i32) {
                        milepost_wire::protocol::metadata::list_leader_first(&mut partition);
                    }
                    to_response(partition)
                });
                response
                    .with_topic_id(topic.id.into())
                    .with_topic_authorized_operations(operations)
                    .with_partitions(partitions.collect())
            }
        }
    });
    let next = next.map(|(name, index)| {
        Cursor::default().with_topic_name(StrBytes::from_string(name).into()).with_partition_index(index as i32)
    });
    let response = DescribeTopicPartitionsResponse::default().with_topics(topics.collect()).with_next_cursor(next);
    encode(version, &response)
}

/// Topics in the order of their names, from the cursor on, with at most `limit` partitions; and the position of the
/// next page. An empty request is for all topics. Requested topics that the client may not see are at the end of every
/// page up to that with their names (Kafka: `DescribeTopicPartitionsRequestHandler`).
fn page(
    view: &RootState,
    permissions: &Permissions,
    requested: &BTreeSet<String>,
    cursor: Option<&(String, i32)>,
    limit: usize,
) -> (Vec<PagedTopic>, Option<(String, usize)>) {
    let is_invalid = |(name, index): &(String, i32)| *index < 0 || !(requested.is_empty() || requested.contains(name));
    if cursor.is_some_and(is_invalid) {
        return (requested.iter().map(|name| (name.clone(), Err(ErrorCode::InvalidRequest))).collect(), None);
    }
    let names: BTreeSet<&str> = if requested.is_empty() {
        view.live_topics().map(|topic| topic.name.as_str()).collect()
    } else {
        requested.iter().map(String::as_str).collect()
    };
    let (from, start) = cursor.map_or(("", 0), |(name, index)| (name.as_str(), *index as usize));
    let is_denied = |name: &&String| !permissions.allows(Operation::Describe, Resource::Topic(name));
    let denied: Vec<&String> = requested.iter().filter(|name| name.as_str() >= from).filter(is_denied).collect();
    let is_visible = |name: &&&str| permissions.includes(Operation::Describe, Resource::Topic(name));
    let mut page = Vec::new();
    let mut next = None;
    let mut partitions_left = limit;
    for name in names.range::<&str, _>(from..).filter(is_visible) {
        if partitions_left == 0 {
            next = Some(((*name).to_owned(), 0));
            break;
        }
        let topic = match view.topic_by_name(name) {
            Some(topic) if topic.live_partitions > 0 => topic.clone(),
            Some(_) => {
                page.push(((*name).to_owned(), Err(ErrorCode::LeaderNotAvailable)));
                continue;
            }
            None => {
                let code = topic_names::validate(name)
                    .map_or(ErrorCode::InvalidTopic, |()| ErrorCode::UnknownTopicOrPartition);
                page.push(((*name).to_owned(), Err(code)));
                continue;
            }
        };
        let live = topic.live_partitions as usize;
        let start = if *name == from { start.min(live) } else { 0 };
        let end = live.min(start + partitions_left);
        partitions_left -= end - start;
        page.push(((*name).to_owned(), Ok((topic, start..end))));
        if end < live {
            next = Some(((*name).to_owned(), end));
            break;
        }
    }
    page.extend(denied.into_iter().map(|name| (name.clone(), Err(ErrorCode::TopicAuthorizationFailed))));
    (page, next)
}

fn to_response(partition: MetadataResponsePartition) -> DescribeTopicPartitionsResponsePartition {
    DescribeTopicPartitionsResponsePartition::default()
        .with_error_code(partition.error_code)
        .with_partition_index(partition.partition_index)
        .with_leader_id(partition.leader_id)
        .with_leader_epoch(partition.leader_epoch)
        .with_replica_nodes(partition.replica_nodes)
        .with_isr_nodes(partition.isr_nodes)
        // Raft leaders are elected by a majority of voters. No other replicas are eligible.
        .with_eligible_leader_replicas(Some(Vec::new()))
        .with_last_known_elr(Some(Vec::new()))
        .with_offline_replicas(partition.offline_replicas)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::common::sample;

    type TopicRange = (String, Result<Range<usize>, ErrorCode>);

    fn page_of(
        requested: &[&str],
        cursor: Option<(&str, i32)>,
        limit: usize,
    ) -> (Vec<TopicRange>, Option<(String, usize)>) {
        page_for(&Permissions::unrestricted(), requested, cursor, limit)
    }

    fn page_for(
        permissions: &Permissions,
        requested: &[&str],
        cursor: Option<(&str, i32)>,
        limit: usize,
    ) -> (Vec<TopicRange>, Option<(String, usize)>) {
        let mut view = sample::cluster(&["a"]);
        sample::topic(&mut view, "b", 1, 5, 5);
        sample::topic(&mut view, "a", 2, 3, 3);
        sample::topic(&mut view, "creating", 3, 3, 0);
        let requested = requested.iter().map(|name| (*name).to_owned()).collect();
        let cursor = cursor.map(|(name, index)| (name.to_owned(), index));
        let (page, next) = page(&view, permissions, &requested, cursor.as_ref(), limit);
        (page.into_iter().map(|(name, topic)| (name, topic.map(|(_, range)| range))).collect(), next)
    }

    fn range_of(name: &str, range: Range<usize>) -> TopicRange {
        (name.to_owned(), Ok(range))
    }

    #[test]
    fn all_topics_are_listed_by_name_in_consecutive_pages() {
        assert_eq!(page_of(&[], None, 100), (vec![range_of("a", 0..3), range_of("b", 0..5)], None));
        assert_eq!(page_of(&[], None, 2), (vec![range_of("a", 0..2)], Some(("a".into(), 2))));
        let second = (vec![range_of("a", 2..3), range_of("b", 0..1)], Some(("b".into(), 1)));
        assert_eq!(page_of(&[], Some(("a", 2)), 2), second);
        assert_eq!(page_of(&[], Some(("b", 1)), 4), (vec![range_of("b", 1..5)], None));
        assert_eq!(page_of(&[], None, 3), (vec![range_of("a", 0..3)], Some(("b".into(), 0))));
        assert_eq!(page_of(&[], Some(("b", 9)), 3), (vec![range_of("b", 5..5)], None));
    }

    #[test]
    fn missing_topics_have_kafkas_error_code() {
        let (page, _) = page_of(&["no", "b", "creating", "not/a/name"], None, 100);
        let codes: Vec<_> = page.into_iter().map(|(_, topic)| topic.err()).collect();
        let unknown = ErrorCode::UnknownTopicOrPartition;
        assert_eq!(codes, [None, Some(ErrorCode::LeaderNotAvailable), Some(unknown), Some(ErrorCode::InvalidTopic)]);
    }

    #[test]
    fn denied_topics_are_listed_only_if_requested() {
        let only = |topic| sample::permissions(&[(Operation::Describe, Resource::Topic(topic))]);
        assert_eq!(page_for(&only("b"), &[], None, 100), (vec![range_of("b", 0..5)], None));
        assert_eq!(page_for(&only("a"), &[], None, 3), (vec![range_of("a", 0..3)], None), "b is no cursor either");
        let only_b = only("b");
        let denied = |name: &str| (name.to_owned(), Err(ErrorCode::TopicAuthorizationFailed));
        let requested = ["a", "b", "no"];
        let first = (vec![range_of("b", 0..2), denied("a"), denied("no")], Some(("b".into(), 2)));
        assert_eq!(page_for(&only_b, &requested, None, 2), first);
        let second = (vec![range_of("b", 2..5), denied("no")], None);
        assert_eq!(page_for(&only_b, &requested, Some(("b", 2)), 100), second);
    }

    #[test]
    fn an_invalid_cursor_is_rejected() {
        for (requested, cursor) in [(&["a"][..], ("b", 0)), (&["a"], ("a", -1)), (&[], ("a", -1))] {
            let (page, next) = page_of(requested, Some(cursor), 10);
            assert!(page.iter().all(|(_, topic)| *topic == Err(ErrorCode::InvalidRequest)));
            assert_eq!((page.len(), next), (requested.len(), None));
        }
    }
}
