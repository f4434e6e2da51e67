//! Clients that follow the protocol.

use std::sync::atomic::Ordering::Relaxed;

use bytes::Bytes;
use tokio::io::AsyncWriteExt;

use super::*;

#[tokio::test]
async fn responses_are_sent_in_request_order_when_later_requests_complete_first() {
    let (running, mut calls) = TestServer::scripted(ServerLimits::default()).await;
    let mut client = running.client().await;
    client.write_all(&[metadata(1), metadata(2), metadata(3)].concat()).await.unwrap();
    let first = calls.recv().await.unwrap();
    let second = calls.recv().await.unwrap();
    let third = calls.recv().await.unwrap();
    assert_eq!(second.request.correlation_id, 2);
    assert_eq!(second.request.client_id.as_deref(), Some("test"));
    third.respond(b"third");
    second.respond(b"second");
    first.respond(b"first");
    assert_eq!(read_response(&mut client).await, (1, b"first".to_vec()));
    assert_eq!(read_response(&mut client).await, (2, b"second".to_vec()));
    assert_eq!(read_response(&mut client).await, (3, b"third".to_vec()));
    assert_eq!(running.server.metrics().requests(ApiKey::Metadata), 3);
    assert_eq!(running.server.metrics().bytes_out.load(Relaxed), 3 * 8 + 16);
}

#[tokio::test]
async fn flexible_responses_have_the_flexible_header() {
    let (running, mut calls) = TestServer::scripted(ServerLimits::default()).await;
    let mut client = running.client().await;
    client.write_all(&frame(3, 9, 5, b"body")).await.unwrap();
    let call = calls.recv().await.unwrap();
    assert_eq!(call.request.body, b"body".as_slice());
    call.respond(b"ok");
    assert_eq!(read_response(&mut client).await, (5, b"\0ok".to_vec()));
}

#[tokio::test]
async fn a_large_response_arrives_completely() {
    let (running, mut calls) = TestServer::scripted(ServerLimits::default()).await;
    let mut client = running.client().await;
    client.write_all(&[metadata(1), metadata(2)].concat()).await.unwrap();
    let mut body = BufList::new();
    for part in 0..200u8 {
        body.push(Bytes::from(vec![part; 50_000]));
    }
    let expected = body.to_vec();
    let first = calls.recv().await.unwrap();
    calls.recv().await.unwrap().respond(b"next");
    first.end.send(RequestOutcome::Response(body)).unwrap();
    assert_eq!(read_response(&mut client).await, (1, expected));
    assert_eq!(read_response(&mut client).await, (2, b"next".to_vec()));
}

#[tokio::test]
async fn an_unsupported_version_of_api_versions_gets_a_response_of_version_0() {
    let (running, mut calls) = TestServer::scripted(ServerLimits::default()).await;
    let mut client = running.client().await;
    client.write_all(&frame(18, 99, 7, b"whatever this version holds")).await.unwrap();
    let call = calls.recv().await.unwrap();
    assert_eq!((call.request.version, call.request.body.len()), (UNSUPPORTED_VERSION, 0));
    call.respond(b"versions");
    assert_eq!(read_response(&mut client).await, (7, b"versions".to_vec()));
}

#[tokio::test]
async fn a_request_without_a_response_leaves_no_gap() {
    let (running, mut calls) = TestServer::scripted(ServerLimits::default()).await;
    let mut client = running.client().await;
    client.write_all(&[metadata(1), metadata(2)].concat()).await.unwrap();
    let _ = calls.recv().await.unwrap().end.send(RequestOutcome::NoResponse);
    calls.recv().await.unwrap().respond(b"");
    assert_eq!(read_response(&mut client).await.0, 2);
}

#[tokio::test]
async fn a_connection_is_closed_after_the_responses_to_earlier_requests() {
    let (running, mut calls) = TestServer::scripted(ServerLimits::default()).await;
    let mut client = running.client().await;
    client.write_all(&[metadata(1), metadata(2)].concat()).await.unwrap();
    let first = calls.recv().await.unwrap();
    let _ = calls.recv().await.unwrap().end.send(RequestOutcome::Close("enough".into()));
    first.respond(b"");
    assert_eq!(read_response(&mut client).await.0, 1);
    assert!(closed(&mut client).await);
}
