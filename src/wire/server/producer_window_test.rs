use std::collections::VecDeque;

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::WindowCause::{FullBatches, OnePartitionPerRequest};
use super::*;
use crate::batch::build::{BatchOptions, NewRecord, batch};
use crate::protocol::produce::{ProducePartition, ProduceTopic};

/// An idempotent request with one record.
fn single_record(bytes: usize) -> RequestShape {
    let request = RequestShape { partitions: 1, records: 1, is_idempotent: true, ..RequestShape::default() };
    RequestShape { bytes, partition_bytes: bytes, batch_bytes: bytes, ..request }
}

/// Idempotent requests with these numbers of records of 1 KB in their largest batch.
fn requests(partitions: usize, records: &[i32]) -> Vec<RequestShape> {
    let shape = |&records: &i32| {
        let batch_bytes = 61 + 1020 * records as usize;
        RequestShape { partitions, records, ..single_record(batch_bytes) }
    };
    records.iter().map(shape).collect()
}

/// Idempotent requests for changing partitions, each with so many batches of one record of so many KB.
fn large_records(requests: [(usize, usize); 5]) -> Vec<RequestShape> {
    let shape = |(partitions, kb): (usize, usize)| RequestShape {
        partitions,
        bytes: partitions * kb * 1000,
        ..single_record(kb * 1000)
    };
    in_different_partitions(requests.map(shape).into())
}

fn in_different_partitions(requests: Vec<RequestShape>) -> Vec<RequestShape> {
    (0..).zip(requests).map(|(partition_hash, request)| RequestShape { partition_hash, ..request }).collect()
}

fn without_idempotence(requests: Vec<RequestShape>) -> Vec<RequestShape> {
    requests.into_iter().map(|request| RequestShape { is_idempotent: false, ..request }).collect()
}

fn produce_request(partitions: Vec<ProducePartition>) -> ProduceRequest {
    let topics = vec![ProduceTopic { topic: TopicRef::Name("t".into()), partitions }];
    ProduceRequest { transactional_id: None, acks: -1, timeout_ms: 0, topics }
}

struct Connection {
    state: WindowState,
    now: Instant,
}

impl Connection {
    fn new() -> Connection {
        Connection { state: WindowState::default(), now: Instant::now() }
    }

    /// The producer sends all requests, waits for their responses, pauses, and repeats that. Returns whether it needs the journal.
    fn run(&mut self, round: &[RequestShape], latency_ms: u64, pause_ms: u64, rounds: usize) -> bool {
        for _ in 0..rounds {
            round.iter().for_each(|request| self.state.begin(*request, self.now));
            self.now += Duration::from_millis(latency_ms);
            round.iter().for_each(|_| self.state.end(self.now));
            self.now += Duration::from_millis(pause_ms);
        }
        self.state.needs_journal
    }
}

fn cause(round: &[RequestShape], latency_ms: u64, pause_ms: u64) -> Option<WindowCause> {
    let mut connection = Connection::new();
    connection.run(round, latency_ms, pause_ms, 2000);
    connection.state.verdict.map(|verdict| verdict.window.cause)
}

#[test]
fn a_default_producer_needs_the_journal_after_four_round_trips_and_while_its_rate_holds() {
    for round in [requests(1, &[16; 5]), requests(1, &[16]), in_different_partitions(requests(1, &[1, 3, 2, 1, 4]))] {
        let mut connection = Connection::new();
        assert!(!connection.run(&round, 3, 10, 100), "the ceiling is unknown");
        assert!(connection.run(&round, 100, 0, 7));
        assert!(connection.run(&round, 3, 10, 10_000));
        assert!(!connection.run(&round, 3, 200, 10));
        assert!(connection.run(&round, 3, 10, 50), "the ceiling is known");
        connection.now += CEILING_AGE_MAX;
        assert!(!connection.run(&round, 3, 10, 50));
        assert!(Connection::new().run(&round, 100, 0, 4));
    }
}

#[test]
fn larger_batches_need_the_journal_only_after_some_seconds() {
    for latency_ms in [100, 400, 900] {
        let (mut connection, round) = (Connection::new(), requests(1, &[64; 5]));
        let needs = [4500, 3000].map(|ms| connection.run(&round, latency_ms, 0, (ms / latency_ms) as usize));
        assert_eq!(needs, [false, true], "{latency_ms} ms");
    }
}

