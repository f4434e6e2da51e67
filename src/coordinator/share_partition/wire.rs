//! Wire format of the requests that brokers send to the leader of a share partition, and of its responses. MessagePack
//! with fields by position: an acquire request takes a few dozen bytes, its response a few dozen for each pointer.

use bytes::{BufMut, Bytes, BytesMut};
use milepost_shard::{AbortedTxn, BatchPointer};
use milepost_types::{LeaderEpoch, Offset, Partition};
use milepost_wire::protocol::ErrorCode;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ShareLeaderRequest {
    #[serde(rename = "g")]
    pub group_id: String,
    #[serde(rename = "w")]
    pub operation: ShareOperation,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum ShareOperation {
    /// Acquires records for a member. Waits up to `wait_ms` until there are some. → [`ShareLeaderResponse::Acquired`]
    #[serde(rename = "q")]
    Acquire {
        member_id: String,
        records_max: u32,
        bytes_max: u64,
        wait_ms: u64,
        partitions: Vec<Partition>,
        /// From the third format level on. See [`AcquiredPartition::needed_until`].
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        whole_batches: bool,
    },
    /// Waits up to `wait_ms` until there are records to acquire, or an error to return. Acquires nothing.
    /// → [`ShareLeaderResponse::Ready`]
    #[serde(rename = "l")]
    AwaitRecords { wait_ms: u64, partitions: Vec<Partition> },
    /// → [`ShareLeaderResponse::ErrorCodes`]
    #[serde(rename = "a")]
    Acknowledge { member_id: String, partitions: Vec<(Partition, Vec<AckBatch>)> },
    /// The member has left: releases all records that it has acquired. → [`ShareLeaderResponse::ErrorCodes`]
    #[serde(rename = "r")]
    Release { member_id: String, partitions: Vec<Partition> },
    /// Returns the start offsets of these partitions, or of all that the group has state for.
    /// → [`ShareLeaderResponse::Offsets`]
    #[serde(rename = "d")]
    Describe { partitions: Option<Vec<Partition>> },
    /// Restarts delivery at these offsets. → [`ShareLeaderResponse::ErrorCodes`]
    #[serde(rename = "b")]
    ResetOffsets { start_offsets: Vec<(Partition, Offset)> },
    /// Deletes the group's state in these partitions, or in all. → [`ShareLeaderResponse::ErrorCodes`]
    #[serde(rename = "f")]
    DeleteOffsets { partitions: Option<Vec<Partition>> },
    /// → [`ShareLeaderResponse::Lags`]
    #[serde(rename = "g")]
    Lag,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum ShareLeaderResponse {
    #[serde(rename = "a")]
    Acquired(Vec<AcquiredPartition>),
    #[serde(rename = "r")]
    Ready(bool),
    /// One error code for each partition of the request, in the same order.
    #[serde(rename = "e")]
    ErrorCodes(Vec<i16>),
    #[serde(rename = "d")]
    Offsets(Vec<SharePartitionOffset>),
    /// Of all partitions that the group has state for.
    #[serde(rename = "g")]
    Lags(Vec<(Partition, i64)>),
}

/// The records of one partition that a member has acquired, or the error.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AcquiredPartition {
    pub partition: Partition,
    pub error_code: i16,
    /// In offset order.
    pub ranges: Vec<AcquiredRange>,
    /// The pointers that hold the ranges, in offset order.
    pub pointers: Vec<BatchPointer>,
    /// For groups that read committed records only: the aborted transactions. Their records must not be delivered. Those
    /// that ended in an extent are in its index instead.
    pub aborted: Option<Vec<AbortedTxn>>,
    /// The records after this offset are acquired only because they may be in its batch. Those that are not go back.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub needed_until: Option<Offset>,
}

impl AcquiredPartition {
    pub fn empty(partition: Partition) -> AcquiredPartition {
        AcquiredPartition {
            partition,
            error_code: 0,
            ranges: Vec::new(),
            pointers: Vec::new(),
            aborted: None,
            needed_until: None,
        }
    }
}

/// Consecutive records with the same delivery count.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct AcquiredRange {
    pub first_offset: Offset,
    pub last_offset: Offset,
    pub delivery_count: u16,
}

