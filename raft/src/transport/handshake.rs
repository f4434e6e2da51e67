//! The handshake at the start of a connection.
//!
//! ```text
//! request  = magic "MPRT" | highest version u16 | lowest version u16 | connection class u8 | from u64 | to u64
//!            | cluster id (u8 length, bytes)
//! response = magic "MPRT" | version u16 | status u8 | node id u64 | reason (u8 length, bytes)
//! ```
//! The response contains the highest protocol version that both sides support. It applies to all frames of the connection.
//! The handshake itself is the same in all versions.
//!
//! `to` is 0 when the caller has only the address of the node, `from` is 0 when the caller is not a member yet. With
//! TLS, the handshake is the same and follows that of TLS. A caller has to know the cluster id, unless it has a
//! certificate: then it can send `*`, and the reason is the cluster id.

use std::io;
use std::ops::RangeInclusive;

use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};

use super::ConnectionClass;
use crate::{Caller, NodeId, NodeIdentity, PeerIdentity};

const MAGIC: &[u8; 4] = b"MPRT";
/// The protocol versions of this build.
const VERSIONS: RangeInclusive<u16> = 5..=5;
const ACCEPTED: u8 = 0;
const REJECTED: u8 = 1;
const OTHER_CLUSTER: u8 = 2;

/// As `to`: any node. As `from`: the caller is not a member yet.
pub(super) const NO_NODE: NodeId = NodeId(0);

/// As cluster id: that of the listener. Only for callers with a certificate.
pub(super) const ANY_CLUSTER: &str = "*";

/// The caller of an accepted connection.
pub(crate) struct IncomingHandshake {
    pub(super) caller: Caller,
    pub(super) class: ConnectionClass,
    pub(super) bytes_received: usize,
    pub(super) bytes_sent: usize,
}

/// The node that accepted our connection.
pub(super) struct OutgoingHandshake {
    pub(super) node: NodeId,
    /// Empty unless the caller sent [`ANY_CLUSTER`].
    pub(super) cluster_id: String,
    pub(super) bytes_sent: usize,
    pub(super) bytes_received: usize,
}

fn malformed(reason: impl Into<String>) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, reason.into())
}

/// The reason of an error if the listener belongs to another cluster than the caller.
#[derive(Debug, thiserror::Error)]
#[error("the node belongs to another cluster")]
pub(super) struct OtherCluster;

/// Sends a handshake request and checks the response.
///
/// # Errors
/// The listener rejected the caller, or is another node than `to`.
pub(super) async fn connect<S>(
    stream: &mut S,
    from: &NodeIdentity,
    to: NodeId,
    class: ConnectionClass,
) -> io::Result<OutgoingHandshake>
where
    S: AsyncRead + AsyncWrite + Unpin,
{
    let mut request = MAGIC.to_vec();
    request.extend_from_slice(&VERSIONS.end().to_le_bytes());
    request.extend_from_slice(&VERSIONS.start().to_le_bytes());
    request.push(class as u8);
    request.extend_from_slice(&from.node_id.0.to_le_bytes());
    request.extend_from_slice(&to.0.to_le_bytes());
    put_short(&mut request, &from.cluster_id);
    stream.write_all(&request).await?;
    stream.flush().await?;
    let mut prefix = [0; 7];
    stream.read_exact(&mut prefix).await?;
    if prefix[..4] != MAGIC[..] {
        return Err(malformed("the peer is not a Milepost node"));
    }
    let node = NodeId(stream.read_u64_le().await?);
    let reason = take_short(stream).await?;
    let version = u16::from_le_bytes([prefix[4], prefix[5]]);
    match prefix[6] {
        ACCEPTED if !VERSIONS.contains(&version) => {
            Err(malformed(format!("the peer chose protocol version {version}, which was not offered")))
        }
        ACCEPTED if to != NO_NODE && node != to => {
            Err(malformed(format!("the address of node {to} belongs to node {node}")))
        }
        ACCEPTED if node == NO_NODE => Err(malformed("the peer is not a member of the cluster")),
        ACCEPTED => {
            let bytes_received = prefix.len() + 8 + 1 + reason.len();
            Ok(OutgoingHandshake { node, cluster_id: reason, bytes_sent: request.len(), bytes_received })
        }
        OTHER_CLUSTER => Err(io::Error::new(io::ErrorKind::PermissionDenied, OtherCluster)),
        _ => Err(io::Error::new(io::ErrorKind::PermissionDenied, format!("rejected: {reason}"))),
    }
}