#[test]
fn batches_that_grow_disprove_a_limit() {
    let mut connection = Connection::new();
    assert!(connection.run(&requests(1, &[16]), 100, 0, 7));
    assert!(!connection.run(&requests(1, &[24]), 5, 95, 7));
}

#[test]
fn neither_a_slow_moment_nor_overload_binds_a_producer_to_the_journal() {
    let (mut connection, round) = (Connection::new(), requests(1, &[16; 5]));
    assert!(!connection.run(&round, 4000, 0, 10));
    assert!(connection.run(&round, 900, 0, 3));
    assert!(!connection.run(&round, 3, 400, 10));
}

#[test]
fn a_producer_that_the_journal_spares_is_reported_with_its_bytes() {
    let (mut connection, round) = (Connection::new(), requests(1, &[16; 5]));
    connection.run(&round, 100, 0, 4);
    connection.state.period.journal_bytes = 5_000_000;
    connection.run(&round, 3, 7, 500);
    let Verdict { window, journal_bytes_per_second } = connection.state.verdict.unwrap();
    assert_eq!(window.client_setting(), Some("batch.size=262144"));
    assert_eq!(journal_bytes_per_second.map(|rate| (rate / 1e5).round()), Some(10.0));
}

#[test]
fn a_window_of_full_batches_is_a_limit_unless_responses_are_fast_or_the_producer_pauses() {
    for round in [requests(1, &[16; 5]), requests(4, &[16; 5]), requests(1, &[64; 5]), requests(1, &[16])] {
        assert_eq!([cause(&round, 100, 2), cause(&round, 1000, 2)], [Some(FullBatches); 2], "{round:?}");
        assert_eq!([cause(&round, 5, 0), cause(&round, 100, 100)], [None; 2], "{round:?}");
    }
}

#[test]
fn five_requests_for_one_partition_each_are_a_limit_also_between_commits() {
    let round = in_different_partitions(requests(1, &[1, 3, 2, 1, 4]));
    assert_eq!([cause(&round, 100, 2), cause(&round, 100, 150)], [Some(OnePartitionPerRequest); 2]);
    assert_eq!(cause(&round, 100, 1000), None);
}

/// While responses are slow, Java can send large batches of records without keys in single-partition requests.
#[test]
fn a_request_with_several_partitions_rules_out_one_partition_per_request() {
    let (mut connection, round) = (Connection::new(), in_different_partitions(requests(1, &[250, 150, 250, 120, 250])));
    assert!(connection.run(&round, 300, 0, 4), "so far, it could be librdkafka");
    assert!(!connection.run(&requests(2, &[200; 5]), 30, 0, 20));
    assert!(!connection.run(&round, 300, 0, 100));
    assert_eq!(connection.state.verdict, None);
}

/// Two such batches exceed Java's default `max.request.size`, so its requests look like those of librdkafka.
#[test]
fn a_request_is_full_if_no_second_batch_fits() {
    let advice = [524_288, 524_289, 1_000_000].map(|bytes| {
        let request = RequestShape { bytes, batch_bytes: bytes, ..requests(1, &[490])[0] };
        let mut connection = Connection::new();
        connection.state.set_software("apache-kafka-java");
        connection.run(&in_different_partitions(vec![request; 5]), 100, 0, 60);
        connection.state.verdict.map(|Verdict { window, .. }| (window.cause, window.client_setting()))
    });
    assert_eq!(advice, [None, Some((FullBatches, None)), Some((FullBatches, None))]);
}

#[test]
fn requests_without_room_for_another_record_are_full() {
    for software in ["apache-kafka-java", "kafka-python"] {
        for round in [
            large_records([550, 950, 650, 850, 750].map(|kb| (1, kb))),
            large_records([1200, 4000, 1500, 3000, 2000].map(|kb| (1, kb))),
            large_records([(2, 400); 5]),
            large_records([(2, 500), (1, 600), (3, 300), (2, 350), (4, 250)]),
        ] {
            let mut connection = Connection::new();
            connection.state.set_software(software);
            let needs = [35, 15].map(|rounds| connection.run(&round, 130, 0, rounds));
            let advice = connection.state.verdict.map(|Verdict { window, .. }| (window.cause, window.client_setting()));
            assert_eq!((needs, advice), ([false, true], Some((FullBatches, None))), "{software} {round:?}");
            assert!(connection.run(&round, 10, 90, 100), "the ceiling holds on the journal");
        }
    }
}

