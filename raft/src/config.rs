use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use openraft::SnapshotPolicy;

use crate::snapshot_transfer::PART_BYTES_MAX;
use crate::{GroupId, NodeError, NodeId, TransportTls};

/// A group elects and commits as long as the syncs of a majority take at most this long.
pub const SYNC_TIME_MAX: Duration = Duration::from_secs(5);

/// The least that a time limit around one commit must allow. An entry waits for the sync that is running, and then for
/// its own. The rest is a margin.
pub const COMMIT_TIME_MAX: Duration = SYNC_TIME_MAX.saturating_mul(3);

/// Identity of this node. Sent in every handshake and written into every log segment.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodeIdentity {
    pub cluster_id: String,
    pub node_id: NodeId,
}

/// Configuration of one node. [`RaftConfig::new`] returns the defaults.
#[derive(Clone, Debug)]
pub struct RaftConfig {
    /// The address to listen on. With port 0 the system chooses a port; [`crate::RaftNode::listen_addr`] returns it.
    pub listen: SocketAddr,
    /// The address that other nodes connect to. Empty: the listen address.
    pub advertised_address: String,
    /// `None` for connections without TLS.
    pub tls: Option<TransportTls>,
    pub data_dir: PathBuf,
    /// Set if this node has run before, so that a missing log is an error. A node that starts with an empty log under
    /// its old id has lost its votes and acknowledged entries, and could vote twice in a term.
    pub log_must_exist: bool,
    /// Time between the heartbeats of a leader. All groups of a node send them at the same moment.
    pub heartbeat_interval: Duration,
    pub election_timeout_min: Duration,
    /// Also the leader lease: a follower starts an election `election_timeout_max +
    /// random(election_timeout_min..election_timeout_max)` after the last heartbeat.
    pub election_timeout_max: Duration,
    /// Heartbeats and their responses may wait this long for other frames, to share a packet with them.
    pub heartbeat_linger: Duration,
    /// A snapshot is written after this many entries or after [`RaftConfig::snapshot_log_bytes`], whichever comes
    /// first.
    pub snapshot_entries: u64,
    /// See [`RaftConfig::snapshot_entries`].
    pub snapshot_log_bytes: u64,
    /// Snapshots are uploaded and downloaded in parts of this size.
    pub snapshot_part_bytes: usize,
    /// Entries before the latest snapshot that stay in the log, for followers that are slightly behind.
    pub kept_entries: u64,
    /// Limit on the bytes of these entries.
    pub kept_log_bytes: u64,
    /// A log segment is closed when it reaches this size.
    pub segment_bytes: u64,
    /// Largest body of a request, response or proposal.
    pub body_bytes_max: usize,
    /// Limit on the bytes queued for one peer. Requests above it fail as unreachable.
    pub peer_queue_bytes_max: usize,
    /// Limit on the bytes queued for the log writer. Appends above it wait.
    pub log_queue_bytes_max: usize,
    /// Requests of one connection that are processed at the same time.
    pub inbound_requests_max: usize,
    /// Inbound connections that are open at the same time.
    pub connections_max: usize,
    /// A connection that has unanswered requests or an incomplete request and receives no byte for this long is closed.
    pub progress_timeout: Duration,
    pub connect_timeout: Duration,
    /// A snapshot transfer fails when it makes no progress for this long.
    pub install_timeout: Duration,
    /// A learner counts as caught up when it is at most this many entries behind the leader.
    pub caught_up_entries: u64,
    /// Time between comparisons of the replicas' checksums. Only groups with new entries send requests.
    pub checksum_interval: Duration,
    /// Limit for the transfer of leadership in [`crate::RaftNode::shutdown`].
    pub shutdown_timeout: Duration,
    /// A disk in memory for the log, so that a test can simulate a power failure.
    #[cfg(test)]
    pub(crate) memory_disk: Option<crate::log::disk_memory::MemoryDisk>,
}

