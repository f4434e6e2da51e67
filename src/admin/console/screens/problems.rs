//! Problems of the cluster, each with its remedy.

use std::collections::BTreeSet;

use milepost_cluster::metadata::{RootState, SAFE_REPLICAS, StateUsage};
use milepost_types::{BrokerId, ROOT_SHARD};
use serde::Serialize;

use super::Severity::{Critical, Info, Warning};
use super::open_transactions::OpenTransactions;
use super::shards::{ShardHealth, shard_names};
use super::{Severity, capitalized, query, verb};
use crate::console::access::VisibleGroup;
use crate::console::collector::{BEHIND_SECONDS, Histories};
use crate::console::history::BrokerHealth;
use crate::console::html::units::{bytes, count, duration, list, named, quoted, round_dollars};
use crate::status::{BrokerReport, ClusterReport, GroupReport};

#[derive(Debug, Clone, Serialize)]
pub struct Problem {
    pub severity: Severity,
    pub title: String,
    pub advice: String,
    pub command: Option<String>,
    /// The screen with the details, as a relative URL.
    pub link: Option<String>,
}

/// Collects problems. Their order is that of importance within a severity.
pub(super) struct Problems {
    pub found: Vec<Problem>,
    /// The option that makes a command use this broker.
    pub bootstrap: String,
}

impl Problems {
    pub fn add(&mut self, severity: Severity, title: String, advice: &str, command: Option<&str>) -> &mut Problem {
        let command = command.map(|command| format!("milepost {command} {}", self.bootstrap).trim_end().to_owned());
        self.found.push(Problem {
            severity,
            title: capitalized(&title),
            advice: advice.to_owned(),
            command,
            link: None,
        });
        self.found.last_mut().expect("it was just added")
    }

    pub fn check_brokers(&mut self, report: &ClusterReport) {
        let brokers = |is: fn(&BrokerReport) -> bool| {
            let found = report.brokers.iter().filter(|broker| is(broker));
            found.map(|broker| format!("{} ({})", broker.broker, broker.zone)).collect::<Vec<_>>()
        };
        let down = brokers(|broker| !broker.alive);
        if !down.is_empty() {
            let title = format!("{} {} down.", named("broker", &down), verb(down.len(), "is", "are"));
            let advice = "Look at the end of the broker's log. If it has exited, start it again with its data directory. \
                          This command shows when it is back.";
            self.add(Warning, title, advice, Some("brokers list"));
        }
        let silent = brokers(|broker| broker.alive && !broker.responds);
        if !silent.is_empty() {
            let title = format!("{} {} not respond.", named("broker", &silent), verb(silent.len(), "does", "do"));
            let advice = "Check that the process runs, and that other brokers can reach its internal port.";
            self.add(Warning, title, advice, Some("brokers list"));
        }
        for broker in report.brokers.iter().filter(|broker| broker.draining) {
            let title = format!("broker {} is draining.", broker.broker);
            let advice = "It gets no partitions and no replicas. When its maintenance is over, end this.";
            self.add(Info, title, advice, Some(&format!("brokers drain {} --cancel", broker.broker)));
        }
    }

    /// `local` is the broker whose console is open.
    pub fn check_shards(&mut self, shards: &[ShardHealth], local: Option<BrokerId>) {
        let select = |is: fn(&ShardHealth) -> bool| shards.iter().filter(|shard| is(shard)).collect::<Vec<_>>();
        let lost = select(|shard| !shard.has_majority() && !shard.is_lost);
        if !lost.is_empty() {
            self.add_lost_majority(&lost, lost.len() == shards.len(), local);
        }
        let leaderless = select(|shard| shard.has_majority() && shard.report.leader.is_none());
        if !leaderless.is_empty() {
            let title = format!("{} {} no leader.", shard_names(&leaderless), verb(leaderless.len(), "has", "have"));
            let advice = "Enough voters respond, so an election should end within seconds. Until then, requests wait. \
                          If it does not end, check the network between the brokers.";
            self.add(Warning, title, advice, Some("cluster"));
        }
        let fragile =
            select(|s| s.has_majority() && s.report.leader.is_some() && s.is_degraded() && s.spare_voters() == 0);
        if !fragile.is_empty() {
            let subject = if fragile.len() == shards.len() { "the cluster".to_owned() } else { shard_names(&fragile) };
            let title = format!("The next failure stops {subject}.");
            let links = BTreeSet::from_iter(fragile.iter().flat_map(|shard| shard.cut_links()));
            let advice = match links.first() {
                Some([a, b]) => {
                    format!("Calls between brokers {a} and {b} fail. Do not stop another broker until they work.")
                }
                None => {
                    "Voters are missing or behind. Do not stop another broker until they have caught up.".to_owned()
                }
            };
            self.add(Warning, title, &advice, Some("cluster")).link = Some("brokers".to_owned());
        }
        let moving = select(|shard| shard.report.moving);
        if !moving.is_empty() {
            let title =
                format!("{} {} moving to other brokers.", shard_names(&moving), verb(moving.len(), "is", "are"));
            self.add(Info, title, "No records are copied, and clients are not affected.", Some("cluster"));
        }
    }