/// Receives a handshake request and responds to it. `accepts` returns whether the caller may use its node id.
///
/// # Errors
/// Also returned when the caller was rejected.
pub(crate) async fn accept<S>(
    stream: &mut S,
    own: &NodeIdentity,
    identity: PeerIdentity,
    accepts: impl FnOnce(Caller) -> bool,
) -> io::Result<IncomingHandshake>
where
    S: AsyncRead + AsyncWrite + Unpin,
{
    let mut prefix = [0; 9];
    stream.read_exact(&mut prefix).await?;
    if prefix[..4] != MAGIC[..] {
        return Err(malformed("the caller is not a Milepost node"));
    }
    let offered = u16::from_le_bytes([prefix[6], prefix[7]])..=u16::from_le_bytes([prefix[4], prefix[5]]);
    let Some(version) = highest_common(&VERSIONS, &offered) else {
        let reason = format!("no common protocol version: the node supports {VERSIONS:?}, the caller {offered:?}");
        return reject(stream, REJECTED, reason).await;
    };
    let caller = Caller { node: NodeId(stream.read_u64_le().await?), identity };
    let to = NodeId(stream.read_u64_le().await?);
    let cluster_id = take_short(stream).await?;
    let asks_for_cluster = cluster_id == ANY_CLUSTER && identity != PeerIdentity::Unverified;
    if cluster_id != own.cluster_id && !asks_for_cluster {
        return reject(stream, OTHER_CLUSTER, format!("the caller belongs to cluster {cluster_id}")).await;
    }
    if to != NO_NODE && to != own.node_id {
        return reject(stream, REJECTED, format!("this is node {}, not {to}", own.node_id)).await;
    }
    let class = match prefix[8] {
        0 => ConnectionClass::Raft,
        1 => ConnectionClass::Application,
        2 => ConnectionClass::Bulk,
        _ => return reject(stream, REJECTED, "unknown connection class".into()).await,
    };
    if class == ConnectionClass::Raft && caller.node == NO_NODE {
        return reject(stream, REJECTED, "only members may send Raft requests".into()).await;
    }
    if !accepts(caller) {
        return reject(stream, REJECTED, format!("the certificate is not that of node {}", caller.node)).await;
    }
    let reason = if asks_for_cluster { own.cluster_id.as_str() } else { "" };
    let response = encode_response(version, ACCEPTED, own.node_id, reason);
    stream.write_all(&response).await?;
    stream.flush().await?;
    let bytes_received = prefix.len() + 17 + cluster_id.len();
    Ok(IncomingHandshake { caller, class, bytes_received, bytes_sent: response.len() })
}

fn highest_common(own: &RangeInclusive<u16>, other: &RangeInclusive<u16>) -> Option<u16> {
    let highest = *own.end().min(other.end());
    (own.contains(&highest) && other.contains(&highest)).then_some(highest)
}

async fn reject<S: AsyncWrite + Unpin>(stream: &mut S, status: u8, reason: String) -> io::Result<IncomingHandshake> {
    stream.write_all(&encode_response(*VERSIONS.end(), status, NO_NODE, &reason)).await?;
    stream.shutdown().await?;
    Err(io::Error::new(io::ErrorKind::PermissionDenied, reason))
}

fn encode_response(version: u16, status: u8, node: NodeId, reason: &str) -> Vec<u8> {
    let mut out = MAGIC.to_vec();
    out.extend_from_slice(&version.to_le_bytes());
    out.push(status);
    out.extend_from_slice(&node.0.to_le_bytes());
    put_short(&mut out, reason);
    out
}

/// Writes at most 255 bytes of the text.
fn put_short(out: &mut Vec<u8>, text: &str) {
    let bytes = &text.as_bytes()[..text.len().min(255)];
    out.push(bytes.len() as u8);
    out.extend_from_slice(bytes);
}

async fn take_short<S: AsyncRead + Unpin>(stream: &mut S) -> io::Result<String> {
    let mut bytes = vec![0; usize::from(stream.read_u8().await?)];
    stream.read_exact(&mut bytes).await?;
    Ok(String::from_utf8_lossy(&bytes).into_owned())
}

#[cfg(test)]
mod tests {
    use tokio::io::join;

    use super::*;

    fn identity() -> NodeIdentity {
        NodeIdentity { cluster_id: "c".into(), node_id: NodeId(1) }
    }

    /// The version in the response to a caller with these versions.
    async fn offer(lowest: u16, highest: u16) -> io::Result<u16> {
        let request = [&MAGIC[..], &highest.to_le_bytes(), &lowest.to_le_bytes(), &[1], &[0; 16], b"\x01c"].concat();
        let mut stream = join(&request[..], Vec::new());
        accept(&mut stream, &identity(), PeerIdentity::Unverified, |_| true).await?;
        Ok(u16::from_le_bytes([stream.writer()[4], stream.writer()[5]]))
    }

    #[tokio::test]
    async fn the_highest_common_version_is_used() {
        assert_eq!([2..=4, 6..=9, 8..=9].map(|other| highest_common(&(3..=7), &other)), [Some(4), Some(7), None]);
        let (lowest, highest) = VERSIONS.into_inner();
        assert_eq!(offer(lowest, highest + 3).await.unwrap(), highest);
        assert_eq!(offer(1, lowest).await.unwrap(), lowest);
        for (from, to) in [(highest + 1, highest + 3), (1, lowest - 1), (highest + 1, lowest)] {
            assert!(offer(from, to).await.unwrap_err().to_string().starts_with("no common protocol version"));
        }
    }

    #[tokio::test]
    async fn a_caller_rejects_a_version_that_it_has_not_offered() {
        for (version, is_offered) in [(*VERSIONS.end(), true), (VERSIONS.end() + 1, false)] {
            let response = encode_response(version, ACCEPTED, NodeId(2), "");
            let mut stream = join(&response[..], Vec::new());
            assert_eq!(connect(&mut stream, &identity(), NodeId(2), ConnectionClass::Raft).await.is_ok(), is_offered);
        }
    }
}
