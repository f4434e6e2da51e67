//! Builds the first state of the next incarnation from one restore point, a shard at a time.

use std::collections::{BTreeMap, BTreeSet};

use milepost_base::runtime::now_ms;
use milepost_cluster::archive::{ArchiveObject, ArchiveWriter, ArchivedRoot, Manifest, Segment, ShardLog};
use milepost_cluster::metadata::{ArchivePhase, Checkpoint, RootState, SegmentId, is_internal};
use milepost_raft::RaftNode;
use milepost_shard::{RestoredPartition, ShardRestore, ShardState, Writer, invariants};
use milepost_storage::StorageError;
use milepost_types::{LeaderEpoch, Offset, Partition, ROOT_SHARD, ShardId};

use crate::restore::brokers::FormerBrokers;
use crate::restore::dropped::{TopicLengths, describe_dropped};
use crate::restore::gaps::EmptyRanges;
use crate::restore::journal::{JournalLosses, summarize};
use crate::restore::objects::{Listing, References};
use crate::restore::point::RestorePoint;
use crate::restore::tail::{Tail, TailReader};
use crate::restore::time::Commits;
use crate::restore::{LossKind, PartitionGap, Restore, RestoreReport};

/// Elections that a shard may have had after its last archived entry.
const UNARCHIVED_TERMS: u64 = 1 << 16;
/// Offsets that a partition may have assigned to records of which the bucket has no trace.
const OFFSET_GAP: u64 = 1 << 30;

const ROOT_FROM_BROKER: &str = "A running broker has the cluster metadata, but passes on neither users nor dynamic broker \
    configs. Note them now with `milepost config get`; log.retention.ms is -1 until you set it";

#[derive(Clone, Copy)]
pub(super) struct Plan<'a> {
    pub segments: &'a BTreeSet<SegmentId>,
    pub listing: &'a Listing,
    /// The point and its tail have all that was acknowledged.
    pub is_exact: bool,
    /// Not needed for an earlier time, or to find out whether a point can be used.
    pub reads_tail: bool,
    /// Set when the cluster is fenced. The result is then stored.
    pub writer: Option<&'a ArchiveWriter>,
    /// In an exact restore, their replicas replace older and damaged states of the archive.
    pub survivors: Option<&'a FormerBrokers>,
    /// For a restore to an earlier time: the latest state, whose offsets and leader epochs clients have seen.
    pub newer: Option<&'a Rebuilt>,
}

#[derive(Default)]
pub(super) struct Rebuilt {
    pub report: RestoreReport,
    pub phase: ArchivePhase,
    /// The internal addresses of the former brokers.
    pub addresses: BTreeSet<String>,
    /// Of the next incarnation.
    pub first_segment: Segment,
    root: RootState,
    lacks_key: bool,
    /// For each partition, the first offset that the former cluster has not assigned.
    ends: BTreeMap<Partition, Offset>,
    lengths: TopicLengths,
}

struct Rebuilder<'a> {
    restore: &'a Restore<'a>,
    plan: Plan<'a>,
    point: RestorePoint,
    tails: TailReader<'a>,
    epoch_base: LeaderEpoch,
    commits: Commits,
    open_transactions: BTreeSet<(i64, u64)>,
    references: References,
    result: Rebuilt,
}

fn omitted_secrets(root: &RootState) -> String {
    let configs = "the cluster had no archive_key_file, so broker configs that Milepost does not know are not restored";
    if root.scram_credentials().has_secret() {
        return configs.to_owned();
    }
    format!(
        "{configs}. If it ran release 0.2.2 or an earlier one, neither are its users: set initial_credentials_file on all \
         brokers. If they have started without it and nobody can log in, stop them, set it, and restore again"
    )
}

