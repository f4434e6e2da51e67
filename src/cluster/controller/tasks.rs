//! Background tasks of the root shard's leader (Kafka's controller). Every task starts from applied metadata and can be
//! repeated, so the next leader continues unfinished work. A decision is proposed only in the Raft term in which it was
//! made.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::{BufMut, BytesMut};
use futures::future::join_all;
use milepost_base::rpc::{self, LeaderError, RpcResponse};
use milepost_base::runtime::now_ms;
use milepost_raft::{COMMIT_TIME_MAX, NodeId};
use milepost_shard::{CreatePartitions, ShardEntry};
use milepost_types::{BrokerId, FormatLevel, ShardId, TopicId, varint};
use tokio::time::{Instant, timeout};
use tracing::{debug, info, warn};

use crate::controller::leadership_timer::{LeadershipTimer, run_while_leading};
use crate::controller::replica_mover::move_replicas;
use crate::controller::serving_planner::serving_changes;
use crate::controller::{placement, share_groups};
use crate::metadata::{
    BrokerRegistration, CONSUMER_OFFSETS, Cluster, ConfigResourceId, DRAIN_CONFIG, RootEntry, RootState, StateKind,
    Topic,
};
use crate::replica::{LeaderCandidates, LocalShards};

/// A broker without a heartbeat for this long is removed from Metadata responses.
pub(super) const SILENCE_MAX: Duration = Duration::from_secs(3);
const TICK: Duration = Duration::from_millis(250);
/// A broker that returns within this time serves the same partitions as before. Until then, the others of its zone replace
/// it.
const RESTART_TIME_MAX: Duration = Duration::from_secs(600);
const STEP_TIMEOUT: Duration = COMMIT_TIME_MAX;
/// The round that is running and the next one each end with a commit.
const ARCHIVE_TIMEOUT: Duration = COMMIT_TIME_MAX.saturating_mul(2);
const PURGE_INTERVAL: Duration = Duration::from_secs(1);
const TOPIC_RETRY_PAUSE_MIN: Duration = Duration::from_millis(250);
const TOPIC_RETRY_PAUSE_MAX: Duration = Duration::from_secs(60);

/// Runs on every broker; works only while this broker leads the root shard.
pub async fn run_controller(cluster: Cluster, shards: Arc<LocalShards>) {
    tokio::select! {
        biased;
        () = run_rounds(cluster.clone(), shards.clone()) => {}
        () = move_replicas(cluster, shards) => {}
    }
}

async fn run_rounds(cluster: Cluster, shards: Arc<LocalShards>) {
    let mut leadership = cluster.root().leadership();
    let mut applied = cluster.root().applied();
    let in_progress = Arc::new(Mutex::new(HashSet::new()));
    let mut next_purge = Instant::now();
    let mut timer = LeadershipTimer::default();
    let mut serving = ServingInput::default();
    loop {
        let now = *leadership.borrow_and_update();
        if let Some(since) = timer.since(now, Instant::now()) {
            let controller = ControllerTerm { cluster: cluster.clone(), shards: shards.clone(), term: now.term };
            let view = cluster.view();
            // First, so that the first clients of a new topic are sent to several brokers.
            if serving.update(&view) {
                serving.is_assigned = !controller.assign_serving_brokers(&view, &serving).await;
            }
            controller.resume_topics(&view, &in_progress);
            controller.end_drains(&view).await;
            // A broker responds to a new leader only after it has synced the term.
            let can_judge_silence = since.elapsed() > SILENCE_MAX + cluster.node().sync_allowance();
            controller.update_broker_liveness(&view, can_judge_silence).await;
            controller.update_root_voters().await;
            controller.update_shards(&view).await;
            if next_purge <= Instant::now() {
                controller.purge_topics().await;
                next_purge = Instant::now() + PURGE_INTERVAL;
            }
            // Several entries may be applied during a round. The next round handles all of them.
            let _ = timeout(TICK, applied.changed()).await;
        } else {
            // Another controller may have left a plan unfinished.
            serving = ServingInput::default();
            if leadership.changed().await.is_err() {
                return;
            }
        }
    }
}

