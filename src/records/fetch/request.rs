use std::collections::BTreeMap;
use std::sync::atomic::AtomicBool;

use kafka_protocol::messages::FetchRequest;
use milepost_types::{LeaderEpoch, Offset, ShardId};
use milepost_wire::protocol::{StrBytes, TopicRef};

use crate::fetch::RESPONSE_BYTES_MAX;
use crate::fetch::partition_set::{PartitionSet, RequestedPartition, Watermarks};
use crate::fetch::session::{FINAL_EPOCH, SessionFetch, SessionRequest, TOPIC_NAME_BYTES_MAX};

/// From this version on, requests contain topic ids instead of names (KIP-516).
const TOPIC_IDS_VERSION: i16 = 13;
/// With this tagged field, `milepost-tables` asks for the batches that mark lost records and offset gaps.
const REPORT_MISSING_TAG: i32 = 10_001;

/// The parameters of a Fetch request, within this broker's limits.
pub(super) struct FetchParams {
    /// The response waits for no more loads.
    pub is_due: AtomicBool,
    /// The reader loads some of the requested extents itself.
    pub is_direct: bool,
    /// The request has [`REPORT_MISSING_TAG`].
    pub reports_missing: bool,
    pub fetch: SessionFetch,
    /// The partitions that this request reads, in that order, and their positions in the session.
    visited: Vec<RequestedPartition>,
    pub positions: Vec<usize>,
    /// By the position of a visited topic in the session, and shard: how far advertised epochs are above those of the log.
    pub leader_changes: BTreeMap<(usize, ShardId), i32>,
    pub bytes_min: usize,
    pub bytes_max: usize,
    pub wait_ms: u64,
    pub read_committed: bool,
    /// Whether the client is a replica, and not a consumer.
    pub is_replica: bool,
    /// The zone of the client by its `client.rack` (KIP-392), if it is not that of this broker.
    pub other_zone: Option<String>,
}

impl FetchParams {
    pub fn new(request: &FetchRequest, fetch: SessionFetch, other_zone: Option<String>) -> FetchParams {
        FetchParams {
            is_due: AtomicBool::new(false),
            is_direct: false,
            reports_missing: request.unknown_tagged_fields.contains_key(&REPORT_MISSING_TAG),
            fetch,
            visited: Vec::new(),
            positions: Vec::new(),
            leader_changes: BTreeMap::new(),
            bytes_min: request.min_bytes.max(0) as usize,
            bytes_max: (request.max_bytes.max(0) as usize).min(RESPONSE_BYTES_MAX),
            wait_ms: request.max_wait_ms.max(0) as u64,
            read_committed: request.isolation_level == 1,
            // Version 15 moved the replica id (KIP-903).
            is_replica: request.replica_id.0 >= 0 || request.replica_state.replica_id.0 >= 0,
            other_zone,
        }
    }

    /// The visited partitions.
    pub fn partitions(&self) -> &[RequestedPartition] {
        &self.visited
    }

    /// Adds partitions by their positions in the session.
    pub fn visit(&mut self, positions: Vec<usize>) {
        self.positions.extend(positions);
        self.positions.sort_by_key(|position| (*position < self.fetch.first, *position));
        self.positions.dedup();
        self.visited = self.positions.iter().map(|position| self.fetch.partitions.partitions[*position]).collect();
    }
}

/// If a partition occurs several times, the last entry wins (Kafka: `FetchRequest.toPartitionDataMap`).
pub(super) fn session_request(version: i16, request: &FetchRequest) -> SessionRequest {
    let uses_topic_ids = version >= TOPIC_IDS_VERSION;
    // A name is a slice of the request. In a session it would keep the whole request in memory.
    let name_ref = |name: &StrBytes| {
        TopicRef::Name(if request.session_epoch == FINAL_EPOCH {
            name.clone()
        } else {
            StrBytes::from_string(name.to_string())
        })
    };
    let topic_ref =
        |id: uuid::Uuid, name: &StrBytes| if uses_topic_ids { TopicRef::Id(id.into()) } else { name_ref(name) };
    let mut partitions = PartitionSet::default();
    for requested in &request.topics {
        let topic = topic_ref(requested.topic_id, &requested.topic.0);
        let added = requested.partitions.iter().map(|p| RequestedPartition {
            topic: 0,
            index: p.partition,
            offset: Offset(p.fetch_offset),
            client_epoch: LeaderEpoch(p.current_leader_epoch),
            bytes_max: p.partition_max_bytes.max(0) as usize,
            known: Watermarks::UNKNOWN,
            is_idle: false,
        });
        partitions.put_all(&topic, added);
    }
    // No session contains a longer name. It would be hashed for each partition, while all sessions are locked.
    let forgotten = request.forgotten_topics_data.iter().filter(|topic| topic.topic.len() <= TOPIC_NAME_BYTES_MAX);
    let forgotten = forgotten.flat_map(|forgotten| {
        let topic = topic_ref(forgotten.topic_id, &forgotten.topic.0);
        forgotten.partitions.iter().map(move |index| (topic.clone(), *index))
    });
    SessionRequest {
        id: request.session_id,
        epoch: request.session_epoch,
        uses_topic_ids,
        partitions,
        forgotten: forgotten.collect(),
    }
}

#[cfg(test)]
mod tests {
    use kafka_protocol::messages::fetch_request::{FetchPartition, FetchTopic, ForgottenTopic};

    use super::*;

    #[test]
    fn the_last_entry_for_a_partition_wins() {
        let topic = |name, partitions: &[(i32, i64)]| {
            let partition = |(index, offset): &(i32, i64)| {
                FetchPartition::default().with_partition(*index).with_fetch_offset(*offset).with_partition_max_bytes(9)
            };
            let name = StrBytes::from_static_str(name).into();
            FetchTopic::default().with_topic(name).with_partitions(partitions.iter().map(partition).collect())
        };
        let topics = vec![topic("a", &[(0, 1), (1, 2), (0, 3)]), topic("b", &[(0, 4)]), topic("a", &[(1, 5), (2, 6)])];
        let requested = session_request(12, &FetchRequest::default().with_topics(topics)).partitions;
        let partitions: Vec<_> = requested.partitions.iter().map(|p| (p.topic, p.index, p.offset)).collect();
        assert_eq!(partitions, [(0, 0, Offset(3)), (0, 1, Offset(5)), (1, 0, Offset(4)), (0, 2, Offset(6))]);
        assert_eq!(requested.topics.len(), 2);
    }

    #[test]
    fn a_session_does_not_keep_its_request_in_memory() {
        let frame = bytes::Bytes::from(vec![b'a'; 1000]);
        let name = StrBytes::try_from(frame.slice(..10)).unwrap();
        let topic = FetchTopic::default().with_topic(name.into()).with_partitions(vec![FetchPartition::default()]);
        let request = FetchRequest::default().with_session_epoch(0).with_topics(vec![topic]);
        let kept = session_request(12, &request);
        drop(request);
        assert_eq!(kept.partitions.topics.len(), 1);
        assert!(frame.is_unique());
    }

    #[test]
    fn forgotten_topics_with_too_long_names_are_ignored() {
        let topic = |name_bytes: usize, index: i32| {
            let name = StrBytes::from_string("x".repeat(name_bytes));
            ForgottenTopic::default().with_topic(name.into()).with_partitions(vec![index])
        };
        let request = FetchRequest::default().with_forgotten_topics_data(vec![topic(249, 0), topic(250, 1)]);
        let indexes: Vec<i32> = session_request(12, &request).forgotten.iter().map(|(_, index)| *index).collect();
        assert_eq!(indexes, [0]);
    }
}