impl RaftConfig {
    pub fn new(listen: SocketAddr, data_dir: impl Into<PathBuf>) -> Self {
        RaftConfig {
            listen,
            advertised_address: String::new(),
            tls: None,
            data_dir: data_dir.into(),
            log_must_exist: false,
            heartbeat_interval: Duration::from_millis(300),
            election_timeout_min: Duration::from_millis(1500),
            election_timeout_max: Duration::from_millis(2000),
            heartbeat_linger: Duration::from_millis(5),
            snapshot_entries: 20_000,
            snapshot_log_bytes: 64 << 20,
            snapshot_part_bytes: 16 << 20,
            kept_entries: 5_000,
            kept_log_bytes: 64 << 20,
            segment_bytes: 64 << 20,
            body_bytes_max: 64 << 20,
            peer_queue_bytes_max: 128 << 20,
            log_queue_bytes_max: 128 << 20,
            inbound_requests_max: 1_024,
            connections_max: 1_024,
            progress_timeout: Duration::from_secs(2),
            connect_timeout: Duration::from_secs(1),
            install_timeout: Duration::from_secs(60),
            caught_up_entries: 1_000,
            checksum_interval: Duration::from_secs(10),
            shutdown_timeout: Duration::from_secs(5),
            #[cfg(test)]
            memory_disk: None,
        }
    }

    /// # Errors
    /// [`NodeError::Config`] names the invalid setting, or the settings that contradict each other.
    pub fn validate(&self) -> Result<(), NodeError> {
        let invalid = |reason: &str| Err(NodeError::Config(reason.to_owned()));
        if self.heartbeat_interval < Duration::from_millis(10) {
            return invalid("heartbeat_interval is below 10 ms");
        }
        if self.election_timeout_min < self.heartbeat_interval * 2
            || self.election_timeout_max <= self.election_timeout_min
        {
            return invalid("need 2 x heartbeat_interval <= election_timeout_min < election_timeout_max");
        }
        if self.heartbeat_linger > self.heartbeat_interval / 4 {
            return invalid("heartbeat_linger is above a quarter of heartbeat_interval");
        }
        if self.checksum_interval.is_zero() {
            return invalid("checksum_interval is 0");
        }
        if self.body_bytes_max < 4_096 || self.body_bytes_max > 1 << 30 {
            return invalid("body_bytes_max is outside 4 KiB..1 GiB");
        }
        if self.peer_queue_bytes_max < self.body_bytes_max || self.log_queue_bytes_max < self.body_bytes_max {
            return invalid("peer_queue_bytes_max or log_queue_bytes_max is below body_bytes_max");
        }
        if self.log_queue_bytes_max > 1 << 31 || self.segment_bytes < 4_096 || self.snapshot_entries == 0 {
            return invalid("log_queue_bytes_max, segment_bytes or snapshot_entries is out of range");
        }
        if self.snapshot_part_bytes == 0 || self.snapshot_part_bytes > PART_BYTES_MAX {
            return invalid("snapshot_part_bytes is outside 1 B..64 MiB");
        }
        Ok(())
    }

    pub(crate) fn openraft_config(&self, group: GroupId) -> Result<openraft::Config, NodeError> {
        let millis = |duration: Duration| u64::try_from(duration.as_millis()).unwrap_or(u64::MAX);
        let election_min = millis(self.election_timeout_min);
        let suppression = millis(self.heartbeat_interval) / 3;
        // Our own timer sends the heartbeats, so openraft's interval is only the deadline of their responses. It is the
        // longest that openraft allows: with the suppression, just below the shortest election.
        let heartbeat_deadline = election_min.saturating_sub(suppression + 1);
        let raft = openraft::Config {
            cluster_name: format!("group-{group}"),
            heartbeat_interval: heartbeat_deadline,
            // openraft would send the heartbeats of each group separately: see `heartbeat`.
            enable_heartbeat: false,
            enable_tick: false,
            // No heartbeats to a follower that has just acknowledged entries.
            heartbeat_min_interval: Some(suppression),
            election_timeout_min: election_min,
            election_timeout_max: millis(self.election_timeout_max),
            enable_pre_vote: Some(true),
            // It would also silence a leader whose followers have only paused: see `heartbeat`.
            quorum_loss_probe_interval: None,
            // A restarted leader would campaign once, without a pre-vote, perhaps before its peers listen.
            enable_leader_restore: Some(false),
            max_payload_entries: 1_024,
            snapshot_policy: SnapshotPolicy::Never,
            max_in_snapshot_log_to_keep: self.kept_entries,
            purge_batch_size: (self.kept_entries / 8).clamp(1, 256),
            replication_lag_threshold: self.caught_up_entries,
            install_snapshot_timeout: millis(self.install_timeout),
            api_channel_size: Some(4_096),
            broadcast_submitted_on_append: Some(true),
            backoff: Some("50ms 100ms 200ms 500ms".into()),
            ..openraft::Config::default()
        };
        raft.validate().map_err(|error| NodeError::Config(error.to_string()))
    }
}
