//! Golden bytes of frames and handshakes.

use milepost_test_support::golden;
use tokio::io::{Join, join};

use super::frame::{FrameReader, FrameType, encode_header};
use super::{ConnectionClass, handshake, kind};
use crate::{Caller, NodeId, NodeIdentity, PeerIdentity};

#[tokio::test]
async fn frames_have_the_golden_bytes() {
    let kinds = [
        1,
        kind::APPEND,
        kind::HEARTBEAT,
        kind::URGENT_HEARTBEAT,
        kind::VOTE,
        kind::PRE_VOTE,
        kind::INSTALL_SNAPSHOT,
        kind::TRANSFER_LEADER,
        kind::CHECKSUM,
        kind::SNAPSHOT_PART,
        kind::HANDSHAKE,
        kind::PING,
    ];
    let headers = [FrameType::Request, FrameType::Response, FrameType::Rejected, FrameType::ResponseTooLarge]
        .into_iter()
        .flat_map(|frame_type| kinds.map(|kind| (frame_type, kind)));
    let mut bytes = Vec::new();
    for (frame_type, kind) in headers.clone() {
        encode_header(&mut bytes, frame_type, kind, 300, 4);
        bytes.extend_from_slice(b"body");
    }
    golden::check("raft/frames", &bytes);

    let file = golden::read("raft/frames");
    let mut reader = FrameReader::new(&file[..], 100);
    for (frame_type, kind) in headers {
        let (frame, _) = reader.next().await.expect("decoded").expect("a frame");
        assert_eq!((frame.frame_type, frame.kind, frame.id, &frame.body[..]), (frame_type, kind, 300, &b"body"[..]));
    }
}

/// Reads `input` and collects the written bytes.
fn stream(input: &[u8]) -> Join<&[u8], Vec<u8>> {
    join(input, Vec::new())
}

#[tokio::test]
async fn handshakes_have_the_golden_bytes() {
    let identity =
        |node_id: u64, cluster_id: &str| NodeIdentity { cluster_id: cluster_id.into(), node_id: NodeId(node_id) };
    let caller = identity(2, "cluster");
    let listener = identity(3, "cluster");
    let other = identity(3, "other");
    let mut all: Vec<u8> = Vec::new();
    for class in [ConnectionClass::Raft, ConnectionClass::Application, ConnectionClass::Bulk] {
        // Fails because there is no response, after it has written its request.
        let mut calling = stream(&[]);
        assert!(handshake::connect(&mut calling, &caller, NodeId(3), class).await.is_err());
        let request = calling.writer().clone();
        let mut accepting = stream(&request);
        let unverified = PeerIdentity::Unverified;
        let accepted = handshake::accept(&mut accepting, &listener, unverified, |_| true).await;
        let Ok(accepted) = accepted else { panic!("rejected for {class:?}") };
        assert_eq!((accepted.caller, accepted.class), (Caller { node: NodeId(2), identity: unverified }, class));
        let mut rejecting = stream(&request);
        assert!(handshake::accept(&mut rejecting, &other, unverified, |_| true).await.is_err());
        assert!(handshake::connect(&mut stream(accepting.writer()), &caller, NodeId(3), class).await.is_ok());
        all.extend_from_slice(&request);
        all.extend_from_slice(accepting.writer());
        all.extend_from_slice(rejecting.writer());
    }
    golden::check("raft/handshakes", &all);
}