#[test]
fn full_requests_of_small_batches_need_the_journal_only_after_some_seconds() {
    let request = RequestShape { bytes: 1_043_000, ..requests(64, &[16])[0] };
    let (mut connection, round) = (Connection::new(), in_different_partitions(vec![request; 5]));
    assert_eq!([35, 15].map(|rounds| connection.run(&round, 130, 0, rounds)), [false, true]);
    let window = connection.state.verdict.unwrap().window;
    assert_eq!((window.batch_bytes, window.client_setting()), (request.batch_bytes as u64, None));
}

/// With the default `batch.size`, each of these records is a batch.
#[test]
fn large_records_of_different_sizes_fill_their_batches() {
    for sizes in [[20, 100, 45, 80, 60], [100, 500, 250, 400, 150], [300, 950, 300, 950, 300]] {
        let shapes = large_records(sizes.map(|kb| (1, kb)));
        let round: Vec<_> = shapes.into_iter().map(|request| RequestShape { partition_hash: 0, ..request }).collect();
        let mut connection = Connection::new();
        assert_eq!([35, 15].map(|rounds| connection.run(&round, 130, 0, rounds)), [false, true], "{sizes:?}");
        assert!(connection.run(&round, 10, 90, 100), "the ceiling holds on the journal: {sizes:?}");
        let with_larger_batch_size = [&round[..4], &[RequestShape { records: 2, ..round[0] }]].concat();
        assert_eq!(cause(&with_larger_batch_size, 130, 0), None, "{sizes:?}");
    }
}

#[test]
fn batches_of_different_sizes_are_a_limit_only_if_their_partition_never_catches_up() {
    let causes = [1, 10].map(|rounds_per_change| {
        let (mut connection, mut round) = (Connection::new(), large_records([20, 100, 45, 80, 60].map(|kb| (2, kb))));
        for partition_hash in 0..100 {
            round.iter_mut().for_each(|request| request.partition_hash = partition_hash);
            connection.run(&round, 130, 0, rounds_per_change);
        }
        connection.state.verdict.map(|verdict| verdict.window.cause)
    });
    assert_eq!(causes, [None, Some(FullBatches)]);
}

/// A producer with a larger `batch.size` also sends single records for a moment.
#[test]
fn single_records_below_the_default_size_need_the_journal_only_after_some_seconds() {
    let mut round = large_records([8, 15, 9, 13, 11].map(|kb| (1, kb)));
    round.iter_mut().for_each(|request| request.partition_hash = 0);
    let mut connection = Connection::new();
    assert_eq!([35, 15].map(|rounds| connection.run(&round, 130, 0, rounds)), [false, true]);
}

#[test]
fn a_request_keeps_the_previous_partition_while_its_batch_is_full() {
    let request = |batches: &[&[usize]]| {
        let partition = |(index, sizes): (i32, &&[usize])| {
            let records: Vec<_> = sizes.iter().map(|kb| NewRecord::value(&[0; 100_000][..kb * 1000], 0)).collect();
            ProducePartition { index, records: batch(&records, &BatchOptions::default()) }
        };
        produce_request((0..).zip(batches).map(partition).collect())
    };
    let previous = RequestShape::of(&request(&[&[4]]), &RequestShape::default()).unwrap();
    let keeps = [&[45, 45][..], &[20], &[10], &[20, 20], &[13, 1], &[1, 13]].map(|sizes| {
        RequestShape::of(&request(&[sizes, &[100]]), &previous).unwrap().partition_hash == previous.partition_hash
    });
    assert_eq!(keeps, [true, true, false, false, true, false]);
}

