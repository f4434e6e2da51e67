//! Gives this broker's partitions of a mirror to fetchers, one for each leader at the source.
//!
//! A partition belongs to the broker that serves it in the zone of its source leader, so records cross no zone. Two brokers
//! may copy it for a moment. The shard then rejects the batches of the slower one.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use milepost_base::config::HostPort;
use milepost_cluster::dynamic_config::TopicClass;
use milepost_cluster::metadata::{MirrorTopic, RootState, Topic, slice_of};
use milepost_cluster::zone::{ZoneMapping, known_zones};
use milepost_records::commit::SlotResolver;
use milepost_types::{BrokerId, LeaderEpoch, Partition, ShardId, StorageClass, Timestamp, TopicId};
use tokio::sync::{Semaphore, watch};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use super::fetcher::Fetcher;
use super::findings::Findings;
use super::first_offsets::FirstOffsets;
use super::local_cluster::LocalCluster;
use super::local_offsets::LocalLogs;
use super::source::{Source, SourceBroker, SourceMetadata, Sources, text};
use super::uploader::Uploads;

const TICK: Duration = Duration::from_millis(500);
const METADATA_AGE_MAX: Duration = Duration::from_secs(10);

#[derive(Debug, PartialEq)]
pub(super) struct CopiedTopic {
    pub name: String,
    pub source_id: TopicId,
    pub revision: u64,
    pub epoch_base: LeaderEpoch,
    pub class: StorageClass,
    /// From this time on, the copy of a compacted topic is stale.
    pub stale_at: Option<Timestamp>,
}

#[derive(Debug, Clone, PartialEq)]
pub(super) struct AssignedPartition {
    pub topic: Arc<CopiedTopic>,
    pub shard: ShardId,
    /// At the source.
    pub leader_epoch: LeaderEpoch,
}

#[derive(Debug, Clone, PartialEq)]
pub(super) struct Assignment {
    pub leader: HostPort,
    pub partitions: BTreeMap<Partition, AssignedPartition>,
    /// For all fetchers of the mirror on this broker.
    pub bytes_per_second: Option<f64>,
}

/// Shared by the fetchers of a mirror.
pub(super) struct FetchContext {
    pub copying: Arc<Copying>,
    pub source: Arc<Source>,
    pub uploads: Uploads,
    pub slots: SlotResolver,
    pub first_offsets: FirstOffsets,
    pub needs_metadata: AtomicBool,
    /// When the rate allows the next fetch.
    pub next_fetch: Mutex<Instant>,
}

/// Shared by all tasks that copy partitions on this broker.
pub(super) struct Copying {
    pub local: Arc<LocalCluster>,
    pub logs: Arc<LocalLogs>,
    pub findings: Arc<Findings>,
    pub zones: ZoneMapping,
    /// Bytes between the request of a fetch and the commit of its records.
    pub memory: Arc<Semaphore>,
    pub memory_bytes: usize,
}

impl Copying {
    pub(super) async fn assign_partitions(self: &Arc<Self>, source: &Arc<Source>, uploads: Uploads) {
        let context = Arc::new(FetchContext {
            copying: self.clone(),
            source: source.clone(),
            uploads,
            slots: SlotResolver::new(self.local.cluster.clone(), self.local.shards.clone()),
            first_offsets: FirstOffsets::default(),
            needs_metadata: AtomicBool::new(true),
            next_fetch: Mutex::new(Instant::now()),
        });
        tokio::join!(context.first_offsets.follow(&self.local.cluster, source), self.run_fetchers(&context));
    }

    async fn run_fetchers(&self, context: &Arc<FetchContext>) {
        let source = &context.source;
        let mut tasks = JoinSet::new();
        let mut fetchers: BTreeMap<i32, watch::Sender<Assignment>> = BTreeMap::new();
        let (mut metadata, mut requested_at, mut partition_count) = (None, Instant::now(), 0);
        loop {
            let view = self.local.cluster.view();
            let topics = copied_topics(&view, &source.name);
            let count = topics.iter().map(|(topic, _)| topic.live_partitions).sum();
            let is_outdated = std::mem::replace(&mut partition_count, count) != count
                || context.needs_metadata.swap(false, Relaxed)
                || requested_at.elapsed() > METADATA_AGE_MAX;
            if is_outdated && !topics.is_empty() {
                let names: Vec<&str> = topics.iter().map(|(topic, _)| topic.name.as_str()).collect();
                let result = source.metadata(Some(&names)).await;
                self.findings.set_problem(&source.name, None, "metadata", result.as_ref().err().map(text));
                (metadata, requested_at) = (result.ok().or(metadata), Instant::now());
            }
            let mut assignments =
                metadata.as_ref().map_or_else(BTreeMap::new, |of| self.assign(&view, &source.name, of));
            drop(view);
            // A fetcher ends when its sender is dropped.
            fetchers.retain(|leader, sender| {
                let Some(new) = assignments.remove(leader).filter(|_| !sender.is_closed()) else { return false };
                sender.send_if_modified(|current| std::mem::replace(current, new) != *current);
                true
            });
            for (leader, assignment) in assignments {
                let (sender, receiver) = watch::channel(assignment);
                fetchers.insert(leader, sender);
                tasks.spawn(Fetcher::new(context.clone(), receiver).run());
            }
            while tasks.try_join_next().is_some() {}
            sleep(TICK).await;
        }
    }

