//! Finds diverged replicas. The leader of a group compares the checksums of all members at one index.
//!
//! Applied entries are committed, so the checksum at an index never changes: late responses and leader changes cannot
//! make healthy replicas differ. A replica stops only when more than half of the voters agree on a different checksum.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::StreamExt;
use futures::future::join_all;
use tokio::time::{MissedTickBehavior, interval};

use super::{RaftReplica, error_text};
use crate::checksum::{AppliedChecksum, IndexChecksum, majority_checksum};
use crate::dispatch::RequestDispatcher;
use crate::messages::{self, ChecksumRequest};
use crate::sync::lock;
use crate::{Divergence, NodeId, data_dir, runtime};

/// Groups that a node compares at the same time.
const CONCURRENT_COMPARISONS_MAX: usize = 64;

/// How long a member waits until it has applied the requested index.
const APPLY_TIMEOUT: Duration = Duration::from_secs(1);

/// Followers may have applied more than the leader: up to a tenth of the entries since the previous comparison.
const AHEAD_DIVISOR: u64 = 10;

#[derive(Default)]
pub(super) struct ChecksumComparison {
    /// Last applied index of this replica at the previous comparison.
    previous: Option<u64>,
    /// For each member, the last index at which its checksum was equal to this replica's.
    equal: BTreeMap<NodeId, u64>,
}

/// Compares all groups that this node leads. Runs until it is aborted.
pub(crate) async fn compare_replicas(dispatcher: Arc<RequestDispatcher>, period: Duration) {
    let mut timer = interval(period);
    timer.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        timer.tick().await;
        let replicas = futures::stream::iter(dispatcher.replicas());
        replicas
            .for_each_concurrent(CONCURRENT_COMPARISONS_MAX, |replica| async move { replica.compare_checksums().await })
            .await;
    }
}

impl RaftReplica {
    /// Sends one request to each live member whose checksum was not compared after the last applied entry. Does nothing
    /// on followers.
    pub(crate) async fn compare_checksums(&self) {
        let mut comparison = self.comparison.lock().await;
        let last = self.parts.applied.borrow().index;
        let members = self.acknowledged_within(self.parts.config.progress_timeout);
        comparison.equal.retain(|node, _| members.contains_key(node));
        let is_due = |node: &NodeId| comparison.equal.get(node).is_none_or(|index| *index < last);
        let live = members.into_iter().filter(|(node, is_live)| *is_live && *node != self.parts.node);
        let due: Vec<NodeId> = live.map(|(node, _)| node).filter(is_due).collect();
        let recent = comparison.previous.replace(last).map_or(0, |previous| last.saturating_sub(previous));
        if due.is_empty() {
            return;
        }
        let Some(own) =
            self.applied_checksum().await.and_then(|applied| applied.newest_comparable(recent / AHEAD_DIVISOR))
        else {
            return;
        };
        let request = ChecksumRequest { index: own.index, majority: None };
        let requests =
            due.into_iter().map(|node| async move { (node, self.parts.network.fetch_checksum(node, request).await) });
        let responses = join_all(requests).await;
        let equal = comparison.equal.iter().filter(|(_, index)| **index >= own.index);
        let mut checksums: BTreeMap<NodeId, u32> = equal.map(|(node, _)| (*node, own.checksum)).collect();
        checksums.insert(self.parts.node, own.checksum);
        for (node, response) in responses {
            // Unreachable, or it no longer has the checksum at this index. The next comparison includes the member
            // again.
            let Some(checksum) = response else { continue };
            checksums.insert(node, checksum);
            if checksum == own.checksum {
                comparison.equal.insert(node, own.index);
                lock(&self.divergences).remove(&node);
            }
        }
        drop(comparison);
        self.stop_diverged(own, checksums).await;
    }

    /// Stops every replica, including this one, that has another checksum than the majority.
    async fn stop_diverged(&self, own: IndexChecksum, checksums: BTreeMap<NodeId, u32>) {
        let majority = majority_checksum(&checksums, &self.voters());
        let expected = majority.unwrap_or(own.checksum);
        for (node, checksum) in checksums.into_iter().filter(|(_, checksum)| *checksum != expected) {
            let divergence = Divergence { node, index: own.index, checksum, expected };
            if majority.is_none() {
                self.report(divergence, "no majority of voters agrees, so no replica stops; start or add replicas");
            } else if node == self.parts.node {
                self.stop_diverged_replica(divergence).await;
            } else {
                self.report(divergence, "it is stopped; the log of its broker has the next steps");
                let request = ChecksumRequest { index: own.index, majority };
                self.parts.network.fetch_checksum(node, request).await;
            }
        }
    }

    /// Returns this replica's checksum. If most voters have a different one, this replica stops.
    pub(super) async fn handle_checksum(&self, body: Bytes) -> Result<Bytes, String> {
        let request = messages::decode_checksum_request(body).map_err(error_text)?;
        // After a timeout there is no checksum at this index.
        let _ = self.wait_applied(request.index, APPLY_TIMEOUT).await;
        let checksum = self.applied_checksum().await.and_then(|applied| applied.at(request.index));
        if let (Some(checksum), Some(expected)) = (checksum, request.majority)
            && checksum != expected
        {
            let divergence = Divergence { node: self.parts.node, index: request.index, checksum, expected };
            self.stop_diverged_replica(divergence).await;
        }
        Ok(messages::encode_checksum_response(checksum))
    }

    /// `None` when the replica has stopped.
    pub(crate) async fn applied_checksum(&self) -> Option<AppliedChecksum> {
        let read = self.parts.raft.with_state_machine(|applier| Box::pin(std::future::ready(applier.checksum())));
        self.unless_stopped(read).await.ok()?.ok()
    }

    /// Stops this replica and marks the data directory, so that it does not start again.
    async fn stop_diverged_replica(&self, divergence: Divergence) {
        const INSTRUCTION: &str = "move everything in the data directory aside except `objects` and `journal`, and \
             restart this broker: it copies its state from the others";
        let reason = format!("{divergence}; {INSTRUCTION}");
        // Two leaders may detect the divergence one after the other.
        if !self.mark_stopped(&reason) {
            return;
        }
        self.report(divergence, INSTRUCTION);
        self.stop(&reason).await;
        let dir = self.parts.config.data_dir.clone();
        let marker = format!("shard {}: {reason}", self.parts.group);
        let marked = runtime::spawn_blocking(move || data_dir::mark_diverged(&dir, &marker)).await;
        if let Err(error) = marked.map_err(io::Error::other).flatten() {
            tracing::error!(shard = self.parts.group.0, %error, "data directory not marked as diverged");
        }
        self.parts.fail(&reason);
    }

    fn report(&self, divergence: Divergence, action: &str) {
        let Divergence { node, index, checksum, expected } = divergence;
        tracing::error!(
            shard = self.parts.group.0,
            node = node.0,
            index,
            checksum = %format_args!("{checksum:08x}"),
            expected = %format_args!("{expected:08x}"),
            action,
            "replica diverged"
        );
        lock(&self.divergences).insert(node, divergence);
    }

    /// Diverged replicas of current members.
    pub(crate) fn divergences(&self) -> Vec<Divergence> {
        let mut members = self.voters();
        members.extend(self.learners());
        let divergences = lock(&self.divergences);
        divergences.values().filter(|divergence| members.contains(&divergence.node)).copied().collect()
    }
}
