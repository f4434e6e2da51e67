//! Number of objects and latencies under different loads, in simulated time.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use futures::FutureExt;
use futures::future::join_all;
use milepost_shard::CommitResult;
use milepost_types::{Offset, Partition, ShardId, Slot, StorageClass, TopicId};
use milepost_wire::batch::build::{BatchOptions, NewRecord, batch};
use milepost_wire::batch::{BatchRules, validate};
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep};

use crate::commit::{CommitResultReceiver, CommitResultSender, InFlightBarrier};
use crate::ingest::{Ingest, IngestCall, IngestConfig, LIGHT_REQUESTS_MAX, PutBudget, RELAXED_WAIT_MAX};
use crate::upload::{PARTIAL_UPLOADS_MAX, PendingBatch, SealedBuffer};

const PUT: Duration = Duration::from_millis(30);
const COMMIT: Duration = Duration::from_millis(5);
/// Timers have a resolution of one millisecond.
const ROUNDING: Duration = Duration::from_millis(4);
const PER_SECOND: usize = 10;

struct Load {
    ingest: Ingest,
    in_flight: Arc<InFlightBarrier>,
    objects: Arc<AtomicUsize>,
}

impl Load {
    fn with_budget(put_budget: Option<PutBudget>) -> Load {
        let (sealed, uploads) = mpsc::channel(1);
        let objects = Arc::new(AtomicUsize::new(0));
        tokio::spawn(store_objects(uploads, objects.clone()));
        let config = IngestConfig { put_budget, object_bytes: 1 << 20 };
        let ingest = Ingest::start(config, [(StorageClass::Regional, sealed)]);
        Load { ingest, in_flight: Arc::default(), objects }
    }

    fn with_s3_budget() -> Load {
        Load::with_budget(Some(PutBudget { per_second: PER_SECOND as f64, capacity: 36_000.0 }))
    }

    /// Each client waits for its record before it sends the next one. Returns the longest latency.
    async fn run(&self, clients: usize, time: Duration) -> Duration {
        let started = Instant::now();
        let client = || async {
            let mut longest = Duration::ZERO;
            while started.elapsed() < time {
                let sent = Instant::now();
                self.send_record().await;
                longest = longest.max(sent.elapsed());
            }
            longest
        };
        join_all((0..clients).map(|_| client())).await.into_iter().max().expect("there are clients")
    }

    async fn send_record(&self) {
        let (pending, result) = sent_batch(&self.in_flight);
        self.ingest.submit(StorageClass::Regional, urgent(pending)).await.unwrap();
        result.await.unwrap().unwrap();
    }

    fn objects(&self) -> usize {
        self.objects.load(Ordering::Relaxed)
    }
}

/// A batch of one record, as a Produce request submits it.
fn sent_batch(in_flight: &Arc<InFlightBarrier>) -> (PendingBatch, CommitResultReceiver) {
    let (result_sender, result) = CommitResultSender::channel(&in_flight.enter());
    let records = batch(&[NewRecord::value(b"v", 0)], &BatchOptions::default());
    let pending = PendingBatch {
        shard: ShardId(1),
        slot: Slot(0),
        partition: Partition { topic: TopicId::ZERO, index: 0 },
        batch: validate(records, &BatchRules::default()).unwrap().remove(0),
        transaction: None,
        result_sender,
        memory: Arc::new(()),
        spare_bytes: None,
    };
    (pending, result)
}

fn urgent(batch: PendingBatch) -> IngestCall {
    IngestCall { batches: vec![batch], is_urgent: true, trace: None }
}

async fn submit_every_millisecond(ingest: Ingest) {
    let in_flight = Arc::default();
    loop {
        ingest.submit(StorageClass::Regional, urgent(sent_batch(&in_flight).0)).await.unwrap();
        sleep(Duration::from_millis(1)).await;
    }
}

/// Stands for the uploader and the commit.
async fn store_objects(mut uploads: mpsc::Receiver<SealedBuffer>, objects: Arc<AtomicUsize>) {
    while let Some(SealedBuffer { pending, upload_guard, .. }) = uploads.recv().await {
        objects.fetch_add(1, Ordering::Relaxed);
        tokio::spawn(async move {
            sleep(PUT).await;
            drop(upload_guard);
            sleep(COMMIT).await;
            let appended = CommitResult::Appended { base_offset: Offset(0), append_time: None };
            for batch in pending {
                batch.result_sender.send(Ok(appended));
            }
        });
    }
}

