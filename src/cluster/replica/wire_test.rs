use milepost_shard::{BatchPointer, TxnEndMarker};
use milepost_types::varint::VarintReader;
use milepost_types::{
    BrokerEpoch, BrokerId, LeaderEpoch, ObjectId, Offset, Partition, Producer, ShardId, StorageClass, TopicId,
};
use proptest::prelude::*;

use crate::replica::query::{
    AbortedProducer, ActiveProducer, FetchedPointers, PartitionQuery, QueryError, QueryKind, QueryResponse,
    QueryResponses, bytes_from_offset,
};
use crate::replica::wire::*;

fn query(topic: u8, index: i32, kind: QueryKind) -> PartitionQuery {
    PartitionQuery {
        partition: Partition { topic: TopicId::from_bytes([topic; 16]), index },
        client_epoch: LeaderEpoch(4),
        read_committed: index == 9,
        kind,
    }
}

fn queries() -> Vec<PartitionQuery> {
    vec![
        query(1, 0, QueryKind::Fetch { offset: Offset(7), bytes_max: 1 << 20 }),
        query(1, 9, QueryKind::LatestOffset),
        query(2, 0, QueryKind::EarliestOffset),
        query(2, 1, QueryKind::FromTimestamp(-1)),
        query(1, 0, QueryKind::MaxTimestamp),
        query(1, i32::MAX, QueryKind::EpochEnd(LeaderEpoch(-1))),
        query(1, -1, QueryKind::Fetch { offset: Offset(i64::MIN), bytes_max: usize::MAX }),
        query(3, 9, QueryKind::Fetch { offset: Offset(20), bytes_max: 1 }),
        query(3, 0, QueryKind::Producers),
    ]
}