#[test]
fn a_rare_large_record_hides_no_limit() {
    let full_request = RequestShape { bytes: 1_043_000, ..requests(64, &[16])[0] };
    for round in [requests(1, &[16; 5]), in_different_partitions(vec![full_request; 5])] {
        let mut with_large_record = round.clone();
        (with_large_record[0].batch_bytes, with_large_record[0].records) = (30_000, 1);
        let mut connection = Connection::new();
        for (latency_ms, pause_ms) in [(130, 0), (10, 90)] {
            for _ in 0..4 {
                connection.run(&round, latency_ms, pause_ms, 15);
                connection.run(&with_large_record, latency_ms, pause_ms, 1);
            }
            assert!(connection.run(&round, latency_ms, pause_ms, 3), "{latency_ms} ms: {round:?}");
        }
    }
}

/// kafka-python has one batch in flight for each partition, so larger batches would fill more requests.
#[test]
fn larger_batches_help_a_producer_with_fewer_than_five_full_requests() {
    let request = RequestShape { bytes: 1_043_000, ..requests(64, &[16])[0] };
    let mut connection = Connection::new();
    connection.run(&in_different_partitions(vec![request; 3]), 130, 0, 50);
    assert_eq!(connection.state.verdict.unwrap().window.client_setting(), Some("batch.size=262144"));
}

#[test]
fn large_requests_that_can_grow_are_no_limit() {
    for (case, round) in [
        ("no `max.request.size`", large_records([(1, 550), (2, 950), (1, 650), (3, 850), (1, 750)])),
        ("the same with equal records", large_records([(1, 750), (2, 750), (1, 750), (3, 750), (1, 750)])),
        ("large batch.size", requests(1, &[900, 400, 600, 350, 500])),
        ("room in most requests", large_records([(1, 490), (2, 490), (1, 490), (2, 490), (1, 490)])),
    ] {
        assert_eq!(cause(&round, 130, 0), None, "{case}");
        assert!(!Connection::new().run(&round, 130, 0, 100), "{case}");
    }
}

#[test]
fn partitions_of_librdkafka_wait_for_each_other_also_with_large_batches() {
    for records in [[600; 5], [300, 900, 450, 750, 600]] {
        let (mut connection, round) = (Connection::new(), in_different_partitions(requests(1, &records)));
        connection.state.set_software("confluent-kafka-python");
        assert!(connection.run(&round, 130, 0, 4), "{records:?}");
        assert_eq!(cause(&round, 130, 2), Some(OnePartitionPerRequest), "{records:?}");
    }
}

#[test]
fn producers_that_keep_up_or_wait_for_each_record_are_not_limited() {
    let large_record = RequestShape { records: 1, ..requests(1, &[16])[0] };
    for (case, round) in [
        ("many partitions", requests(33, &[16, 16, 9, 2, 2])),
        ("records without keys", in_different_partitions(requests(2, &[16; 5]))),
        ("large batch.size", requests(1, &[980, 300, 75, 75, 75])),
        ("no window", requests(1, &[16; 20])),
        ("batches that grow with the load", requests(1, &[500])),
        ("the same at a low rate", without_idempotence(requests(1, &[16]))),
        ("light load", in_different_partitions([requests(3, &[2]), requests(1, &[1; 4])].concat())),
        ("light load in one partition", requests(1, &[1; 5])),
        ("light load without a window", without_idempotence(in_different_partitions(requests(1, &[1; 5])))),
        ("one record at a time", requests(1, &[1])),
        ("one large record at a time", vec![large_record]),
        ("small transactions", requests(1, &[10])),
    ] {
        assert_eq!(cause(&round, 100, 2), None, "{case}");
        assert!(!Connection::new().run(&round, 100, 2, 100), "{case}");
    }
}

#[test]
fn one_burst_does_not_make_a_producer_wait_for_good() {
    let mut connection = Connection::new();
    connection.run(&requests(1, &[1; 5]), 25, 0, 20);
    assert!(connection.state.has_pipelined);
    connection.run(&requests(1, &[1]), 25, 0, 25);
    assert!(!connection.state.has_pipelined);
}

#[test]
fn the_window_of_an_earlier_release_gets_every_field_of_the_console() {
    let earlier =
        serde_json::json!({"cause": "full_batches", "requests": 5, "batch_bytes": 16_000, "latency_seconds": 0.1});
    let window: WindowLimit = rmp_serde::from_slice(&rmp_serde::to_vec_named(&earlier).unwrap()).unwrap();
    assert_eq!(serde_json::to_value(window).unwrap()["has_full_requests"], false);
}