/// Input of the serving planner.
#[derive(Default)]
struct ServingInput {
    /// Brokers with their zones, and whether they are alive, draining, or may return soon.
    brokers: Vec<(BrokerId, String, [bool; 3])>,
    /// Shards with their preferred leader and their load by zone.
    shards: Vec<(ShardId, NodeId, BTreeMap<String, u64>)>,
    /// Of the shards at the last change.
    partition_counts: Vec<u64>,
    serving_brokers_min: Option<usize>,
    /// Brokers that are not alive, and since when this controller has seen that.
    away_since: HashMap<BrokerId, Instant>,
    /// The metadata has the assignment for this input.
    is_assigned: bool,
}

impl ServingInput {
    /// Returns whether a new assignment may be needed.
    fn update(&mut self, view: &RootState) -> bool {
        self.away_since.retain(|id, _| view.broker(*id).is_some_and(|broker| !broker.alive));
        for broker in view.brokers().filter(|broker| !broker.alive) {
            self.away_since.entry(broker.id).or_insert_with(Instant::now);
        }
        let describe = |b: &Arc<BrokerRegistration>| {
            (b.id, b.zone.clone(), [b.alive, view.is_draining(b.id), self.may_return(b.id)])
        };
        let brokers: Vec<_> = view.brokers().map(describe).collect();
        let shards: Vec<_> =
            view.shards().map(|shard| (shard.id, shard.preferred_leader, shard.load.clone())).collect();
        let partition_counts: Vec<u64> = view.shards().map(|shard| shard.partition_count).collect();
        let serving_brokers_min = view.serving_brokers_min();
        let new_partitions: u64 =
            partition_counts.iter().zip(&self.partition_counts).map(|(new, old)| new.abs_diff(*old)).sum();
        let is_changed = (&brokers, &shards, serving_brokers_min)
            != (&self.brokers, &self.shards, self.serving_brokers_min)
            // A plan takes milliseconds. With many topics, a few more make no difference.
            || new_partitions * 4 * self.brokers.len() as u64 > partition_counts.iter().sum();
        if is_changed {
            self.partition_counts = partition_counts;
        }
        (self.brokers, self.shards, self.serving_brokers_min) = (brokers, shards, serving_brokers_min);
        is_changed || !self.is_assigned
    }

    fn may_return(&self, broker: BrokerId) -> bool {
        self.away_since.get(&broker).is_some_and(|since| since.elapsed() < RESTART_TIME_MAX)
    }
}

/// The controller during one Raft term.
#[derive(Clone)]
pub(super) struct ControllerTerm {
    pub cluster: Cluster,
    pub shards: Arc<LocalShards>,
    pub term: u64,
}

impl ControllerTerm {
    /// Proposes an entry in this term only, because the decision may be outdated in a later one.
    /// Returns whether the entry was committed.
    pub async fn propose(&self, entry: RootEntry) -> bool {
        let response = Cluster::propose_in_term(self.cluster.root(), self.term, &entry);
        let result = timeout(STEP_TIMEOUT, response).await;
        let is_committed = matches!(result, Ok(RpcResponse::Done(_)));
        if !is_committed {
            debug!(?result, "root entry not committed, retrying in the next round");
        }
        is_committed
    }

    /// Marks brokers as alive or dead. `can_judge_silence` is `false` for a new leader: it has not waited long enough
    /// for heartbeats to consider a silent broker dead. It only marks brokers whose process has exited.
    async fn update_broker_liveness(&self, view: &RootState, can_judge_silence: bool) {
        let acknowledged = self.cluster.root().acknowledged_within(SILENCE_MAX);
        if acknowledged.is_empty() {
            // This node no longer leads.
            return;
        }
        for broker in view.brokers() {
            let is_responsive =
                if can_judge_silence { acknowledged.get(&broker.node) == Some(&true) } else { broker.alive };
            let alive = broker.ready && is_responsive && !self.cluster.node().has_exited(broker.node).await;
            let entry = RootEntry::SetBrokerAlive { broker: broker.id, epoch: broker.epoch, alive };
            if alive != broker.alive && self.propose(entry).await {
                info!(peer = broker.id.0, alive, "broker liveness changed");
            }
        }
    }