#[tokio::test(start_paused = true)]
async fn with_a_slow_store_only_full_buffers_are_uploaded_beside_others() {
    let (sealed, mut uploads) = mpsc::channel(1);
    let record = sent_batch(&Arc::default()).0.batch.bytes().len();
    let config = IngestConfig { put_budget: None, object_bytes: 5 * record };
    let ingest = Ingest::start(config, [(StorageClass::Regional, sealed)]);
    tokio::spawn(submit_every_millisecond(ingest));
    // These uploads never end.
    let mut in_progress = Vec::new();
    while in_progress.len() < 2 * PARTIAL_UPLOADS_MAX {
        in_progress.push(uploads.recv().await.unwrap());
    }
    let batches: Vec<usize> = in_progress.iter().map(|buffer| buffer.pending.len()).collect();
    let (partial, full) = batches.split_at(PARTIAL_UPLOADS_MAX);
    assert!(partial.iter().any(|batches| *batches < 5), "{partial:?}");
    assert!(full.iter().all(|batches| *batches == 5), "{full:?}");
}

#[tokio::test(start_paused = true)]
async fn relaxed_batches_wait_for_an_object_with_others_for_up_to_a_second() {
    let load = Load::with_s3_budget();
    let send_relaxed = async || {
        let sent = Instant::now();
        let (pending, result) = sent_batch(&load.in_flight);
        let call = IngestCall { batches: vec![pending], is_urgent: false, trace: None };
        load.ingest.submit(StorageClass::Regional, call).await.unwrap();
        result.await.unwrap().unwrap();
        sent.elapsed()
    };
    let alone = send_relaxed().await;
    assert!(alone >= RELAXED_WAIT_MAX && alone <= RELAXED_WAIT_MAX + PUT + COMMIT + ROUNDING, "{alone:?}");
    assert_eq!(load.objects(), 1);
    let send_urgent_later = async {
        sleep(Duration::from_millis(200)).await;
        load.send_record().await;
    };
    let (with_others, ()) = tokio::join!(send_relaxed(), send_urgent_later);
    assert!(with_others <= Duration::from_millis(200) + PUT + COMMIT + ROUNDING, "{with_others:?}");
    assert_eq!(load.objects(), 2);
}

