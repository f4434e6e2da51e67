use bytes::Bytes;
use kafka_protocol::messages::offset_for_leader_epoch_response::{EpochEndOffset, OffsetForLeaderTopicResult};
use kafka_protocol::messages::{OffsetForLeaderEpochRequest, OffsetForLeaderEpochResponse};
use milepost_cluster::metadata::EPOCH_MARGIN;
use milepost_cluster::replica::{QueryKind, QueryResponse};
use milepost_records::fetch::{self, PartitionLookup, look_up_partitions};
use milepost_security::{Operation, Permissions, Resource};
use milepost_shard::{COPIED_OFFSET_MAX, Writer};
use milepost_types::{LeaderEpoch, Offset};
use milepost_wire::protocol::fetch::EpochEnd;
use milepost_wire::protocol::{self, ErrorCode, TopicRef};

use crate::{ApiResult, RequestContext};

/// Kafka's values for an unknown epoch (`UNDEFINED_EPOCH`, `UNDEFINED_EPOCH_OFFSET`).
const UNDEFINED: EpochEnd = EpochEnd { epoch: LeaderEpoch(-1), end_offset: Offset(-1) };
/// The only version that librdkafka sends. Other clients, Kafka's brokers and mirrors use later ones.
const LIBRDKAFKA_VERSION: i16 = 2;

/// A requested epoch, with the cluster metadata of its partition.
#[derive(Debug, Clone, Copy, Default)]
struct RequestedEpoch {
    epoch: LeaderEpoch,
    epoch_base: LeaderEpoch,
    leader_changes: i32,
    is_written_by_mirror: bool,
    /// The client may compare the end with a position that it reaches later (`server/fetched_ends.rs`).
    may_read_on: bool,
}

/// OffsetForLeaderEpoch (API 23, KIP-101, KIP-320): the end offset of the requested epoch or of the one before it.
///
/// # Errors
/// The body does not follow the protocol.
pub async fn offset_for_leader_epoch(context: &RequestContext, version: i16, body: Bytes) -> ApiResult {
    let service = &context.services.fetch;
    let request: OffsetForLeaderEpochRequest = protocol::decode(version, body)?;
    // Replicas need no permissions for topics.
    let permissions = if context.permissions.has(Operation::ClusterAction, Resource::Cluster) {
        Permissions::unrestricted()
    } else {
        context.permissions.clone()
    };
    let view = service.cluster.view();
    let may_read_on = version == LIBRDKAFKA_VERSION;
    let (mut epochs, mut lookups) = (Vec::new(), Vec::new());
    for topic in &request.topics {
        let found = view.authorized_topic(&TopicRef::Name(topic.topic.0.clone()), Operation::Describe, &permissions);
        for partition in &topic.partitions {
            let location = found.and_then(|topic| fetch::locate_partition(topic, partition.partition));
            let requested = found.ok().zip(location.ok()).map(|(topic, location)| RequestedEpoch {
                epoch: LeaderEpoch(partition.leader_epoch),
                epoch_base: topic.epoch_base,
                leader_changes: view.leader_changes(topic, location.shard),
                is_written_by_mirror: view.writer(topic.id) == Writer::Mirror,
                may_read_on,
            });
            let requested = requested.unwrap_or_default();
            let client_epoch = LeaderEpoch(partition.current_leader_epoch).plus(-requested.leader_changes);
            let lookup = |kind| PartitionLookup { location, client_epoch, read_committed: false, kind: Some(kind) };
            lookups.extend([QueryKind::LatestOffset, QueryKind::EpochEnd(requested.epoch)].map(lookup));
            epochs.push((location, LeaderEpoch(partition.current_leader_epoch), requested));
        }
    }
    // These reads are linearizable. With the state of a lagging replica, the client would truncate its log.
    let found = look_up_partitions(&service.replicas, &lookups).await;
    let fetched_ends = &context.connection.state.fetched_ends;
    let mut results = epochs.into_iter().zip(found.chunks(2)).map(|((location, client_epoch, requested), found)| {
        let end = requested.end(to_epoch_end(&found[0])?, to_epoch_end(&found[1])?);
        // After this error the client refreshes its metadata, and repeats the request with the epoch of its new position.
        let is_refused = may_read_on && fetched_ends.refuse(location?.partition, client_epoch, end.end_offset);
        if is_refused { Err(ErrorCode::NotLeaderOrFollower) } else { Ok(end) }
    });
    let topics = request.topics.into_iter().map(|topic| {
        let partitions = topic.partitions.iter().zip(&mut results).map(|(requested, result)| {
            let (error, end) = result.map_or_else(|error| (error, UNDEFINED), |end| (ErrorCode::None, end));
            EpochEndOffset::default()
                .with_partition(requested.partition)
                .with_error_code(error.code())
                .with_leader_epoch(end.epoch.0)
                .with_end_offset(end.end_offset.0)
        });
        OffsetForLeaderTopicResult::default().with_topic(topic.topic.clone()).with_partitions(partitions.collect())
    });
    protocol::encode(version, &OffsetForLeaderEpochResponse::default().with_topics(topics.collect()))
}

