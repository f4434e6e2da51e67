//! Joins what the brokers have found themselves (`console/self_check.rs`), and names those that were not checked.

use milepost_base::config::StoreScope;
use milepost_types::{BrokerId, ROOT_SHARD};

use super::Severity::{Info, Warning};
use super::problems::Problems;
use super::{Answer, capitalized};
use crate::console::collector::Histories;
use crate::console::html::units::{list, named, quoted};
use crate::console::self_check::{BROKERS, Finding, SelfCheck};
use crate::status::ClusterSnapshot;

impl Histories {
    fn checks(&self) -> impl Iterator<Item = (BrokerId, &SelfCheck)> {
        self.0.iter().filter_map(|(broker, history)| Some((*broker, history.check.as_ref()?)))
    }

    pub fn store_scope(&self) -> StoreScope {
        self.checks().map(|(_, check)| check.store).min().unwrap_or_default()
    }
}

/// Equal findings of several brokers become one.
fn findings(snapshot: &ClusterSnapshot, histories: &Histories) -> Vec<Finding> {
    let mut joined: Vec<(&Finding, Vec<BrokerId>)> = Vec::new();
    for (broker, check) in histories.checks() {
        for finding in &check.findings {
            match joined.iter_mut().find(|(known, _)| *known == finding) {
                Some((_, brokers)) => brokers.push(broker),
                None => joined.push((finding, vec![broker])),
            }
        }
    }
    let joined = joined.into_iter().map(|(finding, brokers)| Finding {
        title: capitalized(&finding.title.replace(BROKERS, &named("broker", &brokers))),
        ..finding.clone()
    });
    joined.chain(missing_key(snapshot, histories)).chain(open_brokers(histories)).collect()
}

fn open_brokers(histories: &Histories) -> Option<Finding> {
    let open = Vec::from_iter(histories.checks().filter(|(_, check)| !check.enforces_acls).map(|(broker, _)| broker));
    let title = format!("ACLs are not enforced by {}.", named("broker", &open));
    let advice = "Clients may do everything there, in all topics. Restart all brokers with the same authorizer.";
    (1..histories.checks().count()).contains(&open.len()).then(|| Finding::new(Warning, title, advice))
}

/// Begins with the key of the controller. Any other broker may become the controller.
fn missing_key(snapshot: &ClusterSnapshot, histories: &Histories) -> Option<Finding> {
    let controller = snapshot.leader(ROOT_SHARD).map(|(broker, _)| broker);
    let mut writers: Vec<_> = histories.checks().collect();
    writers.sort_by_key(|(broker, _)| Some(*broker) != controller);
    writers.into_iter().find_map(|(writer, check)| {
        let key = check.archive_keys.first()?;
        let lacking = histories.checks().filter(|(_, other)| !other.archive_keys.contains(key));
        let lacking: Vec<BrokerId> = lacking.map(|(broker, _)| broker).collect();
        let title =
            format!("{} cannot decrypt what broker {writer} archives as the controller.", named("Broker", &lacking));
        let advice = "A restore without the right key has no users. Give all brokers one archive_key_file with the \
                      keys of all of them, and restart them.";
        (!lacking.is_empty()).then(|| Finding::new(Warning, title, advice).restore_risk("archive_key"))
    })
}

/// Adds the risks for a restore to the answer of the screen Recovery. A warning replaces a less severe headline.
pub(super) fn with_restore_risks(mut answer: Answer, snapshot: &ClusterSnapshot, histories: &Histories) -> Answer {
    let risks = findings(snapshot, histories).into_iter().filter(|finding| finding.risk.is_some());
    for Finding { severity, title, advice, .. } in risks {
        answer = if severity > answer.severity.max(Info) {
            Answer::new(severity, title, format!("{advice} Apart from that: {} {}", answer.headline, answer.detail))
        } else {
            Answer::new(severity.max(answer.severity), answer.headline, format!("{} {title}", answer.detail))
        };
    }
    let brokers = snapshot.root.brokers().map(|broker| broker.id);
    let unknown: Vec<BrokerId> = brokers.filter(|id| histories.checks().all(|(checked, _)| checked != *id)).collect();
    if !unknown.is_empty() {
        answer.detail += &format!(" The settings of {} were not checked.", named("broker", &unknown));
    }
    answer
}

impl Problems {
    /// All that the brokers report of themselves, for both `milepost health` and the overview.
    pub(super) fn check_reports(
        &mut self,
        snapshot: &ClusterSnapshot,
        histories: &Histories,
        sees_topic: impl Fn(&str) -> bool,
    ) {
        self.check_impaired(&snapshot.root, histories);
        self.check_health(histories);
        self.check_state(histories);
        self.check_journals(histories);
        for Finding { severity, title, mut advice, topics, risk } in findings(snapshot, histories) {
            let visible: Vec<String> = topics.iter().filter(|name| sees_topic(name)).map(|name| quoted(name)).collect();
            if !visible.is_empty() {
                advice += &format!(" The topics include {}.", list(&visible));
            }
            self.add(severity, title, &advice, None).link = risk.map(|_| "recovery".to_owned());
        }
        let silent: Vec<_> = snapshot.statuses.keys().filter(|id| !histories.0.contains_key(*id)).collect();
        if !silent.is_empty() {
            let title = format!("Uploads, disks and certificates of {} were not checked.", named("broker", &silent));
            self.add(Warning, title, "The request failed or was refused, or the broker has just started.", None);
        }
    }
}
