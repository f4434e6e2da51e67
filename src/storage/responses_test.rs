//! Requests of the S3, GCS and Azure stores, and their handling of responses.

use std::sync::Arc;
use std::time::Duration;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use bytes::Bytes;
use md5::{Digest, Md5};
use milepost_types::ByteRange;
use proptest::prelude::*;
use tokio::time::Instant;

use crate::cloud::CloudStore;
use crate::http::testing::ScriptedServer;
use crate::http::{Attempt, ErrorResponse, format_crc32c};
use crate::location::{Location, locate};
use crate::s3::{self, Credentials, S3Config};
use crate::zonal::ZoneBucket;
use crate::zonal::testing::key;
use crate::{
    ClassRouter, CountedStore, InMemoryStore, KeyPrefix, ListPage, ListStart, ObjectStore, StorageError, ZonalStore,
    crc32c, delete_with_retries, diagnose, probe,
};

const S3: &str = "s3://bucket/p?region=r";
const GCS: &str = "gs://bucket/p?";
const AZURE: &str = "az://bucket/p?account=name";
const FUTURE: &str = "Fri, 01 Jan 2100 00:00:00 GMT";

type Store = Box<dyn ObjectStore>;

async fn open(url: &str, server: &ScriptedServer, variables: &[(&str, &str)]) -> Result<Store, StorageError> {
    let credentials = Some(Credentials::new("key\n", "secret\n", None, None, "test"));
    let variables = variables.iter().map(|(name, value)| (name.to_string(), value.to_string())).collect();
    Ok(match locate(&format!("{url}&endpoint={}", server.url).parse().unwrap()).unwrap() {
        Location::S3(config) => Box::new(s3::connect(S3Config { credentials, ..config }, Arc::default()).await?),
        Location::Cloud(config) => Box::new(CloudStore::open(config, variables, Arc::default()).await?),
        _ => unreachable!(),
    })
}

async fn start(url: &str) -> (ScriptedServer, Store) {
    let server = ScriptedServer::start().await;
    let variables = [("GOOGLE_BEARER_TOKEN", "secret"), ("AZURE_STORAGE_SAS_TOKEN", "sig=secret")];
    let store = open(url, &server, &variables).await.unwrap();
    (server, store)
}

async fn put(store: &Store) -> Result<(), StorageError> {
    store.put_if_absent(&key("k"), Bytes::from_static(b"bytes").into()).await
}

async fn list(store: &Store) -> Result<ListPage, StorageError> {
    store.list(&KeyPrefix::all(), ListStart::Beginning).await
}

#[track_caller]
fn expect<T: std::fmt::Debug>(result: Result<T, StorageError>, variant: &str, text: &str) {
    let error = result.unwrap_err();
    let line = error.to_string();
    assert!(format!("{error:?}").starts_with(variant) && line.contains(text), "no {variant} with {text:?}: {error:?}");
    assert!(!line.contains('\n') && !line.contains("secret") && !line.contains("115, 101, 99"), "{line}");
}

#[tokio::test]
async fn the_error_of_a_put_tells_its_outcome_and_what_to_change() {
    for url in [S3, GCS, AZURE] {
        let (server, store) = start(url).await;
        for (status, code, variant, text) in [
            (412, "PreconditionFailed", "AlreadyExists", ""),
            (409, "BlobAlreadyExists", "AlreadyExists", ""),
            (409, "OperationAborted", "Retryable", "request 4711"),
            (409, "ContainerBeingDeleted", "Refused", "create the bucket"),
            (409, "ContainerDisabled", "Refused", "ContainerDisabled"),
            (404, "NoSuchBucket", "Refused", "create the bucket"),
            (429, "RateLimitExceeded", "Retryable", "429"),
            (503, "ServerBusy", "Retryable", "ServerBusy"),
            (400, "IncompleteBody", "Retryable", ""),
            (400, "ThrottlingException", "Retryable", ""),
            (400, "CrcMismatch", "Retryable", ""),
            (400, "Crc64Mismatch", "Retryable", ""),
            (408, "", "OutcomeUnknown", "408"),
            (500, "OperationTimedOut", "OutcomeUnknown", "request 4711"),
            (200, "InternalError", "OutcomeUnknown", "InternalError"),
            (501, "NotImplemented", "Refused", "If-None-Match"),
            (403, "AccessDenied", "Denied", "permission to create"),
            (403, "AuthenticationFailed", "Refused", "credentials"),
        ] {
            server.fail(status, &[("x-amz-request-id", "4711"), ("etag", "\"1\"")], code);
            expect(put(&store).await, variant, text);
            assert_eq!(server.take_requests().len(), 1, "{url}: one call is one attempt");
        }
    }
}

