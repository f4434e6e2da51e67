//! Decides whether this broker is ready, and why not.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Acquire};
use std::time::{Duration, SystemTime};

use futures::future::join_all;
use milepost_cluster::controller::unreplaced_node;
use milepost_cluster::metadata::Cluster;
use milepost_cluster::replica::{LocalShard, LocalShards};
use milepost_types::ShardId;
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use crate::console::BrokerHistory;
use crate::status::StatusClient;

const CATCH_UP_TICK: Duration = Duration::from_millis(20);
const TICK: Duration = Duration::from_millis(250);
/// A longer time without a message from the leader of the root shard interrupts the contact.
const SILENCE_MAX: Duration = Duration::from_secs(2);
/// A leader that has lost its majority still sends its new entries, and heartbeats until its lease ends. Only longer contact proves a quorum.
const CONTACT_MIN: Duration = Duration::from_secs(7);
/// Elections and short outages do not change the readiness.
const NO_QUORUM_AFTER: Duration = Duration::from_secs(10);

/// What a broker is doing. `Display` returns the body of `/ready`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ReadinessState {
    /// Not registered in the cluster yet; with the reason.
    Joining(String),
    /// Stopping another broker now could cost a shard its majority; with the reason.
    CatchingUp(String),
    Serving,
    NoQuorum {
        since: SystemTime,
    },
    Stopping,
}

impl fmt::Display for ReadinessState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            ReadinessState::Joining(reason) => write!(f, "joining: {reason}"),
            ReadinessState::CatchingUp(reason) => write!(f, "catching up: {reason}"),
            ReadinessState::Serving => f.write_str("ready"),
            ReadinessState::NoQuorum { since } => {
                let since = humantime::format_rfc3339_seconds(*since);
                write!(f, "no quorum: the root shard has had no leader since {since}")
            }
            ReadinessState::Stopping => f.write_str("stopping"),
        }
    }
}

/// The current [`ReadinessState`] of a broker. Clones share it.
#[derive(Debug, Clone)]
pub struct Readiness(watch::Sender<ReadinessState>);

impl Default for Readiness {
    fn default() -> Self {
        Readiness(watch::Sender::new(ReadinessState::Joining("starting".to_owned())))
    }
}

impl Readiness {
    pub fn state(&self) -> ReadinessState {
        self.0.borrow().clone()
    }

    /// Whether `/ready` returns 200.
    pub fn is_ready(&self) -> bool {
        *self.0.borrow() == ReadinessState::Serving
    }

    pub fn subscribe(&self) -> watch::Receiver<ReadinessState> {
        self.0.subscribe()
    }

    /// Has no effect once the broker is stopping.
    pub fn set(&self, state: ReadinessState) {
        self.0.send_if_modified(|current| {
            let is_changed = *current != state && *current != ReadinessState::Stopping;
            if is_changed {
                *current = state;
            }
            is_changed
        });
    }

    /// Updates the state of a registered broker until the task is aborted. Sends requests only after the loss of its
    /// data directory, until it is ready.
    /// The broker is not ready before `is_listening` is set.
    pub async fn monitor(self, cluster: Cluster, shards: Arc<LocalShards>, is_listening: Arc<AtomicBool>) {
        let mut contact = LeaderContact::default();
        let mut has_caught_up = false;
        let started = Instant::now();
        let was_emptied = cluster.view().broker(cluster.broker_id()).is_some_and(|own| own.replaced_node.is_some());
        loop {
            let has_contact = cluster.root().last_contact().is_some_and(is_recent);
            let no_quorum_since = contact.record(has_contact, Instant::now());
            // Only after a start. Later, one shard without a leader would make all its brokers unready at once.
            let mut behind = if has_caught_up { None } else { reason_to_wait(&cluster, &shards) };
            if !is_listening.load(Acquire) {
                behind.get_or_insert_with(|| "the client ports are not open yet".to_owned());
            }
            let checks_journals = was_emptied && !has_caught_up && behind.is_none();
            if checks_journals {
                behind = last_journal_copy(&cluster, started).await;
            }
            has_caught_up = behind.is_none();
            let is_registered = cluster.view().broker(cluster.broker_id()).is_some_and(|b| b.epoch == cluster.epoch());
            self.set(match (no_quorum_since, behind) {
                (Some(since), _) => ReadinessState::NoQuorum { since },
                _ if !is_registered => ReadinessState::Joining("this broker was replaced or unregistered".to_owned()),
                (None, Some(reason)) => ReadinessState::CatchingUp(reason),
                (None, None) => ReadinessState::Serving,
            });
            sleep(if has_caught_up || checks_journals { TICK } else { CATCH_UP_TICK }).await;
        }
    }
}

