//! Brings this broker to the state that the cluster metadata describes: addresses of other nodes, open replicas, and
//! the voters and leaders of the shards that it leads.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;
use std::time::Duration;

use milepost_raft::{COMMIT_TIME_MAX, NodeId};
use milepost_types::ShardId;
use tokio::time::{Instant, sleep, timeout};
use tracing::{debug, info, warn};

use crate::controller::election;
use crate::controller::leadership_timer::LeadershipTimer;
use crate::controller::tasks::SILENCE_MAX;
use crate::metadata::{Cluster, RootEntry, RootState, Shard, VoterSet};
use crate::replica::{LocalShard, LocalShards, ShardReplica, catch_up_replica};

const TICK: Duration = Duration::from_millis(500);
const STEP_TIMEOUT: Duration = COMMIT_TIME_MAX;
/// The preferred leader initializes the Raft group. The other voters do so only after this delay.
const INITIALIZE_DELAY: Duration = Duration::from_secs(3);
/// A leader transfers leadership to the preferred replica only after leading for this long. Each transfer interrupts
/// group rebalances, so frequent elections on an overloaded machine must not cause as many transfers. Also, a new
/// leader may not have applied yet that the preferred broker is shutting down.
const TRANSFER_DELAY: Duration = Duration::from_secs(30);
const READY_TIMEOUT: Duration = Duration::from_secs(30);
const REPLACE_TIMEOUT: Duration = Duration::from_secs(300);
/// The replica of a shard that has moved away is closed after this delay, so that it can transfer leadership first.
const CLOSE_DELAY: Duration = Duration::from_secs(2);

/// Follows the cluster metadata. `replica` creates the state machine of a shard; `opened` and `closed` start and stop
/// the services that a shard needs on this broker.
pub async fn reconcile_shards(
    cluster: Cluster,
    shards: Arc<LocalShards>,
    replica: impl Fn() -> ShardReplica,
    opened: impl Fn(Arc<LocalShard>),
    closed: impl Fn(ShardId),
) {
    let mut applied = cluster.root().applied();
    let mut left_since = HashMap::new();
    loop {
        let view = cluster.view();
        cluster.addresses().update_from(&view);
        let root_members = cluster.root().voters().union(&cluster.root().learners()).copied().collect();
        cluster.addresses().forget_removed(&view, &root_members);
        let node_id = cluster.node_id();
        let local_shards = view.shards().filter(|s| s.members().any(|node| node == node_id));
        for metadata in local_shards.filter(|s| shards.get(s.id).is_none()) {
            match cluster.node().open_group(metadata.id, Arc::new(replica())).await {
                Ok(group) => {
                    let shard = Arc::new(LocalShard::new(metadata.id, group));
                    shards.insert(shard.clone());
                    opened(shard.clone());
                    tokio::spawn(maintain_shard(cluster.clone(), shard));
                }
                Err(e) => warn!(shard = metadata.id.0, error = %e, "opening a shard failed"),
            }
        }
        for shard in shards_to_close(&view, node_id, &shards, &mut left_since, Instant::now()) {
            let initial_voters = initial_voters_if_stuck(&view, node_id, &shards, shard);
            shards.remove(shard);
            closed(shard);
            if let Some(voters) = initial_voters {
                cluster.node().close_group(shard).await;
                let result = cluster.node().initialize_closed_group(shard, voters).await;
                warn!(shard = shard.0, ?result, "the first leader of the shard sent no entry, replica initialized");
            } else if view.shard(shard).is_some() {
                cluster.node().close_group(shard).await;
                info!(shard = shard.0, "shard moved away, replica closed");
            } else if let Err(e) = cluster.node().remove_group(shard).await {
                warn!(shard = shard.0, error = %e, "deleting the replica of a dropped shard failed");
            }
        }
        // Also runs without metadata changes, to retry failed steps.
        if let Ok(Err(_)) = timeout(TICK, applied.changed()).await {
            return;
        }
    }
}

/// A replica is stuck if it has voted, but has neither members nor contact to a leader. It cannot become a candidate.
fn initial_voters_if_stuck(
    view: &RootState,
    node_id: NodeId,
    shards: &LocalShards,
    id: ShardId,
) -> Option<BTreeSet<NodeId>> {
    let (voters, shard) = (&view.shard(id)?.initial_voters, shards.get(id)?);
    let is_stuck = voters.contains(&node_id)
        && shard.group.voters().is_empty()
        && shard.group.leadership().borrow().term > 0
        && shard.group.last_contact().is_none_or(|at| at.elapsed() > INITIALIZE_DELAY);
    is_stuck.then(|| voters.iter().copied().collect())
}

