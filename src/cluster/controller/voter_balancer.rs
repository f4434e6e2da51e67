//! Moves the replicas of shards, in this order: to change their number, away from draining brokers, to zones with fewer voters of
//! the shard, and so that all brokers replicate and lead similar numbers of partitions. Pure functions of the metadata. One shard moves at a
//! time, and no records are copied.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use milepost_base::simulated::has_mutant;
use milepost_raft::NodeId;
use milepost_types::ShardId;

use crate::controller::resizing_moves;
use crate::metadata::{BrokerRegistration, RootEntry, RootState, Shard};

/// A shard costs as much as this many partitions in addition to its own.
const SHARD_LOAD: u64 = 16;
/// Moves between live brokers, including stalled ones. More would only compete for the same network and disks.
pub(super) const RUNNING_MOVES_MAX: usize = 3;

/// The next move; `None` if there is nothing to do, or while a shard is moving. `stalled` shards are neither moved nor
/// awaited. Load is balanced only if `is_settled`: no broker has come or gone recently.
pub(super) fn next_move(view: &RootState, is_settled: bool, stalled: &BTreeSet<ShardId>) -> Option<RootEntry> {
    let shards = || view.shards().filter(|shard| !stalled.contains(&shard.id));
    let running = view.shards().filter(|shard| shard.is_moving() && shard.members().all(|node| is_alive(view, node)));
    if running.count() >= RUNNING_MOVES_MAX || shards().any(|shard| shard.has_pending_voter_change()) {
        return None;
    }
    if let Some((_, resizing)) = resizing_moves(view).into_iter().find(|(shard, _)| !stalled.contains(shard)) {
        return Some(resizing);
    }
    let balancer = Balancer::new(view);
    let drain = shards().find_map(|shard| balancer.drain(shard));
    if drain.is_some() || !view.is_rebalancing_enabled() {
        return drain.map(|change| change.entry());
    }
    let spread = shards().filter_map(|shard| balancer.spread(shard)).max_by_key(|change| change.shard.partition_count);
    let may_balance =
        is_settled && stalled.is_empty() && view.brokers().all(|broker| broker.alive && !view.is_avoided(broker.id));
    spread.map(|change| change.entry()).or_else(|| if may_balance { balancer.balance() } else { None })
}

/// A stalled move of the controller to a broker that is down. After it is cancelled, another broker can be chosen.
pub(super) fn move_to_cancel(view: &RootState, stalled: &BTreeSet<ShardId>) -> Option<ShardId> {
    let is_draining = |node: &NodeId| view.broker_by_node(*node).is_some_and(|broker| view.is_draining(broker.id));
    // The controller moves the shards of an operator only for a drain, or for another number of voters.
    let is_own = |s: &Shard| {
        !s.moved_by_operator || s.is_shrinking() || s.moving_from.iter().all(|n| s.voters.contains(n) || is_draining(n))
    };
    let mut shards = stalled.iter().filter_map(|id| view.shard(*id)).filter(|s| s.is_moving() && is_own(s));
    let has_dead_target =
        |s: &Shard| s.voters.iter().any(|n| (s.is_shrinking() || !s.moving_from.contains(n)) && !is_alive(view, *n));
    // The group may have the new voters already. It then needs the old ones to go back.
    let can_go_back = |s: &Shard| s.moving_from.iter().all(|n| s.voters.contains(n) || is_alive(view, *n));
    shards.find(|shard| has_dead_target(shard) && can_go_back(shard)).map(|shard| shard.id)
}

/// Whether a shard of this draining node is moving, or is going to move.
pub fn can_drain_further(view: &RootState, node: NodeId) -> bool {
    let balancer = Balancer::new(view);
    let mut shards = view.shards().filter(|shard| shard.members().any(|member| member == node));
    let resizing = BTreeMap::from_iter(resizing_moves(view));
    shards.any(|s| s.has_pending_voter_change() || resizing.contains_key(&s.id) || balancer.drain(s).is_some())
}

fn is_alive(view: &RootState, node: NodeId) -> bool {
    view.broker_by_node(node).is_some_and(|broker| broker.alive)
}

