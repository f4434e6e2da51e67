//! Writes the segments, in rounds. Runs on the controller.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use milepost_base::rpc::RpcResponse;
use milepost_base::runtime::now_ms;
use milepost_shard::ShardEntry;
use milepost_storage::StorageError;
use milepost_types::{FormatLevel, ROOT_SHARD, ShardId};
use tokio::time::{Instant, sleep, timeout};
use tracing::{info, warn};

use crate::archive::checkpoints::Checkpoints;
use crate::archive::due_times::DueTimes;
use crate::archive::shard_reader::{ShardReader, ShardReads};
use crate::archive::{
    Archive, ArchiveWriter, ArchivedEntry, Manifest, Owner, Segment, commit_list, confirm_leadership,
};
use crate::metadata::{
    ArchiveHead, ArchivePhase, CLAIMS, Checkpoint, Cluster, ConfigResourceId, RootEntry, RootState, RoundId, SegmentId,
};

const RETRY_PAUSE: Duration = Duration::from_millis(500);
const WARNING_INTERVAL: Duration = Duration::from_secs(30);
/// Commits wait for the PUT of a segment, so a slow one is given up. Each failure doubles this time.
const PUT_TIMEOUT_MIN: Duration = Duration::from_secs(2);
const ROOT_BYTES_MAX: usize = 16 << 20;

#[derive(Debug, thiserror::Error)]
enum RoundError {
    #[error(transparent)]
    Store(#[from] StorageError),
    #[error("the controller has no quorum")]
    NotLeader,
}

impl Archive {
    /// Runs once on every broker; writes only while this broker leads the root shard.
    pub async fn run(self: Arc<Self>, owner: Owner) {
        let Ok(()) = self.owner.set(owner) else { return };
        let mut leadership = self.cluster.root().leadership();
        loop {
            let elected = tokio::select! {
                biased;
                ready = leadership.wait_for(|now| now.is_ready) => ready.ok().map(|now| now.term),
                () = self.follow_lag() => None,
            };
            let Some(term) = elected else { return };
            self.shared().due_at.get_or_insert_with(Instant::now);
            self.shared().status.is_controller = true;
            tokio::select! {
                biased;
                _ = leadership.wait_for(|now| now.term != term || !now.is_ready) => {}
                () = Archiver::new(self.clone(), term).run() => {}
            }
            self.shared().status.is_controller = false;
        }
    }
}

/// The archiver of one term.
struct Archiver {
    archive: Arc<Archive>,
    term: u64,
    /// What the next root entry names. `None` before the first segment of the cluster.
    head: Option<ArchiveHead>,
    /// That of the head, with the checkpoints that were finished since.
    manifest: Manifest,
    has_new_checkpoints: bool,
    /// The checkpoint of the root shard is from this term.
    has_own_root: bool,
    reader: ShardReader,
    checkpoints: Checkpoints,
    due_times: DueTimes,
    /// Of the latest id. The key of a failed PUT is not used again.
    last_time: i64,
    failures_in_a_row: u32,
    /// The PUTs that the budget had left at this time.
    budget: (f64, Instant),
}

/// The changes of the root shard since the last segment.
struct RootChanges {
    index: u64,
    state: Arc<RootState>,
    entries: Vec<ArchivedEntry>,
    needs_checkpoint: bool,
}

impl Archiver {
    fn new(archive: Arc<Archive>, term: u64) -> Archiver {
        let head = archive.cluster.view().archive_head().cloned();
        let due_at = archive.shared().due_at.unwrap_or_else(Instant::now);
        Archiver {
            term,
            last_time: head.as_ref().filter(|head| head.segment.term == term).map_or(0, |head| head.segment.time),
            head,
            manifest: Manifest::default(),
            has_new_checkpoints: false,
            has_own_root: false,
            reader: ShardReader::new(archive.clone()),
            checkpoints: Checkpoints::default(),
            due_times: DueTimes::new(archive.config.archive_interval, due_at),
            failures_in_a_row: 0,
            budget: (archive.config.puts_burst.into(), Instant::now()),
            archive,
        }
    }