/// Open shards that have been stuck, or without this node as a member, for [`CLOSE_DELAY`]. `left_since` remembers since when.
fn shards_to_close(
    view: &RootState,
    node_id: NodeId,
    shards: &LocalShards,
    left_since: &mut HashMap<ShardId, Instant>,
    now: Instant,
) -> Vec<ShardId> {
    // A dropped shard has no members.
    let has_left = |id: &ShardId| view.shard(*id).is_none_or(|shard| !shard.members().any(|node| node == node_id));
    let must_close = |id: &ShardId| has_left(id) || initial_voters_if_stuck(view, node_id, shards, *id).is_some();
    let left: BTreeSet<ShardId> = shards.all().iter().map(|shard| shard.id).filter(must_close).collect();
    left_since.retain(|shard, _| left.contains(shard));
    let is_due = |shard: &ShardId| now.duration_since(*left_since.entry(*shard).or_insert(now)) >= CLOSE_DELAY;
    left.into_iter().filter(is_due).collect()
}

/// Returns when this broker can serve clients after a start: when its replicas have caught up, or after
/// [`READY_TIMEOUT`], because one unavailable shard must not keep the others from serving their zone. A broker with a new
/// data directory also waits until it has replaced its former node as a voter.
pub async fn wait_for_replicas(cluster: &Cluster, shards: &LocalShards) {
    let started = Instant::now();
    let caught_up = |view: &RootState| {
        let mut local_shards = view.shards().filter(|s| s.voters.contains(&cluster.node_id()));
        local_shards.all(|s| shards.get(s.id).is_some_and(|open| open.is_caught_up()))
    };
    while !caught_up(&cluster.view()) && started.elapsed() < READY_TIMEOUT {
        sleep(TICK / 10).await;
    }
    while let Some(node) = unreplaced_node(cluster) {
        if started.elapsed() > REPLACE_TIMEOUT {
            warn!(
                node = node.0,
                "shards still depend on the former data directory of this broker; do not stop another broker"
            );
            break;
        }
        sleep(TICK / 10).await;
    }
}

/// Marks this broker as ready, so that Metadata responses list it.
pub async fn announce_ready(cluster: &Cluster) {
    let entry = RootEntry::SetBrokerReady { broker: cluster.broker_id(), epoch: cluster.epoch() };
    while let Err(e) = cluster.propose(entry.clone(), STEP_TIMEOUT).await {
        debug!(error = %e, "broker not marked as ready yet");
    }
}

/// The node of this broker's former data directory, while a Raft group may still have it as a voter.
pub fn unreplaced_node(cluster: &Cluster) -> Option<NodeId> {
    let view = cluster.view();
    let node_id = cluster.node_id();
    let former = view.broker(cluster.broker_id())?.replaced_node?;
    let may_vote = |shard: &Shard| {
        shard.voters.contains(&former) || (shard.voters.contains(&node_id) && !shard.possible_voters.is_empty())
    };
    let may_vote_in_shard = view.shards().any(|shard| may_vote(shard) && view.keeps_majority(shard, None));
    (may_vote_in_shard || cluster.root().voters().contains(&former)).then_some(former)
}

/// Maintains one shard on this broker until it is closed.
async fn maintain_shard(cluster: Cluster, shard: Arc<LocalShard>) {
    let mut leadership = shard.group.leadership();
    let opened = Instant::now();
    let mut leadership_timer = LeadershipTimer::default();
    loop {
        initialize_group(&cluster, &shard, opened).await;
        catch_up(&cluster, &shard).await;
        let now = *leadership.borrow_and_update();
        if let Some(since) = leadership_timer.since(now, Instant::now()) {
            let has_resigned = cluster.is_out_of_service() && resign(&cluster, &shard).await;
            if !has_resigned {
                update_voters(&cluster, &shard).await;
                if since.elapsed() > TRANSFER_DELAY {
                    transfer_to_preferred(&cluster, &shard).await;
                }
            }
        }
        if let Some(reason) = shard.group.stop_reason() {
            // Raft has logged the reason, unless the replica was stopped on purpose.
            debug!(shard = shard.id.0, reason, "replica stopped");
            return;
        }
        let pause = if shard.is_caught_up() { TICK } else { TICK / 10 };
        if let Ok(Err(_)) = timeout(pause, leadership.changed()).await {
            return;
        }
    }
}

/// Waits until the replica has applied everything that was committed before it was opened.
async fn catch_up(cluster: &Cluster, shard: &LocalShard) {
    // A group that is not initialized has no leader; waiting for one would delay its initialization.
    let is_pending = !shard.is_caught_up() && !shard.group.voters().is_empty();
    if is_pending && catch_up_replica(cluster.node(), shard, STEP_TIMEOUT).await.is_ok() {
        debug!(shard = shard.id.0, "replica caught up, serving reads");
    }
}

async fn initialize_group(cluster: &Cluster, shard: &LocalShard, opened: Instant) {
    let Some(metadata) = cluster.view().shard(shard.id).cloned() else { return };
    let may_initialize = metadata.preferred_leader == cluster.node_id() || opened.elapsed() > INITIALIZE_DELAY;
    // Only initial voters may initialize the group. A node that replaced another one joins as a learner.
    if shard.group.voters().is_empty()
        && may_initialize
        && metadata.initial_voters.contains(&cluster.node_id())
        && let Err(e) = shard.group.initialize(metadata.initial_voters.iter().copied().collect()).await
    {
        debug!(shard = shard.id.0, error = %e, "group not initialized");
    }
}