fn to_epoch_end(found: &Result<QueryResponse, ErrorCode>) -> Result<EpochEnd, ErrorCode> {
    match *found {
        Ok(QueryResponse::Offset { epoch, offset }) => Ok(EpochEnd { epoch, end_offset: offset }),
        Ok(_) => Err(ErrorCode::NotLeaderOrFollower),
        Err(error) => Err(error),
    }
}

impl RequestedEpoch {
    /// `latest` is the current epoch of the log with the high watermark, and `stored` the log's end of the requested epoch.
    fn end(self, latest: EpochEnd, stored: EpochEnd) -> EpochEnd {
        let is_advertised = latest.epoch < self.epoch && self.epoch <= latest.epoch.plus(self.leader_changes);
        // Clients send 0 for no epoch. Only copies have it, and the first copy raises the base of all later topics.
        let is_unknown = self.epoch == LeaderEpoch(0) && self.epoch_base.0 < EPOCH_MARGIN;
        let end = if is_advertised || is_unknown { EpochEnd { epoch: self.epoch, ..latest } } else { stored };
        // The last epoch of a copy continues at its source. A consumer that has read more there must see no truncation.
        let continues_at_source = self.is_written_by_mirror && end.end_offset >= latest.end_offset;
        // Whatever replaces records, such as a restore, raises the base. So a position in a later epoch is always valid.
        let is_never_truncated = self.epoch > self.epoch_base && end != UNDEFINED;
        let is_open = continues_at_source || self.may_read_on && is_never_truncated;
        if is_open { EpochEnd { end_offset: COPIED_OFFSET_MAX, ..end } } else { end }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const OPEN: i64 = COPIED_OFFSET_MAX.0;

    fn end(epoch: i32, offset: i64) -> EpochEnd {
        EpochEnd { epoch: LeaderEpoch(epoch), end_offset: Offset(offset) }
    }

    fn requested(epoch: i32, base: i32) -> RequestedEpoch {
        RequestedEpoch { epoch: LeaderEpoch(epoch), epoch_base: LeaderEpoch(base), ..RequestedEpoch::default() }
    }

    #[test]
    fn an_advertised_epoch_ends_at_the_high_watermark_and_a_later_one_is_unknown() {
        let end_of = |epoch| RequestedEpoch { leader_changes: 2, ..requested(epoch, 0) }.end(end(5, 100), UNDEFINED);
        assert_eq!([6, 7, 8, -1].map(end_of), [end(6, 100), end(7, 100), UNDEFINED, UNDEFINED]);
    }

    #[test]
    fn epoch_zero_is_a_truncation_only_where_a_copy_may_have_had_it() {
        let end_of = |base| requested(0, base).end(end(base + 1, 100), end(0, 0));
        assert_eq!([0, EPOCH_MARGIN - 1, EPOCH_MARGIN].map(end_of), [end(0, 100), end(0, 100), end(0, 0)]);
    }

    #[test]
    fn a_client_that_may_read_on_gets_an_end_only_for_epochs_up_to_the_base() {
        for (epoch, may_read_on, expected) in [(10, true, 40), (11, true, OPEN), (11, false, 40)] {
            let found = RequestedEpoch { may_read_on, ..requested(epoch, 10) }.end(end(12, 100), end(epoch, 40));
            assert_eq!(found, end(epoch, expected));
        }
        assert_eq!(RequestedEpoch { may_read_on: true, ..requested(13, 10) }.end(end(12, 100), UNDEFINED), UNDEFINED);
    }
}