#[tokio::test]
async fn a_put_needs_the_response_of_a_store_for_these_bytes() {
    let sent = format!("crc32c={}", format_crc32c(crc32c(b"bytes")));
    for (url, condition, value) in [(GCS, "x-goog-if-generation-match", "0"), (AZURE, "if-none-match", "*")] {
        let (server, store) = start(url).await;
        for (headers, body) in [
            (&[][..], ""),
            (&[("etag", "")], ""),
            (&[("etag", "1")], "<html>Welcome</html>"),
            (&[("etag", "1"), ("x-goog-hash", "md5=AA==, crc32c=AAAAAA==")], ""),
        ] {
            server.respond(200, headers, body);
            expect(put(&store).await, "OutcomeUnknown", "");
        }
        server.respond(200, &[("etag", "1"), ("x-goog-hash", "md5=AA=="), ("x-goog-hash", &sent)], "");
        put(&store).await.unwrap();
        let headers = server.take_requests().remove(0).head.headers;
        assert_eq!(headers[condition], value);
        assert!(if url == GCS { headers["x-goog-hash"] == sent } else { headers["x-ms-meta-crc32c"] == sent[7..] });
    }
}

#[tokio::test]
async fn a_read_returns_only_the_stored_bytes() {
    for (url, checksum) in [(GCS, ("x-goog-hash", "crc32c=AAAAAA==")), (AZURE, ("x-ms-meta-crc32c", "AAAAAA=="))] {
        let (server, store) = start(url).await;
        let headers = [("etag", "1"), ("last-modified", FUTURE), ("content-range", "bytes 1-5/9"), checksum];
        let range = async |start| store.get_range(&key("k"), ByteRange::new(start, 5)).await;
        server.respond(200, &headers, "bytes");
        expect(store.get(&key("k")).await, "Corrupt", "checksum");
        expect(range(1).await, "Retryable", "");
        server.respond(206, &headers, "bytes");
        assert_eq!(range(1).await.unwrap(), "bytes");
        expect(range(2).await, "Retryable", "");
        server.respond(206, &headers, "by");
        expect(range(1).await, "Retryable", "shorter");
        server.respond(206, &[("content-range", "bytes 9-8/9")], "");
        expect(range(9).await, "OutOfRange", "");
    }
}

#[tokio::test]
async fn a_missing_bucket_or_permission_is_no_missing_object() {
    for url in [S3, GCS, AZURE] {
        let (server, store) = start(url).await;
        for (status, code, variant) in [
            (404, "BlobNotFound", "NotFound"),
            (404, "ContainerNotFound", "Refused"),
            (404, "NoSuchBucket", "Refused"),
            (403, "AccessDenied", "Denied"),
        ] {
            server.fail(status, &[(if url == AZURE { "x-ms-error-code" } else { "server" }, code)], code);
            expect(store.get(&key("k")).await, variant, "");
            // Only Azure has the code in a header.
            let without_code = if status == 404 { "NotFound" } else { "Refused" };
            expect(store.head(&key("k")).await, if url == AZURE { variant } else { without_code }, "");
            let refusal = if status == 403 { "Denied" } else { "Refused" };
            expect(list(&store).await, refusal, code);
            expect(store.delete(&[key("k")]).await, refusal, code);
        }
    }
}

#[tokio::test]
async fn the_store_gets_the_key_after_which_a_listing_starts() {
    for (url, parameter) in [(S3, "start-after"), (GCS, "start-after"), (AZURE, "startFrom")] {
        let (server, store) = start(url).await;
        server.fail(503, &[], "ServerBusy");
        for (start, expected) in [(ListStart::Beginning, None), (ListStart::After(key("a/k")), Some("p/a/k"))] {
            store.list(&KeyPrefix::all(), start).await.unwrap_err();
            let uri = server.take_requests().remove(0).head.uri;
            let mut query = url::form_urlencoded::parse(uri.query().unwrap().as_bytes());
            assert_eq!(query.find(|(name, _)| name == parameter).unzip().1.as_deref(), expected, "{url}");
        }
    }
}