    /// The shards that the controller is going to give three voters. Until then, no broker may stop.
    pub fn check_voters(&mut self, shards: &[ShardHealth], root: &RootState) {
        let safe = usize::from(SAFE_REPLICAS);
        let grows = |shard: &ShardHealth| match root.shard(shard.report.shard) {
            Some(placed) => root.can_resize_shards() && !placed.manually_placed && shard.report.partitions > 0,
            None => shard.report.shard == ROOT_SHARD,
        };
        let few = shards.iter().filter(|shard| grows(shard) && shard.fewest_voters().is_some_and(|count| count < safe));
        let few = Vec::from_iter(few);
        if !few.is_empty() && root.brokers().count() >= safe {
            let title = format!("{} {} fewer than three voters.", shard_names(&few), verb(few.len(), "has", "have"));
            let advice =
                "The controller adds voters when three brokers run and do not drain. Do not stop a broker until then.";
            self.add(Warning, title, advice, Some("cluster")).link = Some("brokers".to_owned());
        }
    }

    fn add_lost_majority(&mut self, lost: &[&ShardHealth], is_all: bool, local: Option<BrokerId>) {
        let missing = lost.iter().flat_map(|shard| {
            let voters = shard.report.replicas.iter().filter(|replica| replica.voter).filter_map(|r| r.broker);
            voters.filter(|voter| !shard.responds(*voter))
        });
        let missing = Vec::from_iter(missing.collect::<BTreeSet<_>>());
        let subject = if is_all { "the cluster".to_owned() } else { shard_names(lost) };
        let title = format!("{subject} {} no quorum.", verb(if is_all { 1 } else { lost.len() }, "has", "have"));
        let partitions: usize = lost.iter().map(|shard| shard.report.partitions).sum();
        let written = if is_all { "all partitions".to_owned() } else { count(partitions, "partition") };
        let has_root = lost.iter().any(|shard| shard.report.shard == ROOT_SHARD);
        let (severity, mut advice) = match (partitions, has_root) {
            (0, false) => (Warning, "No partition is affected.".to_owned()),
            (0, true) => (Critical, "Topics cannot be changed, and brokers cannot start.".to_owned()),
            (_, false) => (Critical, format!("Writes to {written} fail.")),
            (_, true) => (Critical, format!("Writes to {written} fail, and topics cannot be changed.")),
        };
        // A command gets the voters of the root shard only from its leader.
        let brokers = if missing.is_empty() { "the missing brokers".to_owned() } else { named("broker", &missing) };
        advice +=
            &format!(" Start {brokers} with the existing data {}.", verb(missing.len(), "directory", "directories"));
        if let Some(local) = local {
            let they_are = verb(missing.len(), "it is", "they are");
            advice +=
                &format!(" If {they_are} running, broker {local} is cut off: open the console of another broker.");
        }
        if severity == Critical {
            advice += " If the disks are lost for good, `milepost restore` restores the whole cluster.";
        }
        self.add(severity, title, &advice, None).link = Some("brokers".to_owned());
    }

