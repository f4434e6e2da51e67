//! The contract of [`ObjectStore`] as tests, run over every implementation.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures::future::join_all;
use futures::{FutureExt, StreamExt, TryStreamExt};
use milepost_test_support::s3::{S3Server, S3ServerOptions};
use milepost_types::{BrokerEpoch, BrokerId, ByteRange, ObjectId};
use uuid::Uuid;

use crate::cloud::{CloudConfig, CloudStore, Provider};
use crate::fault::FaultyStore;
use crate::s3::{Credentials, S3Config};
use crate::zonal::{ZonalStore, ZoneBucket};
use crate::{
    ChunkedBytes, ClassRouter, DirectoryStore, InMemoryStore, KeyPrefix, ListStart, ListedObject, ObjectKey,
    ObjectPaths, ObjectStore, PAGE_KEYS_MAX, S3Store, StorageError, crc32c, list_pages, open_store, probe,
};

type SharedStore = Arc<dyn ObjectStore>;

fn key(text: &str) -> ObjectKey {
    ObjectKey::parse(text).unwrap()
}

const URL_VARIABLE: &str = "MILEPOST_TEST_STORE_URL";

/// Our own stores do more than brokers rely on.
fn is_own_store() -> bool {
    std::env::var_os(URL_VARIABLE).is_none()
}

/// Any store, below a new prefix. Credentials come from the environment.
async fn store_of_url() -> SharedStore {
    let url = std::env::var(URL_VARIABLE).expect(URL_VARIABLE);
    let (bucket, query) = url.split_once('?').unwrap_or((&url, ""));
    open_store(&format!("{}/{}?{query}", bucket.trim_end_matches('/'), Uuid::new_v4())).await.unwrap()
}

/// Deletes the objects also if the test fails.
async fn run_and_clean_up(store: SharedStore, test: impl Future<Output = ()>) {
    let result = std::panic::AssertUnwindSafe(test).catch_unwind().await;
    store.delete(&keys_below(&store, &KeyPrefix::all(), ListStart::Beginning).await).await.unwrap();
    result.unwrap_or_else(|panic| std::panic::resume_unwind(panic));
}

async fn s3(options: S3ServerOptions) -> (S3Server, SharedStore) {
    let credentials = Credentials::new(&options.access_key, &options.secret_key, None, None, "test");
    let bucket = options.bucket.clone();
    let server = S3Server::start(options).await.unwrap();
    let config = S3Config {
        bucket,
        prefix: "some/where".to_owned(),
        endpoint: Some(server.url()),
        region: None,
        credentials: Some(credentials),
        ..S3Config::default()
    };
    (server, Arc::new(S3Store::open(config).await.unwrap()))
}

/// The buckets of three zones, which list in no order.
async fn directory_buckets() -> (Vec<S3Server>, SharedStore) {
    let (mut servers, mut buckets) = (Vec::new(), Vec::new());
    for zone in ["az1", "az2", "az3"] {
        let bucket = format!("records--use1-{zone}--x-s3");
        let (server, store) = s3(S3ServerOptions { bucket, ..S3ServerOptions::for_tests() }).await;
        servers.push(server);
        buckets.push(ZoneBucket { zone: zone.to_owned(), store });
    }
    (servers, Arc::new(ClassRouter::new(None, ZonalStore::new(buckets, Some("az1")))))
}

async fn gcs() -> (S3Server, SharedStore) {
    let options = S3ServerOptions::for_tests();
    let server = S3Server::start_gcs(options.clone()).await.unwrap();
    let (bucket, prefix) = (options.bucket, "some/where".to_owned());
    let config =
        CloudConfig { provider: Provider::Gcs, bucket, prefix, endpoint: Some(server.url()), uses_proxy: false };
    let variables = [("GOOGLE_BEARER_TOKEN".to_owned(), options.access_key)].into();
    (server, Arc::new(CloudStore::open(config, variables, Arc::default()).await.unwrap()))
}

async fn put(store: &SharedStore, key: &ObjectKey, bytes: &[u8]) {
    store.put_if_absent(key, Bytes::copy_from_slice(bytes).into()).await.unwrap();
}

async fn keys_below(store: &SharedStore, prefix: &KeyPrefix, start: ListStart) -> Vec<ObjectKey> {
    let pages: Vec<Vec<ListedObject>> = list_pages(&**store, prefix, start).try_collect().await.unwrap();
    assert!(pages.iter().all(|page| page.len() <= PAGE_KEYS_MAX));
    pages.into_iter().flatten().map(|listed| listed.key).collect()
}

