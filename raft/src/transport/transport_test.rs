use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};

use super::*;
use crate::testing::{Echo, MemoryStore, RaftTestCluster, TEST_TIMEOUT, TestNode, eventually, random_loopback};
use crate::{CallError, NodeId, NodeIdentity, PeerIdentity, RaftConfig, RaftNode};

async fn node(id: NodeId, dir: &Path, adjust: impl FnOnce(&mut RaftConfig)) -> RaftNode {
    let mut config = RaftConfig::new(random_loopback(), dir.join(id.to_string()));
    adjust(&mut config);
    let identity = NodeIdentity { cluster_id: "test".into(), node_id: id };
    let store = Arc::new(MemoryStore::default());
    let service = Arc::new(Echo);
    RaftNode::start(config, identity, store, service).await.expect("started")
}

fn echoed(from: u64, body: &[u8]) -> Bytes {
    [&from.to_be_bytes(), body].concat().into()
}

#[tokio::test]
async fn calls_reach_the_service_of_the_other_node_and_of_this_one() {
    let dir = tempfile::tempdir().expect("a directory");
    let one = node(NodeId(1), dir.path(), |_| {}).await;
    let two = node(NodeId(2), dir.path(), |_| {}).await;
    one.set_address(NodeId(2), two.listen_addr().to_string());
    let large = Bytes::from(vec![7; 3 << 20]);
    for body in [Bytes::new(), Bytes::from_static(b"hello"), large] {
        assert_eq!(one.call(NodeId(2), 5, body.clone(), TEST_TIMEOUT).await, Ok(echoed(1, &body)));
        assert_eq!(one.call(NodeId(1), 5, body.clone(), TEST_TIMEOUT).await, Ok(echoed(1, &body)));
    }
    let traffic = one.traffic();
    let line = traffic.iter().find(|line| (line.peer, line.kind) == (NodeId(2), 5)).expect("counted");
    assert_eq!((line.frames_sent, line.frames_received), (3, 3));
    let bodies = 5 + (3 << 20);
    assert!(line.bytes_sent > bodies && line.bytes_sent < bodies + 100, "{line:?}");
    let traffic_there = two.traffic();
    let line_there = traffic_there.iter().find(|line| (line.peer, line.kind) == (NodeId(1), 5)).expect("counted");
    assert_eq!((line_there.bytes_received, line_there.bytes_sent), (line.bytes_sent, line.bytes_received));
    one.shutdown().await;
    two.shutdown().await;
}

#[tokio::test]
async fn a_caller_without_a_node_id_can_call_an_address() {
    let dir = tempfile::tempdir().expect("a directory");
    let one = node(NodeId(1), dir.path(), |_| {}).await;
    let address = one.listen_addr().to_string();
    let body = Bytes::from_static(b"join");
    assert_eq!(one.client().call(&address, 3, body.clone(), TEST_TIMEOUT).await, Ok(echoed(0, b"join")));
    assert_eq!(one.client().is_same_cluster(&address, TEST_TIMEOUT).await, Ok(true));
    let other = PeerClient { cluster_id: "other".into(), tls: None };
    let rejected = other.call(&address, 3, body, TEST_TIMEOUT).await;
    assert!(
        matches!(&rejected, Err(CallError::Unreachable(error)) if error.ends_with("belongs to another cluster")),
        "{rejected:?}"
    );
    assert_eq!(other.is_same_cluster(&address, TEST_TIMEOUT).await, Ok(false));
}

#[tokio::test]
async fn a_rejected_caller_does_not_receive_the_cluster_id() {
    let dir = tempfile::tempdir().expect("a directory");
    let one = node(NodeId(1), dir.path(), |_| {}).await;
    let mut request = b"MPRT\x05\x00\x05\x00\x01".to_vec();
    request.extend_from_slice(&[0; 16]);
    request.extend_from_slice(b"\x05other");
    let response = response_until_closed(one.listen_addr(), &request).await;
    assert!(response.starts_with(b"MPRT"), "{response:?}");
    assert!(!response.windows(4).any(|window| window == b"test"), "{response:?}");
}

#[tokio::test]
async fn a_discovered_node_can_be_called() {
    let dir = tempfile::tempdir().expect("a directory");
    let one = node(NodeId(1), dir.path(), |_| {}).await;
    let two = node(NodeId(2), dir.path(), |_| {}).await;
    let body = Bytes::from_static(b"x");
    let unknown = one.call(NodeId(2), 5, body.clone(), TEST_TIMEOUT).await;
    assert!(matches!(unknown, Err(CallError::Unreachable(_))), "{unknown:?}");
    assert_eq!(one.discover(&two.listen_addr().to_string()).await, Ok(NodeId(2)));
    assert_eq!(one.call(NodeId(2), 5, body, TEST_TIMEOUT).await, Ok(echoed(1, b"x")));
    assert_eq!(one.discover(&one.listen_addr().to_string()).await, Ok(NodeId(1)));
    let unused_port = TcpListener::bind(random_loopback()).await.expect("a port");
    let address = unused_port.local_addr().expect("bound").to_string();
    drop(unused_port);
    let rejected = one.discover(&address).await;
    assert!(matches!(rejected, Err(CallError::Unreachable(_))), "{rejected:?}");
}

