//! Finds a topic or a group in a restore point.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use milepost_cluster::archive::Archive;
use milepost_cluster::metadata::{CONSUMER_OFFSETS, Cluster, PointId, RootState, Topic};
use milepost_coordinator::coordinator_partition;
use milepost_types::{LeaderEpoch, Offset, ROOT_SHARD, ShardId, Timestamp};
use tokio::task::JoinHandle;
use tokio::time::timeout;

use super::{POINT_TIMEOUT, PastGroup, PastOffset, PastPartition, PastTopic};
use crate::restore::{PastCluster, Wanted, format_time};

/// Each has a shard in memory.
const LOADS_MAX: usize = 4;
/// Far below the timeout of a request.
const WAIT_MAX: Duration = Duration::from_secs(5);

/// By name and time. Listing the archive of a week takes longer than a request may.
pub(super) struct Loads<T>(Mutex<BTreeMap<(String, Timestamp), Load<T>>>);

type Load<T> = JoinHandle<anyhow::Result<T>>;

impl<T> Default for Loads<T> {
    fn default() -> Self {
        Loads(Mutex::default())
    }
}

impl<T: Send + 'static> Loads<T> {
    /// Continues the load with this key, or starts it. `None` if it has not ended yet.
    pub async fn poll(
        &self,
        key: (String, Timestamp),
        load: impl Future<Output = anyhow::Result<T>> + Send + 'static,
    ) -> anyhow::Result<Option<T>> {
        let mut task = {
            let mut tasks = self.0.lock().expect("no holder panics");
            let running = tasks.remove(&key);
            tasks.retain(|_, task| !task.is_finished());
            ensure!(
                running.is_some() || tasks.len() < LOADS_MAX,
                "{LOADS_MAX} restore points are being loaded: try again"
            );
            running.unwrap_or_else(|| tokio::spawn(load))
        };
        let Ok(result) = timeout(WAIT_MAX, &mut task).await else {
            self.0.lock().expect("no holder panics").insert(key, task);
            return Ok(None);
        };
        result?.map(Some)
    }
}

pub(super) struct TopicPlan {
    pub point: PointId,
    pub topic: Arc<Topic>,
    pub last_epoch: LeaderEpoch,
    pub report: PastTopic,
}

/// Waits for a round of the archive, and returns the shards whose entries it has not got. Without a round, that is the root shard.
async fn absent_shards(cluster: &Cluster) -> BTreeSet<ShardId> {
    let has_failed = timeout(POINT_TIMEOUT, cluster.wait_for_archive(&[])).await.is_err();
    let mut absent = cluster.view().archive_head().map(|head| head.absent.clone()).unwrap_or_default();
    absent.extend(has_failed.then_some(ROOT_SHARD));
    absent
}

pub(super) async fn find_topic(
    archive: Arc<Archive>,
    cluster: Cluster,
    name: String,
    time: Timestamp,
) -> anyhow::Result<TopicPlan> {
    let absent = absent_shards(&cluster).await;
    let mut past = PastCluster::load(&archive, Wanted::Time(time)).await?;
    let time_ms = past.id.segment.time;
    let deleted =
        Vec::from_iter(past.root.topics().filter(|of| of.name == name && !past.root.is_purged(of.id)).cloned());
    let live = past.root.topic_by_name(&name);
    ensure!(
        live.is_some() || deleted.len() < 2,
        "several deleted topics had that name: choose a time before the deletion"
    );
    let topic = live.or(deleted.first()).cloned();
    let shards = BTreeSet::from_iter(topic.iter().flat_map(|topic| topic.placement.clone()));
    let warnings = Vec::from_iter(past.expect_complete(&shards, &absent).await?);
    let topic = topic.with_context(|| format!("there was no topic {name:?} at {}", format_time(time)))?;
    let mut partitions = vec![PastPartition::default(); topic.placement.len()];
    let mut last_epoch = LeaderEpoch(0);
    for shard in shards {
        for of in past.take_shard(shard).await?.partitions().filter(|of| of.id.topic == topic.id) {
            let Some(partition) = partitions.get_mut(of.id.index as usize) else { continue };
            let bytes = of.pointers.stored_bytes();
            *partition =
                PastPartition { log_start_offset: of.log_start_offset, high_watermark: of.high_watermark, bytes };
            last_epoch = of.leader_epochs.last().map_or(last_epoch, |(epoch, _)| last_epoch.max(*epoch));
        }
    }
    Ok(TopicPlan { point: past.id, topic, last_epoch, report: PastTopic { time_ms, partitions, warnings } })
}