    async fn run(mut self) {
        let archive = self.archive.clone();
        let mut warned_at: Option<Instant> = None;
        loop {
            let (round, is_requested) = {
                let mut shared = archive.shared();
                shared.rounds_begun += 1;
                (RoundId { term: self.term, number: shared.rounds_begun }, std::mem::take(&mut shared.is_requested))
            };
            let started = Instant::now();
            let view = archive.cluster.view();
            let result = if view.is_archive_enabled() {
                // A stalled round must not delay the operator's way out.
                tokio::select! {
                    biased;
                    result = self.round(round, is_requested, &view) => result,
                    () = switched_off(&archive.cluster) => continue,
                }
            } else {
                self.end().await.and(self.propose_head().await).map(|()| BTreeSet::new())
            };
            drop(view);
            match result {
                Ok(absent) => {
                    self.failures_in_a_row = 0;
                    self.due_times.end_round(started, self.manifest.shards.keys().copied(), &absent);
                    // No request waits for a shard that has only deleted topics.
                    let is_complete = absent.is_empty()
                        || archive.cluster.view().shards_of(|topic| !topic.deleting).is_disjoint(&absent);
                    let mut shared = archive.shared();
                    if is_complete {
                        shared.due_at = started.checked_add(archive.config.archive_interval);
                    }
                    (shared.status.absent, shared.status.error) = (absent, None);
                    shared.status.omits_secrets = self.manifest.omits_secrets;
                }
                Err(error) => {
                    self.failures_in_a_row += 1;
                    if warned_at.is_none_or(|at| at.elapsed() > WARNING_INTERVAL) {
                        warned_at = Some(Instant::now());
                        warn!(%error, "log archive not written, retrying");
                    }
                    sleep(RETRY_PAUSE * self.failures_in_a_row.min(2) - RETRY_PAUSE).await;
                    let mut shared = archive.shared();
                    shared.is_requested = true;
                    shared.status.failures += 1;
                    shared.status.error = Some(error.to_string());
                }
            }
            self.wait_for_budget().await;
            let requested = async {
                while !archive.shared().is_requested {
                    archive.requested.notified().await;
                }
            };
            let _ = timeout(archive.config.archive_interval.saturating_sub(started.elapsed()), requested).await;
        }
    }

    async fn wait_for_budget(&mut self) {
        let config = &self.archive.config;
        let Some(per_second) = config.puts_per_second else { return };
        let puts = (self.budget.0 + self.budget.1.elapsed().as_secs_f64() * per_second).min(config.puts_burst.into());
        self.budget = (puts, Instant::now());
        if puts < 0.0 {
            sleep(Duration::try_from_secs_f64(-puts / per_second).unwrap_or(Duration::MAX)).await;
        }
    }

    /// Returns the absent shards.
    async fn round(
        &mut self,
        round: RoundId,
        is_requested: bool,
        view: &RootState,
    ) -> Result<BTreeSet<ShardId>, RoundError> {
        // At most one segment follows the one that the root shard names (`rollback.rs`).
        self.propose_head().await?;
        self.archive.writer()?;
        self.load_head().await?;
        let finished = self.checkpoints.finish(&mut self.manifest);
        self.archive.shared().status.checkpoints += finished;
        self.has_new_checkpoints |= finished > 0;

        let is_starting = self.manifest.phase != ArchivePhase::Restorable;
        let is_linearizable = is_requested || is_starting || !self.manifest.commits.is_empty();
        let reads = self.reader.read(&self.manifest, is_linearizable).await;
        let (purged, responsive) = (reads.purged.clone(), Vec::from_iter(reads.entries.keys().copied()));
        // Only an archive that the cluster metadata knows is ended when it is switched off.
        let is_known = view.archive_head().is_some_and(|head| head.phase != ArchivePhase::Ended);
        self.archive.shared().is_requested |= !is_known;
        let absent = if is_linearizable || self.has_changes(&reads) {
            self.write(reads, is_linearizable, is_known).await?
        } else {
            absent_shards(&self.archive.cluster.view(), &reads)
        };
        if let Some(head) = self.head.as_mut().filter(|_| is_requested && is_known) {
            (head.round, head.absent) = (round, absent.clone());
        }
        self.propose_head().await?;

        let is_due =
            |shard: &ShardId| self.manifest.shards.get(shard).is_some_and(|log| self.archive.needs_checkpoint(log));
        let due: BTreeSet<ShardId> = responsive.into_iter().filter(is_due).chain(purged).collect();
        if !due.is_empty() {
            let started = self.next_id();
            self.checkpoints.start(&self.archive, &self.manifest, due, started);
        }
        Ok(absent)
    }

    /// Continues from the segment that the root shard names. Nothing depends on later ones of a former controller.
    async fn load_head(&mut self) -> Result<(), StorageError> {
        let Some(head) = self.head.as_ref().filter(|head| head.segment != self.manifest.id) else { return Ok(()) };
        self.manifest = match self.archive.bucket.segment(head.segment).await {
            Ok(segment) => segment.manifest,
            Err(error) if error.is_damage() => {
                warn!(%error, "the log archive begins again");
                let phase = if head.phase == ArchivePhase::Ended { head.phase } else { ArchivePhase::Starting };
                Manifest { id: head.segment, horizon: head.horizon, phase, ..Manifest::default() }
            }
            Err(error) => return Err(error),
        };
        Ok(())
    }

