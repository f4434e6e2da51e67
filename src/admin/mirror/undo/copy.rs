//! The controller copies topics from their restore points, through the uploader of the mirrors.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use anyhow::{Context, ensure};
use futures::future::try_join_all;
use milepost_base::runtime::{now_ms, spawn_blocking, with_low_priority};
use milepost_cluster::archive::Archive;
use milepost_cluster::cache::Cache;
use milepost_cluster::controller::ServedBytes;
use milepost_cluster::dynamic_config::TopicClass;
use milepost_cluster::metadata::{MirrorState, MirrorTopic, PointId, Topic};
use milepost_records::commit::SlotResolver;
use milepost_shard::{CopiedPart, PartitionState};
use milepost_types::{Offset, Partition, ShardId, TopicId};
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::{sleep, timeout};
use tracing::info;

use super::rounds::{Cursor, Piece, Rounds};
use crate::mirror::assignment::{CopiedTopic, Copying};
use crate::mirror::records::Continuation;
use crate::mirror::source::text;
use crate::mirror::uploader::{Feedback, Fetched, Part, Uploads};
use crate::restore::{PastCluster, RestoreError, Wanted};

const ROUND_BYTES_MAX: usize = 4 << 20;
const RETRY_PAUSE: Duration = Duration::from_secs(2);
const COMMIT_POLL: Duration = Duration::from_millis(50);
const TIME_MAX: Duration = Duration::from_secs(86_400);

/// No retry would succeed.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub(super) struct Fatal(pub String);

/// Runs a task for each unfinished restore, and starts it again if it ends.
pub(in crate::mirror) async fn follow_restores(
    copying: Arc<Copying>,
    archive: Arc<Archive>,
    uploads: Uploads,
    clients: Arc<ServedBytes>,
) {
    let (mut tasks, mut applied) = (JoinSet::new(), copying.local.cluster.root().applied());
    let mut running: BTreeMap<TopicId, AbortHandle> = BTreeMap::new();
    loop {
        let mut outdated = std::mem::take(&mut running);
        for (topic, copy) in copying.local.cluster.view().mirror_topics() {
            let Some(point) = copy.unfinished_restore().filter(|_| topic.is_live()) else { continue };
            let task = outdated.remove(&topic.id).filter(|task| !task.is_finished()).unwrap_or_else(|| {
                let copier = Copier::new(
                    copying.clone(),
                    archive.clone(),
                    topic.clone(),
                    copy.clone(),
                    uploads.clone(),
                    clients.clone(),
                );
                tasks.spawn(copier.run(point))
            });
            running.insert(topic.id, task);
        }
        outdated.values().for_each(AbortHandle::abort);
        tokio::select! {
            biased;
            Some(_) = tasks.join_next() => sleep(RETRY_PAUSE).await,
            changed = applied.changed() => if changed.is_err() { return },
        }
    }
}

struct Copier {
    copying: Arc<Copying>,
    archive: Arc<Archive>,
    topic: Arc<Topic>,
    copy: Arc<MirrorTopic>,
    target: Arc<CopiedTopic>,
    uploads: Uploads,
    clients: Arc<ServedBytes>,
    slots: SlotResolver,
    cache: Cache,
}

/// From the committed ends of the copy until all is sent, or a part is lost.
struct Pass {
    /// After the parts that were sent, by partition.
    ends: BTreeMap<i32, Offset>,
    feedback: Arc<Feedback>,
}

impl Copier {
    fn new(
        copying: Arc<Copying>,
        archive: Arc<Archive>,
        topic: Arc<Topic>,
        copy: Arc<MirrorTopic>,
        uploads: Uploads,
        clients: Arc<ServedBytes>,
    ) -> Copier {
        let target = Arc::new(CopiedTopic {
            name: topic.name.clone(),
            source_id: copy.source_id,
            revision: copy.revision,
            epoch_base: topic.epoch_base,
            class: TopicClass::of(&topic.configs, copying.local.resolver(&copying.local.cluster.view())).bucket(),
            stale_at: None,
        });
        let slots = SlotResolver::new(copying.local.cluster.clone(), copying.local.shards.clone());
        let cache = copying.logs.cache.for_catch_up().by_pages();
        Copier { copying, archive, topic, copy, target, uploads, clients, slots, cache }
    }

    async fn run(self, point: PointId) {
        let age = Duration::from_millis(now_ms().saturating_sub(self.copy.caught_up_at).max(0) as u64);
        let copied = timeout(TIME_MAX.saturating_sub(age), Box::pin(self.copy_topic(point))).await;
        let result = match copied.unwrap_or_else(|_| Err(Fatal("the restore did not end within a day".into()).into())) {
            Ok(()) => self.finish().await,
            Err(error) if is_fatal(&error) => {
                self.copying.local.fail_topic(self.topic.id, self.copy.revision, &text(&error)).await
            }
            Err(error) => Err(error),
        };
        self.report(result.as_ref().err());
    }

    fn report(&self, problem: Option<&anyhow::Error>) {
        self.copying.findings.set_problem(&self.copy.mirror, Some(self.topic.id), "restore", problem.map(text));
    }