/// A restore would miss acknowledged records.
#[tokio::test]
async fn another_document_is_no_empty_listing() {
    for url in [S3, GCS, AZURE] {
        let (server, store) = start(url).await;
        for body in ["", "<html><body>Welcome</body></html>", "<Error><Code>InternalError</Code></Error>"] {
            server.respond(200, &[], body);
            expect(list(&store).await, "Retryable", "");
        }
        server.respond(200, &[], "<ListBucketResult><IsTruncated>true</IsTruncated></ListBucketResult>");
        list(&store).await.unwrap_err();
    }
}

#[tokio::test]
async fn the_404_of_an_ingress_is_no_missing_object() {
    for url in [S3, GCS, AZURE] {
        let (server, store) = start(url).await;
        server.respond(200, &[("etag", "1"), ("x-amz-request-id", "1")], "");
        put(&store).await.unwrap();
        server.respond(404, &[], "404 page not found");
        expect(store.get(&key("k")).await, "Retryable", "no object store");
        expect(store.head(&key("k")).await, "Retryable", "no object store");
        expect(store.now().await, "Retryable", "no object store");
        server.respond(404, &[("x-amz-request-id", "2")], "");
        expect(store.head(&key("k")).await, "NotFound", "");
        store.now().await.unwrap();
    }
}

#[tokio::test]
async fn a_redirect_is_named_and_not_followed() {
    for url in [S3, GCS, AZURE] {
        let (server, store) = start(url).await;
        let location = format!("{}/other?sig=secret", server.url);
        for (status, header, text) in
            [(301, ("x-amz-bucket-region", "eu-west-1"), "region=eu-west-1"), (307, ("location", &location), "/other")]
        {
            server.respond(status, &[header], "");
            expect(put(&store).await, "Refused", text);
            expect(store.head(&key("k")).await, "Refused", text);
            assert_eq!(server.take_requests().len(), 2);
        }
    }
}

#[tokio::test]
async fn a_refused_session_of_a_directory_bucket_is_the_cause() {
    let (server, store) = start("s3://name--use1-az4--x-s3?region=us-east-1").await;
    server.fail(403, &[], "AccessDenied");
    expect(probe(&*store, Instant::now() + Duration::from_secs(60)).await, "Denied", "403 AccessDenied");
    assert!(server.take_requests().iter().all(|request| request.head.uri.query() == Some("session")));
}

#[tokio::test]
async fn each_missing_permission_is_reported_and_a_wrong_key_once() {
    for url in [S3, GCS, AZURE] {
        let (server, store) = start(url).await;
        for (code, expected) in
            [("AccessDenied", &["to create", "to list", "to delete"][..]), ("InvalidAccessKeyId", &["credentials"])]
        {
            server.fail(403, &[], code);
            let problems = diagnose(&*store, Instant::now() + Duration::from_secs(60), &mut Vec::new()).await;
            assert_eq!(problems.len(), expected.len(), "{problems:?}");
            assert!(problems.iter().zip(expected).all(|(problem, text)| problem.contains(text)), "{problems:?}");
        }
    }
}

#[tokio::test]
async fn a_wrong_clock_is_corrected_for_all_requests_and_a_failed_put_closes_its_connection() {
    for (date, year) in [(FUTURE, "2100"), ("Sat, 01 Jan 2000 12:00:00 GMT", "2000")] {
        let (server, store) = start(S3).await;
        server.fail(403, &[("date", date)], "RequestTimeTooSkewed");
        for result in [put(&store).await, put(&store).await, list(&store).await.map(drop)] {
            expect(result, "Retryable", "Skewed");
        }
        let requests = server.take_requests();
        assert!(
            requests[1..].iter().all(|request| request.head.headers["x-amz-date"].to_str().unwrap().starts_with(year))
        );
        assert_ne!(requests[0].client, requests[1].client);
    }
}