fn pointer(base: i64, sequence: u64) -> BatchPointer {
    BatchPointer {
        base_offset: Offset(base),
        last_offset: Offset(base + 9),
        leader_epoch: LeaderEpoch(3),
        object: ObjectId {
            broker: BrokerId(2),
            epoch: BrokerEpoch(11),
            sequence,
            attempt: 0,
            class: StorageClass::Zonal,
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

pub(super) fn fetched(pointers: Vec<BatchPointer>, offset: i64) -> FetchedPointers {
    let bytes = pointers.iter().map(|p| bytes_from_offset(p, Offset(offset))).sum();
    FetchedPointers {
        high_watermark: Offset(500),
        last_stable_offset: Offset(400),
        log_start_offset: Offset(3),
        pointers,
        bytes,
        ..FetchedPointers::default()
    }
}

pub(super) fn active_producer() -> ActiveProducer {
    ActiveProducer {
        producer: Producer { id: 7, epoch: 3 },
        last_sequence: 9,
        last_timestamp: 5,
        coordinator_epoch: LeaderEpoch(12),
        txn_start_offset: Some(Offset(8)),
    }
}

#[test]
fn queries_are_decoded_as_encoded() {
    for mode in [ReadMode::Linearizable, ReadMode::Applied { floor: 1 << 40, bytes_min: 1, wait_ms: 500 }] {
        let bytes = encode_queries(ShardId(300), mode, &queries());
        let mut r = VarintReader::new(&bytes);
        assert_eq!(r.u64(), Ok(300));
        assert_eq!(decode_queries(r.take(r.remaining()).unwrap()), Ok((mode, queries())));
    }
}

#[test]
fn responses_are_decoded_as_encoded() {
    let last = i64::MAX;
    let with_append_time = BatchPointer {
        base_offset: Offset(last),
        last_offset: Offset(last),
        append_time: Some(i64::MIN),
        max_timestamp: last,
        ..pointer(0, 0)
    };
    let aborted = [(7, 3), (i64::MAX, 4)]
        .map(|(producer_id, first)| AbortedProducer { producer_id, first_offset: Offset(first) })
        .into_iter();
    let marker = TxnEndMarker { producer_id: 7, producer_epoch: 3, commit: true, coordinator_epoch: LeaderEpoch(12) };
    let no_object = ObjectId::default();
    let end = BatchPointer {
        base_offset: Offset(30),
        last_offset: Offset(30),
        object: no_object,
        start: 0,
        len: 78,
        ..pointer(30, 0)
    };
    let end = BatchPointer { control: Some(marker), ..end };
    let responses: QueryResponses = vec![
        Ok(QueryResponse::Fetched(FetchedPointers {
            has_more: true,
            is_ahead: true,
            ..fetched(vec![pointer(0, 1), pointer(10, 2), with_append_time], 7)
        })),
        Ok(QueryResponse::Offset { epoch: LeaderEpoch(5), offset: Offset(1 << 50) }),
        Err(QueryError::OffsetOutOfRange),
        Ok(QueryResponse::Pointers { start: Offset(41), pointers: vec![pointer(40, 7), pointer(20, 3)] }),
        Ok(QueryResponse::Pointers { start: Offset(0), pointers: Vec::new() }),
        Ok(QueryResponse::Offset { epoch: LeaderEpoch(-1), offset: Offset(-1) }),
        Err(QueryError::UnknownLeaderEpoch),
        Ok(QueryResponse::Fetched(FetchedPointers {
            aborted: aborted.collect(),
            ..fetched(vec![pointer(20, 1), end, pointer(31, 2)], 20)
        })),
        Ok(QueryResponse::Producers(vec![
            ActiveProducer { txn_start_offset: Some(Offset(0)), ..active_producer() },
            ActiveProducer { txn_start_offset: None, last_sequence: -1, ..active_producer() },
        ])),
    ];
    let bytes = encode_responses(77, &responses);
    assert_eq!(decode_responses(&queries(), &bytes), Ok((77, responses)));
}

#[test]
fn a_response_to_another_query_is_an_error() {
    let bytes = encode_responses(1, &vec![Ok(QueryResponse::Offset { epoch: LeaderEpoch(1), offset: Offset(1) })]);
    assert!(decode_responses(&queries()[..1], &bytes).is_err());
    assert_eq!(decode_responses(&queries()[1..3], &bytes).unwrap().1.len(), 1, "the second one must be repeated");
    assert!(decode_responses(&queries()[1..3], &encode_responses(1, &vec![])).is_err(), "none");
    assert!(decode_responses(&[], &bytes).is_err(), "too many");
}

#[test]
fn a_pointer_in_a_run_costs_less_than_twenty_bytes() {
    let run: Vec<BatchPointer> = (0..100).map(|i| pointer(10 * i, 2 * i as u64)).collect();
    let bytes = encode_responses(1, &vec![Ok(QueryResponse::Fetched(fetched(run, 0)))]).len();
    assert!(bytes < 100 * 20, "{bytes}");
}

#[test]
fn an_idle_reader_costs_less_than_60_bytes() {
    let one_query = [query(1, 0, QueryKind::Fetch { offset: Offset(1 << 30), bytes_max: 1 << 20 })];
    let request_bytes =
        encode_queries(ShardId(3), ReadMode::Applied { floor: 1 << 20, bytes_min: 1, wait_ms: 500 }, &one_query).len();
    let response_bytes = encode_responses(1 << 20, &vec![Ok(QueryResponse::Fetched(fetched(Vec::new(), 0)))]).len();
    assert!(request_bytes + response_bytes < 60, "{request_bytes} + {response_bytes}");
}

#[test]
fn a_frame_holds_a_limited_number_of_pointers_and_reports_more_data() {
    let many = || Ok(QueryResponse::Fetched(fetched((0..6_000).map(|i| pointer(10 * i, i as u64)).collect(), 0)));
    let queries = [query(1, 0, QueryKind::Fetch { offset: Offset(0), bytes_max: 1 }); 2];
    let (_, responses) = decode_responses(&queries, &encode_responses(1, &vec![many(), many()])).unwrap();
    let counts = responses.iter().flatten().map(|response| match response {
        QueryResponse::Fetched(fetched) => (fetched.pointers.len(), fetched.has_more),
        _ => unreachable!("both queries were fetches"),
    });
    assert_eq!(counts.collect::<Vec<_>>(), [(6_000, false), (2_192, true)]);
}

proptest! {
    #[test]
    fn any_bytes_are_decoded_without_panic(bytes in proptest::collection::vec(any::<u8>(), 0..80)) {
        let _ = decode_queries(&bytes);
        let _ = decode_responses(&queries(), &bytes);
    }
}