    async fn finish(&self) -> anyhow::Result<()> {
        // A restore of the cluster must not find a complete topic that lacks records.
        let shards = Vec::from_iter(BTreeSet::from_iter(self.topic.placement.clone()));
        self.copying.local.wait_for_archive(&shards).await?;
        self.copying.local.update(vec![(self.topic.id, self.copy.with_state(MirrorState::ReadOnly))]).await?;
        info!(topic = self.topic.name, "topic restored");
        Ok(())
    }

    async fn copy_topic(&self, point: PointId) -> anyhow::Result<()> {
        let mut past = PastCluster::load(&self.archive, Wanted::Point(point)).await?;
        let source = past.root.topic(self.copy.source_id).cloned();
        let source = source.ok_or_else(|| Fatal("the restore point lacks the topic".into()))?;
        for shard in BTreeSet::from_iter(source.placement.clone()) {
            let is_copied = |id: Partition| id.topic == source.id && (id.index as usize) < source.placement.len();
            let state = past.take_shard(shard).await?;
            let partitions = Vec::from_iter(state.partitions().filter(|of| is_copied(of.id)).cloned());
            drop(state);
            while let Err(error) = self.copy_partitions(&partitions).await {
                if is_fatal(&error) {
                    return Err(error);
                }
                self.report(Some(&error));
                sleep(RETRY_PAUSE).await;
            }
        }
        Ok(())
    }

    fn target_of(&self, source: &PartitionState) -> (Partition, ShardId) {
        (Partition { topic: self.topic.id, index: source.id.index }, self.topic.placement[source.id.index as usize])
    }

    async fn committed_ends(&self, sources: &[Arc<PartitionState>]) -> anyhow::Result<BTreeMap<i32, Offset>> {
        let targets = Vec::from_iter(
            sources.iter().map(|of| self.target_of(of)).map(|(id, shard)| (id, shard, self.topic.epoch_base)),
        );
        let copied = self.copying.logs.local_offsets(targets.into_iter()).await;
        sources.iter().zip(copied).map(|(source, copied)| Ok((source.id.index, copied?.end))).collect()
    }

    async fn copy_partitions(&self, sources: &[Arc<PartitionState>]) -> anyhow::Result<()> {
        let mut pass = Pass { ends: self.committed_ends(sources).await?, feedback: Arc::default() };
        let mut cursors = VecDeque::new();
        for source in sources {
            let end = pass.ends[&source.id.index];
            if end < source.high_watermark {
                cursors.push_back(Cursor { source: source.clone(), offset: end.max(source.log_start_offset) });
            }
        }
        let mut rounds = Rounds::new(self.cache.clone(), ROUND_BYTES_MAX.min(self.copying.memory_bytes / 4), cursors);
        while !pass.feedback.is_lost.load(Relaxed)
            && let Some(round) = rounds.next().await?
        {
            let pause = Duration::from_millis(pass.feedback.pause_ms.swap(0, Relaxed));
            sleep(pause).await;
            let step = pin!(self.send(round, &mut pass));
            if self.clients.has_live_clients() { with_low_priority(step).await? } else { step.await? }
        }
        // Each part has a reference until its commit has ended.
        while Arc::strong_count(&pass.feedback) > 1 {
            sleep(COMMIT_POLL).await;
        }
        let is_committed = !pass.feedback.is_lost.load(Relaxed) && self.committed_ends(sources).await? == pass.ends;
        ensure!(is_committed, "records were not stored, and are copied again");
        match sources.iter().find(|source| pass.ends[&source.id.index] != source.high_watermark) {
            Some(source) => Err(Fatal(format!("partition {}: the last records are missing", source.id.index)).into()),
            None => Ok(()),
        }
    }

    async fn send(&self, round: Vec<Piece>, pass: &mut Pass) -> anyhow::Result<()> {
        let bytes = round.iter().map(Piece::bytes).sum::<usize>().min(self.copying.memory_bytes / 2);
        let memory = self.copying.memory.clone().acquire_many_owned(bytes as u32).await?;
        let loads = Vec::from_iter(round.into_iter().map(|piece| piece.load(&self.cache)));
        let mut parts = Vec::new();
        for (piece, loaded) in try_join_all(loads).await? {
            let (partition, shard) = self.target_of(&piece.start.source);
            let slot = self.slots.resolve(shard, partition).await?;
            let log_start_offset = piece.start.source.log_start_offset;
            let expected_offset = pass.ends[&partition.index];
            let copy = Continuation { offset: expected_offset, epoch_base: self.topic.epoch_base, is_stale: false };
            let mut records = spawn_blocking(move || piece.records(loaded, copy)).await??;
            let batches = std::mem::take(&mut records.batches);
            let end = batches.last().map_or(expected_offset.max(log_start_offset), |batch| batch.last_offset + 1);
            pass.ends.insert(partition.index, end);
            parts.push(Part {
                mirror: self.copy.mirror.clone(),
                topic: self.target.clone(),
                partition,
                shard,
                entry: CopiedPart {
                    slot,
                    revision: self.copy.revision,
                    expected_offset,
                    log_start_offset,
                    start: 0,
                    batches,
                },
                records,
                skipped_records: 0,
                feedback: pass.feedback.clone(),
            });
        }
        self.uploads.send(Fetched { parts, memory }).ok().context("the broker is stopping")
    }
}

fn is_fatal(error: &anyhow::Error) -> bool {
    match error.downcast_ref() {
        Some(RestoreError::Store(error)) => error.is_damage(),
        _ => error.is::<Fatal>(),
    }
}
