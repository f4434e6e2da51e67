//! Golden bytes of everything that this crate writes to disk or sends to other nodes. `transport` has its own.

use std::fs;
use std::io::Read;

use bytes::Bytes;
use milepost_test_support::golden;
use openraft::raft::{TransferLeaderError, TransferLeaderRequest, VoteRequest, VoteResponse};

use crate::checksum::AppliedChecksum;
use crate::log::record::{
    LogRecord, NextRecord, SegmentHeader, decode_segment_header, encode_segment_header, next_record,
};
use crate::log::segment_file_name;
use crate::messages::{
    self, AppendResponse, ChecksumRequest, InstallSnapshotRequest, InstallSnapshotResponse, SnapshotPartRequest,
    SnapshotSource,
};
use crate::snapshot::{LatestSnapshot, SnapshotDir};
use crate::snapshot_file::SnapshotFile;
use crate::testing::{sample_entries, sample_membership};
use crate::types::{AppendRequest, SnapshotMeta, StoredMembership, Vote, log_id};
use crate::{GroupId, NodeId, NodeIdentity, data_dir};

fn snapshot_meta() -> SnapshotMeta {
    let last_membership = StoredMembership::new(Some(log_id(1, 6)), sample_membership());
    SnapshotMeta { last_log_id: Some(log_id(2, 7)), last_membership }
}

#[test]
fn a_log_segment_has_the_golden_bytes() {
    let mut records: Vec<LogRecord> = sample_entries().into_iter().map(LogRecord::Entry).collect();
    records.extend(sample_entries().into_iter().map(LogRecord::CopiedEntry));
    records.extend([
        LogRecord::Vote(Vote::new(5, NodeId(3))),
        LogRecord::Vote(Vote::new_committed(5, NodeId(3))),
        LogRecord::TruncateAfter(None),
        LogRecord::TruncateAfter(Some(log_id(2, 9))),
        LogRecord::Purge(log_id(2, 8)),
        LogRecord::Committed(log_id(2, 10)),
        LogRecord::Remove,
        LogRecord::Retired { vote: Vote::new_committed(5, NodeId(3)), last: log_id(2, 10) },
        LogRecord::VoteFloor(log_id(2, 10)),
    ]);
    let mut bytes = encode_segment_header(7, &NodeIdentity { cluster_id: "cluster".into(), node_id: NodeId(3) });
    for record in &records {
        record.encode(GroupId(300), &mut bytes);
    }
    golden::check("raft/log_segment", &bytes);

    let file = Bytes::from(golden::read("raft/log_segment"));
    let SegmentHeader::Valid { sequence, node_id, cluster_id, bytes: mut at } = decode_segment_header(&file) else {
        panic!("the segment header is invalid");
    };
    assert_eq!((sequence, node_id, cluster_id.as_str()), (7, NodeId(3), "cluster"));
    for expected in records {
        let NextRecord::Record { group, record, bytes } = next_record(&file, at as usize) else {
            panic!("no record at {at}")
        };
        assert_eq!((group, record), (GroupId(300), expected));
        at += bytes;
    }
    assert_eq!(next_record(&file, at as usize), NextRecord::End);
}

#[test]
fn a_snapshot_file_has_the_golden_bytes() {
    let temp_dir = tempfile::tempdir().expect("a directory");
    let dir = SnapshotDir::open(temp_dir.path()).expect("opened");
    let temporary = dir
        .write_temporary(GroupId(300), &snapshot_meta(), 0x0102_0304, |out| out.write_all(b"state"))
        .expect("written");
    let file = LatestSnapshot::default().publish(&dir, GroupId(300), &temporary).expect("published");
    golden::check("raft/snapshot", &fs::read(&file.path).expect("read"));

    fs::write(&file.path, golden::read("raft/snapshot")).expect("written");
    let decoded = SnapshotFile::open(&file.path, Some(GroupId(300))).expect("decoded");
    let mut state = Vec::new();
    decoded.body().and_then(|mut body| body.read_to_end(&mut state)).expect("read");
    assert_eq!((decoded.meta, decoded.log_checksum, &state[..]), (snapshot_meta(), 0x0102_0304, &b"state"[..]));
}

#[test]
fn files_have_their_documented_names() {
    let temp_dir = tempfile::tempdir().expect("a directory");
    let dir = SnapshotDir::open(temp_dir.path()).expect("opened");
    let temporary = dir.write_temporary(GroupId(300), &snapshot_meta(), 0, |_| Ok(())).expect("written");
    let file = LatestSnapshot::default().publish(&dir, GroupId(300), &temporary).expect("published");
    assert_eq!(file.path, temp_dir.path().join("0000012c-0000000000000007-0000000000000002.snap"));
    assert_eq!(segment_file_name(300), "000000000000012c.log");
    data_dir::mark_diverged(temp_dir.path(), "why").expect("written");
    assert_eq!(fs::read(temp_dir.path().join("diverged")).expect("read"), b"why");
}

/// Brokers of different versions compare these checksums.
#[test]
fn applied_checksums_have_the_golden_values() {
    let mut checksum = AppliedChecksum::default();
    let mut bytes = Vec::new();
    for entry in sample_entries() {
        checksum.add(&entry);
        bytes.extend_from_slice(&checksum.last().to_le_bytes());
    }
    golden::check("raft/applied_checksum", &bytes);
}

/// The bytes after the group id.
fn body(request: &Bytes) -> Bytes {
    let mut body = request.clone();
    assert_eq!(messages::decode_group_id(&mut body), Ok(GroupId(300)));
    body
}

