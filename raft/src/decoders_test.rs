//! Passes invalid bytes to every decoder of data from disk or from other nodes. None may panic, or allocate far more
//! memory than the input has bytes.
//!
//! For longer runs: `DECODER_ROUNDS=100000 cargo test -p milepost-raft decoders_test -- --nocapture`

use std::pin::Pin;
use std::task::{Context, Poll, Waker};

use bytes::Bytes;
use milepost_test_support::fuzz::{AllocationLimit, CountingAllocator, Fuzzer};
use openraft::raft::{TransferLeaderRequest, VoteRequest, VoteResponse};
use openraft::storage::SnapshotMeta;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use crate::log::record::{LogRecord, NextRecord, decode_segment_header, encode_segment_header, next_record};
use crate::testing::{sample_entries, sample_membership};
use crate::transport::frame::{FrameReader, FrameType, encode_header};
use crate::transport::handshake;
use crate::types::{AppendRequest, StoredMembership, Vote, log_id};
use crate::{GroupId, NodeId, NodeIdentity, PeerIdentity, codec, messages, snapshot_file};

#[global_allocator]
static ALLOCATOR: CountingAllocator = CountingAllocator;

/// An entry takes at least two encoded bytes and some hundred bytes in memory.
const DECODER_BOUND: AllocationLimit = AllocationLimit { base: 4 << 10, factor: 128 };
const FRAME_BYTES_MAX: usize = 1 << 20;
/// A frame reader reserves memory for one read.
const FRAME_BOUND: AllocationLimit = AllocationLimit { base: 160 << 10, factor: 4 };

fn unchanged(_: &mut Vec<u8>) {}

#[test]
fn messages_of_other_nodes_are_decoded_without_panics_or_large_allocations() {
    let mut fuzz = Fuzzer::new(1);
    let vote = Vote::new_committed(3, NodeId(1));
    let request = AppendRequest {
        vote,
        prev_log_id: Some(log_id(2, 7)),
        entries: sample_entries(),
        leader_commit: Some(log_id(2, 6)),
    };
    let meta = SnapshotMeta {
        last_log_id: Some(log_id(1, 8)),
        last_membership: StoredMembership::new(Some(log_id(1, 0)), sample_membership()),
    };
    let source = messages::SnapshotSource::Leader { address: "host:9190".into(), transfer: u64::MAX };
    let install = messages::InstallSnapshotRequest {
        vote,
        meta,
        source,
        bytes_len: 1 << 40,
        part_bytes: 9,
        crc: 3,
        log_checksum: 4,
    };
    let checksum = messages::ChecksumRequest { index: 9, majority: Some(3) };
    let seeds = [
        messages::encode_append_request(GroupId(5), 9, &request).expect("consecutive entries").to_vec(),
        messages::encode_vote_request(GroupId(1), &VoteRequest::new(vote, Some(log_id(3, 9)))).to_vec(),
        messages::encode_install_snapshot_request(GroupId(1), &install).to_vec(),
        messages::encode_transfer_leader_request(
            GroupId(1),
            &TransferLeaderRequest::new(vote, NodeId(3), Some(log_id(1, 2))),
        )
        .to_vec(),
        messages::encode_vote_response(&VoteResponse::new(vote, None, true)).to_vec(),
        messages::encode_checksum_request(GroupId(1), &checksum).to_vec(),
        messages::encode_failure("why").to_vec(),
    ];
    fuzz.run("messages", &seeds, DECODER_BOUND, unchanged, |bytes| {
        let mut rest = bytes.clone();
        if messages::decode_group_id(&mut rest).is_ok() {
            let _ = messages::decode_append_request(rest.clone());
            let _ = messages::decode_vote_request(rest.clone(), None);
            let _ = messages::decode_install_snapshot_request(rest.clone());
            let _ = messages::decode_transfer_leader_request(rest.clone());
            let _ = messages::decode_snapshot_part_request(rest.clone());
            let _ = messages::decode_checksum_request(rest);
        }
        let _ = messages::decode_append_response(bytes.clone());
        let _ = messages::decode_vote_response(bytes.clone());
        let _ = messages::decode_install_snapshot_response(bytes.clone());
        let _ = messages::decode_transfer_leader_response(bytes.clone());
        let _ = messages::decode_snapshot_part_response(bytes.clone());
        let _ = messages::decode_checksum_response(bytes);
    });
    fuzz.finish("messages of other nodes");
}