    /// Every broker replicates the root shard. Three brokers vote, in distinct zones if possible.
    async fn update_root_voters(&self) {
        let root = self.cluster.root();
        // Read the members before the metadata: a member that is missing in the metadata was then replaced, not just
        // added.
        let voters = root.voters();
        let learners = root.learners();
        let view = self.cluster.view();
        let brokers: BTreeSet<NodeId> = view.brokers().map(|b| b.node).collect();
        for node in brokers.iter().filter(|node| !voters.contains(node) && !learners.contains(node)) {
            if let Err(e) = root.add_learner(*node).await {
                debug!(node = node.0, error = %e, "learner not added yet");
            }
        }
        let acknowledged = root.acknowledged_within(SILENCE_MAX);
        let is_ready = |node: NodeId| root.is_caught_up(node) && acknowledged.get(&node) == Some(&true);
        let desired = placement::root_voters(&view, &voters, self.cluster.node_id(), is_ready);
        // An interrupted change leaves a joint configuration, which must be completed even if it has the desired
        // voters.
        if (desired != voters || root.is_joint()) && !desired.is_empty() {
            match timeout(STEP_TIMEOUT, root.change_voters(desired.clone(), true)).await {
                Ok(Ok(())) => info!(?desired, "voters of the root shard changed"),
                result => debug!(?result, "voters of the root shard not changed yet"),
            }
        }
        if self.cluster.is_out_of_service() {
            let can_lead = |node: &&NodeId| {
                let broker = view.broker_by_node(**node).filter(|broker| broker.id != self.cluster.broker_id());
                broker.is_some_and(|broker| view.is_in_service(broker)) && is_ready(**node)
            };
            if let Some(node) = desired.iter().find(can_lead) {
                match root.transfer_leader(*node).await {
                    Ok(()) => info!(node = node.0, "this broker is out of service, another one is the controller now"),
                    Err(e) => debug!(error = %e, "leadership of the root shard not transferred yet"),
                }
            }
        }
        for node in learners.iter().filter(|node| !brokers.contains(node)) {
            if let Err(e) = root.remove_learner(*node).await {
                debug!(node = node.0, error = %e, "replaced node not removed yet");
            }
        }
    }

    /// Replaces lost nodes in shards, then creates one shard per broker for each replication factor in use.
    async fn update_shards(&self, view: &RootState) {
        for entry in placement::shard_changes(view) {
            info!(?entry, "changing shards");
            self.propose(entry).await;
        }
    }

    /// A new broker with the id of a removed one must not start as a draining one.
    async fn end_drains(&self, view: &RootState) {
        for (broker, before) in view.broker_configs() {
            if view.broker(broker).is_some() || !before.contains_key(DRAIN_CONFIG) {
                continue;
            }
            let mut after = before.clone();
            after.remove(DRAIN_CONFIG);
            let resource = ConfigResourceId::Broker(broker);
            if self.propose(RootEntry::AlterConfigs { resource, before: before.clone(), after }).await {
                info!(peer = broker.0, "drain of a removed broker ended");
            }
        }
    }

    /// Returns whether there were changes. The next round checks whether they were committed.
    async fn assign_serving_brokers(&self, view: &RootState, input: &ServingInput) -> bool {
        let changes = serving_changes(view, |broker| input.may_return(broker));
        let has_changes = !changes.is_empty();
        for entry in changes {
            debug!(?entry, "assigning serving brokers");
            self.propose(entry).await;
        }
        has_changes
    }

