use bytes::Bytes;
use futures::future::BoxFuture;

use crate::NodeId;

/// The sender of a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Caller {
    /// 0 when the sender is not a member yet ([`crate::PeerClient`]).
    pub node: NodeId,
    pub identity: PeerIdentity,
}

/// Who a caller is according to its certificate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PeerIdentity {
    /// There is no certificate: the connection does not use TLS, or the node calls itself.
    Unverified,
    /// May run a node. The application defines the number.
    Member(i32),
    /// Has no node, and therefore cannot send Raft requests.
    Reader,
}

/// Handles the application's requests from other nodes. Kinds 0..=127 belong to the application, the others to Raft.
pub trait Service: Send + Sync + 'static {
    fn call(&self, caller: Caller, kind: u8, body: Bytes) -> BoxFuture<'static, Bytes>;

    /// Whether this node may send requests of this kind now. If not, [`crate::RaftNode::call`] fails without sending.
    fn may_send(&self, _kind: u8) -> bool {
        true
    }

    /// Whether the caller may use its node id. Called for every request, also for those of Raft.
    fn accepts(&self, _caller: Caller) -> bool {
        true
    }
}