async fn reads_return_the_written_bytes(store: SharedStore) {
    let large: Vec<u8> = (0..3_000_000u32).map(|i| (i % 251) as u8).collect();
    for (name, bytes) in [("one", b"x".as_slice()), ("large", &large)] {
        put(&store, &key(name), bytes).await;
        assert_eq!(store.get(&key(name)).await.unwrap(), bytes);
        let head = store.head(&key(name)).await.unwrap();
        assert_eq!(head.len, bytes.len() as u64);
        assert!(head.crc32c.is_none_or(|stored| stored == crc32c(bytes)));
    }
}

async fn an_object_can_be_written_from_chunks(store: SharedStore) {
    let chunks = |seed: u8| (0..200).map(move |n| Bytes::from(vec![seed + n; if n % 3 == 0 { 61 } else { 20_000 }]));
    let object: ChunkedBytes = chunks(0).collect();
    store.put_if_absent(&key("chunks"), object.clone()).await.unwrap();
    assert!(object == store.get(&key("chunks")).await.unwrap());
    assert_eq!(store.has_content(&key("chunks"), &object).await, Ok(true));
    assert_eq!(store.has_content(&key("chunks"), &chunks(1).collect()).await, Ok(false));
}

async fn empty_objects_are_supported(store: SharedStore) {
    put(&store, &key("empty"), b"").await;
    assert_eq!(store.get(&key("empty")).await.unwrap(), "");
    assert_eq!(store.head(&key("empty")).await.unwrap().len, 0);
    assert_eq!(store.get_range(&key("empty"), ByteRange::new(0, 0)).await.unwrap(), "");
    let past_end = store.get_range(&key("empty"), ByteRange::new(0, 1)).await;
    assert!(matches!(past_end, Err(StorageError::OutOfRange { .. })), "{past_end:?}");
}

async fn a_key_can_be_written_only_once(store: SharedStore) {
    put(&store, &key("once"), b"first").await;
    let second = store.put_if_absent(&key("once"), Bytes::from_static(b"second").into()).await;
    assert_eq!(second, Err(StorageError::AlreadyExists { key: key("once") }));
    assert_eq!(store.get(&key("once")).await.unwrap(), "first");
}

async fn one_of_sixteen_concurrent_writers_succeeds(store: SharedStore) {
    for round in 0..8 {
        let contested = key(&format!("race/{round}"));
        let written = |writer: usize| Bytes::from(vec![writer as u8; 1000]);
        let writers = (0..16).map(|writer| {
            let store = store.clone();
            let contested = contested.clone();
            tokio::spawn(async move { store.put_if_absent(&contested, written(writer).into()).await })
        });
        let results: Vec<_> = join_all(writers).await.into_iter().map(Result::unwrap).collect();
        let winners: Vec<usize> = (0..16).filter(|writer| results[*writer].is_ok()).collect();
        assert_eq!(winners.len(), 1, "{results:?}");
        assert_eq!(store.get(&contested).await.unwrap(), written(winners[0]));
        for result in results.into_iter().filter_map(Result::err) {
            // SeaweedFS makes each writer wait a second for the lock of the key.
            let has_timed_out = !is_own_store() && matches!(result, StorageError::OutcomeUnknown { .. });
            assert!(
                has_timed_out || matches!(result, StorageError::AlreadyExists { .. } | StorageError::Retryable { .. }),
                "{result:?}"
            );
        }
    }
}

async fn ranges_are_cut_at_the_end_of_the_object(store: SharedStore) {
    let digits = key("digits");
    put(&store, &digits, b"0123456789").await;
    for (start, len, expected) in [(0, 10, "0123456789"), (0, 1, "0"), (9, 1, "9"), (3, 4, "3456"), (5, 0, "")] {
        assert_eq!(store.get_range(&digits, ByteRange::new(start, len)).await.unwrap(), expected);
    }
    assert_eq!(store.get_range(&digits, ByteRange::new(8, 100)).await.unwrap(), "89");
    assert_eq!(store.get_range(&digits, ByteRange::new(0, u64::MAX)).await.unwrap(), "0123456789");
    for (start, len) in [(10, 1), (11, 5), (1 << 40, 1), (u64::MAX, u64::MAX)] {
        let past_end = store.get_range(&digits, ByteRange::new(start, len)).await;
        assert_eq!(past_end, Err(StorageError::OutOfRange { key: digits.clone(), start }));
    }
}

