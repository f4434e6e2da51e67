//! Deletes the objects of the archive that no restore point from the horizon on needs, and detects missing ones.

use std::collections::BTreeSet;

use milepost_storage::StorageError;
use tracing::warn;

use crate::archive::{ArchiveBucket, ArchiveObject, ArchiveWriter, Maintenance, Manifest, Owner, confirm_leadership};
use crate::metadata::{ArchivePhase, Cluster, Incarnation, SegmentId};

/// The horizon is stored before it is in the cluster metadata, so this is safe on a former or fenced controller too.
pub async fn prune(cluster: &Cluster, bucket: &ArchiveBucket, owner: &Owner) -> Result<(), StorageError> {
    let Some(head) = cluster.view().archive_head().cloned() else { return Ok(()) };
    let bucket = bucket.writer(owner)?;
    let mut objects = bucket.list().await?;
    let segments = objects.iter().filter_map(ArchiveObject::segment_id).collect();
    delete_other_branches(cluster, &bucket, head.segment, &segments).await?;
    let oldest = if head.phase == ArchivePhase::Ended {
        Manifest { id: head.segment, ..Manifest::default() }
    } else {
        let is_intact = match bucket.segment(head.segment).await {
            Err(error) if !error.is_damage() => return Err(error),
            newest => newest.is_ok_and(|newest| has_all_objects(&newest.manifest, &objects)),
        };
        if !is_intact {
            warn!(segment = %head.segment, "objects of the log archive are missing, writing new checkpoints");
            Maintenance { damaged: Some(head.segment), ..Maintenance::default() }.request(cluster).await;
        }
        bucket.segment(head.horizon).await?.manifest
    };
    objects.retain(|object| is_outdated(*object, &oldest));
    bucket.delete(&objects).await?;
    // From now on, the records of earlier incarnations' restore points may be deleted.
    if oldest.id.term > 0 {
        for earlier in Incarnation::FIRST.0..bucket.incarnation.0 {
            let earlier = ArchiveBucket::new(bucket.store.clone(), &bucket.paths, Incarnation(earlier));
            earlier.writer(owner)?.delete(&earlier.list().await?).await?;
        }
    }
    if bucket.incarnation > Incarnation::FIRST {
        // Reading these objects copies them to the zones that lack them.
        ArchiveBucket::newest(bucket.store.clone(), &bucket.paths).await?.founder().await?;
    }
    Ok(())
}

async fn delete_other_branches(
    cluster: &Cluster,
    bucket: &ArchiveWriter,
    head: SegmentId,
    listed: &BTreeSet<SegmentId>,
) -> Result<(), StorageError> {
    let mut foreign = bucket.foreign_segments(head, listed).await?;
    if listed.last().is_some_and(|newest| newest.term > head.term) {
        if !confirm_leadership(cluster).await {
            return Ok(());
        }
        // This cluster had no later controller at the time of the listing.
        let term = cluster.root().applied().borrow().term;
        foreign.extend(listed.iter().filter(|id| id.term > term));
    }
    let Some(newest) = foreign.last() else { return Ok(()) };
    warn!(%newest, count = foreign.len(), "deleting the segments of another copy of this cluster");
    // Without the lower numbers, the higher ones would look like successors of the head.
    for is_higher in [true, false] {
        let part = foreign.iter().filter(|id| (id.number >= head.number) == is_higher);
        let part: BTreeSet<_> = part.copied().map(ArchiveObject::Segment).collect();
        bucket.delete(&part).await?;
    }
    Ok(())
}

fn is_outdated(object: ArchiveObject, oldest: &Manifest) -> bool {
    match object {
        ArchiveObject::Segment(id) => id < oldest.needs_from(),
        // An upload that has started before the horizon may be a part of later segments only.
        ArchiveObject::CheckpointPart { shard, started, .. } => match oldest.shards.get(&shard) {
            Some(log) => log.checkpoint.is_some_and(|checkpoint| started < checkpoint.started),
            None => started < oldest.id,
        },
        ArchiveObject::Cycle(_) | ArchiveObject::LostNode(_) | ArchiveObject::Sweep(_) => false,
    }
}

fn has_all_objects(manifest: &Manifest, listed: &BTreeSet<ArchiveObject>) -> bool {
    let from = manifest.needs_from();
    let numbers: BTreeSet<u64> = listed.iter().filter_map(|object| Some(object.segment_id()?.number)).collect();
    let mut checkpoints = manifest.shards.iter().filter_map(|(shard, log)| Some((*shard, log.checkpoint?)));
    (from.number..=manifest.id.number).all(|number| numbers.contains(&number))
        && checkpoints.all(|(shard, checkpoint)| {
            (0..checkpoint.parts).all(|part| listed.contains(&ArchiveObject::part(shard, &checkpoint, part)))
        })
}

#[cfg(test)]
#[path = "prune_test.rs"]
mod tests;
