use std::io::{self, Read, Write};

use bytes::Bytes;
use futures::future::BoxFuture;

use crate::{GroupId, LogPosition, StateMachineError};

/// Writes a snapshot. The writer is buffered.
pub type WriteSnapshot = Box<dyn FnOnce(&mut dyn Write) -> io::Result<()> + Send>;

/// The deterministic state machine of one group. This crate never calls it concurrently; interior mutability lets
/// readers share the `Arc`.
pub trait StateMachine: Send + Sync + 'static {
    type Response: Send + 'static;

    /// Applies one entry. Called once per entry in log order. After a restart, the entries after the latest snapshot
    /// are applied again.
    ///
    /// # Errors
    /// [`StateMachineError`] stops this replica, for example for an unknown entry kind. The entry is never skipped.
    fn apply(&self, at: LogPosition, payload: Bytes) -> Result<Self::Response, StateMachineError>;

    /// An entry was appended to the log of this replica. Usually it is applied soon after, but it may also be
    /// truncated, or reported twice. Use this only as a cheap hint for preparation such as prefetching, and never show
    /// its effect to a client.
    fn appended(&self, _payload: &Bytes) {}

    /// Takes a consistent copy of the state, which must be cheap. The returned closure writes it later, outside the
    /// apply task. It must pass on the errors of the writer, and should not hold the encoded state in memory.
    fn snapshot(&self) -> WriteSnapshot;

    /// Like [`StateMachine::snapshot`], but without the secrets in the state, such as passwords. `None` if there are
    /// never any.
    ///
    /// If it returns a value, [`crate::RaftGroup::copy_state`] uses it, and snapshots never enter the
    /// [`SnapshotStore`]: followers read them from the leader.
    fn snapshot_without_secrets(&self) -> Option<WriteSnapshot> {
        None
    }

    /// Replaces the whole state with a snapshot, which must be read to its end. The reader is buffered. Called outside
    /// the async threads.
    ///
    /// # Errors
    /// [`StateMachineError`] stops this replica.
    fn restore(&self, at: LogPosition, snapshot: &mut dyn Read) -> Result<(), StateMachineError>;
}

/// A store for snapshots that all nodes can read. A snapshot consists of parts, numbered from 0, each of which is at
/// most [`crate::RaftConfig::snapshot_part_bytes`] long. Messages between nodes contain only the key, length and
/// checksum. A stored part must stay readable for as long as a transfer can take.
pub trait SnapshotStore: Send + Sync + 'static {
    /// Returns a key that was never returned before, on any node.
    fn new_key(&self, group: GroupId, at: LogPosition) -> String;

    /// Stores a part. May be called again with the same bytes after an error.
    fn put_part(&self, key: &str, part: u32, bytes: Bytes) -> BoxFuture<'_, io::Result<()>>;

    /// # Errors
    /// [`io::ErrorKind::NotFound`] and [`io::ErrorKind::InvalidInput`] are final. After any other error the call is
    /// repeated.
    fn get_part(&self, key: &str, part: u32) -> BoxFuture<'_, io::Result<Bytes>>;

    /// While this is false, followers read snapshots from the leader.
    fn is_available(&self) -> bool {
        true
    }
}
