//! Bytes of queries to replicas on other brokers, and of the responses.

use milepost_shard::{BatchPointer, TxnEndMarker};
use milepost_test_support::golden;
use milepost_types::varint::VarintReader;
use milepost_types::{BrokerEpoch, BrokerId, LeaderEpoch, ObjectId, Offset, Partition, ShardId, StorageClass, TopicId};

use crate::replica::query::{
    AbortedProducer, ActiveProducer, FetchedPointers, PartitionQuery, QueryError, QueryKind, QueryResponse,
    QueryResponses,
};
use crate::replica::wire::{ReadMode, decode_queries, decode_responses, encode_queries, encode_responses};
use crate::replica::wire_test::{active_producer, fetched};

fn queries() -> Vec<PartitionQuery> {
    let kinds = [
        QueryKind::Fetch { offset: Offset(7), bytes_max: 1 << 20 },
        QueryKind::LatestOffset,
        QueryKind::EarliestOffset,
        QueryKind::FromTimestamp(1_700_000_000_000),
        QueryKind::MaxTimestamp,
        QueryKind::EpochEnd(LeaderEpoch(3)),
        QueryKind::Producers,
        QueryKind::Fetch { offset: Offset(-1), bytes_max: 1 },
        QueryKind::LatestOffset,
        QueryKind::LatestOffset,
    ];
    let query = |(index, kind): (i32, &QueryKind)| PartitionQuery {
        partition: Partition { topic: TopicId::from_bytes([if index < 4 { 1 } else { 2 }; 16]), index },
        client_epoch: LeaderEpoch(index - 1),
        read_committed: index % 2 == 0,
        kind: *kind,
    };
    (0..).zip(&kinds).map(query).collect()
}

#[test]
fn queries_have_stable_bytes() {
    let applied = ReadMode::Applied { floor: 1 << 40, bytes_min: 2, wait_ms: 500 };
    for (name, mode) in [("replica/linearizable_queries", ReadMode::Linearizable), ("replica/applied_queries", applied)]
    {
        golden::check(name, &encode_queries(ShardId(300), mode, &queries()));
        let golden = golden::read(name);
        let mut reader = VarintReader::new(&golden);
        assert_eq!(reader.u64(), Ok(300));
        assert_eq!(decode_queries(reader.take(reader.remaining()).unwrap()), Ok((mode, queries())));
    }
}

fn pointer(base: i64, sequence: u64, class: StorageClass) -> BatchPointer {
    BatchPointer {
        base_offset: Offset(base),
        last_offset: Offset(base + 9),
        leader_epoch: LeaderEpoch(3),
        object: ObjectId {
            broker: BrokerId(2),
            epoch: BrokerEpoch(11),
            sequence,
            attempt: 1,
            class,
            ..ObjectId::default()
        },
        start: 100,
        len: 1_000,
        max_timestamp: 1_700_000_000_000 + base,
        level: 0,
        append_time: None,
        control: None,
    }
}

fn marker(base: i64, commit: bool) -> BatchPointer {
    let marker = TxnEndMarker { producer_id: 7, producer_epoch: 3, commit, coordinator_epoch: LeaderEpoch(12) };
    let object = ObjectId::default();
    let location = pointer(base, 0, StorageClass::Regional);
    BatchPointer { last_offset: Offset(base), object, start: 0, len: 78, control: Some(marker), ..location }
}

#[test]
fn responses_have_stable_bytes() {
    let with_append_time = BatchPointer { append_time: Some(1_700_000_000_500), ..pointer(10, 5, StorageClass::Zonal) };
    let pointers = vec![pointer(0, 4, StorageClass::Regional), with_append_time, marker(20, true), marker(21, false)];
    let aborted = vec![
        AbortedProducer { producer_id: 7, first_offset: Offset(3) },
        AbortedProducer { producer_id: 8, first_offset: Offset(300) },
    ];
    let responses: QueryResponses = vec![
        Ok(QueryResponse::Fetched(FetchedPointers {
            has_more: true,
            is_ahead: true,
            aborted,
            ..fetched(pointers.clone(), 7)
        })),
        Ok(QueryResponse::Offset { epoch: LeaderEpoch(5), offset: Offset(1 << 50) }),
        Ok(QueryResponse::Offset { epoch: LeaderEpoch(-1), offset: Offset(-1) }),
        Ok(QueryResponse::Pointers { start: Offset(41), pointers }),
        Ok(QueryResponse::Pointers { start: Offset(0), pointers: Vec::new() }),
        Ok(QueryResponse::Offset { epoch: LeaderEpoch(3), offset: Offset(9) }),
        Ok(QueryResponse::Producers(vec![
            active_producer(),
            ActiveProducer { txn_start_offset: None, ..active_producer() },
        ])),
        Err(QueryError::OffsetOutOfRange),
        Err(QueryError::UnknownLeaderEpoch),
        Err(QueryError::Unavailable),
    ];
    golden::check("replica/responses", &encode_responses(70_000, &responses));
    assert_eq!(decode_responses(&queries(), &golden::read("replica/responses")), Ok((70_000, responses)));
}