    pub fn check_health(&mut self, histories: &Histories) {
        let all = || histories.0.values().map(|history| &history.health);
        let on = |is: &dyn Fn(&BrokerHealth) -> bool| {
            let brokers: Vec<_> = histories.0.iter().filter(|(_, h)| is(&h.health)).map(|(id, _)| id).collect();
            (!brokers.is_empty()).then(|| named("broker", &brokers))
        };
        if let Some(brokers) = on(&|health| health.uploads_fail) {
            let advice = "Producers get errors and retry. The log has the response of the store: look for “upload \
                          failed”. This command tests the access to the bucket.";
            self.add(Critical, format!("Uploads to the object store fail on {brokers}."), advice, Some("audit"));
        }
        if let Some(brokers) = on(&|health| health.damaged_objects > 0) {
            let advice = "Consumers stop at these records. This command lists them and changes no data. Restore the \
                          objects, or repeat it with --topic NAME --accept-loss.";
            self.add(Critical, format!("Damaged or missing objects were found by {brokers}."), advice, Some("repair"));
        }
        if all().any(|health| health.bucket_conflict) {
            let advice = "No objects are deleted. Stop the brokers that were started from copied or older disks, and follow \
                          the runbook MilepostBucketConflict.";
            self.add(Critical, "Two copies of this cluster have used the bucket.".to_owned(), advice, None);
        }
        let diverged = Vec::from_iter(all().flat_map(|health| &health.diverged_shards).collect::<BTreeSet<_>>());
        if !diverged.is_empty() {
            let advice = "The metric milepost_replica_diverged names the replica. Keep a copy of its data directory, \
                          and follow the runbook.";
            self.add(Critical, format!("The replicas of {} differ.", named("shard", &diverged)), advice, Some("audit"));
        }
        let buckets = Vec::from_iter(all().flat_map(|health| &health.unavailable_buckets).collect::<BTreeSet<_>>());
        if !buckets.is_empty() {
            let advice = "Writes need a majority of the buckets. Missing copies are restored when the bucket is back.";
            self.add(
                Warning,
                format!("The bucket of {} is unreachable.", list(&buckets)),
                advice,
                Some("audit --copies"),
            );
        }
        if let Some(brokers) = on(&|health| health.disk_free_bytes < health.disk_bytes / 10) {
            let advice = "Less than a tenth is free, and a broker with a full disk stops. Enlarge the volume.";
            self.add(Warning, format!("The disk is nearly full on {brokers}."), advice, None).link =
                Some("brokers".into());
        }
        if let Some(brokers) = on(&|health| health.throttled_shards > 0) {
            let advice = "Object compaction has fallen behind. Check the latency of the object store and the log.";
            self.add(Warning, format!("Producers are throttled by {brokers}."), advice, None);
        }
        if let Some(brokers) = on(&|health| health.certificate_seconds_left.is_some()) {
            let left = all().filter_map(|health| health.certificate_seconds_left).min().unwrap_or(0);
            let when =
                if left > 0 { format!("expires in {}", duration(left as f64)) } else { "has expired".to_owned() };
            let advice = "Replace its file. Brokers read it again without a restart.";
            self.add(
                if left > 0 { Warning } else { Critical },
                format!("A certificate of {brokers} {when}."),
                advice,
                None,
            );
        }
        let versions = Vec::from_iter(all().map(|health| &health.version).collect::<BTreeSet<_>>());
        if versions.len() > 1 {
            let title = format!("Brokers run different versions: {}.", list(&versions));
            self.add(Info, title, "This is normal during an upgrade.", None).link = Some("brokers".to_owned());
        }
    }

    pub fn check_state(&mut self, histories: &Histories) {
        let all = histories.0.iter().map(|(id, history)| (id, &history.health));
        let full = Vec::from_iter(all.filter(|(_, of)| StateUsage::is_near(of.state_bytes, of.state_limit_bytes)));
        let Some((_, fullest)) = full.iter().max_by_key(|(_, of)| of.state_bytes) else { return };
        let brokers = named("broker", &Vec::from_iter(full.iter().map(|(id, _)| id)));
        let advice = format!(
            "It takes {} of {}, above all for {}. Deleted topics are purged early, and new topics, producers, groups and the \
             like are refused when it is full. Remove what is unused, or raise `memory` or `state_bytes`. See the runbook \
             MilepostStateNearlyFull.",
            bytes(fullest.state_bytes as f64),
            bytes(fullest.state_limit_bytes as f64),
            fullest.largest_state.replace('_', " "),
        );
        self.add(Warning, format!("The memory for replicated state is nearly full on {brokers}."), &advice, None);
    }