#[test]
fn requests_have_the_golden_bytes() {
    let vote = Vote::new_committed(3, NodeId(1));
    let append = AppendRequest {
        vote,
        prev_log_id: Some(log_id(2, 7)),
        entries: sample_entries(),
        leader_commit: Some(log_id(2, 6)),
    };
    let append_bytes = messages::encode_append_request(GroupId(300), 9, &append).expect("consecutive entries");
    let (session, decoded) = messages::decode_append_request(body(&append_bytes)).expect("decoded");
    assert_eq!((session, decoded.vote, decoded.prev_log_id), (9, vote, append.prev_log_id));
    assert_eq!((decoded.entries, decoded.leader_commit), (append.entries, append.leader_commit));

    let mut vote_request = VoteRequest::new(Vote::new(4, NodeId(2)), Some(log_id(3, 9)));
    vote_request.leadership_transfer_from = Some(vote);
    let vote_bytes = messages::encode_vote_request(GroupId(300), &vote_request);
    assert_eq!(messages::decode_vote_request(body(&vote_bytes), Some(vote)), Ok(vote_request));

    let meta = snapshot_meta();
    let install = InstallSnapshotRequest {
        vote,
        meta,
        source: SnapshotSource::Store { key: "a/b".into() },
        bytes_len: 1 << 40,
        part_bytes: 1 << 24,
        crc: 300,
        log_checksum: u32::MAX,
    };
    let snapshot_bytes = messages::encode_install_snapshot_request(GroupId(300), &install);
    assert_eq!(messages::decode_install_snapshot_request(body(&snapshot_bytes)), Ok(install.clone()));

    let transfer = TransferLeaderRequest::new(vote, NodeId(5), Some(log_id(1, 2)));
    let transfer_bytes = messages::encode_transfer_leader_request(GroupId(300), &transfer);
    assert_eq!(messages::decode_transfer_leader_request(body(&transfer_bytes)), Ok(transfer));

    let mut all = [append_bytes, vote_bytes, snapshot_bytes, transfer_bytes].concat();
    for majority in [None, Some(0), Some(u32::MAX)] {
        let request = ChecksumRequest { index: 1 << 40, majority };
        let bytes = messages::encode_checksum_request(GroupId(300), &request);
        assert_eq!(messages::decode_checksum_request(body(&bytes)), Ok(request));
        all.extend_from_slice(&bytes);
    }

    let source = SnapshotSource::Leader { address: "host:9190".into(), transfer: u64::MAX };
    let from_leader = InstallSnapshotRequest { source, ..install };
    let bytes = messages::encode_install_snapshot_request(GroupId(300), &from_leader);
    assert_eq!(messages::decode_install_snapshot_request(body(&bytes)), Ok(from_leader));
    all.extend_from_slice(&bytes);
    let part = SnapshotPartRequest { transfer: u64::MAX, part: 300 };
    let bytes = messages::encode_snapshot_part_request(GroupId(300), part);
    assert_eq!(messages::decode_snapshot_part_request(body(&bytes)), Ok(part));
    all.extend_from_slice(&bytes);
    golden::check("raft/requests", &all);
}

#[test]
fn responses_have_the_golden_bytes() {
    let vote = Vote::new_committed(3, NodeId(1));
    let mut all = [messages::encode_unknown_group(), messages::encode_failure("why")].concat();
    for response in [
        AppendResponse::Success,
        AppendResponse::PartialSuccess(Some(log_id(2, 7))),
        AppendResponse::Conflict,
        AppendResponse::HigherVote(vote),
    ] {
        let bytes = messages::encode_append_response(&response);
        assert_eq!(messages::decode_append_response(bytes.clone()), Ok(response));
        all.extend_from_slice(&bytes);
    }
    for granted in [false, true] {
        let response = VoteResponse::new(vote, Some(log_id(2, 7)), granted);
        let bytes = messages::encode_vote_response(&response);
        assert_eq!(messages::decode_vote_response(bytes.clone()), Ok(response));
        all.extend_from_slice(&bytes);
    }
    for response in [InstallSnapshotResponse::Done(vote), InstallSnapshotResponse::InProgress { bytes: 300 }] {
        let bytes = messages::encode_install_snapshot_response(&response);
        assert_eq!(messages::decode_install_snapshot_response(bytes.clone()), Ok(response));
        all.extend_from_slice(&bytes);
    }
    for response in [
        Ok(()),
        Err(TransferLeaderError::VoteChanged { expected: Vote::new(1, NodeId(1)), actual: Vote::new(2, NodeId(2)) }),
        Err(TransferLeaderError::LogNotFlushed { expected: Some(log_id(1, 1)), actual: None }),
    ] {
        let bytes = messages::encode_transfer_leader_response(&response);
        assert_eq!(messages::decode_transfer_leader_response(bytes.clone()), Ok(response));
        all.extend_from_slice(&bytes);
    }
    for checksum in [None, Some(300)] {
        let bytes = messages::encode_checksum_response(checksum);
        assert_eq!(messages::decode_checksum_response(bytes.clone()), Ok(checksum));
        all.extend_from_slice(&bytes);
    }
    let bytes = messages::encode_snapshot_part_response(b"part");
    assert_eq!(messages::decode_snapshot_part_response(bytes.clone()), Ok(Bytes::from_static(b"part")));
    all.extend_from_slice(&bytes);
    golden::check("raft/responses", &all);
}