/// Changes the group's voters to those in the metadata: new nodes are added as learners first, then all voters change
/// in one step.
async fn update_voters(cluster: &Cluster, shard: &LocalShard) {
    let view = cluster.view();
    let Some(metadata) = view.shard(shard.id).cloned() else { return };
    let desired: BTreeSet<NodeId> = metadata.voters.iter().copied().collect();
    let current = shard.group.voters();
    let learners = shard.group.learners();
    if desired == current && !shard.group.is_joint() {
        return complete_voter_change(cluster, shard, &metadata, &learners).await;
    }
    for node in desired.iter().filter(|node| !current.contains(node) && !learners.contains(node)) {
        if let Err(e) = shard.group.add_learner(*node).await {
            debug!(shard = shard.id.0, node = node.0, error = %e, "learner not added yet");
            return;
        }
    }
    if !desired.iter().all(|node| current.contains(node) || shard.group.is_caught_up(*node)) {
        return;
    }
    // Without a majority of the new voters, the group would commit nothing after the start of the change.
    let acknowledged = shard.group.acknowledged_within(SILENCE_MAX);
    let is_ready = |node| acknowledged.get(&node) == Some(&true) && shard.group.is_caught_up(node);
    if !VoterSet::new(desired.iter().copied()).has_majority(is_ready) {
        return;
    }
    // A leader that is not among the new voters transfers leadership to one of them, which then changes the voters.
    let must_leave = !desired.contains(&cluster.node_id());
    if must_leave && let Some(successor) = desired.iter().find(|node| election::can_lead(&view, shard, **node)) {
        let result = timeout(STEP_TIMEOUT, shard.group.transfer_leader(*successor)).await;
        debug!(
            shard = shard.id.0,
            successor = successor.0,
            ?result,
            "transferring leadership before leaving the shard"
        );
        return;
    }
    // This broker's metadata may be outdated: a leader must not carry out a move that was cancelled.
    let start = RootEntry::StartVoterChange { shard: shard.id, change: metadata.voters_version };
    if let Err(e) = cluster.propose(start, STEP_TIMEOUT).await {
        debug!(shard = shard.id.0, error = %e, "voter change not confirmed");
        return;
    }
    match timeout(STEP_TIMEOUT, shard.group.change_voters(desired, false)).await {
        Ok(Ok(())) => info!(shard = shard.id.0, voters = ?metadata.voters, "voters of the shard changed"),
        result => debug!(shard = shard.id.0, ?result, "voters of the shard not changed yet"),
    }
}

/// After a voter change: removes remaining learners and reports the completed change to the root shard.
async fn complete_voter_change(cluster: &Cluster, shard: &LocalShard, metadata: &Shard, learners: &BTreeSet<NodeId>) {
    for node in learners {
        if let Err(e) = shard.group.remove_learner(*node).await {
            debug!(shard = shard.id.0, node = node.0, error = %e, "learner not removed yet");
            return;
        }
    }
    if metadata.has_pending_voter_change() && shard.group.is_membership_stable() {
        let entry = RootEntry::CompleteVoterChange { shard: shard.id, change: metadata.voters_version };
        match cluster.propose(entry, STEP_TIMEOUT).await {
            Ok(_) => info!(shard = shard.id.0, voters = ?metadata.voters, "shard move completed"),
            Err(e) => debug!(shard = shard.id.0, error = %e, "completed shard move not reported yet"),
        }
    }
}

/// Returns whether another voter leads now.
async fn resign(cluster: &Cluster, shard: &LocalShard) -> bool {
    let view = cluster.view();
    let Some(metadata) = view.shard(shard.id) else { return false };
    let mut candidates = [metadata.preferred_leader].into_iter().chain(metadata.voters.clone());
    let successor = candidates.find(|node| *node != cluster.node_id() && election::can_lead(&view, shard, *node));
    let Some(successor) = successor else { return false };
    let result = shard.group.transfer_leader(successor).await;
    info!(shard = shard.id.0, to = successor.0, ?result, "transferring leadership: this broker is out of service");
    result.is_ok()
}

async fn transfer_to_preferred(cluster: &Cluster, shard: &LocalShard) {
    let view = cluster.view();
    let Some(metadata) = view.shard(shard.id) else { return };
    let preferred = metadata.preferred_leader;
    if preferred != cluster.node_id() && election::can_lead(&view, shard, preferred) {
        match timeout(STEP_TIMEOUT, shard.group.transfer_leader(preferred)).await {
            Ok(Ok(())) => {
                info!(shard = shard.id.0, to = preferred.0, "leadership transferred to the preferred replica")
            }
            result => debug!(shard = shard.id.0, ?result, "leadership not transferred"),
        }
    }
}
