//! The bytes of requests and responses between brokers.

use milepost_shard::{AbortedTxn, BatchPointer, TxnEndMarker};
use milepost_test_support::golden;
use milepost_types::{BrokerEpoch, BrokerId, LeaderEpoch, ObjectId, Offset, Partition, TopicId};

use crate::share_partition::wire::{
    AckBatch, AckType, AcquiredPartition, AcquiredRange, ShareLeaderRequest, ShareLeaderResponse, ShareOperation,
    SharePartitionOffset, pack, unpack,
};

fn partition(index: i32) -> Partition {
    Partition { topic: TopicId::from_bytes(*b"0123456789abcdef"), index }
}

#[test]
fn requests_to_share_partition_leaders_keep_their_bytes() {
    let member_id = || "member".to_owned();
    let types =
        [AckType::Gap, AckType::Accept, AckType::Release, AckType::Reject, AckType::Renew, AckType::NotDelivered]
            .to_vec();
    let acks = vec![
        AckBatch { first_offset: Offset(10), last_offset: Offset(15), types },
        AckBatch { first_offset: Offset(16), last_offset: Offset(300), types: vec![AckType::Accept] },
    ];
    let operations = [
        ShareOperation::Acquire {
            member_id: member_id(),
            records_max: 500,
            bytes_max: 1 << 20,
            wait_ms: 250,
            whole_batches: false,
            partitions: vec![partition(1), partition(2)],
        },
        ShareOperation::AwaitRecords { wait_ms: 1000, partitions: vec![partition(3)] },
        ShareOperation::Acknowledge { member_id: member_id(), partitions: vec![(partition(4), acks)] },
        ShareOperation::Release { member_id: member_id(), partitions: vec![partition(5)] },
        ShareOperation::Describe { partitions: None },
        ShareOperation::Describe { partitions: Some(vec![partition(6)]) },
        ShareOperation::ResetOffsets { start_offsets: vec![(partition(7), Offset(70_000))] },
        ShareOperation::DeleteOffsets { partitions: None },
        ShareOperation::DeleteOffsets { partitions: Some(vec![partition(8)]) },
    ];
    let requests: Vec<ShareLeaderRequest> =
        operations.into_iter().map(|operation| ShareLeaderRequest { group_id: "group".into(), operation }).collect();
    golden::check("share_partition/request", &pack(&requests));
    assert_eq!(unpack::<Vec<ShareLeaderRequest>>(&golden::read("share_partition/request")), Ok(requests));
}

#[test]
fn responses_of_share_partition_leaders_keep_their_bytes() {
    let pointer = BatchPointer {
        base_offset: Offset(100),
        last_offset: Offset(199),
        leader_epoch: LeaderEpoch(3),
        object: ObjectId::from_packed((BrokerId(1), BrokerEpoch(2), 3, 4)),
        start: 4096,
        len: 8192,
        max_timestamp: 1_700_000_000_000,
        level: 0,
        append_time: Some(1_700_000_000_002),
        control: None,
    };
    let control = TxnEndMarker { producer_id: 7, producer_epoch: 8, commit: true, coordinator_epoch: LeaderEpoch(9) };
    let acquired = AcquiredPartition {
        partition: partition(1),
        error_code: 6,
        needed_until: None,
        ranges: vec![AcquiredRange { first_offset: Offset(100), last_offset: Offset(120), delivery_count: 2 }],
        pointers: vec![pointer, BatchPointer { append_time: None, control: Some(control), ..pointer }],
        aborted: Some(vec![AbortedTxn { producer_id: 11, first_offset: Offset(101), last_offset: Offset(102) }]),
    };
    let responses = vec![
        ShareLeaderResponse::Acquired(vec![acquired]),
        ShareLeaderResponse::Ready(true),
        ShareLeaderResponse::ErrorCodes(vec![0, 3, -1]),
        ShareLeaderResponse::Offsets(vec![SharePartitionOffset {
            partition: partition(2),
            start_offset: Offset(42),
            leader_epoch: LeaderEpoch(5),
            error_code: 15,
        }]),
    ];
    golden::check("share_partition/response", &pack(&responses));
    assert_eq!(unpack::<Vec<ShareLeaderResponse>>(&golden::read("share_partition/response")), Ok(responses));
}

#[test]
fn the_acknowledgement_of_an_offset_gap_keeps_its_bytes() {
    golden::check("share_partition/offset_gap", &pack(&AckType::OffsetGap));
}