    /// The clocks of idle coordinators are no change.
    fn has_changes(&mut self, reads: &ShardReads) -> bool {
        let is_clock =
            |entry: &ArchivedEntry| matches!(ShardEntry::decode(&entry.payload), Ok(ShardEntry::AdvanceClock { .. }));
        let root = self.read_root();
        self.has_new_checkpoints
            || root.needs_checkpoint
            || !root.entries.is_empty()
            || self.manifest.root_voters != self.archive.cluster.root().voters()
            || reads.entries.values().any(|new| new.has_more || !new.entries.iter().all(is_clock))
    }

    fn read_root(&mut self) -> RootChanges {
        let root = self.archive.cluster.root();
        let (index, state) = root.state_machine().applied();
        let mut changes = RootChanges { index, state, entries: Vec::new(), needs_checkpoint: true };
        let Some(log) = self.manifest.shards.get_mut(&ROOT_SHARD) else { return changes };
        let Some((entries, end)) = root.applied_entries(log.index, index, ROOT_BYTES_MAX) else { return changes };
        // Without a key, releases up to 0.2.2 leave the users out.
        let may_lack_users = self.manifest.omits_secrets && !self.has_own_root;
        changes.needs_checkpoint = end < index
            || may_lack_users
            || self.archive.needs_checkpoint(log)
            || self.manifest.key_id != self.archive.keys.id();
        for entry in entries {
            match RootEntry::decode(&entry.1) {
                Ok(RootEntry::AdvanceArchive(_) | RootEntry::AlterConfigs { resource: CLAIMS, .. }) => {}
                // Entries that may have secrets are never archived. Impairments are among them, and cannot be left out: they raise
                // leader epochs, on which later entries depend.
                Ok(
                    RootEntry::AlterConfigs {
                        resource: ConfigResourceId::Broker(_) | ConfigResourceId::AllBrokers,
                        ..
                    }
                    | RootEntry::AlterScramCredentials { .. },
                )
                | Err(_) => changes.needs_checkpoint = true,
                Ok(_) => changes.entries.push(entry.into()),
            }
        }
        if changes.entries.is_empty() && !changes.needs_checkpoint {
            log.index = end;
        }
        changes
    }

    /// Adds the root shard to the reads, and stores them as a segment unless nothing has changed. Returns the absent shards.
    async fn write(
        &mut self,
        reads: ShardReads,
        is_linearizable: bool,
        is_known: bool,
    ) -> Result<BTreeSet<ShardId>, RoundError> {
        let archive = self.archive.clone();
        // Otherwise the entries could have markers of commits that only the list of a later controller has.
        if !confirm_leadership(&archive.cluster).await || archive.cluster.root().applied().borrow().term != self.term {
            return Err(RoundError::NotLeader);
        }
        let root = self.read_root();
        let absent = absent_shards(&root.state, &reads);
        let id = self.next_id();
        let shards = Vec::from_iter(root.state.archived_shards().into_iter().chain([ROOT_SHARD]));
        let behind_since = self.due_times.behind_since(shards.iter().copied(), id.time);
        let mut segment = Segment { manifest: self.manifest.clone(), ..Segment::default() };
        let next = &mut segment.manifest;
        next.shards =
            shards.into_iter().map(|shard| (shard, next.shards.get(&shard).copied().unwrap_or_default())).collect();
        for (shard, new) in reads.entries {
            archive.shared().is_requested |= new.has_more;
            if let Some(log) = next.shards.get_mut(&shard) {
                (log.index, log.term) = (new.index, log.term.max(new.term));
                segment.entries.insert(shard, new.entries);
            }
        }
        if root.needs_checkpoint {
            let checkpoint = Checkpoint::new(root.index, id);
            self.writer()?.put_root(RootState::clone(&root.state), &archive.keys, checkpoint, next).await?;
            archive.shared().status.checkpoints += 1;
        } else {
            next.shards.entry(ROOT_SHARD).or_default().index = root.index;
            segment.entries.insert(ROOT_SHARD, root.entries);
        }
        if is_linearizable {
            commit_list::update(&mut next.commits, reads.prepared, &absent);
        }
        let is_complete = next.phase == ArchivePhase::Restorable || is_known && is_linearizable && absent.is_empty();
        next.phase = if is_complete { ArchivePhase::Restorable } else { ArchivePhase::Starting };
        let begins = self.manifest.shards.is_empty() || next.phase != self.manifest.phase;
        let is_first = begins && !self.has_earlier_points().await?;
        next.horizon = if is_first { id } else { next.horizon.max(archive.shared().maintenance.horizon) };
        next.root_voters = archive.cluster.root().voters();
        next.store = archive.config.store.to_string();
        if self.has_new_checkpoints || *next != self.manifest {
            next.behind_since = (root.state.format_level() >= FormatLevel::FIFTH).then_some(behind_since);
            self.store(segment, id).await?;
        }
        self.has_own_root |= root.needs_checkpoint;
        Ok(absent)
    }

