//! Direct reads, and what can happen between the lookup of an extent and its GET.

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};

use bytes::Bytes;
use futures::future::BoxFuture;
use kafka_protocol::messages::{ApiKey, FetchResponse};
use milepost::broker::BrokerServer;
use milepost_reader::Isolation::{self, ReadCommitted, ReadUncommitted};
use milepost_reader::lookup::{Location, TAG};
use milepost_reader::{Bucket, Client, ClientConfig, LoadError, Reader, ReaderConfig, Reading, Tcp};
use milepost_storage::s3::{Credentials, S3Config};
use milepost_storage::zonal::{ZonalStore, ZoneBucket};
use milepost_storage::{ClassRouter, InMemoryStore, ObjectKey, ObjectStore, S3Store};
use milepost_test_support::s3::{Operation, S3Fault, S3Server, S3ServerOptions};
use milepost_types::{ByteRange, with_causes};
use tempfile::TempDir;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::sync::Semaphore;
use url::{Position, Url};

use super::Shell;
use crate::lifecycle::levels;
use crate::support::transactional_client::{BROKER_ARGS, TransactionalClient};
use crate::support::{
    TRANSACTION_KEY, TestClient, TestTopic, batches, start_broker_in, start_broker_with_store, str_bytes, wait_until,
};

const SIGNED: &str = "--direct-reads=signed";
const COMPACTING: &str = "--compaction-delay-max=1s";
const LOOKUP: &str = r#"{"version":1,"bytes_min":1,"accepts_keys":false}"#;

async fn start_s3() -> (S3Server, Arc<dyn ObjectStore>) {
    let options = S3ServerOptions::for_tests();
    let server = S3Server::start(options.clone()).await.unwrap();
    let config = S3Config {
        bucket: options.bucket,
        prefix: "a b/c".to_owned(),
        endpoint: Some(server.url()),
        region: Some("us-east-1".to_owned()),
        credentials: Some(Credentials::new(options.access_key, options.secret_key, None, None, "test")),
        ..S3Config::default()
    };
    (server, Arc::new(S3Store::open(config).await.unwrap()))
}

/// A broker with the topic `t`.
struct Setup {
    s3: S3Server,
    store: Arc<dyn ObjectStore>,
    broker: BrokerServer,
    client: TestClient,
    topic: TestTopic,
    shell: Shell,
    _dir: TempDir,
}

impl Setup {
    async fn start(partitions: i32) -> Setup {
        let ((s3, store), dir) = (start_s3().await, tempfile::tempdir().unwrap());
        let own = [SIGNED, COMPACTING, "--gc-interval=1s", "--authorizer=acl", "--allow-everyone-if-no-acl-found=true"];
        let flags = [BROKER_ARGS, &own, &["--restore-window=0s"]].concat();
        let broker = start_broker_with_store(store.clone(), dir.path(), &flags).await.unwrap();
        let mut client = TestClient::connect(&broker).await;
        let topic = TestTopic::create(&mut client, partitions, &[("retention.ms", "-1")]).await;
        let shell = Shell::new(dir.path(), &[("MILEPOST_BOOTSTRAP", &broker.address().to_string())]);
        Setup { s3, store, broker, client, topic, shell, _dir: dir }
    }

    async fn compacted(&self) {
        wait_until("object compaction", async || !levels(&self.broker).contains(&0)).await;
    }

    /// Adds an extent with a record for each character, which is its key.
    async fn write(&self, keys: &str) {
        self.shell
            .feed("write t -p 0 --key-separator :", &String::from_iter(keys.chars().map(|key| format!("{key}:v\n"))))
            .await;
        self.compacted().await;
    }

    fn reader(&self, change: impl FnOnce(&mut ReaderConfig)) -> Reader {
        let mut config = ReaderConfig::default();
        config.extent_bytes_min = 1;
        change(&mut config);
        let address = ("127.0.0.1".to_owned(), self.broker.address().port());
        Reader::new(Client::new(ClientConfig::new("reader", Tcp)), vec![address], config)
    }

    fn held_reader(&self) -> (Reader, Arc<HeldBucket>) {
        let bucket = Arc::new(HeldBucket::new(self.store.clone()));
        (self.reader(|config| (config.bucket, config.loads_max) = (Some(bucket.clone() as _), 1)), bucket)
    }

