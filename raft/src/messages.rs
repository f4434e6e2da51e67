//! Encodings of Raft's messages between nodes.
//!
//! A request starts with its group id. A response starts with a status: ok, unknown group, or failed with a reason.
//! Numbers are varints. Entries contain neither their index (they are consecutive) nor their term (only the difference
//! to the leader's term, usually 0), so an entry costs two or three bytes in addition to its payload.

use bytes::Bytes;
use openraft::raft::{
    AppendError, AppendResult, TransferLeaderError, TransferLeaderRequest, TransferLeaderResponse, VoteRequest,
    VoteResponse,
};

use crate::codec::{
    CodecError, copy_if_small, expect_end, payload_bytes, put_bytes, put_log_id_option, put_membership,
    put_stored_membership, put_varint, put_vote, take_log_id_option, take_membership, take_stored_membership,
    take_string, take_u8, take_u32, take_varint, take_vote,
};
use crate::types::{
    AppendRequest, EntryPayload, LogEntry, LogId, Payload, SnapshotMeta, TypeConfig, Vote, log_id, term_of,
};
use crate::{GroupId, NodeId};

const OK: u8 = 0;
const UNKNOWN_GROUP: u8 = 1;
const FAILED: u8 = 2;

/// A response without a result.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum ResponseError {
    #[error("the peer has no such group")]
    UnknownGroup,
    #[error("the peer failed: {0}")]
    Failed(String),
    #[error(transparent)]
    Malformed(#[from] CodecError),
}

/// The entries of an append request are not consecutive. They are sent without their indexes, so a follower would store
/// them at the wrong positions.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("entry {found} found, entry {expected} expected")]
pub(crate) struct EntryGap {
    pub(crate) expected: u64,
    pub(crate) found: u64,
}

pub(crate) fn encode_unknown_group() -> Bytes {
    Bytes::from_static(&[UNKNOWN_GROUP])
}

pub(crate) fn encode_failure(reason: &str) -> Bytes {
    let mut out = vec![FAILED];
    put_bytes(&mut out, reason.as_bytes());
    out.into()
}

fn encode_ok(put: impl FnOnce(&mut Vec<u8>)) -> Bytes {
    let mut out = vec![OK];
    put(&mut out);
    out.into()
}

fn decode_status(from: &mut Bytes) -> Result<(), ResponseError> {
    match take_u8(from)? {
        OK => Ok(()),
        UNKNOWN_GROUP => Err(ResponseError::UnknownGroup),
        FAILED => Err(ResponseError::Failed(take_string(from)?)),
        _ => Err(CodecError("status").into()),
    }
}

fn decode_ok<T>(mut from: Bytes, take: impl FnOnce(&mut Bytes) -> Result<T, CodecError>) -> Result<T, ResponseError> {
    decode_status(&mut from)?;
    let value = take(&mut from)?;
    expect_end(&from)?;
    Ok(value)
}

/// Removes the group id of a request; `from` then contains the rest.
pub(crate) fn decode_group_id(from: &mut Bytes) -> Result<GroupId, CodecError> {
    take_u32(from).map(GroupId)
}

/// `session` identifies one append stream of a leader to a follower.
///
/// # Errors
/// [`EntryGap`] if the entries do not directly follow `prev_log_id`.
pub(crate) fn encode_append_request(group: GroupId, session: u32, request: &AppendRequest) -> Result<Bytes, EntryGap> {
    let payloads: u64 = request.entries.iter().map(payload_bytes).sum();
    let mut out = Vec::with_capacity(64 + 16 * request.entries.len() + payloads as usize);
    put_varint(&mut out, group.into());
    put_varint(&mut out, session.into());
    put_vote(&mut out, &request.vote);
    put_log_id_option(&mut out, &request.prev_log_id);
    put_log_id_option(&mut out, &request.leader_commit);
    put_varint(&mut out, request.entries.len() as u64);
    let first = request.prev_log_id.map_or(0, |id| id.index + 1);
    for (expected, entry) in (first..).zip(&request.entries) {
        if entry.log_id.index != expected {
            return Err(EntryGap { expected, found: entry.log_id.index });
        }
        put_compact_entry(&mut out, entry, request.vote.leader_id.term);
    }
    Ok(out.into())
}