impl Restore<'_> {
    pub(super) async fn rebuild(&self, id: SegmentId, plan: Plan<'_>) -> Result<Rebuilt, StorageError> {
        let mut point = self.load_point(id, plan.segments).await?;
        let mut report = RestoreReport { segment: id.to_string(), time_ms: id.time, ..RestoreReport::default() };
        let archived = match (self.load_root(&mut point).await, plan.survivors.filter(|_| plan.is_exact)) {
            (Err(error), Some(survivors)) if error.is_damage() => {
                let index = point.manifest.shards.get(&ROOT_SHARD).map_or(0, |log| log.index);
                let Some(mut state) = survivors.root_from(index).await else { return Err(error) };
                state.suspend_default_retention();
                report.add_loss(LossKind::Damage, format!("{error}. {ROOT_FROM_BROKER}"));
                ArchivedRoot { state, lacks_key: false }
            }
            (archived, _) => archived?,
        };
        let (mut root, manifest) = (archived.state, &point.manifest);
        let mut addresses: BTreeSet<String> = root.brokers().map(|broker| broker.internal_address.clone()).collect();
        let mut result = Rebuilt { lacks_key: archived.lacks_key, phase: manifest.phase, ..Rebuilt::default() };
        let mut omits_secrets = manifest.omits_secrets;
        if let Some(newer) = plan.newer {
            root.keep_from_newer(&newer.root);
            addresses.clone_from(&newer.addresses);
            result.lacks_key |= newer.lacks_key;
            report.warnings.clone_from(&newer.report.warnings);
            omits_secrets = false;
        } else if !plan.is_exact {
            root.fail_promotions();
        }
        if result.lacks_key {
            report.add_loss(
                LossKind::Key,
                "no key in archive_key_file decrypts the users and the hidden broker configs".into(),
            );
        }
        report.warnings.extend(omits_secrets.then(|| omitted_secrets(&root)));
        if manifest.phase != ArchivePhase::Restorable {
            report
                .add_loss(LossKind::Incomplete, "this restore point may lack shards, and parts of transactions".into());
        }
        let terms = manifest.shards.values().map(|log| log.term).max().unwrap_or(0).saturating_add(UNARCHIVED_TERMS);
        let rebuilder = Rebuilder {
            restore: self,
            plan,
            tails: TailReader::new(self, plan.listing, None),
            epoch_base: root.begin_incarnation(self.next.incarnation, terms),
            commits: Commits::new(manifest, &root),
            point,
            open_transactions: BTreeSet::new(),
            references: References::default(),
            result: Rebuilt { report, addresses, root, ..result },
        };
        Box::pin(rebuilder.run()).await
    }
}

