//! [`MIRROR_OFFSETS`](milepost_base::rpc::MIRROR_OFFSETS): the controller sends copied offsets to the coordinators of their groups.

use std::collections::BTreeMap;

use anyhow::Context;
use bytes::Bytes;
use futures::future::join_all;
use milepost_base::rpc::{self, RpcResponse};
use milepost_base::simulated;
use milepost_coordinator::coordinator_partition;
use milepost_coordinator::group::admit_offsets;
use milepost_records::commit::{decode_outcome, split_shard};
use milepost_shard::group::{CommittedOffset, GroupOffsetCommit};
use milepost_shard::{CopyOffsets, EntryOutcome, MirrorEntry, ShardEntry, ShardState};
use milepost_types::{LeaderEpoch, Offset, Partition, ShardId};
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use super::local_groups::{GroupClient, GroupHandler};
use super::{CALL_TIMEOUT, MALFORMED};

/// Unchanged offsets are written again after this time, so that they do not expire.
const REWRITE_INTERVAL_MS: u64 = 3_600_000;
/// In one request. Each may have 4 KiB of metadata.
pub(super) const OFFSETS_MAX: usize = 2048;

/// By group: offsets with their metadata.
pub(super) type GroupOffsets = BTreeMap<String, BTreeMap<Partition, (Offset, String)>>;

#[derive(Debug, Serialize, Deserialize)]
struct OffsetsRequest {
    mirror: String,
    round: (u64, u64),
    /// Writes an entry even without changes.
    is_last: bool,
    /// With their partitions of `__consumer_offsets`.
    groups: Vec<(String, Partition, Vec<OffsetWithMetadata>)>,
}

type OffsetWithMetadata = (Partition, Offset, String);

impl GroupClient {
    /// With `is_last`, also waits for the log archive.
    pub(super) async fn store_offsets(
        &self,
        mirror: &str,
        round: (u64, u64),
        groups: &GroupOffsets,
        is_last: bool,
    ) -> anyhow::Result<()> {
        if groups.is_empty() {
            return Ok(());
        }
        let topic = self.admin.ensure_consumer_offsets_topic(Instant::now() + CALL_TIMEOUT).await?;
        let offsets_max = simulated::limit("copied_offsets", OFFSETS_MAX, 1..=3);
        let mut by_shard: BTreeMap<ShardId, Vec<(usize, OffsetsRequest)>> = BTreeMap::new();
        for (group, offsets) in groups {
            let (shard, partition) = coordinator_partition(&topic, group).context("a group has no coordinator")?;
            let requests = by_shard.entry(shard).or_default();
            let offsets: Vec<_> = offsets.iter().map(|(id, (offset, text))| (*id, *offset, text.clone())).collect();
            for offsets in offsets.chunks(offsets_max) {
                if requests.last().is_none_or(|(count, _)| count + offsets.len() > offsets_max) {
                    requests
                        .push((0, OffsetsRequest { mirror: mirror.to_owned(), round, is_last, groups: Vec::new() }));
                }
                let (count, request) = requests.last_mut().expect("pushed above");
                *count += offsets.len();
                request.groups.push((group.clone(), partition, offsets.to_vec()));
            }
        }
        let calls = by_shard.iter().map(|(shard, requests)| async move {
            for (_, request) in requests {
                self.local.call_leader(*shard, rpc::MIRROR_OFFSETS, &rmp_serde::to_vec(request)?).await?;
            }
            anyhow::Ok(())
        });
        join_all(calls).await.into_iter().collect::<anyhow::Result<()>>()?;
        if is_last {
            let shards: Vec<ShardId> = by_shard.into_keys().collect();
            self.local.wait_for_archive(&shards).await?;
        }
        Ok(())
    }
}

impl GroupHandler {
    pub(super) async fn handle_offsets(&self, body: Bytes) -> RpcResponse {
        let Ok((id, body)) = split_shard(body) else { return RpcResponse::Rejected(MALFORMED.into()) };
        let Ok(request) = rmp_serde::from_slice::<OffsetsRequest>(&body) else {
            let Ok(request) = rmp_serde::from_slice(&body) else { return RpcResponse::Rejected(MALFORMED.into()) };
            return self.handle_groups(id, request).await;
        };
        let Some((shard, clock_ms)) = self.shards.get(id).zip(self.coordinators.clock_ms(id).await) else {
            return RpcResponse::NotLeader { leader: None };
        };
        let state = shard.replica().read(ShardState::clone);
        let mut groups = changes(&state, &request, clock_ms);
        // A promotion must lose no offsets. Until then, groups without memory are left out, which the budget logs.
        groups.retain(|GroupOffsetCommit { slot, group_id, offsets, .. }| {
            let stored = state.groups().get(*slot, group_id).map(|group| &**group);
            request.is_last
                || admit_offsets(self.cluster.state_budget(), group_id, stored, stored.is_some(), offsets).is_ok()
        });
        if request.is_last || !groups.is_empty() {
            let copy = CopyOffsets { mirror: request.mirror, round: request.round, clock_ms, groups };
            match self
                .sequencers
                .propose_when_possible(id, ShardEntry::Mirror(MirrorEntry::CopyOffsets(copy)).encode())
                .await
            {
                RpcResponse::Done(outcome) if decode_outcome(&outcome) == Ok(EntryOutcome::Fenced) => {
                    return RpcResponse::Rejected("it has offsets of a later round".into());
                }
                RpcResponse::Done(_) => {}
                failure => return failure,
            }
        }
        RpcResponse::Done(Bytes::new())
    }
}

/// The offsets to write. The shard decides again which are local.
fn changes(state: &ShardState, request: &OffsetsRequest, clock_ms: u64) -> Vec<GroupOffsetCommit> {
    let mut commits = Vec::new();
    for (group_id, partition, offsets) in &request.groups {
        let Some(slot) = state.slot_of(partition) else { continue };
        let group = state.groups().get(slot, group_id);
        let mut commit =
            GroupOffsetCommit { slot, group_id: group_id.clone(), retention_ms: None, offsets: Vec::new() };
        for (partition, offset, metadata) in offsets.iter().cloned() {
            let stored = group.and_then(|group| group.offsets.get(&partition));
            let is_current = |stored: &CommittedOffset| {
                (stored.offset, &stored.metadata) == (offset, &metadata)
                    && stored.committed_at_ms + REWRITE_INTERVAL_MS > clock_ms
            };
            let is_local =
                stored.is_some_and(|stored| !stored.is_copied()) || group.is_some_and(|group| group.share().is_some());
            if !is_local && (request.is_last || !stored.is_some_and(is_current)) {
                // With an epoch, clients may wait for it or stop committing.
                let leader_epoch = LeaderEpoch(-1);
                commit
                    .offsets
                    .push((partition, CommittedOffset { offset, leader_epoch, metadata, ..Default::default() }));
            }
        }
        commits.extend(Some(commit).filter(|commit| !commit.offsets.is_empty()));
    }
    commits
}