/// Decodes the bytes after the group id. Returns the session and the request.
pub(crate) fn decode_append_request(mut from: Bytes) -> Result<(u32, AppendRequest), CodecError> {
    let session = take_u32(&mut from)?;
    let vote = take_vote(&mut from)?;
    let prev_log_id = take_log_id_option(&mut from)?;
    let leader_commit = take_log_id_option(&mut from)?;
    let count = take_varint(&mut from)?;
    // An entry takes at least two bytes, so a forged count cannot allocate much memory.
    if count > from.len() as u64 / 2 {
        return Err(CodecError("count of entries"));
    }
    let mut index = prev_log_id.map_or(0, |id| id.index.saturating_add(1));
    let mut entries = Vec::with_capacity(count as usize);
    for _ in 0..count {
        entries.push(take_compact_entry(&mut from, index, vote.leader_id.term)?);
        index = index.saturating_add(1);
    }
    expect_end(&from)?;
    Ok((session, AppendRequest { vote, prev_log_id, entries, leader_commit }))
}

const BLANK: u64 = 0;
const NORMAL: u64 = 1;
const MEMBERSHIP: u64 = 2;

fn put_compact_entry(out: &mut Vec<u8>, entry: &LogEntry, leader_term: u64) {
    // A leader's log contains no term above its own.
    put_varint(out, leader_term.saturating_sub(term_of(&entry.log_id)));
    match &entry.payload {
        EntryPayload::Blank => put_varint(out, BLANK),
        EntryPayload::Normal(payload) => {
            put_varint(out, (payload.0.len() as u64) << 2 | NORMAL);
            out.extend_from_slice(&payload.0);
        }
        EntryPayload::Membership(membership) => {
            let mut bytes = Vec::new();
            put_membership(&mut bytes, membership);
            put_varint(out, (bytes.len() as u64) << 2 | MEMBERSHIP);
            out.extend_from_slice(&bytes);
        }
    }
}

fn take_compact_entry(from: &mut Bytes, index: u64, leader_term: u64) -> Result<LogEntry, CodecError> {
    let term_difference = take_varint(from)?;
    let term = leader_term.checked_sub(term_difference).ok_or(CodecError("term of an entry"))?;
    let length_and_kind = take_varint(from)?;
    let length = length_and_kind >> 2;
    if length > from.len() as u64 {
        return Err(CodecError("length of an entry"));
    }
    let mut bytes = from.split_to(length as usize);
    let payload = match length_and_kind & 3 {
        BLANK if length == 0 => EntryPayload::Blank,
        NORMAL => EntryPayload::Normal(Payload(copy_if_small(bytes))),
        MEMBERSHIP => {
            let membership = take_membership(&mut bytes)?;
            expect_end(&bytes)?;
            EntryPayload::Membership(membership)
        }
        _ => return Err(CodecError("kind of an entry")),
    };
    Ok(LogEntry { log_id: log_id(term, index), payload })
}

/// Has no positions that the leader knows from its request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum AppendResponse {
    Success,
    PartialSuccess(Option<LogId>),
    Conflict,
    HigherVote(Vote),
}

impl From<AppendResult<TypeConfig>> for AppendResponse {
    fn from(result: AppendResult<TypeConfig>) -> Self {
        match result {
            Ok(_) => AppendResponse::Success,
            Err(AppendError::Conflict { log_id: _, hint: _ }) => AppendResponse::Conflict,
            Err(AppendError::HigherVote(vote)) => AppendResponse::HigherVote(vote),
        }
    }
}

pub(crate) fn encode_append_response(response: &AppendResponse) -> Bytes {
    encode_ok(|out| match response {
        AppendResponse::Success => out.push(0),
        AppendResponse::PartialSuccess(upto) => {
            out.push(1);
            put_log_id_option(out, upto);
        }
        AppendResponse::Conflict => out.push(2),
        AppendResponse::HigherVote(vote) => {
            out.push(3);
            put_vote(out, vote);
        }
    })
}

pub(crate) fn decode_append_response(from: Bytes) -> Result<AppendResponse, ResponseError> {
    decode_ok(from, |from| {
        Ok(match take_u8(from)? {
            0 => AppendResponse::Success,
            1 => AppendResponse::PartialSuccess(take_log_id_option(from)?),
            2 => AppendResponse::Conflict,
            3 => AppendResponse::HigherVote(take_vote(from)?),
            _ => return Err(CodecError("append response")),
        })
    })
}

pub(crate) fn encode_vote_request(group: GroupId, request: &VoteRequest<TypeConfig>) -> Bytes {
    let mut out = Vec::new();
    put_varint(&mut out, group.into());
    put_vote(&mut out, &request.vote);
    put_log_id_option(&mut out, &request.last_log_id);
    out.push(request.leadership_transfer_from.is_some().into());
    out.into()
}

/// The request only says whether a leader has transferred its leadership. The successor of a leader campaigns in the next
/// term, so the transfer ends the lease of `own_vote` only if that vote is from the term before the request.
pub(crate) fn decode_vote_request(
    mut from: Bytes,
    own_vote: Option<Vote>,
) -> Result<VoteRequest<TypeConfig>, CodecError> {
    let mut request = VoteRequest::<TypeConfig>::new(take_vote(&mut from)?, take_log_id_option(&mut from)?);
    let (is_transfer, term_before) = (take_u8(&mut from)? != 0, request.vote.leader_id.term.checked_sub(1));
    request.leadership_transfer_from = own_vote.filter(|own| is_transfer && Some(own.leader_id.term) == term_before);
    expect_end(&from)?;
    Ok(request)
}

