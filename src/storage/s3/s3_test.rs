use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::TryStreamExt;
use milepost_base::config::is_unprotected;
use milepost_test_support::s3::{Operation, S3Fault, S3Server, S3ServerOptions};
use milepost_types::{Partition, ShardId, TopicId};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpListener;

use super::*;
use crate::fault::StoreFault;
use crate::zonal::testing::test_zones;
use crate::{crc32c, layout, list_pages, put_idempotent};

fn key(text: &str) -> ObjectKey {
    ObjectKey::parse(text).unwrap()
}

async fn connect(server: &S3Server, secret_key: &str, bucket: &str) -> S3Store {
    connect_to(server.url(), secret_key, bucket).await
}

async fn connect_to(endpoint: String, secret_key: &str, bucket: &str) -> S3Store {
    let access_key = S3ServerOptions::for_tests().access_key;
    let config = S3Config {
        bucket: bucket.to_owned(),
        prefix: String::new(),
        endpoint: Some(endpoint),
        region: None,
        credentials: Some(Credentials::new(access_key, secret_key, None, None, "test")),
        ..S3Config::default()
    };
    S3Store::open(config).await.unwrap()
}

async fn start() -> (S3Server, S3Store) {
    let options = S3ServerOptions::for_tests();
    let server = S3Server::start(options.clone()).await.unwrap();
    let store = connect(&server, &options.secret_key, &options.bucket).await;
    (server, store)
}

/// The test is the server. With `uses_sdk`, the SDK sends GET and PUT requests, as for a directory bucket.
async fn store_of_listener(uses_sdk: bool) -> (TcpListener, S3Store) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let mut store = connect_to(format!("http://{}", listener.local_addr().unwrap()), "secret", "bucket").await;
    store.direct.take_if(|_| uses_sdk);
    (listener, store)
}

async fn put(store: &S3Store, name: &str) -> Result<(), StorageError> {
    store.put_if_absent(&key(name), Bytes::from_static(b"bytes").into()).await
}

