//! Chooses the restore point: the newest one, unless the operator names a time or the archive is not whole.

use std::collections::BTreeSet;

use milepost_base::runtime::now_ms;
use milepost_cluster::archive::{ArchiveBucket, ArchiveWriter, Manifest};
use milepost_cluster::metadata::{ArchivePhase, Incarnation, SegmentId};
use milepost_storage::StorageError;
use milepost_types::Timestamp;

use crate::restore::brokers::FormerBrokers;
use crate::restore::lag::{PointInTime, Unarchived};
use crate::restore::rebuild::{Plan, Rebuilt};
use crate::restore::{LossKind, Restore, RestoreError, format_time, refuse};

impl<'a> Restore<'a> {
    /// Rebuilds the cluster at the chosen point. With a `writer`, it also stores the checkpoints.
    pub(super) async fn choose(
        &self,
        segments: &BTreeSet<SegmentId>,
        writer: Option<&ArchiveWriter>,
        survivors: Option<&FormerBrokers>,
    ) -> Result<Rebuilt, RestoreError> {
        let (newest, mut losses) = self.newest_manifest(segments).await?;
        let candidates = restore_points(segments, &newest);
        let earlier = match self.options.to {
            Some(time) => Some(self.point_at(time).await?),
            None => None,
        };
        let is_copy = !self.config.store.is_same_as(&newest.store) || self.options.offset_gap.is_some();
        if is_copy {
            losses.push(LossKind::Copy.describe(format!(
                "the store is taken for a copy of {}, and its newest objects may be missing",
                newest.store
            )));
        }
        match newest.phase {
            ArchivePhase::Restorable if !self.bucket.has_ended_after(newest.id).await? => {}
            ArchivePhase::Starting => {
                losses.push(LossKind::Incomplete.describe("the archive has not reached all shards since it began"))
            }
            _ => losses.push(
                LossKind::Incomplete
                    .describe(format!("the archive was switched off, and ends at {}", format_time(newest.id.time))),
            ),
        }
        // After the segments, so that it has all that they reference.
        let listing = &self.list_objects().await?;
        let dry =
            Plan { segments, listing, is_exact: false, reads_tail: true, writer: None, survivors: None, newer: None };
        let latest = if earlier.is_none() { Plan { writer, survivors, ..dry } } else { dry };
        let mut rebuilt = None;
        if losses.is_empty() {
            match self.rebuild(newest.id, Plan { is_exact: true, ..latest }).await {
                Err(error) if error.is_damage() => losses.push(damage_of(&error)),
                result => rebuilt = Some(result?),
            }
        }
        let mut rebuilt = match rebuilt {
            Some(rebuilt) => rebuilt,
            None => match self.search(&candidates, Plan { reads_tail: false, ..dry }, is_copy).await? {
                Some(id) => self.rebuild(id, latest).await?,
                None => return refuse(format!("no restore point can be read: {}", losses.join("; "))),
            },
        };
        if let Some(point @ PointInTime { source, segments, id, .. }) = &earlier {
            let warning = point.expect_complete(None, Unarchived::Tail(listing)).await?;
            let plan = Plan { segments, writer, newer: Some(&rebuilt), reads_tail: false, ..dry };
            rebuilt = source.rebuild(*id, plan).await?;
            rebuilt.report.warnings.extend(warning);
        }
        rebuilt.report.losses.splice(..0, losses);
        rebuilt.report.oldest_time_ms = newest.horizon.time;
        Ok(rebuilt)
    }

    /// The last point before this time, with the archive that has it. Until the horizon of an incarnation advances, all
    /// objects of the previous one exist. So a restore to a wrong time can be corrected.
    pub(super) async fn point_at(&self, time: Timestamp) -> Result<PointInTime<'a>, RestoreError> {
        let requested = format_time(time);
        if time > now_ms() {
            return refuse(format!("{requested} is in the future: times are in UTC"));
        }
        let mut source = self.clone();
        loop {
            let segments = source.segments().await?;
            let (newest, _) = source.newest_manifest(&segments).await?;
            let mut points = restore_points(&segments, &newest);
            points.retain(|id| *id != newest.id || newest.phase != ArchivePhase::Ended);
            if let Some(id) = points.into_iter().find(|id| id.time <= time) {
                return Ok(PointInTime { source, segments, id, time });
            }
            if newest.horizon.term > 0 || source.bucket.incarnation == Incarnation::FIRST {
                return refuse(format!(
                    "{requested} is before the oldest restore point, {}",
                    format_time(newest.horizon.time)
                ));
            }
            source.bucket = ArchiveBucket::new(
                self.bucket.store.clone(),
                &self.paths,
                Incarnation(source.bucket.incarnation.0 - 1),
            );
        }
    }

    /// Also returns a loss if newer segments are damaged.
    async fn newest_manifest(&self, segments: &BTreeSet<SegmentId>) -> Result<(Manifest, Vec<String>), RestoreError> {
        let mut damage = None;
        for id in segments.iter().rev() {
            match self.bucket.segment(*id).await {
                Err(error) if error.is_damage() => damage = damage.or(Some(damage_of(&error))),
                segment => return Ok((segment?.manifest, Vec::from_iter(damage))),
            }
        }
        refuse(damage.unwrap_or_else(|| {
            format!(
                "cluster {} has no log archive. That needs format level 2 and milepost.archive.enable",
                self.cluster_id
            )
        }))
    }

    /// The newest point that can be read. In a copy, one with all its objects is preferred.
    ///
    /// Each attempt loads the whole cluster. So the steps grow by a quarter, and the last one is then bisected.
    async fn search(
        &self,
        newest_first: &[SegmentId],
        plan: Plan<'_>,
        is_copy: bool,
    ) -> Result<Option<SegmentId>, RestoreError> {
        let mut readable = None;
        // No point before `low` was usable, and that at `high` is.
        let (mut low, mut high) = (0, newest_first.len());
        while low < high {
            let position = if high == newest_first.len() { (low + low / 4).min(high - 1) } else { (low + high) / 2 };
            let id = newest_first[position];
            let is_usable = match self.rebuild(id, plan).await {
                Err(error) if error.is_damage() => false,
                rebuilt => {
                    let Rebuilt { phase, report, .. } = rebuilt?;
                    readable = readable.max(Some((phase == ArchivePhase::Restorable, id)));
                    phase == ArchivePhase::Restorable
                        && (!is_copy || report.objects_missing == 0 && report.lost.is_empty())
                }
            };
            if is_usable { high = position } else { low = position + 1 }
        }
        Ok(newest_first.get(high).copied().or(readable.map(|(_, id)| id)))
    }
}

fn damage_of(error: &StorageError) -> String {
    LossKind::Damage.describe(format!("the archive is damaged: {error}"))
}

/// The newest first.
fn restore_points(segments: &BTreeSet<SegmentId>, newest: &Manifest) -> Vec<SegmentId> {
    segments.range(newest.horizon.min(newest.id)..=newest.id).rev().copied().collect()
}
