//! Gives the partitions of promoted, demoted and adopted topics their new writer. Needs no source.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, bail};
use futures::future::join_all;
use futures::{StreamExt, stream};
use milepost_base::rpc;
use milepost_base::runtime::now_ms;
use milepost_cluster::metadata::{CONSUMER_OFFSETS, MirrorState, MirrorTopic, RootState, Topic};
use milepost_records::commit::decode_outcome;
use milepost_shard::{CommitResult, EntryOutcome, Writer};
use milepost_types::{Offset, ShardId};
use tokio::time::sleep;
use tracing::warn;

use super::findings::Findings;
use super::local_cluster::LocalCluster;
use super::source::text;

const CONCURRENT_TOPICS: usize = 256;
const RETRY_PAUSE: Duration = Duration::from_secs(1);

/// Runs on the controller.
pub(super) struct Writers {
    pub local: Arc<LocalCluster>,
    pub findings: Arc<Findings>,
}

impl Writers {
    pub(super) async fn apply_writers(&self) {
        let mut applied = self.local.cluster.root().applied();
        loop {
            let view = self.local.cluster.view();
            let pending = view.mirror_topics().filter(|(topic, copy)| !copy.is_applied && topic.is_live());
            let changes: Vec<_> = pending.map(|(topic, copy)| self.try_writer(&view, topic, copy)).collect();
            let results: Vec<bool> = stream::iter(changes).buffer_unordered(CONCURRENT_TOPICS).collect().await;
            drop(view);
            if results.contains(&false) {
                sleep(RETRY_PAUSE).await;
            } else if applied.changed().await.is_err() {
                return;
            }
        }
    }

    async fn try_writer(&self, view: &RootState, topic: &Topic, copy: &MirrorTopic) -> bool {
        let problem = self.apply_writer(view, topic, copy).await.err().as_ref().map(text);
        problem
            .as_ref()
            .inspect(|problem| warn!(topic = topic.name, problem, "writer of a topic not changed, retrying"));
        self.findings.set_problem(&copy.mirror, Some(topic.id), "writer", problem.clone());
        problem.is_none()
    }

    async fn apply_writer(&self, view: &RootState, topic: &Topic, copy: &MirrorTopic) -> anyhow::Result<()> {
        // After a restore, no shard may have a later revision than the root shard.
        self.local.wait_for_archive(&[]).await?;
        let mut shards: BTreeSet<ShardId> = topic.placement.iter().copied().collect();
        if copy.state.writer() == Writer::Mirror {
            shards.extend(view.topic_by_name(CONSUMER_OFFSETS).into_iter().flat_map(|topic| topic.live_placement()));
        }
        let (shards, entry) = (Vec::from_iter(shards), copy.set_writer(topic, now_ms()).encode());
        let responses =
            join_all(shards.iter().map(|shard| self.local.call_leader(*shard, rpc::PROPOSE_SHARD_ENTRY, &entry))).await;
        let mut results = BTreeMap::new();
        for (shard, response) in shards.iter().zip(responses) {
            let EntryOutcome::Applied(of_shard) = decode_outcome(&response?)? else {
                bail!("shard {shard} returns no offsets")
            };
            results.insert(*shard, of_shard.into_iter());
        }
        let end_offsets = topic.placement.iter().map(|shard| match results.get_mut(shard)?.next()? {
            CommitResult::Appended { base_offset, .. } => Some(base_offset),
            _ => None,
        });
        let end_offsets: Vec<Offset> = end_offsets.collect::<Option<_>>().context("a shard lacks a partition")?;
        // A restore drops the batches of clients in partitions that the archive has with another writer.
        self.local.wait_for_archive(&shards).await?;
        let mut next = MirrorTopic { is_applied: true, ..copy.with_state(copy.state.clone()) };
        // Undoing a demotion keeps those of the promotion.
        if next.state == MirrorState::Promoted && next.end_offsets.is_empty() {
            (next.end_offsets, next.promoted_at) = (end_offsets, now_ms());
        }
        self.local.update(vec![(topic.id, next)]).await
    }
}