#[tokio::test(flavor = "multi_thread")]
async fn listing_and_deleting_a_page_may_take_longer_than_other_requests() {
    let (server, store) = start().await;
    for operation in [Operation::List, Operation::Delete] {
        server.control().inject(operation, 1, S3Fault::SlowBodyMs(6500));
    }
    let (all, keys) = (KeyPrefix::all(), [key("garbage")]);
    tokio::try_join!(store.list(&all, ListStart::Beginning), store.delete(&keys)).unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn the_error_of_a_put_distinguishes_no_effect_from_unknown_outcome() {
    let (server, store) = start().await;
    for (number, fault) in [S3Fault::SlowDown, S3Fault::Conflict].into_iter().enumerate() {
        server.control().inject(Operation::Put, 1, fault);
        let result = put(&store, &format!("without/{number}")).await;
        assert!(matches!(result, Err(StorageError::Retryable { .. })), "{result:?}");
    }
    let without_response = [S3Fault::InternalError, S3Fault::LostResponse, S3Fault::HangMs(1), S3Fault::LateMs(1)];
    for (number, fault) in without_response.into_iter().enumerate() {
        server.control().inject(Operation::Put, 1, fault);
        let result = put(&store, &format!("unknown/{number}")).await;
        assert!(matches!(result, Err(StorageError::OutcomeUnknown { .. })), "{result:?}");
    }
    assert_eq!(server.control().requests(Operation::Put), 6, "one call is one attempt");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_put_conflicts_while_another_of_its_key_is_in_progress() {
    let options = S3ServerOptions { put_latency: Duration::from_secs(1), ..S3ServerOptions::for_tests() };
    let server = S3Server::start(options.clone()).await.unwrap();
    let store = connect(&server, &options.secret_key, &options.bucket).await;
    let results = <[_; 2]>::from(tokio::join!(put(&store, "key"), put(&store, "key")));
    assert!(
        matches!(
            results,
            [Ok(()), Err(StorageError::Retryable { .. })] | [Err(StorageError::Retryable { .. }), Ok(())]
        ),
        "{results:?}"
    );
    assert_eq!(put(&store, "key").await, Err(StorageError::AlreadyExists { key: key("key") }));
}

#[tokio::test(flavor = "multi_thread")]
async fn objects_are_listed_with_whole_seconds() {
    let (_server, store) = start().await;
    put(&store, "key").await.unwrap();
    let listed = list_pages(&store, &KeyPrefix::all(), ListStart::Beginning).try_concat().await.unwrap();
    assert_eq!(listed[0].last_modified.duration_since(SystemTime::UNIX_EPOCH).unwrap().subsec_nanos(), 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_denied_delete_fails_for_each_key_and_a_missing_key_is_hidden_without_the_permission_to_list() {
    let (server, store) = start().await;
    put(&store, "key").await.unwrap();
    server.control().with_settings(|settings| settings.denied = vec![Operation::Delete, Operation::List]);
    let failed = store.delete_each(&[key("key"), key("absent")]).await.unwrap();
    assert!(failed.len() == 2 && failed.iter().all(|(_, error)| error.is_denied()), "{failed:?}");
    assert_eq!(store.get(&key("key")).await.unwrap(), "bytes");
    assert!(store.get(&key("absent")).await.unwrap_err().is_denied());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_put_succeeds_only_with_an_etag_and_without_another_checksum() {
    let sent = BASE64_STANDARD.encode(crc32c(b"bytes").to_be_bytes());
    let put_with_response = async |uses_sdk, first: &'static str, checksum: &str, body: &'static str| {
        let (listener, store) = store_of_listener(uses_sdk).await;
        let response = ([(first, "\"1\"".to_owned()), ("x-amz-checksum-crc32c", checksum.to_owned())], body);
        let server = axum::Router::new().fallback(move |_: Bytes| std::future::ready(response.clone()));
        tokio::spawn(axum::serve(listener, server).into_future());
        put(&store, "key").await.map_err(|error| matches!(error, StorageError::OutcomeUnknown { .. }))
    };
    for uses_sdk in [false, true] {
        assert_eq!(put_with_response(uses_sdk, "etag", &sent, "").await, Ok(()));
        assert_eq!(put_with_response(uses_sdk, "server", &sent, "").await, Err(true));
        assert_eq!(put_with_response(uses_sdk, "etag", "AAAAAA==", "").await, Err(true));
    }
    assert_eq!(put_with_response(false, "etag", &sent, "<html>Welcome</html>").await, Err(true));
}

/// The error of a PUT whose response has an ETag, but no checksum.
async fn put_error(uses_sdk: bool, status: u16, body: String) -> StorageError {
    let (listener, store) = store_of_listener(uses_sdk).await;
    let response = (hyper::StatusCode::from_u16(status).unwrap(), [("etag", "\"1\"")], body);
    let server = axum::Router::new().fallback(move |_: Bytes| std::future::ready(response.clone()));
    tokio::spawn(axum::serve(listener, server).into_future());
    put(&store, "key").await.unwrap_err()
}

#[tokio::test(flavor = "multi_thread")]
async fn the_page_of_a_web_server_is_no_stored_object_of_a_directory_bucket() {
    let error = put_error(true, 200, "<html>Welcome</html>".into()).await;
    assert!(matches!(error, StorageError::OutcomeUnknown { .. }), "{error:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_bucket_at_its_quota_is_full_and_so_is_a_zonal_store_of_such_buckets() {
    for (status, code) in [(403, "QuotaExceeded"), (400, "XMinioAdminBucketQuotaExceeded")] {
        let error = put_error(false, status, format!("<Error><Code>{code}</Code></Error>")).await;
        assert!(matches!(error, StorageError::Full { .. }), "{error:?}");
    }
    let zones = test_zones();
    (0..2).for_each(|bucket| zones.inject_fault(bucket, &StoreFault::Full));
    let result = zones.router().put_if_absent(&key("key"), Bytes::from_static(b"bytes").into()).await;
    assert!(matches!(result, Err(StorageError::Full { .. })), "{result:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn failed_reads_are_retryable() {
    let (server, store) = start().await;
    put(&store, "read").await.unwrap();
    for fault in [
        S3Fault::SlowDown,
        S3Fault::InternalError,
        S3Fault::LostResponse,
        S3Fault::HangMs(1),
        S3Fault::TruncatedBody,
        // One byte in 4 s: no pause is too long, but the five bytes take twice the limit of a body.
        S3Fault::SlowBodyMs(40_000),
    ] {
        server.control().inject(Operation::Get, 1, fault);
        let result = store.get(&key("read")).await;
        assert!(matches!(result, Err(StorageError::Retryable { .. })), "{fault:?}: {result:?}");
    }
    assert_eq!(store.get(&key("read")).await.unwrap(), "bytes");
}

/// The cache treats a successful response as complete.
#[tokio::test(flavor = "multi_thread")]
async fn a_short_response_to_a_ranged_get_is_an_error() {
    let (server, store) = start().await;
    put(&store, "read").await.unwrap();
    for range in [ByteRange::new(0, 100), ByteRange::new(0, 4), ByteRange::new(2, 3)] {
        for fault in [S3Fault::ShortBody, S3Fault::TruncatedBody] {
            server.control().inject(Operation::Get, 1, fault);
            let result = store.get_range(&key("read"), range).await;
            assert!(matches!(result, Err(StorageError::Retryable { .. })), "{fault:?}: {result:?}");
        }
    }
    assert_eq!(store.get_range(&key("read"), ByteRange::new(2, 100)).await.unwrap(), "tes");
    server.control().inject(Operation::Get, 1, S3Fault::ShortBody);
    assert!(matches!(store.get(&key("read")).await, Err(StorageError::Corrupt { .. })), "detected by the checksum");
}

#[tokio::test(flavor = "multi_thread")]
async fn put_idempotent_succeeds_despite_wrong_precondition_errors() {
    let (server, store) = start().await;
    for fault in [S3Fault::PreconditionFailed, S3Fault::Conflict, S3Fault::LateMs(1), S3Fault::PreconditionFailed] {
        server.control().inject(Operation::Put, 1, fault);
    }
    let deadline = tokio::time::Instant::now() + Duration::from_secs(30);
    put_idempotent(&store, &key("own"), Bytes::from_static(b"bytes"), deadline).await.unwrap();
    assert_eq!(store.get(&key("own")).await.unwrap(), "bytes");
}

#[tokio::test(flavor = "multi_thread")]
async fn put_idempotent_recognises_its_object_by_the_checksum_header() {
    let (server, store) = start().await;
    server.control().inject(Operation::Put, 1, S3Fault::LostResponse);
    server.control().inject(Operation::Put, 1, S3Fault::InternalError);
    let deadline = tokio::time::Instant::now() + Duration::from_secs(30);
    put_idempotent(&store, &key("own"), Bytes::from_static(b"bytes"), deadline).await.unwrap();
    assert_eq!(server.control().requests(Operation::Put), 3);
    assert_eq!(server.control().requests(Operation::Get), 0);
    let other = put_idempotent(&store, &key("own"), Bytes::from_static(b"other"), deadline).await;
    assert_eq!(other, Err(StorageError::AlreadyExists { key: key("own") }));
}

#[tokio::test(flavor = "multi_thread")]
async fn wrong_credentials_and_buckets_are_refused() {
    let (server, _) = start().await;
    let options = S3ServerOptions::for_tests();
    let wrong_credentials = connect(&server, "wrong-secret", &options.bucket).await;
    let wrong_bucket = connect(&server, &options.secret_key, "no-such-bucket").await;
    for store in [wrong_credentials, wrong_bucket] {
        let results = [put(&store, "x").await.err(), store.list(&KeyPrefix::all(), ListStart::Beginning).await.err()];
        for error in results.into_iter().chain([store.get(&key("x")).await.err()]) {
            assert!(matches!(error, Some(StorageError::Refused { .. })), "{error:?}");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_unreachable_server_is_a_transient_error() {
    let (server, store) = start().await;
    let address = server.url();
    drop(server);
    // The listener closes when its task ends.
    while tokio::net::TcpStream::connect(address.trim_start_matches("http://")).await.is_ok() {
        tokio::task::yield_now().await;
    }
    let error = store.get(&key("x")).await.unwrap_err();
    assert!(error.is_transient() && error.to_string().contains("refused"), "{error}");
    assert!(put(&store, "x").await.unwrap_err().is_transient());
}

#[tokio::test(flavor = "multi_thread")]
async fn the_server_stores_the_checksum_of_the_header() {
    let (_server, store) = start().await;
    let len = 4 << 20;
    let bytes: Bytes = (0..len).map(|i| (i % 253) as u8).collect();
    store.put_if_absent(&key("large"), bytes.clone().into()).await.unwrap();
    let head = store.head(&key("large")).await.unwrap();
    assert_eq!(head.crc32c, Some(crc32c(&bytes)), "the server stores the checksum of the header");
    assert_eq!(store.get(&key("large")).await.unwrap(), bytes);
}

#[tokio::test(flavor = "multi_thread")]
async fn chunks_can_be_sent_with_a_signed_payload_and_by_the_sdk() {
    let (_server, mut store) = start().await;
    let object: ChunkedBytes = ["first", "second"].map(Bytes::from).into_iter().collect();
    store.sign_payload = true;
    store.put_if_absent(&key("signed"), object.clone()).await.unwrap();
    store.direct = None;
    store.put_if_absent(&key("sdk"), object).await.unwrap();
    for name in ["signed", "sdk"] {
        assert_eq!(store.get(&key(name)).await.unwrap(), "firstsecond");
    }
}

#[tokio::test]
async fn the_rest_of_a_cancelled_put_is_not_sent_directly_or_by_the_sdk() {
    let object = Bytes::from(vec![0; 64 << 20]);
    for uses_sdk in [false, true] {
        let (listener, store) = store_of_listener(uses_sdk).await;
        let accept = async {
            let (socket, _) = listener.accept().await.unwrap();
            socket.peek(&mut [0]).await.unwrap();
            socket
        };
        let key = key("cancelled");
        let mut socket = tokio::select! {
            result = store.put_if_absent(&key, object.clone().into()) => panic!("ended without a response: {result:?}"),
            socket = accept => socket,
        };
        let mut received = Vec::new();
        socket.read_to_end(&mut received).await.expect_err("a reset");
        assert!(received.len() < object.len(), "uses_sdk: {uses_sdk}");
    }
}

#[tokio::test]
async fn a_connection_is_closed_after_a_server_error_also_by_the_sdk() {
    for uses_sdk in [false, true] {
        let (listener, store) = store_of_listener(uses_sdk).await;
        let serve = async {
            let (mut socket, _) = listener.accept().await.unwrap();
            socket.peek(&mut [0]).await.unwrap();
            socket.write_all(b"HTTP/1.1 500 Internal Server Error\r\ncontent-length: 0\r\n\r\n").await.unwrap();
            socket
        };
        let key = key("failed");
        let (result, _open) = tokio::join!(store.get(&key), serve);
        assert!(matches!(result, Err(StorageError::Retryable { .. })), "{result:?}");
        tokio::select! {
            result = store.get(&key) => panic!("no new connection; uses_sdk: {uses_sdk}: {result:?}"),
            _ = listener.accept() => {}
        }
    }
}

#[test]
fn only_unencrypted_remote_endpoints_need_a_signed_payload() {
    for protected in ["https://s3.example.com", "http://127.0.0.1:9000", "http://[::1]:9000", "http://localhost:1"] {
        assert!(!is_unprotected(protected), "{protected}");
    }
    for unprotected in ["http://10.0.0.1", "http://s3.example.com:9000", "http://localhost.example.com", "nonsense"] {
        assert!(is_unprotected(unprotected), "{unprotected}");
    }
}

/// Prints MB/s and CPU per MiB of client and server together; compare with 866–1354 MB/s PUT and 1034–1936 MB/s GET
/// of the SDK with unsigned payloads at 1–8 MiB. Run alone, in release: `--ignored --nocapture s3_throughput`.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "a measurement, not a test"]
async fn s3_throughput() {
    let store = match std::env::var("MILEPOST_TEST_STORE_URL") {
        Ok(url) => crate::open_store(&url).await.unwrap(),
        Err(_) => {
            let (server, store) = start().await;
            std::mem::forget(server);
            Arc::new(store)
        }
    };
    let object_bytes = 4 << 20;
    let objects = 100;
    let bytes = Bytes::from(vec![7; object_bytes]);
    let run = format!("bench-{}", uuid::Uuid::new_v4());
    for concurrency in [1, 4] {
        let name = |number: usize| key(&format!("{run}/{concurrency}/{number}"));
        let mib = (objects * object_bytes) as f64 / (1 << 20) as f64;
        for write in [true, false] {
            let began = Instant::now();
            let cpu = cpu_time();
            let calls = (0..objects).map(|number| {
                let store = store.clone();
                let name = name(number);
                let bytes = bytes.clone();
                async move {
                    if write {
                        store.put_if_absent(&name, bytes.into()).await.unwrap();
                    } else {
                        assert_eq!(store.get(&name).await.unwrap().len(), bytes.len());
                    }
                }
            });
            use futures::StreamExt;
            futures::stream::iter(calls).buffer_unordered(concurrency).collect::<Vec<()>>().await;
            let rate = mib * 1.048576 / began.elapsed().as_secs_f64();
            let cpu_ms = (cpu_time() - cpu).as_secs_f64() * 1000.0 / mib;
            let verb = if write { "PUT" } else { "GET" };
            println!("{verb} c={concurrency}: {rate:.0} MB/s, {cpu_ms:.2} ms CPU per MiB in this process");
        }
    }
}

fn cpu_time() -> Duration {
    let usage = nix::sys::resource::getrusage(nix::sys::resource::UsageWho::RUSAGE_SELF).unwrap();
    let seconds = |t: nix::sys::time::TimeVal| Duration::new(t.tv_sec() as u64, t.tv_usec() as u32 * 1000);
    seconds(usage.user_time()) + seconds(usage.system_time())
}

#[tokio::test(flavor = "multi_thread")]
async fn the_store_rejects_records_that_were_damaged_in_memory() {
    let (_server, store) = start().await;
    let mut builder = layout::ObjectBuilder::new();
    let contents = layout::SectionContents {
        shard: ShardId(1),
        partition: Partition { topic: TopicId::ZERO, index: 0 },
        slices: vec![vec![0; 50_000].into()],
        crc32c: None,
        batch_count: 1,
        record_count: 1,
        min_timestamp: 0,
        max_timestamp: 0,
    };
    builder.push(contents).unwrap();
    let (object, _) = builder.finish();
    let damaged = Bytes::from([&[1], &object.to_bytes()[1..]].concat());
    store.put_if_absent(&key("cluster/wal/1"), object).await.unwrap();
    assert!(store.put_if_absent(&key("cluster/wal/2"), damaged.clone().into()).await.is_err());
    store.put_if_absent(&key("cluster/snap/1"), damaged.into()).await.expect("a snapshot may contain any bytes");
}
