//! Data from other brokers, from disk and from the object store.

use bytes::Bytes;
use milepost_base::rpc::RpcResponse;
use milepost_cluster::impairment::{Vitals, Witness};
use milepost_cluster::metadata::{RegistrationRequest, RootEntry, RootState, RootStateMachine};
use milepost_coordinator::share_partition::{self, ShareLeaderRequest, ShareLeaderResponse, ShareOperation};
use milepost_coordinator::transaction;
use milepost_records::commit;
use milepost_shard::group::{GroupExpiration, GroupExpirationBatch};
use milepost_shard::share::{DeliveryRange, SharePartitionChange, SharePartitionEntry, SharePartitionUpdate};
use milepost_shard::transaction::{TransactionChange, TransactionEntry};
use milepost_shard::{
    BatchMetadata, BatchTransaction, CommitResult, EntryOutcome, ObjectAppend, PartitionBatches, ProducerSequence,
    Rejection, ShardEntry, ShardState, TxnMarkerTarget, WriteTxnMarkers,
};
use milepost_storage::{ObjectKey, layout, paths};
use milepost_test_support::fuzz::{AllocationLimit, Fuzzer};
use milepost_types::{
    BrokerEpoch, BrokerId, LeaderEpoch, NodeId, ObjectId, Offset, Partition, Producer, ShardId, Slot, TopicId,
};

use super::unchanged;

/// Our own binary encodings.
const VARINT_FORMAT: AllocationLimit = AllocationLimit { base: 4 << 10, factor: 64 };
/// MessagePack: serde reserves up to 1 MiB for each sequence, based on its declared length.
const MESSAGE_PACK: AllocationLimit = AllocationLimit { base: 4 << 20, factor: 64 };

fn at(topic: u8, index: i32) -> Partition {
    Partition { topic: TopicId::from_bytes([topic; 16]), index }
}

fn object_append() -> ObjectAppend {
    let sequence = ProducerSequence { producer: Producer { id: 7, epoch: 1 }, base_sequence: 3, transaction: None };
    let max_timestamp = 1_700_000_000_000;
    let batch = |offset_count| BatchMetadata { len: 100, offset_count, max_timestamp, sequence: Some(sequence) };
    let transaction = Some(BatchTransaction { number: 300, bumps_epoch: true });
    let in_transaction = |base_sequence| {
        let sequence = ProducerSequence { base_sequence, transaction, ..sequence };
        BatchMetadata { sequence: Some(sequence), ..batch(1) }
    };
    let part = |slot| PartitionBatches {
        slot,
        start: 0,
        batches: vec![
            batch(1),
            batch(2),
            BatchMetadata { sequence: None, ..batch(3) },
            in_transaction(6),
            in_transaction(7),
        ],
    };
    let object = ObjectId { broker: BrokerId(1), epoch: BrokerEpoch(2), sequence: 9, ..ObjectId::default() };
    ObjectAppend {
        object,
        previous_sequence: 8,
        parts: vec![part(Slot(0)), PartitionBatches { start: 500, ..part(Slot(4)) }],
    }
}

fn delivery_update(slot: u32) -> SharePartitionUpdate {
    let ranges = vec![
        DeliveryRange { first_offset: Offset(7), last_offset: Offset(9), delivery_count: 1, is_terminal: true },
        DeliveryRange { first_offset: Offset(300), last_offset: Offset(301), delivery_count: 2, is_terminal: false },
    ];
    let change = SharePartitionChange::Update { state_epoch: 1, start_offset: Offset(5), ranges };
    SharePartitionUpdate { slot: Slot(slot), group_id: "group".into(), change }
}

#[test]
fn decoding_metadata_allocates_in_proportion_to_its_size() {
    let mut fuzz = Fuzzer::new(6);
    let registration = RegistrationRequest {
        broker: BrokerId(1),
        node: NodeId(1),
        zone: "az1".into(),
        host: "localhost".into(),
        port: 9092,
        internal_address: "localhost:9192".into(),
        listeners: vec![],
        start_count: 1,
        start_id: 7,
        lost_node: Some(NodeId(3)),
        ..RegistrationRequest::default()
    };
    let entries = [
        RootEntry::RegisterBroker(registration),
        RootEntry::CreateShard {
            replication_factor: 3,
            voters: vec![NodeId(1), NodeId(2), NodeId(3)],
            preferred: NodeId(1),
        },
    ];
    fuzz.run("root entry", &entries.map(|entry| entry.encode().to_vec()), MESSAGE_PACK, unchanged, |bytes| {
        let _ = RootEntry::decode(&bytes);
    });
    let root = [&[6u8][..], &rmp_serde::to_vec(&RootState::default()).unwrap()].concat();
    assert!(RootStateMachine::read_snapshot(&root[..]).is_ok());
    fuzz.run("root snapshot", &[root], MESSAGE_PACK, unchanged, |bytes| {
        let _ = RootStateMachine::read_snapshot(&bytes[..]);
    });
    fuzz.finish("cluster metadata");
}