#[tokio::test(start_paused = true)]
async fn the_latency_of_a_single_sequential_client_is_put_plus_commit() {
    for load in [Load::with_s3_budget(), Load::with_budget(None)] {
        let latency = load.run(1, Duration::from_secs(600)).await;
        assert!(latency <= PUT + COMMIT + ROUNDING, "{latency:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_few_sequential_clients_wait_for_at_most_one_more_put() {
    let latency = Load::with_s3_budget().run(LIGHT_REQUESTS_MAX, Duration::from_secs(60)).await;
    assert!(latency <= 2 * PUT + COMMIT + ROUNDING, "{latency:?}");
}

#[tokio::test(start_paused = true)]
async fn requests_stay_within_the_budget_under_load_even_if_some_are_saved() {
    let load = Load::with_s3_budget();
    let latency = load.run(50, Duration::from_secs(60)).await;
    assert!(load.objects() <= 60 * PER_SECOND + 25, "{} objects", load.objects());
    assert!(latency <= Duration::from_millis(100) + PUT + COMMIT + ROUNDING, "{latency:?}");
}

#[tokio::test(start_paused = true)]
async fn objects_are_full_if_they_fill_faster_than_the_budget_has_tokens() {
    let (sealed, mut uploads) = mpsc::channel(1);
    let record = sent_batch(&Arc::default()).0.batch.bytes().len();
    let put_budget = Some(PutBudget { per_second: PER_SECOND as f64, capacity: 36_000.0 });
    let ingest =
        Ingest::start(IngestConfig { put_budget, object_bytes: 70 * record }, [(StorageClass::Regional, sealed)]);
    let put_share = ingest.put_share().clone();
    tokio::spawn(submit_every_millisecond(ingest));
    let mut batches = Vec::new();
    while batches.len() < 200 {
        let buffer = uploads.recv().await.unwrap();
        batches.push(buffer.pending.len());
        tokio::spawn(sleep(PUT).map(|()| drop(buffer)));
    }
    // The first objects use saved tokens.
    assert_eq!(batches[100..], [70; 100]);
    assert!(put_share.saved().unwrap() < 35_990.0, "full objects are paid from the budget");
}

#[tokio::test(start_paused = true)]
async fn requests_stay_within_the_budget_if_none_are_saved() {
    let load = Load::with_budget(Some(PutBudget { per_second: PER_SECOND as f64, capacity: 1.0 }));
    load.run(1, Duration::from_secs(60)).await;
    assert!(load.objects() <= 60 * PER_SECOND + 2, "{} objects", load.objects());
}

#[tokio::test(start_paused = true)]
async fn a_free_store_gets_one_object_per_put_under_load() {
    let load = Load::with_budget(None);
    let time = Duration::from_secs(60);
    let latency = load.run(50, time).await;
    assert!(latency <= 2 * PUT + COMMIT + ROUNDING, "{latency:?}");
    let sequential_puts = (time.as_millis() / PUT.as_millis()) as usize;
    assert!(load.objects() <= sequential_puts + 60 * PER_SECOND + 25, "{} objects", load.objects());
}

/// Acknowledges the batches of each object after the time of a PUT and a commit.
async fn acknowledge(mut uploads: mpsc::Receiver<SealedBuffer>, put: impl Fn() -> Duration) {
    while let Some(SealedBuffer { pending, upload_guard, .. }) = uploads.recv().await {
        let put = put();
        tokio::spawn(async move {
            sleep(put).await;
            drop(upload_guard);
            sleep(COMMIT).await;
            let appended = CommitResult::Appended { base_offset: Offset(0), append_time: None };
            pending.into_iter().for_each(|batch| batch.result_sender.send(Ok(appended)));
        });
    }
}

/// Median and 99th percentile in ms of 375 records per second, which clients distribute over the brokers of a zone. All
/// brokers together make `puts_per_second` requests.
async fn latencies(brokers: usize, puts_per_second: f64, put: fn() -> Duration) -> String {
    const RECORDS: usize = 375 * 60;
    let put_budget = Some(PutBudget { per_second: puts_per_second / brokers as f64, capacity: 1.0 });
    let start = |_| {
        let (sealed, uploads) = mpsc::channel(1);
        tokio::spawn(acknowledge(uploads, put));
        Ingest::start(IngestConfig { put_budget, object_bytes: 4 << 20 }, [(StorageClass::Regional, sealed)])
    };
    let ingests: Vec<Ingest> = (0..brokers).map(start).collect();
    let in_flight = Arc::default();
    let mut results = Vec::new();
    for _ in 0..RECORDS {
        // Intervals of independent clients.
        sleep(Duration::from_secs_f64(-rand::random::<f64>().max(1e-9).ln() / 375.0)).await;
        let (pending, result) = sent_batch(&in_flight);
        let sent = Instant::now();
        let ingest = &ingests[rand::random_range(0..brokers)];
        ingest.submit(StorageClass::Regional, urgent(pending)).await.unwrap();
        results.push(tokio::spawn(async move {
            result.await.unwrap().unwrap();
            sent.elapsed().as_millis()
        }));
    }
    let mut latencies: Vec<u128> = join_all(results).await.into_iter().map(Result::unwrap).collect();
    latencies.sort_unstable();
    format!("{} / {}", latencies[RECORDS / 2], latencies[RECORDS * 99 / 100])
}

/// S3 Standard: half of the PUT requests take less than 55 ms, one in a hundred more than 200 ms.
fn s3_put() -> Duration {
    let uniform = || rand::random::<f64>().max(1e-9);
    let normal = (-2.0 * uniform().ln()).sqrt() * (std::f64::consts::TAU * uniform()).cos();
    Duration::from_secs_f64(0.055 * (normal * (200f64 / 55.0).ln() / 2.326).exp())
}

#[tokio::test(start_paused = true)]
#[ignore = "a simulation that prints latencies, not a test"]
async fn latencies_for_the_same_price() {
    println!(
        "p50 / p99 in ms\n| PUT/s of a zone | PUT takes | 1 broker | 2 brokers | 4 brokers |\n|---|---|---|---|---|"
    );
    for puts_per_second in [5.0, 10.0, 20.0, 40.0] {
        let [one, two, four] =
            [1, 2, 4].map(|brokers| latencies(brokers, puts_per_second, || Duration::from_millis(60)));
        println!("| {puts_per_second} | 60 ms | {} | {} | {} |", one.await, two.await, four.await);
        let [one, two, four] = [1, 2, 4].map(|brokers| latencies(brokers, puts_per_second, s3_put));
        println!("| {puts_per_second} | 55 / 200 ms | {} | {} | {} |", one.await, two.await, four.await);
    }
}

#[tokio::test(start_paused = true)]
async fn few_large_requests_do_not_spend_the_saved_puts() {
    let load = Load::with_s3_budget();
    let large = batch(&[NewRecord::value(&[0; 65_536], 0)], &BatchOptions::default());
    for _ in 0..1500 {
        let batch = validate(large.clone(), &BatchRules::default()).unwrap().remove(0);
        let pending = PendingBatch { batch, ..sent_batch(&load.in_flight).0 };
        load.ingest.submit(StorageClass::Regional, urgent(pending)).await.unwrap();
        sleep(Duration::from_millis(20)).await;
    }
    assert!(load.objects() < 40 * PER_SECOND, "{} objects in 30 s", load.objects());
    sleep(Duration::from_secs(5)).await;
    assert!(load.run(1, Duration::from_secs(5)).await <= PUT + COMMIT + ROUNDING, "light load follows");
}