#[test]
fn records_of_the_log_are_decoded_without_panics_or_large_allocations() {
    let mut fuzz = Fuzzer::new(2);
    let mut log = Vec::new();
    for entry in sample_entries() {
        LogRecord::Entry(entry.clone()).encode(GroupId(3), &mut log);
        LogRecord::CopiedEntry(entry).encode(GroupId(4), &mut log);
    }
    for record in [
        LogRecord::Vote(Vote::new(4, NodeId(2))),
        LogRecord::TruncateAfter(None),
        LogRecord::Purge(log_id(1, 1)),
        LogRecord::Remove,
    ] {
        record.encode(GroupId(5), &mut log);
    }
    fuzz.run("log records", &[log], DECODER_BOUND, unchanged, |bytes| {
        let mut at = 0;
        while let NextRecord::Record { bytes: taken, .. } = next_record(&bytes, at) {
            at += taken as usize;
        }
    });
    let bodies = sample_entries().into_iter().map(|entry| {
        let mut out = Vec::new();
        codec::put_entry(&mut out, &entry);
        out
    });
    // The checksum was already verified.
    fuzz.run("entries", &bodies.collect::<Vec<_>>(), DECODER_BOUND, unchanged, |bytes| {
        let _ = codec::take_entry(bytes.clone());
        let _ = codec::take_stored_membership(&mut bytes.clone());
        let _ = codec::take_log_id_option(&mut bytes.clone());
        let _ = codec::take_vote(&mut bytes.clone());
        let _ = snapshot_file::decode_header(bytes);
    });
    let identity = NodeIdentity { cluster_id: "cluster".into(), node_id: NodeId(3) };
    let fix_checksum = |bytes: &mut Vec<u8>| {
        if let Some(at) = bytes.len().checked_sub(4) {
            let crc = crc32fast::hash(&bytes[..at]);
            bytes[at..].copy_from_slice(&crc.to_le_bytes());
        }
    };
    fuzz.run("segment header", &[encode_segment_header(7, &identity)], DECODER_BOUND, fix_checksum, |bytes| {
        let _ = decode_segment_header(&bytes);
    });
    fuzz.finish("the log");
}

/// A stream that has all its bytes already and accepts every write.
struct BufferedStream(Bytes);

impl AsyncRead for BufferedStream {
    fn poll_read(mut self: Pin<&mut Self>, _: &mut Context<'_>, into: &mut ReadBuf<'_>) -> Poll<std::io::Result<()>> {
        let taken = into.remaining().min(self.0.len());
        into.put_slice(&self.0.split_to(taken));
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for BufferedStream {
    fn poll_write(self: Pin<&mut Self>, _: &mut Context<'_>, bytes: &[u8]) -> Poll<std::io::Result<usize>> {
        Poll::Ready(Ok(bytes.len()))
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<std::io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<std::io::Result<()>> {
        Poll::Ready(Ok(()))
    }
}

/// Polls a future that never has to wait.
fn poll_now<F: Future>(future: F) -> F::Output {
    match std::pin::pin!(future).poll(&mut Context::from_waker(Waker::noop())) {
        Poll::Ready(output) => output,
        Poll::Pending => panic!("the future is not ready"),
    }
}

#[test]
fn frames_and_handshakes_are_decoded_without_panics_or_large_allocations() {
    let mut fuzz = Fuzzer::new(3);
    let mut wire = Vec::new();
    for id in [1, 300] {
        encode_header(&mut wire, FrameType::Request, 9, id, 5);
        wire.extend_from_slice(b"hello");
    }
    fuzz.run("frames", &[wire], FRAME_BOUND, unchanged, |bytes| {
        let mut reader = FrameReader::new(BufferedStream(bytes), FRAME_BYTES_MAX);
        while let Ok(Some(_)) = poll_now(reader.next()) {}
    });
    let own = NodeIdentity { cluster_id: "cluster".into(), node_id: NodeId(3) };
    let mut request = b"MPRT\x05\0\x05\0\0".to_vec();
    request.extend_from_slice(&2u64.to_le_bytes());
    request.extend_from_slice(&3u64.to_le_bytes());
    request.extend_from_slice(b"\x07cluster");
    let accept = |bytes| {
        let mut stream = BufferedStream(bytes);
        poll_now(handshake::accept(&mut stream, &own, PeerIdentity::Unverified, |_| true)).is_ok()
    };
    assert!(accept(request.clone().into()));
    fuzz.run("handshake", &[request], DECODER_BOUND, unchanged, |bytes| {
        accept(bytes);
    });
    fuzz.finish("frames and handshakes");
}