/// A producer with Java's defaults offers so many records per round trip of 130 ms, with random partitions and sizes.
/// Returns the share of the records that it has sent after 12 s, and whether it needs the journal.
async fn default_java(partitions: usize, sizes_kb: &[usize], records_per_round: usize) -> (f64, bool) {
    const ROUNDS: usize = 92;
    let (window, mut rng) = (ProducerWindow::default(), StdRng::seed_from_u64(1));
    let (mut queues, mut sent) = (vec![VecDeque::new(); partitions], 0);
    window.set_software("apache-kafka-java");
    for _ in 0..ROUNDS {
        for _ in 0..records_per_round {
            queues[rng.random_range(0..partitions)].push_back(sizes_kb[rng.random_range(0..sizes_kb.len())] * 1000);
        }
        let mut in_flight = Vec::new();
        for _ in 0..USUAL_WINDOW {
            let mut batches = Vec::new();
            for (index, queue) in (0..).zip(&mut queues).filter(|(_, queue)| !queue.is_empty()) {
                let (mut records, mut bytes) = (Vec::new(), 0);
                while let Some(size) = queue.pop_front_if(|size| bytes == 0 || bytes + *size < DEFAULT_BATCH_BYTES) {
                    records.push(NewRecord::value(&[0; 100_000][..size], 0));
                    bytes += size;
                }
                sent += records.len();
                batches.push(ProducePartition { index, records: batch(&records, &BatchOptions::default()) });
            }
            in_flight.push(window.enter(&produce_request(batches)));
        }
        tokio::time::advance(Duration::from_millis(130)).await;
    }
    (sent as f64 / (ROUNDS * records_per_round) as f64, window.needs_journal())
}

/// Java closes a batch far below `batch.size` if the next record is large.
#[tokio::test(start_paused = true)]
async fn records_of_mixed_sizes_need_the_journal_only_near_the_limit() {
    let ranges = [5..=50, 1..=40, 4..=24, 20..=100].map(Vec::from_iter);
    let mixes = [&ranges[..], &[[vec![2; 9], vec![30]].concat()]].concat();
    for (sizes, partitions) in mixes.iter().flat_map(|sizes| [1, 2, 4, 12].map(|partitions| (sizes, partitions))) {
        let offered = 40 * partitions;
        let (share, needs_journal) = default_java(partitions, sizes, offered).await;
        assert!(share < 0.8 && needs_journal, "{partitions} partitions, {sizes:?}: {share}");
        let (share, needs_journal) = default_java(partitions, sizes, (0.5 * share * offered as f64) as usize).await;
        assert!(share > 0.99 && !needs_journal, "half of the limit of {partitions} partitions, {sizes:?}: {share}");
    }
}

/// The last, short batch of a partition follows a full one, but shows that the partition has caught up.
#[test]
fn a_partition_that_ends_each_round_with_a_short_batch_is_no_limit() {
    let causes = [16_000, 3000].map(|last_bytes| {
        let (mut connection, mut round) = (Connection::new(), requests(12, &[16; 5]));
        round[4].partition_bytes = last_bytes;
        for partition_hash in 0..100 {
            round.iter_mut().for_each(|request| request.partition_hash = partition_hash);
            connection.run(&round, 130, 0, 1);
        }
        (connection.state.verdict.map(|verdict| verdict.window.cause), connection.state.needs_journal)
    });
    assert_eq!(causes, [(Some(FullBatches), true), (None, false)]);
}

/// The application flushes after two round trips, and then another partition has the backlog.
#[test]
fn equal_large_records_are_a_limit_although_each_flush_ends_the_backlog() {
    let mut connection = Connection::new();
    for partition_hash in 0..50 {
        let request = RequestShape { partitions: 8, bytes: 160_000, partition_hash, ..single_record(20_000) };
        connection.run(&[request; 5], 130, 0, 2);
    }
    assert_eq!(connection.state.verdict.map(|verdict| verdict.window.cause), Some(FullBatches));
    assert!(connection.state.needs_journal);
}