async fn missing_objects_are_not_found(store: SharedStore) {
    put(&store, &key("there/below"), b"x").await;
    // SeaweedFS returns a directory as an empty object. No key of a cluster is the directory of another.
    for absent in ["absent", "there/below/more", "no/such/place"].into_iter().chain(is_own_store().then_some("there")) {
        let absent = key(absent);
        let missing = StorageError::NotFound { key: absent.clone() };
        assert_eq!(store.get(&absent).await, Err(missing.clone()));
        assert_eq!(store.get_range(&absent, ByteRange::new(0, 1)).await, Err(missing.clone()));
        assert_eq!(store.head(&absent).await, Err(missing));
    }
}

async fn unusual_characters_in_keys_are_supported(store: SharedStore) {
    let unusual = [
        "ünïcode/日本",
        "a b",
        "a+b",
        "a%2Fb",
        "q?x=1&y=2",
        "hash#tag",
        "qu\"ote'<xml>&amp;",
        "star*[x]",
        "~",
        "a.b",
        "a-b",
    ];
    for name in unusual {
        put(&store, &key(name), name.as_bytes()).await;
    }
    for name in unusual {
        assert_eq!(store.get(&key(name)).await.unwrap(), name, "{name}");
    }
    let listed = keys_below(&store, &KeyPrefix::all(), ListStart::Beginning).await;
    let expected: BTreeSet<ObjectKey> = unusual.into_iter().map(key).collect();
    assert_eq!(listed, expected.iter().cloned().collect::<Vec<_>>());
    store.delete(&listed).await.unwrap();
    assert_eq!(keys_below(&store, &KeyPrefix::all(), ListStart::Beginning).await, []);
}

async fn listings_are_paged_and_can_start_after_a_key(store: SharedStore) {
    let paths = ObjectPaths::new("cluster", 1).unwrap();
    let id =
        |sequence| ObjectId { broker: BrokerId(1), epoch: BrokerEpoch(2), sequence, attempt: 0, ..ObjectId::default() };
    let all: BTreeSet<ObjectKey> = (0..2 * PAGE_KEYS_MAX as u64 + 5).map(|sequence| paths.key(id(sequence))).collect();
    put(&store, &key("cluster-1/wal.not"), b"").await;
    put(&store, &key("cluster-10/wal/00/x"), b"").await;
    let puts = futures::stream::iter(all.iter()).map(|key| put(&store, key, b"abc"));
    puts.buffer_unordered(16).collect::<Vec<()>>().await;

    let prefix = paths.write_ahead_prefix();
    let listed = keys_below(&store, &prefix, ListStart::Beginning).await;
    assert_eq!(listed, all.iter().cloned().collect::<Vec<_>>());
    let objects = list_pages(&*store, &prefix, ListStart::Beginning).try_concat().await.unwrap();
    assert!(objects.iter().all(|object| object.len == 3));

    for position in [0, 1, PAGE_KEYS_MAX, listed.len() - 2, listed.len() - 1] {
        let rest = keys_below(&store, &prefix, ListStart::After(listed[position].clone())).await;
        assert_eq!(rest, listed[position + 1..], "after {position}");
    }
    // Start after a missing key, and after one that sorts before the prefix.
    let between = key(&format!("{}.x", listed[7]));
    let rest = keys_below(&store, &prefix, ListStart::After(between.clone())).await;
    assert_eq!(rest, listed.iter().filter(|key| **key > between).cloned().collect::<Vec<_>>());
    assert_eq!(keys_below(&store, &prefix, ListStart::After(key("a"))).await.len(), listed.len());
    assert_eq!(keys_below(&store, &prefix, ListStart::After(key("zzz"))).await, []);

    store.delete(&listed).await.unwrap();
    assert_eq!(keys_below(&store, &prefix, ListStart::Beginning).await, []);
    assert_eq!(keys_below(&store, &KeyPrefix::all(), ListStart::Beginning).await.len(), 2);
}

async fn deletes_are_idempotent(store: SharedStore) {
    put(&store, &key("a/b/gone"), b"x").await;
    put(&store, &key("a/kept"), b"x").await;
    store.delete(&[]).await.unwrap();
    for _ in 0..2 {
        store.delete(&[key("a/b/gone"), key("never")]).await.unwrap();
    }
    assert!(matches!(store.get(&key("a/b/gone")).await, Err(StorageError::NotFound { .. })));
    assert_eq!(store.get(&key("a/kept")).await.unwrap(), "x");
    put(&store, &key("a/b/gone"), b"again").await;
}