    /// `behind` is the result of [`groups_behind`]. `transactions` are those of the first.
    pub fn check_clients(&mut self, histories: &Histories, behind: &[&GroupReport], transactions: &OpenTransactions) {
        if let Some(group) = behind.first() {
            let lag = duration(group.lag_seconds.unwrap_or_default());
            let title = format!("Group {} is {lag} behind.", quoted(&group.group));
            let mut advice = transactions.sentence().trim_start().to_owned();
            if advice.is_empty() {
                advice += "Its members commit records long after they were produced.";
            }
            if behind.len() > 1 {
                let others = behind.len() - 1;
                advice += &format!(" {} {} behind too.", count(others, "other group"), verb(others, "is", "are"));
            }
            self.add(Info, title, &advice, None).link = Some(query("group", [("name", group.group.as_str())]));
        }
        let dollars: f64 = histories.0.values().map(|history| history.misaligned_dollars).sum();
        if dollars >= 0.01 {
            let title = format!("Clients use brokers in other zones: about {} a month.", round_dollars(dollars));
            self.add(Info, title, "One setting of each client avoids this cost.", None).link = Some("zones".to_owned());
        }
    }
}

/// Those that lag although they have members.
pub(super) fn groups_behind<'a>(groups: &'a [VisibleGroup<'_>]) -> Vec<&'a GroupReport> {
    let reports = groups.iter().map(|group| &*group.report);
    reports.filter(|group| group.member_count > 0 && group.lag_seconds >= Some(BEHIND_SECONDS)).collect()
}

#[cfg(test)]
mod tests {
    use milepost_cluster::metadata::{Quorum, QuorumMember, sample};
    use milepost_types::{NodeId, ShardId};

    use super::*;
    use crate::status::tolerance::Tolerance;
    use crate::status::{ReplicaReport, ShardReport};

    fn shard(leader: Option<BrokerId>) -> ShardReport {
        let replica = |id| ReplicaReport { broker: Some(BrokerId(id)), voter: true, lag: None, silent_ms: None };
        ShardReport {
            shard: ShardId(3),
            replication_factor: 3,
            partitions: 12,
            leader,
            preferred: None,
            term: None,
            committed: None,
            replicas: (1..=3).map(replica).collect(),
            moving: false,
        }
    }

    fn check(report: &ShardReport, responding: i32, caught_up: u64, local: Option<BrokerId>) -> Vec<Problem> {
        let mut view = sample::brokers(&["a", "a", "b", "c"]);
        sample::create_shard(&mut view, [2, 3, 4]);
        let member = |n| QuorumMember {
            node: NodeId(n + 1),
            voter: true,
            match_index: (n <= caught_up).then_some(0),
            silent_ms: Some(0),
        };
        let quorum = Quorum { term: 1, leader: NodeId(2), commit_index: 0, members: (1..=3).map(member).collect() };
        let responses = (1..=responding).map(|id| (BrokerId(id), Default::default())).collect();
        let tolerance = Tolerance::new(&view, ShardId(1), report.leader.and(Some(&quorum)), &responses);
        let mut problems = Problems { found: Vec::new(), bootstrap: String::new() };
        problems.check_shards(&[ShardHealth { report, tolerance: &tolerance }], local);
        problems.found
    }

    fn titles(report: &ShardReport, responding: i32, caught_up: u64) -> Vec<String> {
        check(report, responding, caught_up, Some(BrokerId(1))).into_iter().map(|problem| problem.title).collect()
    }

    #[test]
    fn the_advice_without_a_quorum_names_only_what_fails() {
        let report = ShardReport { shard: ROOT_SHARD, partitions: 0, ..shard(None) };
        let advice = "Topics cannot be changed, and brokers cannot start. Start brokers 2 and 3 with the existing data \
                      directories. If the disks are lost for good, `milepost restore` restores the whole cluster.";
        assert_eq!(check(&report, 1, 0, None)[0].advice, advice);
    }

    #[test]
    fn each_state_of_a_shard_is_one_problem() {
        let led = shard(Some(BrokerId(1)));
        assert!(titles(&led, 3, 3).is_empty());
        assert_eq!(titles(&led, 3, 2), ["The next failure stops the cluster."]);
        assert_eq!(titles(&shard(None), 2, 0), ["Shard 3 has no leader."]);
        // The leader has not noticed it yet.
        assert_eq!(titles(&led, 1, 1), ["The cluster has no quorum."]);
    }
}