    async fn look_up(&mut self, topic: &'static str, offset: i64) -> (FetchResponse, Vec<Location>) {
        let mut request = self.topic.fetch_request(12, offset, 1 << 20, 0);
        request.topics[0].topic = str_bytes(topic).into();
        request.unknown_tagged_fields.insert(TAG, LOOKUP.into());
        let response: FetchResponse = self.client.request(ApiKey::Fetch, 12, &request).await;
        let locations = locations(&response);
        (response, locations)
    }
}

fn locations(response: &FetchResponse) -> Vec<Location> {
    response.unknown_tagged_fields.get(&TAG).map_or(Vec::new(), |json| serde_json::from_slice(json).unwrap())
}

/// Loads wait until the gate is closed. The first `damaged` ones have a wrong bit.
struct HeldBucket {
    store: Arc<dyn ObjectStore>,
    gate: Semaphore,
    loads: AtomicUsize,
    damaged: AtomicUsize,
}

impl HeldBucket {
    fn new(store: Arc<dyn ObjectStore>) -> HeldBucket {
        HeldBucket { store, gate: Semaphore::new(0), loads: 0.into(), damaged: 0.into() }
    }

    /// Returns between the lookup and the GET.
    async fn begin<'a>(&self, reader: &'a Reader, offsets: Range<i64>) -> Reading<'a> {
        let mut reading = reader.read(&reader.topic("t").await.unwrap(), [(0, offsets)], ReadCommitted);
        tokio::select! {
            result = reading.next() => panic!("{result:?}"),
            () = wait_until("a load", async || self.loads.load(SeqCst) > 0) => reading,
        }
    }

    async fn finish(&self, reading: &mut Reading<'_>) -> (Vec<i64>, String) {
        self.gate.close();
        finish(reading).await
    }
}

impl Bucket for HeldBucket {
    fn load<'a>(&'a self, location: &'a Location) -> BoxFuture<'a, Result<Bytes, LoadError>> {
        Box::pin(async move {
            let earlier = self.loads.fetch_add(1, SeqCst);
            drop(self.gate.acquire().await);
            let range = ByteRange::new(location.start, location.len);
            let mut bytes = self.store.get_range(&ObjectKey::parse(&location.key)?, range).await?.to_vec();
            *bytes.last_mut().unwrap() ^= u8::from(earlier < self.damaged.load(SeqCst));
            Ok(bytes.into())
        })
    }
}

/// The offsets of the records, and the error that has ended the read.
async fn finish(reading: &mut Reading<'_>) -> (Vec<i64>, String) {
    let mut offsets = Vec::new();
    loop {
        match reading.next().await {
            Ok(Some(chunks)) => offsets.extend(chunks.iter().flat_map(|c| c.records()).map(|r| r.unwrap().offset)),
            Ok(None) => return (offsets, String::new()),
            Err(error) => return (offsets, with_causes(&error)),
        }
    }
}

/// The offsets of the records, and whether the bucket and the broker have served any.
async fn read(reader: &Reader, offsets: Range<i64>, isolation: Isolation) -> (Vec<i64>, bool, bool) {
    let mut reading = reader.read(&reader.topic("t").await.unwrap(), [(0, offsets)], isolation);
    let (offsets, error) = finish(&mut reading).await;
    assert_eq!(error, "");
    (offsets, reading.bytes().from_bucket > 0, reading.bytes().from_brokers > 0)
}