impl AcquiredRange {
    /// Appends a range, or extends the last one if they are adjacent and have the same delivery count.
    pub fn push_merged(ranges: &mut Vec<AcquiredRange>, range: AcquiredRange) {
        let is_adjacent = |previous: &&mut AcquiredRange| {
            previous.last_offset + 1 == range.first_offset && previous.delivery_count == range.delivery_count
        };
        match ranges.last_mut().filter(is_adjacent) {
            Some(previous) => previous.last_offset = range.last_offset,
            None => ranges.push(range),
        }
    }
}

/// The offset at which the delivery of a partition to a share group starts, or the error.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct SharePartitionOffset {
    pub partition: Partition,
    /// -1 if the group has no state in this partition.
    pub start_offset: Offset,
    pub leader_epoch: LeaderEpoch,
    pub error_code: i16,
}

/// A member's acknowledgement of a range of records: one type for all of them, or one for each.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AckBatch {
    pub first_offset: Offset,
    pub last_offset: Offset,
    pub types: Vec<AckType>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum AckType {
    /// There is no record at this offset.
    #[serde(rename = "g")]
    Gap,
    #[serde(rename = "a")]
    Accept,
    #[serde(rename = "r")]
    Release,
    #[serde(rename = "j")]
    Reject,
    /// The member keeps the record: its acquisition lock starts again (KIP-1222).
    #[serde(rename = "n")]
    Renew,
    /// The record did not reach the member, so this delivery does not count. Sent by brokers, never by clients.
    #[serde(rename = "b")]
    NotDelivered,
    /// The gap of a restore or of log cleaning, from the second format level on. Also ends the offsets in it that no member
    /// has acquired. Sent by brokers, never by clients.
    #[serde(rename = "o")]
    OffsetGap,
}

impl AckBatch {
    /// Validates a batch from a client. `types` has one type for all records, or one for each. `renews` is the
    /// request's flag that allows [`AckType::Renew`].
    ///
    /// # Errors
    /// INVALID_REQUEST if the range is empty, a type is unknown or not allowed, or the number of types is wrong.
    pub fn from_client(
        first_offset: Offset,
        last_offset: Offset,
        types: &[i8],
        renews: bool,
    ) -> Result<AckBatch, ErrorCode> {
        if first_offset < Offset(0) || first_offset > last_offset || last_offset == Offset::MAX {
            return Err(ErrorCode::InvalidRequest);
        }
        let record_count = last_offset - first_offset + 1;
        if types.len() != 1 && types.len() as i64 != record_count {
            return Err(ErrorCode::InvalidRequest);
        }
        let all_types = [AckType::Gap, AckType::Accept, AckType::Release, AckType::Reject, AckType::Renew];
        let allowed_types = if renews { &all_types[..] } else { &all_types[..4] };
        let decode_type = |code: &i8| usize::try_from(*code).ok().and_then(|index| allowed_types.get(index)).copied();
        let types: Option<Vec<AckType>> = types.iter().map(decode_type).collect();
        Ok(AckBatch { first_offset, last_offset, types: types.ok_or(ErrorCode::InvalidRequest)? })
    }

    /// For records that did not reach the member.
    pub fn not_delivered(range: AcquiredRange) -> AckBatch {
        AckBatch {
            first_offset: range.first_offset,
            last_offset: range.last_offset,
            types: vec![AckType::NotDelivered],
        }
    }

    /// For offsets without a record that the group may read.
    pub fn gap(range: AcquiredRange) -> AckBatch {
        AckBatch { first_offset: range.first_offset, last_offset: range.last_offset, types: vec![AckType::Gap] }
    }