impl Rebuilder<'_> {
    async fn run(mut self) -> Result<Rebuilt, StorageError> {
        let Restore { config, keys, progress, .. } = self.restore;
        let next = &self.restore.next;
        // The number is random, so that two restores at the same time use different keys.
        let id = SegmentId { term: 0, time: now_ms(), number: rand::random::<u16>().into() };
        let shards = partitions_by_shard(&self.result.root);
        self.abort_unstored_commits(&shards).await?;
        let mut checkpoints = BTreeMap::new();
        for (shard, partitions) in &shards {
            progress(format!("rebuilding shards: {} of {}", checkpoints.len() + 1, shards.len()));
            let state = self.rebuild_shard(*shard, partitions).await?;
            let mut checkpoint = Checkpoint::new(RaftNode::SEED_INDEX, id);
            if let Some(writer) = self.plan.writer {
                writer.extend_checkpoint(*shard, &mut checkpoint, &state.to_snapshot()).await?;
            }
            checkpoints.insert(*shard, checkpoint);
        }
        self.complete_report();
        self.result.root.complete_restore(id, &checkpoints);
        let log = |checkpoint: Checkpoint| ShardLog {
            index: checkpoint.index,
            checkpoint: Some(checkpoint),
            ..ShardLog::default()
        };
        let manifest = &mut self.result.first_segment.manifest;
        *manifest = Manifest {
            id,
            horizon: id,
            phase: ArchivePhase::Restorable,
            store: config.store.to_string(),
            root_voters: BTreeSet::from([next.incarnation.first_node()]),
            shards: checkpoints.into_iter().map(|(shard, checkpoint)| (shard, log(checkpoint))).collect(),
            ..Manifest::default()
        };
        if let Some(writer) = self.plan.writer {
            writer
                .put_root(self.result.root.clone(), keys, Checkpoint::new(RaftNode::SEED_INDEX, id), manifest)
                .await?;
        }
        Ok(self.result)
    }

    async fn load_state(&mut self, shard: ShardId) -> Result<ShardState, StorageError> {
        let index = self.point.manifest.shards.get(&shard).map_or(0, |log| log.index);
        let Some(survivors) = self.plan.survivors.filter(|_| self.plan.is_exact) else {
            return self.restore.load_shard(&mut self.point, shard).await;
        };
        // A verification reads the archive in any case.
        let later = if self.plan.writer.is_some() { survivors.state_from(shard, index + 1).await } else { None };
        let state = match later {
            Some(state) => state,
            None => match self.restore.load_shard(&mut self.point, shard).await {
                Err(error) if error.is_damage() => {
                    let Some(state) = survivors.state_from(shard, index).await else { return Err(error) };
                    let Rebuilt { report, .. } = &mut self.result;
                    let text = format!("{error}. --execute takes the shard from a broker, so leave those running");
                    // Regular verifications must fail: the bucket alone is not enough.
                    if !self.restore.options.execute {
                        report.add_loss(LossKind::Damage, text);
                    }
                    state
                }
                archived => return archived,
            },
        };
        self.result.report.shards_from_brokers += 1;
        Ok(state)
    }

    /// All shards must agree on a transaction, and only one is in memory at a time. So they are loaded twice.
    async fn abort_unstored_commits(
        &mut self,
        shards: &BTreeMap<ShardId, BTreeMap<Partition, RestoredPartition>>,
    ) -> Result<(), StorageError> {
        if self.commits.unchecked.is_empty() {
            return Ok(());
        }
        let (point, report) = (self.point.clone(), self.result.report.clone());
        for shard in std::mem::take(&mut self.commits.unchecked) {
            let Some(partitions) = shards.get(&shard) else { continue };
            let mut state = self.load_state(shard).await?;
            state.set_partitions(partitions);
            self.commits.check(self.restore, &state, Some(self.plan.listing)).await?;
        }
        (self.point, self.result.report) = (point, report);
        Ok(())
    }

    async fn rebuild_shard(
        &mut self,
        shard: ShardId,
        partitions: &BTreeMap<Partition, RestoredPartition>,
    ) -> Result<ShardState, StorageError> {
        let (restore, plan) = (self.restore, self.plan);
        let mut state = self.load_state(shard).await?;
        state.set_partitions(partitions);
        let is_deep = restore.options.deep && plan.writer.is_none();
        restore.check_references(&self.result.root, &state, plan.listing, is_deep, &mut self.references).await?;
        let tail = if plan.reads_tail { self.tails.read(shard, &state).await? } else { Tail::default() };
        if plan.writer.is_some() {
            let objects: BTreeSet<_> = tail.batches.values().flatten().map(|batch| batch.object).collect();
            for object in objects {
                restore.make_durable(object, plan.listing).await?;
            }
        }
        for object in &tail.unreadable {
            self.result.report.add_loss(
                LossKind::Damage,
                format!("{} of the tail is missing or damaged", restore.paths.key(*object)),
            );
        }
        let is_exact = plan.is_exact && tail.unreadable.is_empty();
        let Rebuilt { root, report, .. } = &mut self.result;
        let JournalLosses { lost, uncertain } = JournalLosses::find(root, &state, plan.listing, &tail, report);
        let gaps = self.gap_ranges(&state, &tail, is_exact, &uncertain);
        let gaps = restore.store_gaps(shard, gaps, plan.writer.is_some()).await?;
        let lost = restore.store_gaps(shard, lost, plan.writer.is_some()).await?;
        self.open_transactions.extend(state.open_transactions());
        let changes = ShardRestore {
            time: now_ms(),
            epoch_base: self.epoch_base,
            broker_epoch: restore.next.incarnation.first_epoch(),
            commits: &self.commits.transactions,
            is_exact,
            uncertain,
            lost,
            gaps: gaps.into_iter().filter_map(|(partition, of)| Some((partition, of.into_values().next()?))).collect(),
            tails: tail.batches,
        };
        let appended = state.restore(&changes, || self.result.root.issue_producer_id());
        if !invariants::hold(&state) {
            let segment = restore.bucket.key(ArchiveObject::Segment(self.point.manifest.id));
            return Err(StorageError::corrupt(&segment, format!("the state of shard {shard} is invalid")));
        }
        let report = &mut self.result.report;
        report.tail_records += appended.iter().sum::<u64>();
        report.tail_partitions += appended.len();
        report.groups += state.groups().len();
        Ok(state)
    }

    /// The partitions that need a gap.
    fn gap_ranges(
        &mut self,
        state: &ShardState,
        tail: &Tail,
        is_exact: bool,
        uncertain: &BTreeSet<Partition>,
    ) -> EmptyRanges {
        let Restore { bucket, next, options, .. } = self.restore;
        // Each incarnation since this point may have continued the partition, behind a gap of its own.
        let incarnations = i64::from(next.incarnation.0 - bucket.incarnation.0);
        let unknown = options.offset_gap.unwrap_or(OFFSET_GAP) as i64 * incarnations;
        let Rebuilt { root, report, ends, lengths, .. } = &mut self.result;
        let mut gaps = EmptyRanges::new();
        for partition in state.partitions() {
            let (id, start) = (partition.id, partition.high_watermark);
            let Some(topic) = root.topic(id.topic).filter(|topic| !is_internal(&topic.name)) else { continue };
            let batches = tail.batches.get(&id).map_or(&[][..], Vec::as_slice);
            let in_tail: i64 = batches.iter().map(|batch| i64::from(batch.metadata.offset_count)).sum();
            *lengths.entry(id.topic).or_default() += start.0 + in_tail;
            let known = partition.unarchived_offsets(batches);
            let newer = self.plan.newer.and_then(|newer| newer.ends.get(&id)).filter(|end| **end >= start);
            let unknown = if is_exact && !uncertain.contains(&id) { 0 } else { unknown };
            // A running copy gets the offsets of its source again. Other read-only partitions may have been promoted later.
            let is_latest = self.plan.is_exact && self.plan.newer.is_none();
            let stays_read_only = root.mirror_topic(topic.id).is_some_and(|copy| copy.state.follows_source())
                || is_latest && partition.writer() != Writer::Clients;
            let end = if stays_read_only { start } else { newer.copied().unwrap_or(start + known + unknown) };
            // The partitions of a deleted topic may have been removed, and created again by this restore.
            if !topic.deleting || start > Offset(0) {
                ends.insert(id, end);
            }
            let gap = || PartitionGap {
                topic: topic.name.clone(),
                partition: id.index,
                first_offset: start.0,
                end_offset: end.0,
            };
            if uncertain.contains(&id) && self.plan.newer.is_none() {
                report.uncertain.push(gap());
            }
            if end > start {
                gaps.entry(id).or_default().push(start..end);
                report.gaps.push(gap());
            }
        }
        gaps
    }

    fn complete_report(&mut self) {
        let Rebuilt { report, root, lengths, .. } = &mut self.result;
        if let Some(newer) = self.plan.newer {
            report.warnings.extend(describe_dropped(&newer.root, &newer.lengths, lengths));
        }
        report.cluster_id.clone_from(&self.restore.cluster_id);
        report.incarnation = self.restore.bucket.incarnation.0;
        report.topics = root.topics().filter(|topic| !topic.deleting && !is_internal(&topic.name)).count();
        (report.acls, report.users) = (root.acls().len(), root.scram_credentials().users().count());
        (report.objects_referenced, report.objects_missing) =
            (self.references.all.len(), self.references.missing.len());
        report.transactions_committed = self.open_transactions.intersection(&self.commits.transactions).count();
        report.transactions_aborted = self.open_transactions.len() - report.transactions_committed;
        summarize(report, self.restore.options.execute);
        for object in &self.references.missing {
            report.add_loss(
                LossKind::Damage,
                format!("{} is missing or damaged (see `milepost repair`)", self.restore.paths.key(*object)),
            );
        }
    }
}

pub(super) fn partitions_by_shard(root: &RootState) -> BTreeMap<ShardId, BTreeMap<Partition, RestoredPartition>> {
    let mut shards: BTreeMap<ShardId, BTreeMap<_, _>> = BTreeMap::new();
    for topic in root.topics() {
        let log_append_time = root.uses_append_time(topic);
        let restored = RestoredPartition { log_append_time, timestamp_type_revision: topic.append_time_version };
        for (index, shard) in (0..).zip(&topic.placement) {
            shards.entry(*shard).or_default().insert(Partition { topic: topic.id, index }, restored);
        }
    }
    shards
}
