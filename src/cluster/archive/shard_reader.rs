//! The archiver's requests to the shards with partitions.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use milepost_base::rpc;
use milepost_base::simulated::limit;
use milepost_types::{NodeId, ShardId};
use tokio::task::JoinSet;

use crate::archive::commit_list::Commit;
use crate::archive::source::{EntriesRequest, NewEntries};
use crate::archive::{Archive, Manifest, encode};
use crate::metadata::TRANSACTION_STATE;
use crate::replica::LeaderCandidates;

/// Longer than an election.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(2);
const ROUND_BYTES_MAX: usize = 64 << 20;
const SHARD_BYTES_MAX: usize = 4 << 20;

pub(super) struct ShardReader {
    archive: Arc<Archive>,
    /// Rounds do not wait for these shards until a probe has succeeded.
    silent: BTreeSet<ShardId>,
    probes: JoinSet<ShardId>,
}

/// The responses in one round.
#[derive(Default)]
pub(super) struct ShardReads {
    pub prepared: Vec<Commit>,
    pub entries: BTreeMap<ShardId, NewEntries>,
    /// These need a checkpoint, because their next entries are purged.
    pub purged: BTreeSet<ShardId>,
}

impl ShardReader {
    pub fn new(archive: Arc<Archive>) -> ShardReader {
        ShardReader { archive, silent: BTreeSet::new(), probes: JoinSet::new() }
    }

    /// Reads what follows the manifest. Only a linearizable read gets the prepared commits, and crosses zones.
    pub async fn read(&mut self, manifest: &Manifest, is_linearizable: bool) -> ShardReads {
        while let Some(Ok(shard)) = self.probes.try_join_next() {
            self.silent.remove(&shard);
        }
        let archive = self.archive.clone();
        let mut reads = ShardReads::default();
        let mut shards = archive.cluster.view().archived_shards();
        shards.retain(|shard| !self.silent.contains(shard));
        if is_linearizable {
            let responses = join_all(shards.iter().map(|shard| archive.request_prepared(*shard))).await;
            for (shard, response) in shards.iter().zip(responses) {
                match response {
                    Some(prepared) => reads.prepared.extend(prepared),
                    None => self.probe(*shard),
                }
            }
            shards.retain(|shard| !self.silent.contains(shard));
        }
        let bytes_max = limit("archived bytes", SHARD_BYTES_MAX, 500..=5000).min(ROUND_BYTES_MAX / shards.len().max(1));
        let responses = join_all(shards.iter().map(|&shard| {
            let after = manifest.shards.get(&shard).map_or(0, |log| log.index);
            archive.request_entries(EntriesRequest { shard, after, bytes_max, is_linearizable })
        }))
        .await;
        for (shard, response) in shards.into_iter().zip(responses) {
            match response {
                Some(Some(entries)) => drop(reads.entries.insert(shard, entries)),
                Some(None) => drop(reads.purged.insert(shard)),
                None => self.probe(shard),
            }
        }
        reads
    }

    fn probe(&mut self, shard: ShardId) {
        self.silent.insert(shard);
        let archive = self.archive.clone();
        self.probes.spawn(async move {
            let request = EntriesRequest { shard, after: u64::MAX, bytes_max: 0, is_linearizable: true };
            while archive.cluster.view().archived_shards().contains(&shard)
                && (archive.request_prepared(shard).await.is_none() || archive.request_entries(request).await.is_none())
            {
                tokio::time::sleep(RESPONSE_TIMEOUT / 20).await;
            }
            shard
        });
    }
}

impl Archive {
    /// The members of a shard, the nearest live one first.
    pub(super) fn nearest_replicas(&self, shard: ShardId) -> Vec<NodeId> {
        let (view, own) = (self.cluster.view(), self.cluster.node_id());
        let zone = view.broker_by_node(own).map(|broker| &broker.zone);
        let members = view.shard(shard).into_iter().flat_map(|shard| shard.members());
        let mut brokers: Vec<_> = members.filter_map(|node| view.broker_by_node(node)).collect();
        brokers.sort_by_key(|broker| {
            (broker.node != own, !broker.alive, view.is_avoided(broker.id), Some(&broker.zone) != zone)
        });
        brokers.iter().map(|broker| broker.node).collect()
    }

    async fn request_prepared(&self, shard: ShardId) -> Option<Vec<Commit>> {
        if !self.cluster.view().topic_by_name(TRANSACTION_STATE).is_some_and(|topic| topic.placement.contains(&shard)) {
            return Some(Vec::new());
        }
        let leader = LeaderCandidates::new(self.cluster.clone(), self.shards.clone(), shard);
        rmp_serde::from_slice(&leader.call(rpc::PREPARED_COMMITS, encode(&shard), RESPONSE_TIMEOUT).await.ok()?).ok()
    }

    async fn request_entries(&self, request: EntriesRequest) -> Option<Option<NewEntries>> {
        let mut replicas = self.nearest_replicas(request.shard).into_iter().cycle();
        let call = rpc::call_leader(
            self.cluster.node(),
            request.shard,
            || replicas.next(),
            rpc::ARCHIVE_ENTRIES,
            encode(&request),
            RESPONSE_TIMEOUT,
        );
        rmp_serde::from_slice(&call.await.ok()?).ok()
    }
}