    /// Splits the batch into ranges with one type each.
    pub fn by_type(&self) -> impl Iterator<Item = (Offset, Offset, AckType)> {
        let mut first = self.first_offset;
        self.types.chunk_by(|a, b| a == b).map(move |chunk| {
            let last = if self.types.len() == 1 { self.last_offset } else { first + chunk.len() as i64 - 1 };
            let range = (first, last, chunk[0]);
            first = last + 1;
            range
        })
    }
}

/// The bytes are not a request to a share partition leader, or not a response of one.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("malformed message about a share group")]
pub struct MalformedShareMessage;

pub fn pack(message: &impl Serialize) -> Bytes {
    let mut out = BytesMut::new().writer();
    rmp_serde::encode::write(&mut out, message).expect("writing to memory does not fail");
    out.into_inner().freeze()
}

/// # Errors
/// The bytes were not written by [`pack`].
pub fn unpack<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, MalformedShareMessage> {
    rmp_serde::from_slice(bytes).map_err(|_| MalformedShareMessage)
}

#[cfg(test)]
mod tests {
    use milepost_types::TopicId;

    use super::*;

    #[test]
    fn requests_decode_to_the_encoded_value() {
        let partition = Partition { topic: TopicId::from_bytes([7; 16]), index: 3 };
        let ack = AckBatch::from_client(Offset(5), Offset(7), &[1, 2, 3], false).unwrap();
        let member_id = || "m".to_owned();
        let operations = [
            ShareOperation::Acquire {
                member_id: member_id(),
                records_max: 500,
                bytes_max: 1 << 20,
                wait_ms: 500,
                whole_batches: false,
                partitions: vec![partition],
            },
            ShareOperation::AwaitRecords { wait_ms: 1, partitions: vec![partition, partition] },
            ShareOperation::Acknowledge { member_id: member_id(), partitions: vec![(partition, vec![ack])] },
            ShareOperation::Release { member_id: member_id(), partitions: vec![partition] },
            ShareOperation::Describe { partitions: None },
            ShareOperation::ResetOffsets { start_offsets: vec![(partition, Offset(7))] },
            ShareOperation::DeleteOffsets { partitions: Some(vec![partition]) },
        ];
        for operation in operations {
            let request = ShareLeaderRequest { group_id: "g".into(), operation };
            let bytes = pack(&request);
            assert!(unpack::<ShareLeaderRequest>(&bytes[..bytes.len() - 1]).is_err());
            assert_eq!(unpack::<ShareLeaderRequest>(&bytes), Ok(request));
        }
    }

    #[test]
    fn invalid_acknowledgements_are_rejected() {
        let from_client = |first, last, types| AckBatch::from_client(Offset(first), Offset(last), types, false);
        for (first, last, types) in [
            (5, 4, &[1][..]),
            (-1, 4, &[1]),
            (5, 7, &[]),
            (5, 7, &[1, 1]),
            (5, 7, &[4]),
            (5, 7, &[-1]),
            (5, i64::MAX, &[1]),
            (5, 5, &[1, 1]),
        ] {
            assert_eq!(from_client(first, last, types), Err(ErrorCode::InvalidRequest), "{first} {last} {types:?}");
        }
        assert_eq!(AckBatch::from_client(Offset(5), Offset(7), &[4], true).unwrap().types, [AckType::Renew]);
    }

    #[test]
    fn acknowledgements_are_split_by_type() {
        let split = |first, last, types| -> Vec<(i64, i64, AckType)> {
            let batch = AckBatch::from_client(Offset(first), Offset(last), types, false).unwrap();
            batch.by_type().map(|(first, last, ack_type)| (first.0, last.0, ack_type)).collect()
        };
        let ranges = [(5, 6, AckType::Accept), (7, 7, AckType::Gap), (8, 8, AckType::Release)];
        assert_eq!(split(5, 8, &[1, 1, 0, 2]), ranges);
        assert_eq!(split(0, i64::MAX - 1, &[1]), [(0, i64::MAX - 1, AckType::Accept)]);
    }
}
