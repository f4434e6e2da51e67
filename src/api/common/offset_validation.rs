//! Validation of the offsets in OffsetCommit and TxnOffsetCommit requests.

use std::sync::Arc;

use milepost_cluster::dynamic_config::limits;
use milepost_cluster::metadata::RootState;
use milepost_cluster::metadata::Topic;
use milepost_coordinator::group::OFFSET_METADATA_BYTES_MAX;
use milepost_records::fetch::locate_partition;
use milepost_shard::group::CommittedOffset;
use milepost_types::{LeaderEpoch, Offset, Partition};
use milepost_wire::protocol::ErrorCode;

/// The common fields of an offset in OffsetCommit and TxnOffsetCommit.
pub struct RequestedOffset<'a> {
    pub index: i32,
    pub offset: Offset,
    pub leader_epoch: LeaderEpoch,
    pub metadata: Option<&'a str>,
}

/// The offsets of a request, validated one by one.
#[derive(Default)]
pub struct ValidatedOffsets {
    /// The valid offsets.
    offsets: Vec<(Partition, CommittedOffset)>,
    /// One result per requested offset.
    results: Vec<Result<(), ErrorCode>>,
    metadata_max: Option<usize>,
}

impl ValidatedOffsets {
    pub fn with_limits_of(view: &RootState) -> ValidatedOffsets {
        ValidatedOffsets {
            metadata_max: Some(limits::number(view, limits::OFFSET_METADATA_BYTES)),
            ..Default::default()
        }
    }

    /// `topic` is an error if the client may not commit offsets for the topic, or if it does not exist.
    pub fn add(&mut self, topic: Result<&Arc<Topic>, ErrorCode>, requested: &RequestedOffset) {
        let validated = validate(topic, requested, self.metadata_max.unwrap_or(OFFSET_METADATA_BYTES_MAX));
        self.results.push(validated.as_ref().map(drop).map_err(|error| *error));
        self.offsets.extend(validated);
    }

    /// As in Kafka, a request without any partition that exists and that the client may read is not sent to the
    /// coordinator.
    pub fn has_readable_partition(&self) -> bool {
        self.results.iter().any(|result| matches!(result, Ok(()) | Err(ErrorCode::OffsetMetadataTooLarge)))
    }

    /// The valid offsets, one per partition. If the request repeats a partition, the last offset counts.
    pub fn take_offsets(&mut self) -> Vec<(Partition, CommittedOffset)> {
        let mut offsets = std::mem::take(&mut self.offsets);
        offsets.reverse();
        offsets.sort_by_key(|(partition, _)| *partition);
        offsets.dedup_by_key(|(partition, _)| *partition);
        offsets
    }

    /// The error code of each partition, in the order of the request. `group_error` is the coordinator's response.
    pub fn error_codes(self, group_error: ErrorCode) -> impl Iterator<Item = ErrorCode> {
        self.results.into_iter().map(move |result| match result {
            Err(ErrorCode::OffsetMetadataTooLarge) if group_error != ErrorCode::None => group_error,
            Err(error) => error,
            Ok(()) => group_error,
        })
    }
}

fn validate(
    topic: Result<&Arc<Topic>, ErrorCode>,
    requested: &RequestedOffset,
    metadata_max: usize,
) -> Result<(Partition, CommittedOffset), ErrorCode> {
    let partition = locate_partition(topic?, requested.index)?.partition;
    let metadata = requested.metadata.unwrap_or_default().to_owned();
    // Kafka's limit counts UTF-16 units.
    if metadata.len() > metadata_max && metadata.encode_utf16().count() > metadata_max {
        return Err(ErrorCode::OffsetMetadataTooLarge);
    }
    let RequestedOffset { offset, leader_epoch, .. } = *requested;
    Ok((partition, CommittedOffset { offset, leader_epoch, metadata, ..CommittedOffset::default() }))
}

#[cfg(test)]
mod tests {
    use milepost_types::TopicId;

    use super::*;
    use crate::common::sample;

    #[test]
    fn only_offsets_of_existing_readable_partitions_are_committed() {
        let view = sample::cluster_with_a_spare_broker();
        let found = view.topic_by_name("t").unwrap();
        let validate = |topic: Result<&Arc<Topic>, ErrorCode>, index: i32| {
            let mut validated = ValidatedOffsets::default();
            let (offset, leader_epoch) = (Offset(1), LeaderEpoch(-1));
            validated.add(topic, &RequestedOffset { index, offset, leader_epoch, metadata: None });
            (validated.has_readable_partition(), validated.error_codes(ErrorCode::None).next())
        };
        assert_eq!(validate(Ok(found), 0), (true, Some(ErrorCode::None)));
        assert_eq!(validate(Ok(found), 2), (false, Some(ErrorCode::UnknownTopicOrPartition)));
        let denied = ErrorCode::TopicAuthorizationFailed;
        assert_eq!(validate(Err(denied), 0), (false, Some(denied)));
    }

    #[test]
    fn the_last_offset_of_a_repeated_partition_is_committed() {
        let topic = TopicId::from_bytes([1; 16]);
        let entry =
            |index, offset| (Partition { topic, index }, CommittedOffset { offset, ..CommittedOffset::default() });
        let offsets = vec![entry(1, Offset(5)), entry(0, Offset(6)), entry(1, Offset(7)), entry(1, Offset(4))];
        let mut validated = ValidatedOffsets { offsets, results: Vec::new(), metadata_max: None };
        assert_eq!(validated.take_offsets(), [entry(0, Offset(6)), entry(1, Offset(4))]);
        assert_eq!(validated.take_offsets(), []);
    }
}
