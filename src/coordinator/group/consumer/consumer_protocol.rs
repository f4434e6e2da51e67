//! Subscriptions and assignments of consumers in the classic protocol (Kafka: `ConsumerProtocol`).

use std::collections::{BTreeMap, BTreeSet};

use bytes::{BufMut, Bytes, BytesMut};
use kafka_protocol::messages::consumer_protocol_assignment::TopicPartition;
use kafka_protocol::messages::{ConsumerProtocolAssignment, ConsumerProtocolSubscription};
use kafka_protocol::protocol::{Decodable, Encodable};
use milepost_shard::group::Assignment;
use milepost_types::TopicId;
use milepost_wire::protocol::StrBytes;

use crate::group::MetadataView;

/// The highest supported version of both messages. Later versions are decoded as this one: they only append fields.
const VERSION_MAX: i16 = 3;

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct ConsumerSubscription {
    pub topics: BTreeSet<String>,
    pub owned: Assignment,
    pub rack: Option<String>,
}

pub(super) fn decode_subscription(metadata: &[u8], view: &dyn MetadataView) -> Option<ConsumerSubscription> {
    let (version, mut body) = split_version(metadata)?;
    let subscription = ConsumerProtocolSubscription::decode(&mut body, version).ok()?;
    let owned = subscription.owned_partitions.into_iter().map(|topic| (topic.topic.to_string(), topic.partitions));
    Some(ConsumerSubscription {
        topics: subscription.topics.iter().map(|topic| topic.to_string()).collect(),
        owned: with_topic_ids(owned, view),
        rack: subscription.rack_id.map(|rack| rack.to_string()),
    })
}

/// Empty bytes are an empty assignment.
pub(super) fn decode_assignment(bytes: &[u8], view: &dyn MetadataView) -> Option<Assignment> {
    if bytes.is_empty() {
        return Some(Assignment::new());
    }
    let (version, mut body) = split_version(bytes)?;
    let assignment = ConsumerProtocolAssignment::decode(&mut body, version).ok()?;
    let assigned = assignment.assigned_partitions.into_iter().map(|topic| (topic.topic.to_string(), topic.partitions));
    Some(with_topic_ids(assigned, view))
}

/// Whether an assignment has data of a custom assignor, such as the tasks of Kafka Streams.
pub(super) fn has_user_data(assignment: &[u8]) -> bool {
    let Some((version, mut body)) = split_version(assignment) else { return false };
    let assignment = ConsumerProtocolAssignment::decode(&mut body, version);
    assignment.is_ok_and(|assignment| assignment.user_data.is_some_and(|data| !data.is_empty()))
}

/// Encodes the assignment in the same version as the member's metadata. Omits deleted topics, since their names are
/// unknown.
pub(super) fn encode_assignment(
    assignment: &Assignment,
    topic_names: &BTreeMap<TopicId, &String>,
    metadata: &[u8],
) -> Bytes {
    let version = split_version(metadata).map_or(0, |(version, _)| version);
    let topics = assignment.iter().filter_map(|(id, partitions)| {
        let name = StrBytes::from_string(topic_names.get(id)?.to_string());
        let topic = TopicPartition::default().with_topic(name.into());
        Some(topic.with_partitions(partitions.iter().copied().collect()))
    });
    let assignment = ConsumerProtocolAssignment::default().with_assigned_partitions(topics.collect());
    let mut out = BytesMut::new();
    out.put_i16(version);
    assignment.encode(&mut out, version).expect("every version has these fields");
    out.freeze()
}

/// Splits the version prefix from the body.
fn split_version(bytes: &[u8]) -> Option<(i16, Bytes)> {
    let (version, body) = bytes.split_first_chunk::<2>()?;
    let version = i16::from_be_bytes(*version);
    (version >= 0).then(|| (version.min(VERSION_MAX), Bytes::copy_from_slice(body)))
}

/// Omits topics that do not exist.
fn with_topic_ids(by_name: impl Iterator<Item = (String, Vec<i32>)>, view: &dyn MetadataView) -> Assignment {
    let mut assignment = Assignment::new();
    for (name, partitions) in by_name.filter(|(_, partitions)| !partitions.is_empty()) {
        if let Some((id, _)) = view.topic(&name) {
            assignment.entry(id).or_default().extend(partitions);
        }
    }
    assignment
}