#[test]
fn decoding_shard_entries_allocates_in_proportion_to_their_size() {
    let mut fuzz = Fuzzer::new(4);
    let advance_log_start =
        ShardEntry::AdvanceLogStart { log_start_offsets: vec![(Slot(0), Offset(5)), (Slot(3), Offset(1 << 40))] };
    let markers = WriteTxnMarkers {
        append_time: 5,
        producer: Producer { id: 7, epoch: 2 },
        txn_no: 300,
        commit: true,
        coordinator_epoch: LeaderEpoch(4),
        targets: vec![
            TxnMarkerTarget { slot: Slot(3), has_groups: false },
            TxnMarkerTarget { slot: Slot(400), has_groups: true },
        ],
    };
    let entries = [
        ShardEntry::Append { append_time: 5, append: object_append() },
        ShardEntry::ExpireProducers { before: 1, slots: vec![Slot(3), Slot(400)] },
        ShardEntry::ExpireGroups(GroupExpirationBatch {
            term: 2,
            clock_ms: 70_000,
            groups: vec![GroupExpiration {
                slot: Slot(3),
                group_id: "g".into(),
                partitions: vec![at(3, 1), at(3, 300), at(4, 0)],
                until_ms: 60_000,
                removes_group: true,
            }],
        }),
        advance_log_start,
        ShardEntry::WriteTxnMarkers(markers),
        ShardEntry::Transaction(TransactionEntry {
            slot: Slot(3),
            term: 2,
            clock_ms: 70_000,
            transactional_id: "id".into(),
            revision: 4,
            change: TransactionChange::AddPartitions {
                partitions: vec![(at(3, 1), ShardId(2)), (at(3, 300), ShardId(7)), (at(4, 0), ShardId(2))],
                started_at: 5,
            },
        }),
        ShardEntry::SharePartitions(SharePartitionEntry {
            term: 2,
            updates: vec![delivery_update(3), delivery_update(400)],
        }),
        ShardEntry::LimitAppendTimes { time: 1 << 40 },
    ];
    fuzz.run("shard entry", &entries.map(|entry| entry.encode().to_vec()), VARINT_FORMAT, unchanged, |bytes| {
        let _ = ShardEntry::decode(&bytes);
    });
    fuzz.run("shard snapshot", &[ShardState::default().to_snapshot().to_vec()], MESSAGE_PACK, unchanged, |bytes| {
        let _ = ShardState::from_snapshot(&bytes);
    });
    fuzz.finish("shard entries and snapshots");
}