fn load_of(shard: &Shard) -> u64 {
    SHARD_LOAD + shard.partition_count
}

struct Balancer<'a> {
    view: &'a RootState,
    nodes: BTreeMap<NodeId, Node<'a>>,
}

struct Node<'a> {
    broker: &'a BrokerRegistration,
    /// Alive and not draining.
    is_available: bool,
    replicated: u64,
    led: u64,
}

/// The voter at a position of a shard is replaced by `to`. If `to` is a voter, the two change places.
struct Change<'a> {
    shard: &'a Shard,
    position: usize,
    to: NodeId,
}

impl Change<'_> {
    fn entry(&self) -> RootEntry {
        let from = self.shard.voters.clone();
        let mut to = from.clone();
        match from.iter().position(|node| *node == self.to) {
            Some(position) => to.swap(position, self.position),
            None => to[self.position] = self.to,
        }
        RootEntry::MoveShard { shard: self.shard.id, from, to, by_operator: false }
    }
}

impl<'a> Balancer<'a> {
    fn new(view: &'a RootState) -> Balancer<'a> {
        let node = |broker: &'a BrokerRegistration| {
            let voted = view.shards().filter(|shard| shard.voters.contains(&broker.node));
            let led = view.shards().filter(|shard| shard.preferred_leader == broker.node);
            Node {
                broker,
                is_available: view.is_available(broker),
                replicated: voted.map(|shard| load_of(shard)).sum(),
                led: led.map(|shard| load_of(shard)).sum(),
            }
        };
        Balancer { view, nodes: view.brokers().map(|broker| (broker.node, node(broker))).collect() }
    }

    /// How many pairs of voters no longer share a zone after a voter is replaced. Negative if more do. The number of zones
    /// would not tell five voters as 3 + 1 + 1 from 2 + 2 + 1.
    fn zone_gain(&self, &Change { shard, position, to }: &Change<'_>) -> isize {
        let zone = |node: &NodeId| self.nodes.get(node).map(|node| &node.broker.zone);
        let from = shard.voters[position];
        let neighbours = |of: NodeId| shard.voters.iter().filter(|n| **n != from && zone(n) == zone(&of)).count();
        neighbours(from) as isize - neighbours(to) as isize
    }

    /// Available brokers without a replica of the shard.
    fn targets(&self, shard: &Shard) -> impl Iterator<Item = (NodeId, &Node<'a>)> {
        let nodes = self.nodes.iter().map(|(id, node)| (*id, node));
        nodes.filter(|(id, node)| node.is_available && !shard.voters.contains(id))
    }