/// The whole response to a GET of the URL, with the range of a location.
async fn get(url_of: &Location, range_of: Option<&Location>) -> String {
    let url = Url::parse(url_of.url.as_ref().unwrap()).unwrap();
    let range = range_of.map_or(String::new(), |of| format!("Range: bytes={}-{}\r\n", of.start, of.start + of.len - 1));
    let (host, path, mut response) = (url.authority(), &url[Position::BeforePath..], Vec::new());
    let mut socket = tokio::net::TcpStream::connect(host).await.unwrap();
    socket
        .write_all(format!("GET {path} HTTP/1.1\r\nHost: {host}\r\n{range}Connection: close\r\n\r\n").as_bytes())
        .await
        .unwrap();
    socket.read_to_end(&mut response).await.unwrap();
    String::from_utf8_lossy(&response).into()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_url_covers_one_topic_and_needs_the_permission_to_read() {
    let mut setup = Setup::start(1).await;
    setup.shell.ok("topics create other --partitions 1").await;
    let (mut offset, mut shared) = (0, None);
    wait_until("an object with both topics", async || {
        tokio::join!(setup.shell.feed("write t", "public"), setup.shell.feed("write other", "secret"));
        setup.compacted().await;
        let both = setup.look_up("t", offset).await.1.pop().zip(setup.look_up("other", offset).await.1.pop());
        (offset, shared) = (offset + 1, both.filter(|(own, other)| own.key == other.key));
        shared.is_some()
    })
    .await;
    let (own, other) = shared.unwrap();
    assert!(own.start + own.len <= other.start || other.start + other.len <= own.start);
    for range in [Some(&other), None] {
        assert!(get(&own, range).await.starts_with("HTTP/1.1 403"));
    }
    setup.shell.ok("acls create --user ANONYMOUS --operation describe --topic t").await;
    let (denied, _) = setup.look_up("t", 0).await;
    assert_eq!((denied.responses[0].partitions[0].error_code, denied.unknown_tagged_fields.len()), (29, 0));
    let issued = get(&own, Some(&own)).await;
    assert!(issued.starts_with("HTTP/1.1 206") && issued.contains("public") && !issued.contains("secret"));
    setup.broker.shut_down().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_whole_and_long_extents_are_located_and_they_count_for_the_quota() {
    let mut setup = Setup::start(1).await;
    setup.write("abc").await;
    setup.write(&"d".repeat(10_000)).await;
    assert_eq!(read(&setup.reader(|_| ()), 0..5, ReadCommitted).await, (vec![0, 1, 2, 3, 4], true, false));
    assert_eq!(setup.broker.cache_metrics().gets.get(), 0);
    assert_eq!(read(&setup.reader(|_| ()), 1..5, ReadCommitted).await, (vec![1, 2, 3, 4], true, true));
    let output = setup.shell.run("read t", b"").await;
    assert_eq!((output.stdout.len(), &output.stderr[..7]), (20_006, &b"99 % of"[..]));
    assert_eq!(setup.shell.run("read t --no-direct", b"").await.stderr, b"");

    setup.shell.ok("quotas set --user ANONYMOUS consumer_byte_rate=5000").await;
    let (inside, locations) = setup.look_up("t", 1).await;
    assert!(batches(&inside.responses[0].partitions[0]).iter().all(|batch| batch.0 < 3));
    assert_eq!((locations.len(), inside.throttle_time_ms), (0, 0));
    assert!(setup.look_up("t", 3).await.0.throttle_time_ms > 0);
    setup.broker.shut_down().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_response_and_the_running_loads_are_limited() {
    let mut setup = Setup::start(300).await;
    let lines = String::from_iter((0..300).map(|index| format!("{{\"partition\":{index},\"value\":\"v\"}}\n")));
    setup.shell.feed("write t --format json --keep-partitions", &lines).await;
    setup.compacted().await;
    let unknown_version = LOOKUP.replacen('1', "2", 1);
    for (lookup, bytes_max, expected) in [(LOOKUP, 1 << 20, 256), (LOOKUP, 1, 1), (&unknown_version, 9, 0), ("{", 9, 0)]
    {
        let mut request = setup.topic.fetch_request(12, 0, 1 << 20, 0).with_max_bytes(bytes_max);
        let requested = &mut request.topics[0].partitions;
        *requested = (0..300).map(|index| requested[0].clone().with_partition(index)).collect();
        request.unknown_tagged_fields.insert(TAG, lookup.to_owned().into());
        assert_eq!(locations(&setup.client.request(ApiKey::Fetch, 12, &request).await).len(), expected);
    }
    for (bytes_max, loads) in [(1 << 20, 8), (1, 1)] {
        let bucket = Arc::new(HeldBucket::new(setup.store.clone()));
        let reader =
            setup.reader(|config| (config.bucket, config.load_bytes_max) = (Some(bucket.clone() as _), bytes_max));
        let mut reading = reader.read_all("t", ReadCommitted).await.unwrap();
        bucket.gate.close();
        assert_eq!(reading.next().await.unwrap().unwrap().len(), 1);
        wait_until("the other loads", async || bucket.loads.load(SeqCst) == loads).await;
        assert_eq!(finish(&mut reading).await, (vec![0; 299], String::new()));
        assert_eq!((bucket.loads.load(SeqCst), reading.bytes().from_brokers), (300, 0));
    }
    setup.broker.shut_down().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_failed_load_is_repeated_once_and_then_left_to_the_broker() {
    let setup = Setup::start(1).await;
    setup.write("ab").await;
    for fault in [S3Fault::SlowDown, S3Fault::ShortBody, S3Fault::TruncatedBody] {
        setup.s3.control().inject(Operation::Get, 1, fault);
        assert_eq!(read(&setup.reader(|_| ()), 0..2, ReadCommitted).await, (vec![0, 1], true, false));
    }
    setup.write(&"c".repeat(10_000)).await;
    for (damaged, is_direct) in [(1, true), (2, false)] {
        let (reader, bucket) = setup.held_reader();
        bucket.damaged.store(damaged, SeqCst);
        bucket.gate.close();
        assert_eq!(read(&reader, 0..4, ReadCommitted).await, (vec![0, 1, 2, 3], is_direct, !is_direct));
    }
    setup.s3.control().with_settings(|settings| settings.presigned_range = Some("bytes=0-0".to_owned()));
    let output = setup.shell.run("read t", b"").await;
    let warning = String::from_utf8(output.stderr).unwrap();
    assert!(
        warning.contains("through the broker") && warning.contains("403") && !warning.contains("X-Amz"),
        "{warning}"
    );
    assert_eq!(output.stdout.len(), 20_004);
    setup.broker.shut_down().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_reader_gets_the_old_extent_until_it_is_deleted_and_then_the_rest_of_the_merged_one() {
    let mut setup = Setup::start(1).await;
    setup.write("aa").await;
    setup.write("ccd").await;
    setup.write("e").await;
    let old = ObjectKey::parse(&setup.look_up("t", 2).await.1[0].key).unwrap();
    let ((early, early_bucket), (late, late_bucket)) = (setup.held_reader(), setup.held_reader());
    let (mut early, mut late) = (early_bucket.begin(&early, 2..5).await, late_bucket.begin(&late, 2..5).await);
    setup.s3.control().inject_at_rate(Operation::Delete, 1.0, S3Fault::SlowDown);
    setup.shell.ok("topics alter t --config cleanup.policy=compact --config max.compaction.lag.ms=1000").await;
    wait_until("one cleaned extent", async || setup.look_up("t", 0).await.1[0].last_offset >= 4).await;
    assert_eq!(early_bucket.finish(&mut early).await, (vec![2, 3, 4], String::new()));
    setup.s3.control().clear_faults();
    setup.store.delete(&[old]).await.unwrap();
    assert_eq!(late_bucket.finish(&mut late).await, (vec![3, 4], String::new()));
    assert_eq!((early.bytes().from_brokers, late.bytes().from_bucket), (0, 0));
    assert_eq!(read(&setup.reader(|_| ()), 0..5, ReadCommitted).await, (vec![1, 3, 4], true, false));
    setup.broker.shut_down().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn deleted_records_a_removed_permission_and_a_recreated_topic_end_a_read_after_its_located_extents() {
    let events = [
        ("topics trim t --to-latest --execute", "t:0 from offset 2: records were deleted"),
        ("acls create --user ANONYMOUS --operation describe --topic t", "TopicAuthorizationFailed"),
        ("topics delete t;topics create t --partitions 1;write t", "the topic was deleted"),
    ];
    futures::future::join_all(events.map(async |(commands, reason)| {
        let setup = Setup::start(1).await;
        setup.write("ab").await;
        let (reader, bucket) = setup.held_reader();
        let mut reading = bucket.begin(&reader, 0..3).await;
        setup.s3.control().inject_at_rate(Operation::Delete, 1.0, S3Fault::SlowDown);
        for command in ["write t"].into_iter().chain(commands.split(';')) {
            setup.shell.feed(command, "c\nd\ne").await;
        }
        let (offsets, error) = bucket.finish(&mut reading).await;
        assert!(offsets == [0, 1] && error.contains(reason), "{offsets:?} {error}");
        setup.broker.shut_down().await;
    }))
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_aborted_transaction_is_left_out_of_extents_and_of_the_records_after_them() {
    let mut setup = Setup::start(1).await;
    wait_until("a coordinator", async || setup.client.find_coordinator(TRANSACTION_KEY, "a").await.0 == 0).await;
    wait_until("its state", async || setup.client.init(5, "a", None).await.is_ok()).await;
    let client = &mut setup.client;
    let (a, b) = (client.init(5, "a", None).await.unwrap(), client.init(5, "b", None).await.unwrap());
    client.produce(12, "a", a, 0).await.unwrap();
    let a = client.end(5, "a", a, true).await.unwrap();
    client.wait_for_completion("a").await;
    for (id, producer, sequence) in [("a", a, 0), ("b", b, 0), ("a", a, 2)] {
        client.produce(12, id, producer, sequence).await.unwrap();
    }
    client.end(5, "a", a, false).await.unwrap();
    client.wait_for_completion("a").await;
    wait_until("extents up to the open transaction", async || {
        setup.look_up("t", 0).await.1.last().is_some_and(|extent| extent.last_offset == 4)
    })
    .await;
    let reader = setup.reader(|_| ());
    assert_eq!(read(&reader, 0..10, ReadUncommitted).await, (vec![0, 1, 3, 4, 5, 6, 7, 8], true, true));
    assert_eq!(read(&reader, 0..5, ReadCommitted).await.0, [0, 1]);
    setup.client.end(5, "b", b, true).await.unwrap();
    assert_eq!(read(&reader, 0..11, ReadCommitted).await.0, [0, 1, 5, 6]);
    setup.compacted().await;
    assert_eq!(read(&reader, 0..11, ReadCommitted).await, (vec![0, 1, 5, 6], true, false));
    assert_eq!(read(&reader, 6..11, ReadCommitted).await, (vec![6], false, true));
    setup.broker.shut_down().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_store_that_cannot_sign_a_range_or_ignores_it_is_refused() {
    let (s3, ignoring) = start_s3().await;
    s3.control().with_settings(|settings| settings.presigned_range = Some("bytes=1-3".to_owned()));
    let memory = || Arc::new(InMemoryStore::new()) as Arc<dyn ObjectStore>;
    let zones = [("a", memory()), ("b", ignoring.clone()), ("c", memory())];
    let zonal = ZonalStore::new(zones.map(|(zone, store)| ZoneBucket { zone: zone.to_owned(), store }).into(), None);
    let zonal = Arc::new(ClassRouter::new(None, zonal));
    for (store, reason) in
        [(ignoring, "ignores the signed range"), (memory(), "only s3://"), (zonal, "of b: the store ignores")]
    {
        let dir = tempfile::tempdir().unwrap();
        let error =
            with_causes(&start_broker_with_store(store, dir.path(), &[SIGNED, "--zone=b"]).await.err().unwrap());
        assert!(error.contains(reason) && error.contains("direct_reads"), "{error}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn keys_are_used_only_if_the_broker_gives_them_and_the_reader_has_a_store() {
    for (mode, share) in [("--direct-reads=keys", "100 %"), ("--direct-reads=off", "0 %")] {
        let (dir, objects) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        let store = format!("--store=file://{}", objects.path().display());
        let (broker, _) = start_broker_in(dir.path(), &[mode, COMPACTING, &store]).await;
        let shell = Shell::new(dir.path(), &[("MILEPOST_BOOTSTRAP", &broker.address().to_string())]);
        let line = "v".repeat(70_000) + "\n";
        shell.ok("topics create t --partitions 1").await;
        shell.feed("write t", &line).await;
        wait_until("object compaction", async || levels(&broker) == [1]).await;
        let (with, without) = (shell.run(&format!("read t {store}"), b"").await, shell.run("read t", b"").await);
        assert!(with.stdout == line.as_bytes() && with.stderr.starts_with(share.as_bytes()));
        assert!(without.stdout == line.as_bytes() && without.stderr.is_empty());
        shell.fails(&format!("read t {store}/mistyped"), "No such file").await;
        broker.shut_down().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_export_that_ended_inside_a_batch_does_not_repeat_it() {
    let setup = Setup::start(1).await;
    let lines = [1, 3].map(|second| format!(r#"{{"timestamp":170000000{second}000,"value":"v"}}"#));
    setup.shell.feed("write t --format json", &lines.join("\n")).await;
    let first = setup.shell.json("read t --format batches --output out --to 1700000002000").await;
    let second = setup.shell.json("read t --format batches --output out").await;
    assert_eq!(first["records"].as_u64().unwrap() + second["records"].as_u64().unwrap(), 2);
    setup.broker.shut_down().await;
}
