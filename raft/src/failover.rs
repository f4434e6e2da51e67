//! Replaces leaders after their process has exited, without waiting for the end of their lease.
//!
//! When a process exits, its machine closes its connections and refuses new ones. Both together prove that the leader
//! no longer runs; a missing response does not. The voters then campaign one after the other, as after a transfer of
//! leadership. A machine that is down, partitioned or frozen refuses no connections; its leader is replaced when the
//! lease has expired. Votes are counted as usual: a wrong detection costs an election but never safety, because no read
//! depends on the lease.

use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::sleep;

use crate::NodeId;
use crate::dispatch::RequestDispatcher;
use crate::transport::PeerConnections;

/// How long one candidate may campaign before the next one starts: a round of votes, without their syncs.
const CAMPAIGN_TIME: Duration = Duration::from_millis(100);

/// Delays before the attempts to connect to a node that closed a connection. More than one, because a process that exits
/// may close its connections a moment before its listener.
const PROBE_DELAYS: [Duration; 3] = [Duration::ZERO, Duration::from_millis(10), Duration::from_millis(100)];

/// Runs until it is aborted.
pub(crate) async fn replace_exited_leaders(
    mut closed: mpsc::Receiver<NodeId>,
    peers: PeerConnections,
    dispatcher: Arc<RequestDispatcher>,
) {
    let mut failovers = JoinSet::new();
    loop {
        tokio::select! {
            Some(node) = closed.recv() => {
                failovers.spawn(replace_exited_leader(node, peers.clone(), dispatcher.clone()));
            }
            Some(_) = failovers.join_next() => {}
            else => return,
        }
    }
}

async fn replace_exited_leader(node: NodeId, peers: PeerConnections, dispatcher: Arc<RequestDispatcher>) {
    for delay in PROBE_DELAYS {
        sleep(delay).await;
        if peers.probe_exited(node).await {
            let led = dispatcher.replicas().into_iter().filter(|replica| replica.is_led_by(node));
            join_all(led.map(|replica| async move { replica.replace_leader(node, CAMPAIGN_TIME).await })).await;
            return;
        }
    }
}