async fn the_clock_is_that_of_the_modification_times(store: SharedStore) {
    let began = Instant::now();
    let before = store.now().await.unwrap();
    put(&store, &key("dated"), b"x").await;
    let stored = store.head(&key("dated")).await.unwrap().last_modified;
    let after = store.now().await.unwrap();
    // Allow for clocks with a resolution of one second and for coarse file system clocks.
    let slack = Duration::from_secs(1);
    assert!(before <= stored + slack && stored <= after + slack, "{before:?} {stored:?} {after:?}");
    assert!(after.duration_since(before).unwrap_or_default() <= began.elapsed() + slack);
    let listed = list_pages(&*store, &KeyPrefix::all(), ListStart::Beginning).try_concat().await.unwrap();
    assert!(listed[0].last_modified <= stored + slack && stored <= listed[0].last_modified + slack);
}

async fn the_probe_passes_and_deletes_its_objects(store: SharedStore) {
    probe(&*store, tokio::time::Instant::now() + Duration::from_secs(30)).await.unwrap();
    assert_eq!(keys_below(&store, &KeyPrefix::all(), ListStart::Beginning).await, []);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_merged_listing_of_directory_buckets_is_complete_wherever_their_pages_end() {
    let (_servers, store) = directory_buckets().await;
    probe(&*store, tokio::time::Instant::now() + Duration::from_secs(30)).await.unwrap();
    let claims = Vec::from_iter((0..10).map(|number| key(&format!("c-1/owner/{number}"))));
    for claim in &claims {
        put(&store, claim, b"x").await;
    }
    for _ in 0..40 {
        assert_eq!(keys_below(&store, &KeyPrefix::below(&key("c-1/owner")), ListStart::Beginning).await, claims);
    }
}

/// Runs every test over every implementation, each with its own store.
macro_rules! conformance {
    ($($test:ident)*) => {
        mod memory { $(#[tokio::test] async fn $test() { super::$test(std::sync::Arc::new(super::InMemoryStore::new())).await })* }

        mod directory { $(#[tokio::test(flavor = "multi_thread")] async fn $test() {
            let root = tempfile::tempdir().unwrap();
            let store = super::DirectoryStore::open(root.path().join("objects")).await.unwrap();
            super::$test(std::sync::Arc::new(store)).await
        })* }

        mod s3 { $(#[tokio::test(flavor = "multi_thread")] async fn $test() {
            let (_server, store) = super::s3(super::S3ServerOptions::for_tests()).await;
            super::$test(store).await
        })* }

        mod gcs { $(#[tokio::test(flavor = "multi_thread")] async fn $test() {
            let (_server, store) = super::gcs().await;
            super::$test(store).await
        })* }

        mod url { $(#[tokio::test(flavor = "multi_thread")] #[ignore = "tests/stores runs it with a server"] async fn $test() {
            let store = super::store_of_url().await;
            super::run_and_clean_up(store.clone(), super::$test(store)).await
        })* }

        mod without_faults { $(#[tokio::test] async fn $test() {
            let store = super::FaultyStore::new(std::sync::Arc::new(super::InMemoryStore::new()), 1);
            super::$test(std::sync::Arc::new(store)).await
        })* }
    };
}

/// The buckets of zones fulfil the contract except for contested keys, where possibly no writer succeeds: see `zonal`.
macro_rules! zonal_conformance {
    ($($test:ident)*) => {
        mod zonal { $(#[tokio::test] async fn $test() {
            let zones = crate::zonal::testing::test_zones();
            super::$test(std::sync::Arc::new(zones.router())).await
        })* }
    };
}

conformance! {
    reads_return_the_written_bytes
    an_object_can_be_written_from_chunks
    empty_objects_are_supported
    a_key_can_be_written_only_once
    one_of_sixteen_concurrent_writers_succeeds
    ranges_are_cut_at_the_end_of_the_object
    missing_objects_are_not_found
    unusual_characters_in_keys_are_supported
    listings_are_paged_and_can_start_after_a_key
    deletes_are_idempotent
    the_clock_is_that_of_the_modification_times
    the_probe_passes_and_deletes_its_objects
}

zonal_conformance! {
    reads_return_the_written_bytes
    an_object_can_be_written_from_chunks
    empty_objects_are_supported
    a_key_can_be_written_only_once
    ranges_are_cut_at_the_end_of_the_object
    missing_objects_are_not_found
    unusual_characters_in_keys_are_supported
    listings_are_paged_and_can_start_after_a_key
    deletes_are_idempotent
    the_clock_is_that_of_the_modification_times
    the_probe_passes_and_deletes_its_objects
}