    /// By the id of the source leader.
    fn assign(&self, view: &RootState, mirror: &str, metadata: &SourceMetadata) -> BTreeMap<i32, Assignment> {
        let known = known_zones(view);
        let zone = |broker: &SourceBroker| self.zones.resolve(broker.rack.as_deref()?, &known);
        let serving = metadata.brokers.iter().map(|(id, broker)| (*id, view.serving_brokers(zone(broker))));
        let serving: BTreeMap<i32, _> = serving.collect();
        let alive: Vec<BrokerId> = view
            .brokers()
            .filter(|broker| broker.alive && !view.is_avoided(broker.id))
            .map(|broker| broker.id)
            .collect();
        let mut assignments = BTreeMap::new();
        let (mut own, mut all) = (0, 0);
        for (local, copy) in copied_topics(view, mirror) {
            let Some(source) = metadata.topic(&local.name).ok().filter(|of| of.id == copy.source_id) else { continue };
            let topic = Arc::new(CopiedTopic {
                name: local.name.clone(),
                source_id: copy.source_id,
                revision: copy.revision,
                epoch_base: local.epoch_base,
                class: TopicClass::of(&local.configs, self.local.resolver(view)).bucket(),
                stale_at: self.local.stale_at(view, local, copy),
            });
            for ((index, &shard), &(leader, leader_epoch)) in (0..).zip(local.live_placement()).zip(&source.partitions)
            {
                let partition = Partition { topic: local.id, index };
                let Some((serving, of_shard)) = serving.get(&leader).zip(view.shard(shard)) else { continue };
                // A broker that is down keeps its slices for clients without a zone.
                let slice = slice_of(&partition);
                let broker = serving(of_shard, slice).or_else(|| alive.get(slice.checked_rem(alive.len())?).copied());
                all += 1;
                if broker != Some(self.local.cluster.broker_id()) {
                    continue;
                }
                own += 1;
                let assignment = assignments.entry(leader).or_insert_with(|| Assignment {
                    leader: metadata.brokers[&leader].address.clone(),
                    partitions: BTreeMap::new(),
                    bytes_per_second: None,
                });
                assignment
                    .partitions
                    .insert(partition, AssignedPartition { topic: topic.clone(), shard, leader_epoch });
            }
        }
        let rate = view.mirror(mirror).and_then(|mirror| mirror.settings.bytes_per_second);
        let share = rate.map(|rate| rate as f64 * f64::from(own) / f64::from(all));
        assignments.values_mut().for_each(|assignment| assignment.bytes_per_second = share);
        assignments
    }
}

impl Sources {
    /// One warning for all racks of the source that are no zone here.
    pub(super) fn unknown_racks(&self, metadata: &SourceMetadata) -> Option<String> {
        let view = self.cluster.view();
        let known = known_zones(&view);
        let racks = metadata.brokers.values().filter_map(|broker| broker.rack.as_deref());
        let unknown = BTreeSet::from_iter(racks.filter(|rack| self.zones.resolve(rack, &known).is_none()));
        let first = unknown.first().filter(|_| known.len() > 1)?;
        Some(format!(
            "the source's racks {unknown:?} are no zones of this cluster, so their records cross zones. If the source is in this \
             region, add each rack to the setting zone_aliases of all brokers, as {first}=ZONE"
        ))
    }
}

fn copied_topics<'a>(view: &'a RootState, mirror: &str) -> Vec<(&'a Arc<Topic>, &'a Arc<MirrorTopic>)> {
    let is_running = view.mirror(mirror).is_some_and(|mirror| !mirror.settings.is_paused);
    view.mirror_topics().filter(|(_, copy)| is_running && copy.mirror == mirror && copy.is_copying()).collect()
}