    /// An archive that begins again after the loss of its head keeps its restore points.
    async fn has_earlier_points(&self) -> Result<bool, StorageError> {
        if self.head.is_none() || self.manifest.phase == ArchivePhase::Ended {
            return Ok(false);
        }
        let oldest = self.archive.bucket.intact_segment(self.manifest.horizon).await?;
        Ok(oldest.is_some_and(|oldest| oldest.manifest.phase == ArchivePhase::Restorable))
    }

    fn next_id(&mut self) -> SegmentId {
        self.last_time = now_ms().max(self.last_time + 1);
        SegmentId { term: self.term, time: self.last_time, number: self.manifest.id.number + 1 }
    }

    /// Clients wait for a round, so a PUT that hangs must end soon. After a failure the link may be slow instead.
    fn writer(&self) -> Result<ArchiveWriter, StorageError> {
        Ok(self.archive.writer()?.with_urgency(self.failures_in_a_row == 0))
    }

    async fn store(&mut self, mut segment: Segment, id: SegmentId) -> Result<(), StorageError> {
        segment.seal(id);
        self.budget.0 -= 1.0;
        let timeout = PUT_TIMEOUT_MIN * (1 << self.failures_in_a_row.min(4));
        self.writer()?.put_segment_within(&segment, timeout).await?;
        self.archive.shared().status.segments += 1;
        self.set_manifest(segment.manifest);
        Ok(())
    }

    fn set_manifest(&mut self, manifest: Manifest) {
        let head = self.head.get_or_insert_default();
        if head.phase != manifest.phase {
            info!(phase = ?manifest.phase, "phase of the log archive changed");
        }
        (head.segment, head.horizon, head.phase) = (manifest.id, manifest.horizon, manifest.phase);
        self.manifest = manifest;
        self.has_new_checkpoints = false;
    }

    async fn propose_head(&self) -> Result<(), RoundError> {
        let cluster = &self.archive.cluster;
        let Some(head) = self.head.clone().filter(|head| Some(head) != cluster.view().archive_head()) else {
            return Ok(());
        };
        match Cluster::propose_in_term(cluster.root(), self.term, &RootEntry::AdvanceArchive(head)).await {
            RpcResponse::Done(_) => Ok(()),
            _ => Err(RoundError::NotLeader),
        }
    }

    /// Writes a last segment, so that no restore takes the earlier ones for complete.
    async fn end(&mut self) -> Result<(), RoundError> {
        let Some(head) = self.head.clone().filter(|head| head.phase != ArchivePhase::Ended) else { return Ok(()) };
        self.propose_head().await?;
        self.checkpoints = Checkpoints::default();
        self.failures_in_a_row = self.failures_in_a_row.min(1);
        let store = self.archive.config.store.to_string();
        let phase = ArchivePhase::Ended;
        let manifest = Manifest { id: head.segment, horizon: head.horizon, phase, store, ..Manifest::default() };
        let id = SegmentId { number: head.segment.number + 1, ..self.next_id() };
        if self.store(Segment { manifest: manifest.clone(), ..Segment::default() }, id).await.is_ok() {
            return Ok(());
        }
        let bucket = self.archive.writer()?;
        match bucket.mark_ended(id).await {
            // Only garbage collection makes room, and it waits for the end of the archive.
            Err(StorageError::Full { .. }) if !bucket.is_fenced().await? => {
                let objects = bucket.list().await?;
                if !confirm_leadership(&self.archive.cluster).await || self.archive.cluster.view().is_archive_enabled()
                {
                    return Err(RoundError::NotLeader);
                }
                bucket.delete(&objects).await?;
            }
            result => result?,
        }
        self.set_manifest(Manifest { id, ..manifest });
        Ok(())
    }
}

async fn switched_off(cluster: &Cluster) {
    if cluster.root().applied().wait_for(|_| !cluster.view().is_archive_enabled()).await.is_err() {
        std::future::pending().await
    }
}

fn absent_shards(root: &RootState, reads: &ShardReads) -> BTreeSet<ShardId> {
    root.archived_shards().into_iter().filter(|shard| reads.entries.get(shard).is_none_or(|new| new.has_more)).collect()
}