    /// The best replacement for one of the voters that `may_leave`: for the zones, then keeping the leader, then for the
    /// load. `None` without a majority, because such a move would not end.
    fn replacement(&self, shard: &'a Shard, may_leave: impl Fn(&NodeId) -> bool) -> Option<Change<'a>> {
        if shard.voters.iter().filter(|node| is_alive(self.view, **node)).count() * 2 <= shard.voters.len()
            || shard.voters.iter().any(|node| !self.nodes.contains_key(node))
        {
            return None;
        }
        let positions = (0..shard.voters.len()).filter(|position| may_leave(&shard.voters[*position]));
        let changes =
            positions.flat_map(|position| self.targets(shard).map(move |(to, _)| Change { shard, position, to }));
        changes.max_by_key(|change| {
            let keeps_leader = shard.voters[change.position] != shard.preferred_leader;
            (self.zone_gain(change), keeps_leader, Reverse(self.nodes[&change.to].replicated))
        })
    }

    /// Moves a replica away from a draining broker. Moves only the leadership if there is no other broker for it, or if the
    /// shard would lose a zone.
    fn drain(&self, shard: &'a Shard) -> Option<Change<'a>> {
        let is_draining = |node: &NodeId| self.nodes.get(node).is_some_and(|n| self.view.is_draining(n.broker.id));
        let is_available = |node: &NodeId| self.nodes.get(node).is_some_and(|n| n.is_available);
        let others_are_available = shard.voters.iter().all(|node| is_draining(node) || is_available(node));
        // With fewer than three voters, the broker cannot be stopped while it is one of them.
        let may_lose_zone = shard.voters.len() < 3 || has_mutant("zones");
        let replacement = self.replacement(shard, |node| others_are_available && is_draining(node));
        replacement.filter(|change| may_lose_zone || self.zone_gain(change) >= 0).or_else(|| {
            let voters = shard.voters.iter().filter(|node| is_draining(&shard.preferred_leader) && is_available(node));
            Some(Change { shard, position: 0, to: *voters.min_by_key(|node| self.nodes[*node].led)? })
        })
    }

    /// Moves a replica to a zone with fewer voters, if all voters that stay are alive.
    fn spread(&self, shard: &'a Shard) -> Option<Change<'a>> {
        if shard.manually_placed || shard.moved_by_operator || has_mutant("zones") {
            return None;
        }
        let may_leave = |node: &NodeId| {
            self.view.nodes_in_zone(&shard.voters, &self.nodes[node].broker.zone) > 1
                && shard.voters.iter().all(|other| other == node || is_alive(self.view, *other))
        };
        self.replacement(shard, may_leave).filter(|change| self.zone_gain(change) > 0)
    }

    /// Whether the preferred leader leads another shard with this replication factor. Otherwise it would get a new one.
    fn can_lose_leadership(&self, shard: &Shard) -> bool {
        let of_factor = self.view.automatic_shards(shard.replication_factor);
        of_factor.filter(|other| other.preferred_leader == shard.preferred_leader).count() > 1
    }

    fn balance(&self) -> Option<RootEntry> {
        let mean = |total: u64| total / self.nodes.len().max(1) as u64;
        let replicated_mean = mean(self.nodes.values().map(|node| node.replicated).sum());
        let led_mean = mean(self.nodes.values().map(|node| node.led).sum());
        let shards = || self.view.shards().filter(|shard| !shard.manually_placed && !shard.moved_by_operator);
        let replicas = shards().flat_map(|shard| {
            let can_lose_leadership = self.can_lose_leadership(shard);
            let is_movable = move |node: &NodeId| *node != shard.preferred_leader || can_lose_leadership;
            // From the end, so that the leader stays if another replica is as good.
            let voters = shard.voters.iter().enumerate().rev().filter(move |(_, node)| is_movable(node));
            voters
                .flat_map(move |(position, from)| self.targets(shard).map(move |(to, _)| (shard, position, *from, to)))
        });
        let best = replicas.filter_map(|(shard, position, from, to)| {
            let gain = gain(self.nodes.get(&from)?.replicated, self.nodes[&to].replicated, shard, replicated_mean)?;
            let change = Change { shard, position, to };
            (self.zone_gain(&change) >= 0).then_some((gain, change))
        });
        // The first of several equal ones.
        let best = best.reduce(|a, b| if b.0 > a.0 { b } else { a });
        let leaders = || {
            shards().find_map(|shard| {
                let leader = self.nodes.get(&shard.preferred_leader).filter(|_| self.can_lose_leadership(shard))?;
                let to = shard.voters.iter().filter(|node| self.nodes.get(node).is_some_and(|n| n.is_available));
                let to = *to.min_by_key(|node| self.nodes[*node].led)?;
                gain(leader.led, self.nodes[&to].led, shard, led_mean)?;
                let position = shard.voters.iter().position(|node| *node == shard.preferred_leader)?;
                Some(Change { shard, position, to })
            })
        };
        best.map(|(_, change)| change).or_else(leaders).map(|change| change.entry())
    }
}

/// How much closer two loads get when the shard moves from one to the other: half the decrease of the sum of their squares,
/// so that moves never go round in circles. `None` if it is too little.
fn gain(from: u64, to: u64, shard: &Shard, mean: u64) -> Option<u64> {
    let load = load_of(shard);
    from.checked_sub(to + load).filter(|gain| *gain > mean / 8).map(|gain| gain * load)
}

#[cfg(test)]
#[path = "voter_balancer_test.rs"]
pub(super) mod tests;