#[test]
fn decoding_requests_between_brokers_allocates_in_proportion_to_their_size() {
    let mut fuzz = Fuzzer::new(7);
    fuzz.run("append", &[object_append().encode().to_vec()], VARINT_FORMAT, unchanged, |bytes| {
        let _ = commit::split_shard(bytes.clone());
        let _ = ObjectAppend::decode(&bytes);
    });
    let applied = EntryOutcome::Applied(vec![
        CommitResult::Appended { base_offset: Offset(9), append_time: Some(3) },
        CommitResult::Held,
    ]);
    fuzz.run("outcome", &[commit::encode_outcome(&applied).to_vec()], VARINT_FORMAT, unchanged, |bytes| {
        let _ = commit::decode_outcome(&bytes);
    });
    let topic = [7; 16];
    fuzz.run(
        "DeleteRecords request and response",
        &[[&[1], &topic[..], &[0, 1]].concat()],
        VARINT_FORMAT,
        unchanged,
        |bytes| {
            let _ = commit::decode_delete_request(&bytes);
            let _ = commit::decode_delete_response(&bytes);
        },
    );
    let partition_results = EntryOutcome::PartitionResults(vec![Ok(()), Err(Rejection::InvalidTxnState)]);
    fuzz.run(
        "outcome by partition",
        &[commit::encode_outcome(&partition_results).to_vec()],
        VARINT_FORMAT,
        unchanged,
        |bytes| {
            let _ = commit::decode_outcome(&bytes);
        },
    );
    let marker = [&[14, 4, 172, 2, 1, 8, 1][..], &[9; 16], &[2, 0, 6]].concat();
    assert!(commit::decode_txn_marker(&marker).is_ok());
    fuzz.run("transaction marker", &[marker], VARINT_FORMAT, unchanged, |bytes| {
        let _ = commit::decode_txn_marker(&bytes);
    });
    let verify = transaction::VerifyRequest {
        state_partition: at(1, 49),
        id: "id".into(),
        producer: Producer { id: 1 << 40, epoch: 3 },
        add: true,
        partitions: vec![(at(2, 0), ShardId(1)), (at(2, 7), ShardId(300)), (at(3, 1), ShardId(2))],
    };
    fuzz.run("transaction verification", &[verify.encode().to_vec()], VARINT_FORMAT, unchanged, |bytes| {
        let _ = transaction::VerifyRequest::decode(&bytes);
    });
    fuzz.run("transaction numbers", &[vec![2, 0, 5, 102]], VARINT_FORMAT, unchanged, |bytes| {
        let _ = transaction::decode_verify_response(&bytes);
    });
    let operation = ShareOperation::Acquire {
        member_id: "m".into(),
        records_max: 500,
        bytes_max: 1 << 20,
        wait_ms: 500,
        whole_batches: true,
        partitions: vec![at(2, 0), at(2, 7)],
    };
    let request = ShareLeaderRequest { group_id: "g".into(), operation };
    let seeds = [share_partition::pack(&request).to_vec()];
    fuzz.run("request to a share partition leader", &seeds, MESSAGE_PACK, unchanged, |bytes| {
        let _ = share_partition::unpack::<ShareLeaderRequest>(&bytes);
        let _ = share_partition::unpack::<ShareLeaderResponse>(&bytes);
    });
    fuzz.run("slots", &[vec![2, 0, 5, 1, 6]], VARINT_FORMAT, unchanged, |bytes| {
        let _ = commit::decode_slots(&bytes);
    });
    let responses = [RpcResponse::NotLeader { leader: Some(NodeId(3)) }, RpcResponse::Rejected("reason".into())];
    fuzz.run(
        "response of a broker",
        &responses.map(|response| response.encode().to_vec()),
        VARINT_FORMAT,
        unchanged,
        |bytes| {
            let _ = RpcResponse::decode(bytes);
        },
    );
    fuzz.finish("requests between brokers");
}

#[test]
fn decoding_stored_objects_allocates_in_proportion_to_their_size() {
    let mut fuzz = Fuzzer::new(5);
    let mut builder = layout::ObjectBuilder::with_seal(Some(layout::Seal { time_us: 1 << 50, stamp: 300 }));
    for index in 0..5 {
        let contents = layout::SectionContents {
            shard: ShardId(1),
            partition: at(3, index),
            slices: vec![Bytes::from_static(b"some records")],
            crc32c: None,
            batch_count: 1,
            record_count: 1,
            min_timestamp: 1,
            max_timestamp: 2,
        };
        builder.push(contents).unwrap();
    }
    let object = builder.finish().0.to_bytes().to_vec();
    assert!(layout::Footer::parse(&object, object.len() as u64).is_ok());
    fuzz.run(
        "object footer",
        &[object, milepost_test_support::golden::read("storage/write_ahead_object")],
        VARINT_FORMAT,
        layout::fix_trailer,
        |bytes| {
            let _ = layout::Footer::parse(&bytes, bytes.len() as u64);
            let _ = layout::Footer::parse(&bytes, u64::MAX);
        },
    );
    let keys = [b"c-1/wal/0a/1-2/3.1".to_vec(), b"c-1/snap/7/9-ffff".to_vec()];
    fuzz.run("key", &keys, VARINT_FORMAT, unchanged, |bytes| {
        let key = std::str::from_utf8(&bytes).ok().and_then(|text| ObjectKey::parse(text).ok());
        let _ = key.map(|key| paths::parse_key(&key));
    });
    fuzz.finish("objects in the store");
}

#[test]
fn vitals_and_witnesses() {
    let mut fuzz = Fuzzer::new(6);
    let vitals = Vitals { unreachable: vec![BrokerId(2)], store: Some([1; 5]), ..Vitals::default() };
    let witness = Witness { caller_epoch: BrokerEpoch(3), lacks_store: true, applied: vec![(ShardId(1), 900)] };
    let samples = [rmp_serde::to_vec_named(&vitals).unwrap(), rmp_serde::to_vec_named(&witness).unwrap()];
    fuzz.run("reports", &samples, MESSAGE_PACK, unchanged, |bytes| {
        let _ = rmp_serde::from_slice::<Vitals>(&bytes);
        let _ = rmp_serde::from_slice::<Witness>(&bytes);
    });
    fuzz.finish("vitals and witnesses");
}