#[tokio::test]
async fn a_delete_has_an_md5_and_a_missing_key_is_deleted() {
    let (server, store) = start(S3).await;
    let delete = async |codes: &[&str]| {
        let errors: String =
            codes.iter().map(|code| format!("<Error><Key>p/k</Key><Code>{code}</Code></Error>")).collect();
        server.respond(200, &[], &format!("<DeleteResult>{errors}</DeleteResult>"));
        store.delete(&[key("k")]).await
    };
    delete(&["NoSuchKey"]).await.unwrap();
    let request = server.take_requests().remove(0);
    assert_eq!(request.head.headers["content-md5"], BASE64_STANDARD.encode(Md5::digest(request.body)));
    expect(delete(&["NoSuchKey", "AccessDenied"]).await, "Denied", "p/k");
    expect(delete(&["AccessDenied", "SlowDown"]).await, "Retryable", "SlowDown");
}

#[tokio::test]
async fn the_result_of_each_key_in_a_batch_counts_and_all_batches_are_sent() {
    for (url, id, batches) in [(GCS, "<response-b+0>", 3), (AZURE, "0", 2)] {
        let (server, store) = start(url).await;
        let delete = async |status: u16, keys| {
            let body = format!("--b\r\nContent-ID: {id}\r\n\r\nHTTP/1.1 {status} Text\r\n\r\n--b--\r\n");
            server.respond(200, &[("content-type", "multipart/mixed; boundary=b")], &body);
            store.delete(&vec![key("k"); keys]).await
        };
        delete(403, 257).await.unwrap_err();
        assert_eq!(server.take_requests().len(), batches);
        assert_eq!((delete(204, 1).await, delete(404, 1).await), (Ok(()), Ok(())));
        expect(delete(403, 1).await, "", "permission to delete");
        expect(delete(401, 1).await, "Retryable", "credentials");
        expect(delete(503, 1).await, "Retryable", "p/k");
    }
}

/// The numbers of the keys `item-N` in a request.
fn deleted_items(body: &[u8]) -> Vec<u32> {
    let text = percent_encoding::percent_decode(body).decode_utf8_lossy();
    text.split("item-").skip(1).map(|rest| rest[..5].parse().unwrap()).collect()
}

fn batch_response(url: &str, items: &[u32], mut fails: impl FnMut(u32) -> bool) -> String {
    let parts = items.iter().enumerate().map(|(position, item)| {
        let status = if fails(*item) { 500 } else { 204 };
        let part = |id: String| format!("--b\r\nContent-ID: {id}\r\n\r\nHTTP/1.1 {status} Text\r\n\r\n");
        match url {
            GCS => part(format!("<response-b+{position}>")),
            AZURE => part(position.to_string()),
            _ if status == 204 => String::new(),
            _ => format!("<Error><Key>p/item-{item}</Key><Code>InternalError</Code></Error>"),
        }
    });
    let parts: String = parts.collect();
    if url == S3 { format!("<DeleteResult>{parts}</DeleteResult>") } else { parts + "--b--\r\n" }
}

#[tokio::test]
async fn only_the_failed_keys_of_a_batch_are_deleted_again() {
    let keys: Vec<_> = (10_000..20_000).map(|item| key(&format!("item-{item}"))).collect();
    for url in [S3, GCS, AZURE] {
        let (server, store) = start(url).await;
        let mut failed = std::collections::BTreeSet::new();
        server.respond(200, &[("content-type", "multipart/mixed; boundary=b")], "");
        server.respond_with(move |request| {
            batch_response(url, &deleted_items(&request.body), |item| item % 100 == 7 && failed.insert(item))
        });
        let stores: [Arc<dyn ObjectStore>; 3] =
            [Arc::new(CountedStore::new(store.into())), Arc::new(InMemoryStore::new()), Arc::new(InMemoryStore::new())];
        let buckets = stores.into_iter().zip(1..).map(|(store, zone)| ZoneBucket { zone: format!("az{zone}"), store });
        let store = ClassRouter::new(None, ZonalStore::new(buckets.collect(), None));
        let deletion = delete_with_retries(&store, &keys).await;
        assert_eq!((deletion.result, deletion.remaining.len()), (Ok(()), 0), "{url}");
        let sent: Vec<u32> = server.take_requests().iter().flat_map(|request| deleted_items(&request.body)).collect();
        assert_eq!(sent[10_000..], Vec::from_iter((10_007..20_000).step_by(100)), "{url}");
    }
}