pub(super) async fn find_group(
    archive: Arc<Archive>,
    cluster: Cluster,
    id: String,
    time: Timestamp,
) -> anyhow::Result<PastGroup> {
    let absent = absent_shards(&cluster).await;
    let mut past = PastCluster::load(&archive, Wanted::Time(time)).await?;
    let missing = || format!("group {id:?} had no offsets at {}", format_time(time));
    let coordinator = past.root.topic_by_name(CONSUMER_OFFSETS).and_then(|topic| coordinator_partition(topic, &id));
    let Some((own_shard, coordinator)) = coordinator else {
        past.expect_complete(&BTreeSet::new(), &absent).await?;
        bail!(missing())
    };
    let own = past.take_shard(own_shard).await?;
    let group = own.slot_of(&coordinator).and_then(|slot| own.groups().get(slot, &id));
    let is_share_group = group.is_some_and(|group| group.share().is_some());
    let shards = BTreeSet::from_iter(if is_share_group { past.root.archived_shards() } else { vec![own_shard] });
    let warnings = Vec::from_iter(past.expect_complete(&shards, &absent).await?);
    let group = group.with_context(missing)?;
    let mut found =
        Vec::from_iter(group.offsets.iter().map(|(partition, of)| (*partition, of.offset, of.metadata.clone())));
    if is_share_group {
        for shard in shards {
            let state = if shard == own_shard { own.clone() } else { past.take_shard(shard).await? };
            let starts = state.share_partitions().of_group(&id);
            found
                .extend(starts.filter_map(|(slot, of)| {
                    Some((state.partition_in_slot(slot)?.id, of.start_offset, String::new()))
                }));
        }
    }
    found.retain(|(_, offset, _)| offset.0 >= 0);
    ensure!(!found.is_empty(), missing());
    let view = cluster.view();
    let (mut offsets, mut deleted) = (Vec::new(), BTreeSet::new());
    for (partition, offset, metadata) in found {
        let original = view.active_topic(partition.topic).map(|topic| (topic, offset));
        match original.or_else(|| in_restored_copy(&view, past.root.topic(partition.topic)?, partition.index, offset)) {
            Some((topic, offset)) => {
                offsets.push(PastOffset { topic: topic.name.clone(), partition: partition.index, offset, metadata })
            }
            None => deleted.extend(past.root.active_topic(partition.topic).map(|topic| topic.name.clone())),
        }
    }
    offsets.sort_by(|a, b| (&a.topic, a.partition).cmp(&(&b.topic, b.partition)));
    let deleted_topics = Vec::from_iter(deleted);
    Ok(PastGroup { time_ms: past.id.segment.time, is_share_group, offsets, deleted_topics, warnings })
}

/// The topic that `topics restore` has created from `source` under the same name, and the offset there. A copy from an earlier
/// time ends sooner, and its later records are new to the group.
fn in_restored_copy<'a>(
    view: &'a RootState,
    source: &Topic,
    index: i32,
    offset: Offset,
) -> Option<(&'a Arc<Topic>, Offset)> {
    let topic = view.topic_by_name(&source.name).filter(|topic| index < topic.live_partitions)?;
    let copy = view.mirror_topic(topic.id).filter(|copy| copy.source_id == source.id)?;
    Some((topic, copy.end_offsets.get(index as usize).map_or(offset, |end| offset.min(*end))))
}