    async fn purge_topics(&self) {
        let (view, now) = (self.cluster.view(), now_ms());
        let usage = self.cluster.state_budget().counted();
        let bytes_max = usage.is_nearly_full().then(|| usage.room_for(StateKind::DeletedTopics));
        let topics = view.topics_to_purge(if self.cluster.doubts_clock() { i64::MIN } else { now }, bytes_max);
        if !topics.is_empty() && self.propose(RootEntry::PurgeTopics { topics: topics.clone() }).await {
            for (id, deletion) in topics {
                let topic = view.topic(id).map(|topic| topic.name.as_str());
                info!(topic, %id, is_early = now < deletion.purge_time, "retention of a deleted topic ended");
            }
        }
    }

    /// Continues every unfinished topic change, in one task each, until the term ends.
    fn resume_topics(&self, view: &RootState, in_progress: &Arc<Mutex<HashSet<TopicId>>>) {
        for topic in view.pending_topics() {
            if !in_progress.lock().expect("no holder panics").insert(topic.id) {
                continue;
            }
            let controller = self.clone();
            let id = topic.id;
            let in_progress = in_progress.clone();
            tokio::spawn(async move {
                let leadership = controller.cluster.root().leadership();
                run_while_leading(leadership, controller.term, controller.apply_topic_change_with_retries(id)).await;
                in_progress.lock().expect("no holder panics").remove(&id);
            });
        }
    }

    /// Retries with increasing pauses, because an operator may have to remove the cause.
    async fn apply_topic_change_with_retries(&self, id: TopicId) {
        let mut pause = TOPIC_RETRY_PAUSE_MIN;
        loop {
            let view = self.cluster.view();
            let Some(topic) = view.topic(id).filter(|_| !view.is_retained(id)) else { return };
            let Err(e) = self.apply_topic_change(topic, view.uses_append_time(topic)).await else { return };
            let change = if topic.deleting {
                "deletion"
            } else if topic.is_live() {
                "timestamp type"
            } else {
                "creation"
            };
            warn!(topic = topic.name, change, error = %e, retry_in = ?pause, "topic change not finished, retrying");
            let _ = timeout(pause, self.wait_for_deletion(topic)).await;
            pause = (pause * 2).min(TOPIC_RETRY_PAUSE_MAX);
        }
    }

    /// Returns when the deletion of this topic starts, or when it ends if it has started already.
    async fn wait_for_deletion(&self, topic: &Topic) {
        let mut applied = self.cluster.root().applied();
        while self.cluster.view().topic(topic.id).is_some_and(|current| current.deleting == topic.deleting) {
            if applied.changed().await.is_err() {
                return;
            }
        }
    }

    /// Sends the next change of a topic to its shards, then records in the metadata that it is complete. A new
    /// timestamp type is sent when all partitions are live, because some were created with the old one.
    async fn apply_topic_change(&self, topic: &Topic, log_append_time: bool) -> Result<(), LeaderError> {
        if topic.deleting {
            self.delete_partitions(topic).await
        } else if topic.is_live() {
            self.set_timestamp_type(topic, log_append_time).await
        } else {
            self.create_partitions(topic, log_append_time).await
        }
    }

    async fn delete_partitions(&self, topic: &Topic) -> Result<(), LeaderError> {
        // No restore point may have a topic without its partitions, also none that can be undeleted.
        self.cluster.wait_for_archive(&[]).await;
        // Groups may have committed offsets for the topic.
        let view = self.cluster.view();
        let offsets = view.topic_by_name(CONSUMER_OFFSETS).into_iter().flat_map(|topic| &topic.placement);
        let shards: BTreeSet<ShardId> = topic.placement.iter().chain(offsets).copied().collect();
        let delete = async |shard| (shard, self.send_entry(shard, ShardEntry::DeleteTopic { topic: topic.id }).await);
        let results = join_all(shards.into_iter().map(delete)).await;
        let view = self.cluster.view();
        // A shard that has lost its majority for good never responds and must not block the deletion.
        let results = results.into_iter().filter(|(shard, _)| !view.is_shard_lost(*shard)).map(|(_, result)| result);
        results.collect::<Result<(), _>>()?;
        self.propose(RootEntry::RemoveTopic { topic: topic.id }).await;
        Ok(())
    }