#[tokio::test]
async fn a_key_remains_unless_the_response_shows_that_it_is_deleted() {
    let keys = [key("a"), key("b"), key("c")];
    for url in [S3, GCS, AZURE] {
        let (server, store) = start(url).await;
        server.fail(404, &[], "NoSuchBucket");
        assert_eq!(delete_with_retries(&*store, &keys).await.remaining.len(), 3, "{url}");
    }
    let (server, store) = start(S3).await;
    for (name, remaining) in [("p/b", &keys[1..2]), ("p/other", &keys[..]), ("", &keys[..])] {
        let body = format!("<DeleteResult><Error><Key>{name}</Key><Code>AccessDenied</Code></Error></DeleteResult>");
        server.respond(200, &[], &body);
        let deletion = delete_with_retries(&*store, &keys).await;
        assert_eq!(Vec::from_iter(deletion.remaining), remaining);
        expect(deletion.result, "Denied", "AccessDenied");
    }
}

#[tokio::test]
async fn an_upload_to_azure_has_a_crc64_with_each_kind_of_credentials() {
    for (name, value, authorizations) in
        [("AZURE_STORAGE_KEY", "a2V5", 1), ("AZURE_STORAGE_TOKEN", "token", 1), ("AZURE_STORAGE_SAS_TOKEN", "sig=a", 0)]
    {
        let server = ScriptedServer::start().await;
        let store = open(AZURE, &server, &[(name, value), ("IDENTITY_ENDPOINT", &server.url)]).await.unwrap();
        server.respond(201, &[("etag", "1")], "");
        // Azurite 3.37 returns the checksum below for these bytes.
        let bytes = Bytes::from(BASE64_STANDARD.decode("7TtnQUJUKQ==").unwrap());
        store.put_if_absent(&key("k"), [bytes.slice(..3), bytes.slice(3..)].into_iter().collect()).await.unwrap();
        let headers = server.take_requests().remove(0).head.headers;
        assert_eq!(headers["x-ms-content-crc64"], "mgu7BzR5F4Q=");
        assert_eq!(headers.get_all("authorization").iter().count(), authorizations);
    }
}

#[tokio::test]
async fn the_error_names_a_connection_string_that_is_not_used() {
    let server = ScriptedServer::start().await;
    server.respond(400, &[], "no identity");
    let name = "AZURE_STORAGE_CONNECTION_STRING";
    let variables = [(name, "AccountName=name;AccountKey=secret"), ("IDENTITY_ENDPOINT", &server.url)];
    expect(open(AZURE, &server, &variables).await, "Refused", name);
    assert!(!server.take_requests().is_empty());
}

#[tokio::test]
async fn invalid_credentials_are_not_printed() {
    let server = ScriptedServer::start().await;
    let pem = r#"{"private_key": "-----BEGIN PRIVATE KEY-----secret", "private_key_id": "1", "client_email": "a"}"#;
    for (url, name, value) in [
        (GCS, "GOOGLE_APPLICATION_CREDENTIALS", pem),
        (GCS, "GOOGLE_SERVICE_ACCOUNT_KEY", pem),
        (GCS, "GOOGLE_SERVICE_ACCOUNT_KEY", "\"secret\""),
        (AZURE, "AZURE_STORAGE_KEY", "secret!"),
    ] {
        expect(open(url, &server, &[(name, value)]).await, "Refused", "no credentials");
    }
}

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: proptest::test_runner::RngSeed::Fixed(1), ..ProptestConfig::default() })]
    #[test]
    fn any_error_document_becomes_one_short_line(
        status in 200..600u16,
        body in "<Error>(</?(Code|Message|Region|Error)>|&#10;|&#27;|\\n|x{600}|.{0,3}){0,12}",
    ) {
        let line = ErrorResponse::parse(status, &Default::default(), body.as_bytes()).classify(Attempt::List).to_string();
        prop_assert!(line.chars().count() < 1600 && !line.contains(char::is_control));
    }
}
