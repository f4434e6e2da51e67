//! Requests between brokers, except those of Raft: their kinds, the format of responses, and calls to the leader of a
//! shard.
//!
//! The modules that handle a request define its body. `broker/service.rs` calls them.

use std::time::Duration;

use bytes::{BufMut, Bytes, BytesMut};
use milepost_raft::{COMMIT_TIME_MAX, CallError, NodeId, PeerIdentity, RaftNode};
use milepost_types::varint::{self, MalformedBytes, VarintReader};
use milepost_types::{FormatLevel, ShardId};
use tokio::time::{Instant, sleep};

/// Who may send a kind of request, if callers have certificates.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum AllowedCallers {
    Brokers,
    /// Only for kinds that read state without credentials.
    BrokersAndReaders,
}

/// Declares the kinds of requests: number, label `kind` in metrics, who may send them, and the lowest format level at
/// which they may be sent, unless that is the first.
macro_rules! request_kinds {
    ($(
        $(#[doc = $doc:literal])* $(#[cfg($cfg:meta)])?
        $name:ident = $number:literal, $label:literal, $callers:ident $(, $level:expr)?;
    )*) => {
        $($(#[doc = $doc])* $(#[cfg($cfg)])? pub const $name: u8 = $number;)*

        /// The lowest format level at which brokers send this kind. `None` for unknown kinds.
        pub fn min_level(kind: u8) -> Option<FormatLevel> {
            match kind {
                $($(#[cfg($cfg)])? $name => Some(FormatLevel::FIRST $(.max($level))?),)*
                _ => None,
            }
        }

        /// The value of the label `kind` in metrics.
        pub fn kind_name(kind: u8) -> &'static str {
            match kind {
                $($(#[cfg($cfg)])? $name => $label,)*
                _ => milepost_raft::raft_kind_name(kind).unwrap_or("unknown"),
            }
        }

        /// `None` for unknown kinds.
        fn allowed_callers(kind: u8) -> Option<AllowedCallers> {
            match kind {
                $($(#[cfg($cfg)])? $name => Some(AllowedCallers::$callers),)*
                _ => None,
            }
        }
    };
}

request_kinds! {
    /// The batches of one object for one shard. Returns a commit result for each batch.
    COMMIT = 1, "commit", Brokers;
    /// As [`COMMIT`], for an object with held batches. Returns when these have their final results.
    AWAIT_HELD_BATCHES = 2, "await_held_batches", Brokers;
    /// An entry for a shard's log, such as creating or deleting partitions. Returns nothing.
    PROPOSE_SHARD_ENTRY = 3, "propose_shard_entry", Brokers;
    /// Returns a log index. A replica that has applied it serves linearizable reads.
    READ_INDEX = 4, "read_index", Brokers;
    /// Returns the slots of a topic's partitions in a shard, for a broker without a replica of that shard.
    SLOTS = 5, "slots", Brokers;
    /// An entry for the root shard's log. Returns the response of its state machine.
    PROPOSE_ROOT_ENTRY = 6, "propose_root_entry", Brokers;
    /// Requests a Raft node id for a new data directory.
    JOIN = 7, "join", Brokers;
    /// Returns a page of the state of a broker's replica of a shard (`replica/state_pages.rs`). Used by the commands of
    /// `milepost`. Any replica responds.
    REPLICA_SNAPSHOT = 8, "replica_snapshot", BrokersAndReaders;
    /// Reads partition state, for a broker without a replica of the shard. Any replica that is up to date responds.
    QUERY_REPLICA = 9, "query_replica", Brokers;
    /// Returns a range of an object from the cache. Sent only within a zone, because responses are large.
    READ_OBJECT = 10, "read_object", Brokers;
    /// New log start offsets for partitions of a shard (Kafka: DeleteRecords). Returns the resulting log start offsets.
    DELETE_RECORDS = 11, "delete_records", Brokers;
    /// Returns the members of the root shard and their replication progress.
    DESCRIBE_QUORUM = 12, "describe_quorum", Brokers;
    /// Makes a shard's leader transfer leadership to the preferred replica.
    ELECT_LEADER = 13, "elect_leader", Brokers;
    /// Returns a broker's shards and its object store request counts, or its vitals (`impairment`). Any broker responds.
    BROKER_STATUS = 14, "broker_status", BrokersAndReaders;
    /// Returns the applied state of a topic's partitions in a shard. Any replica responds.
    TOPIC_STATUS = 15, "topic_status", BrokersAndReaders;
    /// Returns when all batches that the broker accepted before the request have their commit results.
    DRAIN_IN_FLIGHT = 16, "drain_in_flight", Brokers;
    /// Returns the broker's epoch and the sequence below which all its objects are settled. Any broker responds.
    SETTLED_WATERMARK = 17, "settled_watermark", Brokers;
    /// Returns all objects that a shard references.
    REFERENCED_OBJECTS = 18, "referenced_objects", Brokers;
    /// Returns the entries that a replica applied after an index, for a subscription of another broker.
    FOLLOW_REPLICA = 19, "follow_replica", Brokers;
    /// Sets a broker's share of the PUT requests of its zone. Returns the bytes that clients have produced and consumed
    /// through the broker, by shard. Any broker responds.
    REPORT_LOAD = 20, "report_load", Brokers;
    /// Returns the address of the broker that leads the root shard, for a broker that is not a member yet. Any broker
    /// responds.
    FIND_ROOT_LEADER = 21, "find_root_leader", Brokers;
    /// Returns a broker's recent usage and latencies, and its health (`console/history`). Any broker responds.
    CONSOLE_HISTORY = 22, "console_history", BrokersAndReaders;
    /// Returns a page of the groups of a shard, with their committed offsets. Sent to the group coordinator.
    SHARD_GROUPS = 23, "shard_groups", BrokersAndReaders;
    /// Returns the lag of offsets in partitions of a shard. Any replica that is up to date responds.
    SHARD_LAG = 24, "shard_lag", BrokersAndReaders;
    /// Returns offsets and bytes of all topics in a shard. Any replica that is up to date responds.
    SHARD_TOPICS = 25, "shard_topics", BrokersAndReaders;
    /// Returns a broker's usage by topic, its prices and its misaligned clients. Any broker responds.
    COST_REPORT = 26, "cost_report", BrokersAndReaders;
    /// Returns the value and source of each setting of a broker, without secrets. Any broker responds.
    BROKER_SETTINGS = 28, "broker_settings", BrokersAndReaders;
    /// Ends a transaction in partitions of a shard. Returns a result for each partition.
    WRITE_TXN_MARKERS = 30, "write_txn_markers", Brokers;
    /// Verifies that partitions are part of a transaction, or adds them. Returns the transaction's number for each.
    /// Sent to the transaction coordinator.
    VERIFY_TRANSACTION = 31, "verify_transaction", Brokers;
    /// Makes the controller begin a round of the log archive. Returns its id immediately.
    ARCHIVE_ROUND = 32, "archive_round", Brokers, FormatLevel::SECOND;
    /// Returns the transactions of a coordinator that are prepared to commit.
    PREPARED_COMMITS = 33, "prepared_commits", Brokers, FormatLevel::SECOND;
    /// Returns the entries of a shard after an index. Any replica that is up to date responds.
    ARCHIVE_ENTRIES = 34, "archive_entries", Brokers, FormatLevel::SECOND;
    /// Makes a replica write its state to the log archive. Returns the checkpoint.
    ARCHIVE_CHECKPOINT = 35, "archive_checkpoint", Brokers, FormatLevel::SECOND;
    /// Returns the progress of the log archive. Any broker responds; only the controller knows all of it.
    ARCHIVE_STATUS = 36, "archive_status", BrokersAndReaders, FormatLevel::SECOND;
    /// Makes a broker write a compacted object for the leader of a shard. Returns the ranges of its extents.
    COMPACT = 37, "compact", Brokers, FormatLevel::SECOND;
    /// A chunk for the backup of a journal. Returns when it is synced. Never repeated.
    JOURNAL_APPEND = 38, "journal_append", Brokers, FormatLevel::SECOND;
    /// Returns a range of a segment, if the broker's journal has it.
    JOURNAL_READ = 39, "journal_read", Brokers, FormatLevel::SECOND;
    /// Makes a writer close a segment. Returns when its upload has reached the requested stage.
    JOURNAL_FLUSH = 40, "journal_flush", Brokers, FormatLevel::SECOND;
    /// Tells the broker with the other copy that the bucket has a segment.
    JOURNAL_RELEASE = 41, "journal_release", Brokers, FormatLevel::SECOND;
    /// Flushes the segments of an open transaction in a shard.
    STORE_TRANSACTION = 42, "store_transaction", Brokers, FormatLevel::SECOND;
    /// Returns when the early batches that a broker accepted before an index of the root shard have their results.
    DRAIN_EARLY = 43, "drain_early", Brokers, FormatLevel::SECOND;
    /// Returns what a broker has found about mirrors, or whether it reaches a source. Any broker responds.
    MIRROR_STATUS = 44, "mirror_status", Brokers, FormatLevel::SECOND;
    /// Committed offsets of a mirror's source, for the group coordinator. Returns which groups have local ones.
    MIRROR_OFFSETS = 45, "mirror_offsets", Brokers, FormatLevel::SECOND;
    /// Acquires, acknowledges and releases records for members of share groups.
    SHARE_GROUP = 46, "share_group", Brokers;
    /// Returns records of `__consumer_offsets`, from the group coordinator.
    GROUP_RECORDS = 47, "group_records", Brokers, FormatLevel::THIRD;
    /// [`COMMIT`] behind a stamp (`metadata/service_epoch.rs`).
    STAMPED_COMMIT = 48, "commit", Brokers, FormatLevel::FOURTH;
    /// [`PROPOSE_ROOT_ENTRY`] behind a stamp.
    STAMPED_ROOT_ENTRY = 49, "propose_root_entry", Brokers, FormatLevel::FOURTH;
    /// [`DELETE_RECORDS`] behind a stamp.
    STAMPED_DELETE_RECORDS = 50, "delete_records", Brokers, FormatLevel::FOURTH;
    /// Returns the share groups that read a topic in a shard. Any replica that is up to date responds.
    TOPIC_SHARE_GROUPS = 60, "topic_share_groups", Brokers, FormatLevel::FIFTH;
    /// Returns its body.
    #[cfg(feature = "test-format-level")]
    TEST = 27, "test", Brokers, FormatLevel::TEST;
}

/// The kinds with a stamp, each with the kind of the request behind the stamp.
pub const STAMPED: [(u8, u8); 3] =
    [(STAMPED_COMMIT, COMMIT), (STAMPED_ROOT_ENTRY, PROPOSE_ROOT_ENTRY), (STAMPED_DELETE_RECORDS, DELETE_RECORDS)];

/// Whether the caller may send requests of this kind. Unknown kinds are rejected.
pub fn is_allowed(caller: PeerIdentity, kind: u8) -> bool {
    match allowed_callers(kind) {
        Some(AllowedCallers::Brokers) => caller != PeerIdentity::Reader,
        Some(AllowedCallers::BrokersAndReaders) => true,
        None => false,
    }
}

/// The response to a request that only a leader can execute.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum RpcResponse {
    /// The body depends on the kind of request.
    Done(Bytes),
    /// The request had no effect. Retry it at `leader`, or else at another broker after a pause.
    NotLeader { leader: Option<NodeId> },
    /// The request may have taken effect. Retry it.
    OutcomeUnknown,
    /// A retry cannot succeed. Contains the reason.
    Rejected(String),
}

impl RpcResponse {
    pub fn encode(&self) -> Bytes {
        let mut out = BytesMut::new();
        match self {
            RpcResponse::Done(body) => return RpcResponse::encode_done(std::slice::from_ref(body)),
            RpcResponse::NotLeader { leader } => {
                out.put_u8(1);
                varint::put(&mut out, leader.unwrap_or_default().0);
            }
            RpcResponse::OutcomeUnknown => out.put_u8(2),
            RpcResponse::Rejected(reason) => {
                out.put_u8(3);
                out.put_slice(reason.as_bytes());
            }
        }
        out.freeze()
    }

    /// Encodes [`RpcResponse::Done`] with the concatenation of the slices as its body.
    pub fn encode_done(body: &[Bytes]) -> Bytes {
        let mut out = BytesMut::with_capacity(1 + body.iter().map(Bytes::len).sum::<usize>());
        out.put_u8(0);
        body.iter().for_each(|slice| out.put_slice(slice));
        out.freeze()
    }

    pub fn decode(mut bytes: Bytes) -> Result<RpcResponse, MalformedBytes> {
        let mut r = VarintReader::new(&bytes);
        Ok(match r.byte()? {
            0 => RpcResponse::Done(bytes.split_off(1)),
            1 => RpcResponse::NotLeader { leader: Some(NodeId(r.u64()?)).filter(|node| *node != NodeId(0)) },
            2 => RpcResponse::OutcomeUnknown,
            3 => RpcResponse::Rejected(String::from_utf8_lossy(&bytes[1..]).into_owned()),
            _ => return Err(MalformedBytes),
        })
    }
}

#[derive(Debug, thiserror::Error)]
pub enum LeaderError {
    /// No leader received the request before the deadline, so it had no effect.
    #[error("no leader was reached in time")]
    NoLeader,
    /// At least one attempt may have taken effect.
    #[error("the outcome is unknown")]
    OutcomeUnknown,
    #[error("refused: {0}")]
    Rejected(String),
}

/// Pause before the next attempt if the leader is not known.
const RETRY_PAUSE: Duration = Duration::from_millis(50);
/// Longer than nearly all commits, so that few calls need a check.
const LEADER_CHECK_INTERVAL: Duration = Duration::from_secs(4);
const LEADER_CHECK_TIMEOUT: Duration = Duration::from_secs(1);

/// Sends one request to the leader of a shard. A leader that has lost its majority does not respond, and neither does one
/// that waits for slow disks. A repetition helps only in the first case. So the call ends early if the node can no
/// longer confirm that it leads, which needs no sync.
///
/// # Errors
/// See [`CallError`].
pub async fn call_while_leading(
    node: &RaftNode,
    shard: ShardId,
    leader: NodeId,
    kind: u8,
    body: Bytes,
    within: Duration,
) -> Result<Bytes, CallError> {
    let leadership_ends = async {
        sleep(LEADER_CHECK_INTERVAL).await;
        // Boxed, because the future of each call would have its size.
        while Box::pin(is_leading(node, shard, leader)).await {
            sleep(LEADER_CHECK_INTERVAL).await;
        }
    };
    tokio::select! {
        biased;
        response = node.call(leader, kind, body, within) => response,
        () = leadership_ends => Err(CallError::OutcomeUnknown("the node no longer leads".into())),
    }
}

/// Every broker has a replica of the root shard, for which there is no [`READ_INDEX`].
async fn is_leading(node: &RaftNode, shard: ShardId, leader: NodeId) -> bool {
    if node.active_leader(shard) == Some(leader) {
        return true;
    }
    let mut body = BytesMut::new();
    varint::put(&mut body, shard.into());
    let response = node.call(leader, READ_INDEX, body.freeze(), LEADER_CHECK_TIMEOUT).await;
    matches!(response.map(RpcResponse::decode), Ok(Ok(RpcResponse::Done(_))))
}

/// Sends a request to the leader and repeats it until it succeeds or `timeout` has passed. The request must be
/// idempotent. `next_candidate` returns the node for the next attempt if no response contained the leader.
///
/// # Errors
/// See [`LeaderError`].
pub async fn call_leader(
    node: &RaftNode,
    shard: ShardId,
    next_candidate: impl FnMut() -> Option<NodeId>,
    kind: u8,
    body: Bytes,
    timeout: Duration,
) -> Result<Bytes, LeaderError> {
    call_leader_with(node, shard, next_candidate, || (kind, body.clone()), timeout).await
}

/// As [`call_leader`]. `request` returns the kind and the body for each attempt.
pub async fn call_leader_with(
    node: &RaftNode,
    shard: ShardId,
    mut next_candidate: impl FnMut() -> Option<NodeId>,
    request: impl Fn() -> (u8, Bytes),
    timeout: Duration,
) -> Result<Bytes, LeaderError> {
    let deadline = Instant::now() + timeout;
    let mut is_outcome_unknown = false;
    loop {
        let remaining = deadline.saturating_duration_since(Instant::now());
        match call_until_received(node, shard, &mut next_candidate, &request, remaining).await {
            Err(LeaderError::OutcomeUnknown) => is_outcome_unknown = true,
            Err(LeaderError::NoLeader) if is_outcome_unknown => return Err(LeaderError::OutcomeUnknown),
            result => return result,
        }
        sleep(RETRY_PAUSE).await;
    }
}

/// As [`call_leader`], for a request that must not take effect twice. It is repeated only as long as no attempt had an
/// effect.
///
/// # Errors
/// See [`LeaderError`].
pub async fn call_leader_once(
    node: &RaftNode,
    shard: ShardId,
    next_candidate: impl FnMut() -> Option<NodeId>,
    kind: u8,
    body: Bytes,
    timeout: Duration,
) -> Result<Bytes, LeaderError> {
    call_until_received(node, shard, next_candidate, || (kind, body.clone()), timeout).await
}

async fn call_until_received(
    node: &RaftNode,
    shard: ShardId,
    mut next_candidate: impl FnMut() -> Option<NodeId>,
    request: impl Fn() -> (u8, Bytes),
    timeout: Duration,
) -> Result<Bytes, LeaderError> {
    let deadline = Instant::now() + timeout;
    let mut leader_hint = None;
    while Instant::now() < deadline {
        if let Some(target) = leader_hint.take().or_else(&mut next_candidate) {
            let (kind, body) = request();
            // A response can be lost, so a long timeout is enough for two attempts.
            let within = COMMIT_TIME_MAX.max(timeout / 2).min(deadline - Instant::now());
            match call_while_leading(node, shard, target, kind, body, within).await.map(RpcResponse::decode) {
                Ok(Ok(RpcResponse::Done(body))) => return Ok(body),
                Ok(Ok(RpcResponse::NotLeader { leader })) => leader_hint = leader.filter(|leader| *leader != target),
                Ok(Ok(RpcResponse::Rejected(reason))) => return Err(LeaderError::Rejected(reason)),
                Ok(Ok(RpcResponse::OutcomeUnknown) | Err(MalformedBytes)) | Err(CallError::OutcomeUnknown(_)) => {
                    return Err(LeaderError::OutcomeUnknown);
                }
                Err(CallError::Unreachable(_)) => {}
            }
            if leader_hint.is_some() {
                continue;
            }
        }
        sleep(RETRY_PAUSE).await;
    }
    Err(LeaderError::NoLeader)
}

#[cfg(test)]
mod golden_test;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn responses_decode_to_the_encoded_value() {
        let responses = [
            RpcResponse::Done(Bytes::from_static(b"body")),
            RpcResponse::NotLeader { leader: Some(NodeId(7)) },
            RpcResponse::NotLeader { leader: None },
            RpcResponse::OutcomeUnknown,
            RpcResponse::Rejected("reason".into()),
        ];
        for response in responses {
            assert_eq!(RpcResponse::decode(response.encode()), Ok(response));
        }
        assert_eq!(RpcResponse::decode(Bytes::new()), Err(MalformedBytes));
        assert_eq!(RpcResponse::decode(Bytes::from_static(&[9])), Err(MalformedBytes));
    }

    #[test]
    fn readers_may_only_read_state() {
        let allowed = |caller| (0..=u8::MAX).filter(move |kind| is_allowed(caller, *kind));
        let reading = [
            REPLICA_SNAPSHOT,
            BROKER_STATUS,
            TOPIC_STATUS,
            CONSOLE_HISTORY,
            SHARD_GROUPS,
            SHARD_LAG,
            SHARD_TOPICS,
            COST_REPORT,
            BROKER_SETTINGS,
            ARCHIVE_STATUS,
        ];
        assert!(allowed(PeerIdentity::Reader).eq(reading));
        assert!(allowed(PeerIdentity::Member(0)).eq(allowed(PeerIdentity::Unverified)));
    }
}