/// `None` if this broker is an up-to-date voter in all its shards, and listed in Metadata responses.
fn reason_to_wait(cluster: &Cluster, shards: &LocalShards) -> Option<String> {
    let view = cluster.view();
    let own = view.shards().filter(|shard| shard.voters.contains(&cluster.node_id()));
    let mut behind = own.filter(|shard| !shards.get(shard.id).is_some_and(|open| open.is_caught_up()));
    if let Some(first) = behind.next() {
        let reason = describe_replica(first.id, shards.get(first.id).as_deref());
        return Some(match behind.count() {
            0 => reason,
            others => format!("{reason} ({} shards have not caught up)", others + 1),
        });
    }
    if let Some(node) = unreplaced_node(cluster) {
        return Some(format!("shards still depend on the former data directory of this broker (node {node})"));
    }
    let is_listed = view.broker(cluster.broker_id()).is_some_and(|broker| broker.alive);
    (!is_listed).then(|| "the controller has not listed this broker for clients yet".to_owned())
}

/// A segment from before `started` may have had its other copy in the lost data directory. Brokers that are down do not
/// count: they may never return.
async fn last_journal_copy(cluster: &Cluster, started: Instant) -> Option<String> {
    let view = cluster.view();
    let client = StatusClient::Broker(cluster.clone());
    let running = started.elapsed().as_secs_f64();
    let others: Vec<_> = view.brokers().filter(|other| other.alive && other.id != cluster.broker_id()).collect();
    let calls: Vec<_> = others.iter().map(|other| BrokerHistory::read(&client, other)).collect();
    let histories = join_all(calls).await;
    others.iter().zip(histories).find_map(|(other, history)| {
        let Some(history) = history else { return Some(format!("broker {} has not reported its journal", other.id)) };
        let journal = history.journal?.status;
        // The age of a recovered segment counts from the start of its broker.
        let is_earlier = journal.oldest_segment_seconds >= running.min(history.health.uptime_seconds as f64);
        (journal.journal_bytes > 0 && is_earlier)
            .then(|| format!("broker {} may have the only copy of journal records", other.id))
    })
}

fn describe_replica(id: ShardId, replica: Option<&LocalShard>) -> String {
    let Some(replica) = replica else { return format!("shard {id} is being read from disk") };
    // After a restart, the replica knows the leader that it had when it stopped.
    let leader = replica.leader().filter(|_| replica.group.last_contact().is_some_and(is_recent));
    match (leader, replica.entries_behind()) {
        (None, _) => format!("shard {id} has no leader"),
        (Some(_), 0) => format!("shard {id} is waiting for its leader"),
        (Some(_), entries) => format!("shard {id} is {entries} entries behind"),
    }
}

fn is_recent(contact: Instant) -> bool {
    contact.elapsed() <= SILENCE_MAX
}

/// Finds out from regular samples since when the root shard has had no leader with a majority.
#[derive(Default)]
struct LeaderContact {
    lost_at: Option<(Instant, SystemTime)>,
    regained_at: Option<Instant>,
    is_lost: bool,
}

impl LeaderContact {
    /// Returns the time of the last contact, if it was at least [`NO_QUORUM_AFTER`] ago.
    fn record(&mut self, has_contact: bool, now: Instant) -> Option<SystemTime> {
        if !has_contact {
            self.regained_at = None;
            self.lost_at.get_or_insert_with(|| (now, milepost_base::runtime::now() - SILENCE_MAX));
        } else if now - *self.regained_at.get_or_insert(now) >= CONTACT_MIN {
            *self = LeaderContact::default();
        }
        let (lost_at, since) = self.lost_at?;
        self.is_lost |= !has_contact && now - lost_at + SILENCE_MAX >= NO_QUORUM_AFTER;
        self.is_lost.then_some(since)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// For each second: whether the quorum counts as lost (`!`), given the seconds with contact (`+`).
    fn lost(contact_by_second: &str) -> String {
        let start = Instant::now();
        let mut contact = LeaderContact::default();
        let record = |(second, sample)| contact.record(sample == '+', start + Duration::from_secs(second));
        (0..).zip(contact_by_second.chars()).map(record).map(|since| if since.is_some() { '!' } else { '.' }).collect()
    }

    #[test]
    fn the_quorum_is_lost_after_ten_seconds_and_regained_after_seven() {
        assert_eq!(lost("+---++++++++---++"), ".................");
        assert_eq!(lost("+----------+++++++++"), ".........!!!!!!!!!..");
    }

    #[test]
    fn heartbeats_of_a_leader_without_a_majority_do_not_count() {
        assert_eq!(lost("+--++++++--++++++"), ".........!!!!!!!!");
    }

    #[test]
    fn a_stopping_broker_never_becomes_ready_again() {
        let readiness = Readiness::default();
        readiness.set(ReadinessState::Stopping);
        readiness.set(ReadinessState::Serving);
        assert_eq!(readiness.state(), ReadinessState::Stopping);
    }
}