    async fn set_timestamp_type(&self, topic: &Topic, log_append_time: bool) -> Result<(), LeaderError> {
        let change = topic.append_time_version;
        let entry = |_| ShardEntry::SetTimestampType { topic: topic.id, log_append_time, revision: change };
        self.send_entries(topic, entry).await?;
        let partitions = topic.live_partitions;
        self.propose(RootEntry::CompleteAppendTimeChange { topic: topic.id, change, partitions }).await;
        Ok(())
    }

    async fn create_partitions(&self, topic: &Topic, log_append_time: bool) -> Result<(), LeaderError> {
        let create = |shard| {
            let new = (topic.live_partitions as usize..topic.placement.len()).filter(|i| topic.placement[*i] == shard);
            ShardEntry::CreatePartitions(CreatePartitions {
                topic: topic.id,
                partitions: new.map(|i| i as i32).collect(),
                epoch_base: topic.epoch_base,
                log_append_time,
            })
        };
        self.send_entries(topic, create).await?;
        share_groups::start_in_added_partitions(&self.cluster, &self.shards, topic).await?;
        // The topic may be an undeleted one, whose partitions exist with a lower base.
        if topic.live_partitions == 0 && topic.epoch_base.0 > 0 && !self.cluster.view().format_level().is_first() {
            let raise = |_| ShardEntry::RaiseEpochBase { topic: topic.id, epoch_base: topic.epoch_base };
            self.send_entries(topic, raise).await?;
        }
        if let Some(copy) = self.cluster.view().mirror_topic(topic.id).filter(|copy| !copy.is_writable()) {
            self.send_entries(topic, |_| copy.set_writer(topic, now_ms())).await?;
        }
        // A restore finds records only for partitions that the archive has.
        let shards = Vec::from_iter(BTreeSet::from_iter(topic.placement.iter().copied()));
        timeout(ARCHIVE_TIMEOUT, self.cluster.wait_for_archive(&shards))
            .await
            .map_err(|_| LeaderError::Rejected("the log archive is behind".into()))?;
        let partitions = topic.placement.len() as i32;
        let entry = if self.cluster.view().format_level() >= FormatLevel::SECOND {
            RootEntry::CompleteCreation { topic: topic.id, partitions, epoch_base: topic.epoch_base }
        } else {
            RootEntry::SetLivePartitions { topic: topic.id, partitions }
        };
        self.propose(entry).await;
        Ok(())
    }

    /// Sends an entry to every shard of the topic, even if one of them fails.
    async fn send_entries(&self, topic: &Topic, entry: impl Fn(ShardId) -> ShardEntry) -> Result<(), LeaderError> {
        let shards: BTreeSet<ShardId> = topic.placement.iter().copied().collect();
        let results = join_all(shards.into_iter().map(|shard| self.send_entry(shard, entry(shard)))).await;
        results.into_iter().collect()
    }

    async fn send_entry(&self, shard: ShardId, entry: ShardEntry) -> Result<(), LeaderError> {
        let mut body = BytesMut::new();
        varint::put(&mut body, shard.into());
        body.put_slice(&entry.encode());
        let leader = LeaderCandidates::new(self.cluster.clone(), self.shards.clone(), shard);
        leader.call(rpc::PROPOSE_SHARD_ENTRY, body.freeze(), STEP_TIMEOUT).await.map(drop)
    }
}

/// Creates the shards that are missing for this replication factor, if there are enough brokers.
pub async fn create_missing_shards(cluster: &Cluster, replication_factor: u16) {
    let entries = placement::missing_shards(&cluster.view(), replication_factor);
    let create = async |entry| {
        if let Err(e) = cluster.propose(entry, STEP_TIMEOUT).await {
            debug!(error = %e, "shard not created yet");
        }
    };
    join_all(entries.into_iter().map(create)).await;
}