pub(crate) fn encode_vote_response(response: &VoteResponse<TypeConfig>) -> Bytes {
    encode_ok(|out| {
        put_vote(out, &response.vote);
        out.push(response.vote_granted.into());
        put_log_id_option(out, &response.last_log_id);
    })
}

pub(crate) fn decode_vote_response(from: Bytes) -> Result<VoteResponse<TypeConfig>, ResponseError> {
    decode_ok(from, |from| {
        let vote = take_vote(from)?;
        let granted = take_u8(from)? != 0;
        Ok(VoteResponse::new(vote, take_log_id_option(from)?, granted))
    })
}

/// Where a follower downloads a snapshot.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum SnapshotSource {
    /// The snapshot store.
    Store { key: String },
    /// The leader, with a [`SnapshotPartRequest`] for each part. A new node does not know its address yet.
    Leader { address: String, transfer: u64 },
}

/// Raft's InstallSnapshot request. The follower downloads the snapshot itself.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct InstallSnapshotRequest {
    pub(crate) vote: Vote,
    pub(crate) meta: SnapshotMeta,
    pub(crate) source: SnapshotSource,
    pub(crate) bytes_len: u64,
    /// Length of every part except the last.
    pub(crate) part_bytes: u32,
    pub(crate) crc: u32,
    pub(crate) log_checksum: u32,
}

pub(crate) fn encode_install_snapshot_request(group: GroupId, request: &InstallSnapshotRequest) -> Bytes {
    let mut out = Vec::new();
    put_varint(&mut out, group.into());
    put_vote(&mut out, &request.vote);
    put_log_id_option(&mut out, &request.meta.last_log_id);
    put_stored_membership(&mut out, &request.meta.last_membership);
    match &request.source {
        SnapshotSource::Store { key } => put_bytes(&mut out, key.as_bytes()),
        SnapshotSource::Leader { address, transfer } => {
            // A key is never empty.
            put_bytes(&mut out, b"");
            put_bytes(&mut out, address.as_bytes());
            put_varint(&mut out, *transfer);
        }
    }
    put_varint(&mut out, request.bytes_len);
    put_varint(&mut out, request.part_bytes.into());
    put_varint(&mut out, request.crc.into());
    put_varint(&mut out, request.log_checksum.into());
    out.into()
}

pub(crate) fn decode_install_snapshot_request(mut from: Bytes) -> Result<InstallSnapshotRequest, CodecError> {
    let from = &mut from;
    let vote = take_vote(from)?;
    let meta = SnapshotMeta { last_log_id: take_log_id_option(from)?, last_membership: take_stored_membership(from)? };
    let key = take_string(from)?;
    let source = if key.is_empty() {
        SnapshotSource::Leader { address: take_string(from)?, transfer: take_varint(from)? }
    } else {
        SnapshotSource::Store { key }
    };
    let bytes_len = take_varint(from)?;
    let part_bytes = take_u32(from)?;
    let crc = take_u32(from)?;
    let log_checksum = take_u32(from)?;
    expect_end(from)?;
    Ok(InstallSnapshotRequest { vote, meta, source, bytes_len, part_bytes, crc, log_checksum })
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum InstallSnapshotResponse {
    /// openraft has processed the snapshot. Contains the vote of the follower.
    Done(Vote),
    /// The follower is still downloading or restoring. The leader repeats the request to wait for the end.
    InProgress {
        /// Bytes that were downloaded and restored so far.
        bytes: u64,
    },
}

pub(crate) fn encode_install_snapshot_response(response: &InstallSnapshotResponse) -> Bytes {
    encode_ok(|out| match response {
        InstallSnapshotResponse::Done(vote) => {
            out.push(0);
            put_vote(out, vote);
        }
        InstallSnapshotResponse::InProgress { bytes } => {
            out.push(1);
            put_varint(out, *bytes);
        }
    })
}

pub(crate) fn decode_install_snapshot_response(from: Bytes) -> Result<InstallSnapshotResponse, ResponseError> {
    decode_ok(from, |from| {
        Ok(match take_u8(from)? {
            0 => InstallSnapshotResponse::Done(take_vote(from)?),
            1 => InstallSnapshotResponse::InProgress { bytes: take_varint(from)? },
            _ => return Err(CodecError("install snapshot response")),
        })
    })
}

/// Requests a part of a snapshot from the leader that is sending it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct SnapshotPartRequest {
    /// See [`SnapshotSource::Leader`].
    pub(crate) transfer: u64,
    pub(crate) part: u32,
}