#[tokio::test]
async fn errors_distinguish_undelivered_requests_from_unknown_outcomes() {
    let dir = tempfile::tempdir().expect("a directory");
    let one = node(NodeId(1), dir.path(), |_| {}).await;
    let two = node(NodeId(2), dir.path(), |_| {}).await;
    let body = Bytes::from_static(b"x");
    let unreachable = |result| matches!(result, Err(CallError::Unreachable(_)));
    assert!(unreachable(one.call(NodeId(2), 5, body.clone(), TEST_TIMEOUT).await), "no address");
    one.set_address(NodeId(2), one.listen_addr().to_string());
    assert!(
        unreachable(one.call(NodeId(2), 5, body.clone(), TEST_TIMEOUT).await),
        "the address belongs to another node"
    );
    one.set_address(NodeId(2), two.listen_addr().to_string());
    assert_eq!(one.call(NodeId(2), 5, body.clone(), TEST_TIMEOUT).await, Ok(echoed(1, b"x")));
    let unanswered = one.call(NodeId(2), 9, body.clone(), Duration::from_millis(50)).await;
    assert!(matches!(unanswered, Err(CallError::OutcomeUnknown(_))), "it was delivered: {unanswered:?}");
    let calling = one.call(NodeId(2), 9, body.clone(), TEST_TIMEOUT);
    let (cut_off, ()) = tokio::join!(calling, async {
        let delivered = || two.traffic().iter().any(|line| line.kind == 9 && line.frames_received == 2);
        while !delivered() {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
        two.shutdown().await;
    });
    assert!(matches!(cut_off, Err(CallError::OutcomeUnknown(_))), "{cut_off:?}");
    assert!(unreachable(one.call(NodeId(2), 5, body.clone(), TEST_TIMEOUT).await), "no process listens");
    let too_large = Bytes::from(vec![0; (64 << 20) + 1]);
    assert!(unreachable(one.call(NodeId(2), 5, too_large, TEST_TIMEOUT).await));
    assert!(unreachable(one.call(NodeId(2), 200, body, TEST_TIMEOUT).await), "Raft's own kind");
}

#[tokio::test]
async fn a_response_above_the_limit_fails_only_its_own_request() {
    let dir = tempfile::tempdir().expect("a directory");
    let small = |config: &mut RaftConfig| config.body_bytes_max = 1 << 20;
    let one = node(NodeId(1), &dir.path().join("1"), small).await;
    let two = node(NodeId(2), &dir.path().join("2"), small).await;
    one.set_address(NodeId(2), two.listen_addr().to_string());
    let call = |kind, body: Bytes| one.call(NodeId(2), kind, body, TEST_TIMEOUT);
    let bytes = |count: u32| Bytes::copy_from_slice(&count.to_be_bytes());
    let unanswered = one.call(NodeId(2), 9, Bytes::new(), Duration::from_millis(300));
    let (other, ()) = tokio::join!(unanswered, async {
        assert_eq!(call(10, bytes(1 << 20)).await.expect("at the limit").len(), 1 << 20);
        let too_large = call(10, bytes((1 << 20) + (64 << 10))).await;
        assert_eq!(too_large, Err(CallError::OutcomeUnknown("the response is too large for a frame".into())));
        assert_eq!(call(5, Bytes::from_static(b"x")).await, Ok(echoed(1, b"x")));
    });
    assert_eq!(other, Err(CallError::OutcomeUnknown("no response in time".into())), "the connection stays open");
}

#[tokio::test]
async fn a_peer_with_a_full_queue_counts_as_unreachable() {
    let dir = tempfile::tempdir().expect("a directory");
    let small = |config: &mut RaftConfig| {
        config.body_bytes_max = 1 << 20;
        config.peer_queue_bytes_max = 1 << 20;
    };
    let one = node(NodeId(1), dir.path(), small).await;
    // Completes the handshake and then reads nothing more.
    let unresponsive = TcpListener::bind(random_loopback()).await.expect("a port");
    one.set_address(NodeId(2), unresponsive.local_addr().expect("bound").to_string());
    let listening = tokio::spawn(async move {
        let (mut stream, _) = unresponsive.accept().await.expect("a call");
        let identity = NodeIdentity { cluster_id: "test".into(), node_id: NodeId(2) };
        let unverified = PeerIdentity::Unverified;
        handshake::accept(&mut stream, &identity, unverified, |_| true).await.expect("accepted");
        stream
    });
    let body = Bytes::from(vec![1; 900 << 10]);
    let calls = (0..64).map(|_| one.call(NodeId(2), 5, body.clone(), TEST_TIMEOUT));
    let results = futures::future::join_all(calls).await;
    let count =
        |wanted: fn(&CallError) -> bool| results.iter().filter(|result| result.as_ref().is_err_and(wanted)).count();
    let queue_full = count(|error| *error == CallError::Unreachable("the queue of the peer is full".into()));
    assert!(queue_full > 50, "{queue_full}");
    assert!(
        count(|error| matches!(error, CallError::OutcomeUnknown(_))) > 0,
        "the bytes that were written when the connection was reset"
    );
    listening.await.expect("done");
}

#[tokio::test]
async fn invalid_bytes_close_only_their_own_connection() {
    let dir = tempfile::tempdir().expect("a directory");
    let one = node(NodeId(1), dir.path(), |_| {}).await;
    let two = node(NodeId(2), dir.path(), |_| {}).await;
    one.set_address(NodeId(2), two.listen_addr().to_string());
    assert_eq!(one.call(NodeId(2), 5, Bytes::new(), TEST_TIMEOUT).await, Ok(echoed(1, b"")));
    let mut request = b"MPRT\x05\x00\x05\x00\x01".to_vec();
    request.extend_from_slice(&[0; 16]);
    request.extend_from_slice(b"\x04test");
    let after_request: [&[u8]; 6] = [
        b"\xff\xff\xff\xff\xff\xff\xff\xff",
        b"\xff\xff\xff\xff\x0f",
        b"\x03\x09\x05\x00",
        b"\x00",
        b"\x03\x00\x80\x00",
        b"\x03\x01\x05\x00",
    ];
    for bytes in [&b"GET / HTTP/1.1\r\n\r\n"[..], b"MPRT\xff\xff\xff\xff\x00", b"MPRT\x05\x00\x05\x00\x09"] {
        response_until_closed(two.listen_addr(), bytes).await;
    }
    for bytes in after_request {
        response_until_closed(two.listen_addr(), &[&request, bytes].concat()).await;
    }
    assert_eq!(one.call(NodeId(2), 5, Bytes::new(), TEST_TIMEOUT).await, Ok(echoed(1, b"")));
    let handshakes = |line: &&PeerTraffic| (line.peer, line.kind) == (NodeId(2), kind::HANDSHAKE);
    assert_eq!(one.traffic().iter().find(handshakes).expect("counted").frames_sent, 1, "the connection was kept");
}

#[tokio::test]
async fn a_caller_without_a_node_id_cannot_read_snapshots() {
    let dir = tempfile::tempdir().expect("a directory");
    let one = node(NodeId(1), dir.path(), |_| {}).await;
    let mut request = b"MPRT\x05\x00\x05\x00\x02".to_vec();
    request.extend_from_slice(&[0; 16]);
    request.extend_from_slice(b"\x04test");
    request.extend_from_slice(&[3, 0, kind::SNAPSHOT_PART, 0]);
    response_until_closed(one.listen_addr(), &request).await;
}

#[tokio::test]
async fn a_caller_without_a_node_id_cannot_send_large_requests() {
    let dir = tempfile::tempdir().expect("a directory");
    let one = node(NodeId(1), dir.path(), |_| {}).await;
    let mut request = b"MPRT\x05\x00\x05\x00\x01".to_vec();
    request.extend_from_slice(&[0; 16]);
    request.extend_from_slice(b"\x04test");
    frame::encode_header(&mut request, frame::FrameType::Request, 5, 0, 1 << 20);
    response_until_closed(one.listen_addr(), &request).await;
}

#[tokio::test]
async fn a_node_that_stops_within_a_frame_is_disconnected() {
    let dir = tempfile::tempdir().expect("a directory");
    let one = node(NodeId(1), dir.path(), |config| config.progress_timeout = Duration::from_millis(100)).await;
    let mut request = b"MPRT\x05\x00\x05\x00\x00".to_vec();
    request.extend_from_slice(&[2u64.to_le_bytes(), 1u64.to_le_bytes()].concat());
    request.extend_from_slice(b"\x04test");
    frame::encode_header(&mut request, frame::FrameType::Request, kind::APPEND, 0, 64 << 20);
    response_until_closed(one.listen_addr(), &request).await;
    assert!(one.traffic().iter().any(|line| line.peer == NodeId(2)), "the handshake was accepted");
}

#[tokio::test]
async fn callers_without_a_node_id_share_their_own_memory_for_responses() {
    let dir = tempfile::tempdir().expect("a directory");
    let one = node(NodeId(1), dir.path(), |config| config.progress_timeout = TEST_TIMEOUT).await;
    let two = node(NodeId(2), dir.path(), |_| {}).await;
    let address = one.listen_addr().to_string();
    two.set_address(NodeId(1), address.clone());
    // Requests with kind 10 contain the length of their response.
    let length = |bytes: u32| Bytes::copy_from_slice(&bytes.to_be_bytes());
    let mut request = b"MPRT\x05\x00\x05\x00\x01".to_vec();
    request.extend_from_slice(&[0; 16]);
    request.extend_from_slice(b"\x04test");
    frame::encode_header(&mut request, frame::FrameType::Request, 10, 0, 4);
    request.extend_from_slice(&length(64 << 20));
    let mut slow = TcpStream::connect(&address).await.expect("accepted");
    slow.write_all(&request).await.expect("sent");
    slow.read_exact(&mut [0; 1024]).await.expect("the start of the response");

    let client = two.client();
    let large = || client.call(&address, 10, length(1 << 20), Duration::from_millis(500));
    assert!(large().await.is_err(), "the slow caller holds the memory");
    assert!(client.call(&address, 10, length(100), TEST_TIMEOUT).await.is_ok());
    assert!(two.call(NodeId(1), 10, length(1 << 20), TEST_TIMEOUT).await.is_ok());
    drop(slow);
    let released = async { while large().await.is_err() {} };
    tokio::time::timeout(TEST_TIMEOUT, released).await.expect("the memory is released");
}

/// Sends these bytes and returns the response. The listener must close the connection, with or without a reset.
pub(super) async fn response_until_closed(address: SocketAddr, bytes: &[u8]) -> Vec<u8> {
    let mut stream = TcpStream::connect(address).await.expect("accepted");
    stream.write_all(bytes).await.expect("sent");
    let mut response = Vec::new();
    let closed = tokio::time::timeout(TEST_TIMEOUT, stream.read_to_end(&mut response)).await;
    assert!(closed.is_ok(), "still open after {bytes:?}");
    response
}

#[test]
fn heartbeats_of_idle_groups_are_small() {
    let cluster = RaftTestCluster::start(3, 1, |_| {});
    let leader = cluster.leader();
    leader.write(b"x").expect("committed");
    let follower = NodeId(leader.id().0 % 3 + 1);
    let heartbeats = |node: &TestNode| {
        let traffic = node.raft.traffic();
        traffic.into_iter().find(|line| (line.peer, line.kind) == (follower, kind::HEARTBEAT)).unwrap_or_default()
    };
    eventually(|| heartbeats(leader).frames_received >= 10);
    let line = heartbeats(leader);
    assert!(line.bytes_sent <= line.frames_sent * 20, "{line:?}");
    assert!(line.bytes_received <= line.frames_received * 8, "{line:?}");
}

#[tokio::test]
async fn a_node_counts_as_exited_while_its_machine_refuses_connections() {
    let dir = tempfile::tempdir().expect("a directory");
    let one = node(NodeId(1), dir.path(), |_| {}).await;
    let listener = TcpListener::bind(random_loopback()).await.expect("a port");
    let address = listener.local_addr().expect("bound");
    one.set_address(NodeId(2), address.to_string());
    assert!(!one.has_exited(NodeId(2)).await, "there was no attempt yet");
    drop(listener);
    assert!(one.call(NodeId(2), 5, Bytes::new(), TEST_TIMEOUT).await.is_err());
    assert!(one.has_exited(NodeId(2)).await);
    // Another process listens at the address, but this node has not connected to it yet.
    let _back = TcpListener::bind(address).await.expect("the port is free");
    assert!(!one.has_exited(NodeId(2)).await);
}

#[tokio::test]
async fn silent_callers_from_many_addresses_do_not_keep_a_node_from_connecting() {
    let dir = tempfile::tempdir().expect("a directory");
    let one = node(NodeId(1), dir.path(), |_| {}).await;
    let two = node(NodeId(2), dir.path(), |config| {
        config.connections_max = 100;
        config.connect_timeout = TEST_TIMEOUT * 2;
    })
    .await;
    let mut silent = Vec::new();
    for number in 0..100 {
        let socket = tokio::net::TcpSocket::new_v4().expect("a socket");
        socket.bind(([127, 0, 1, 1 + number % 10], 0).into()).expect("bound");
        silent.push(socket.connect(two.listen_addr()).await.expect("connected"));
    }
    one.set_address(NodeId(2), two.listen_addr().to_string());
    assert_eq!(one.call(NodeId(2), 5, Bytes::new(), TEST_TIMEOUT).await, Ok(echoed(1, b"")));
}