pub(crate) fn encode_snapshot_part_request(group: GroupId, request: SnapshotPartRequest) -> Bytes {
    let mut out = Vec::new();
    put_varint(&mut out, group.into());
    put_varint(&mut out, request.transfer);
    put_varint(&mut out, request.part.into());
    out.into()
}

pub(crate) fn decode_snapshot_part_request(mut from: Bytes) -> Result<SnapshotPartRequest, CodecError> {
    let request = SnapshotPartRequest { transfer: take_varint(&mut from)?, part: take_u32(&mut from)? };
    expect_end(&from)?;
    Ok(request)
}

pub(crate) fn encode_snapshot_part_response(part: &[u8]) -> Bytes {
    encode_ok(|out| out.extend_from_slice(part))
}

pub(crate) fn decode_snapshot_part_response(mut from: Bytes) -> Result<Bytes, ResponseError> {
    decode_status(&mut from)?;
    Ok(from)
}

/// Requests a member's checksum over all entries up to `index`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ChecksumRequest {
    pub(crate) index: u64,
    /// The checksum of most voters. A member with a different checksum stops.
    pub(crate) majority: Option<u32>,
}

pub(crate) fn encode_checksum_request(group: GroupId, request: &ChecksumRequest) -> Bytes {
    let mut out = Vec::new();
    put_varint(&mut out, group.into());
    put_varint(&mut out, request.index);
    put_checksum(&mut out, request.majority);
    out.into()
}

pub(crate) fn decode_checksum_request(mut from: Bytes) -> Result<ChecksumRequest, CodecError> {
    let request = ChecksumRequest { index: take_varint(&mut from)?, majority: take_checksum(&mut from)? };
    expect_end(&from)?;
    Ok(request)
}

pub(crate) fn encode_checksum_response(checksum: Option<u32>) -> Bytes {
    encode_ok(|out| put_checksum(out, checksum))
}

pub(crate) fn decode_checksum_response(from: Bytes) -> Result<Option<u32>, ResponseError> {
    decode_ok(from, take_checksum)
}

/// `None` is 0, `Some` is the checksum + 1.
fn put_checksum(out: &mut Vec<u8>, checksum: Option<u32>) {
    put_varint(out, checksum.map_or(0, |checksum| u64::from(checksum) + 1));
}

fn take_checksum(from: &mut Bytes) -> Result<Option<u32>, CodecError> {
    let checksum = take_varint(from)?.checked_sub(1).map(u32::try_from);
    checksum.transpose().map_err(|_| CodecError("checksum"))
}

pub(crate) fn encode_transfer_leader_request(group: GroupId, request: &TransferLeaderRequest<TypeConfig>) -> Bytes {
    let mut out = Vec::new();
    put_varint(&mut out, group.into());
    put_vote(&mut out, request.from_leader());
    put_varint(&mut out, request.to_node_id().0);
    put_log_id_option(&mut out, &request.last_log_id().copied());
    out.into()
}

pub(crate) fn decode_transfer_leader_request(mut from: Bytes) -> Result<TransferLeaderRequest<TypeConfig>, CodecError> {
    let from = &mut from;
    let request = TransferLeaderRequest::new(take_vote(from)?, NodeId(take_varint(from)?), take_log_id_option(from)?);
    expect_end(from)?;
    Ok(request)
}

pub(crate) fn encode_transfer_leader_response(response: &TransferLeaderResponse<TypeConfig>) -> Bytes {
    encode_ok(|out| match response {
        Ok(()) => out.push(0),
        Err(TransferLeaderError::VoteChanged { expected, actual }) => {
            out.push(1);
            put_vote(out, expected);
            put_vote(out, actual);
        }
        Err(TransferLeaderError::LogNotFlushed { expected, actual }) => {
            out.push(2);
            put_log_id_option(out, expected);
            put_log_id_option(out, actual);
        }
    })
}

pub(crate) fn decode_transfer_leader_response(
    from: Bytes,
) -> Result<TransferLeaderResponse<TypeConfig>, ResponseError> {
    decode_ok(from, |from| {
        Ok(match take_u8(from)? {
            0 => Ok(()),
            1 => Err(TransferLeaderError::VoteChanged { expected: take_vote(from)?, actual: take_vote(from)? }),
            2 => Err(TransferLeaderError::LogNotFlushed {
                expected: take_log_id_option(from)?,
                actual: take_log_id_option(from)?,
            }),
            _ => return Err(CodecError("transfer response")),
        })
    })
}

#[cfg(test)]
#[path = "messages_test.rs"]
mod tests;
