//! The journal of each broker, the choice of the storage class `auto`, and their problems.

use std::collections::BTreeSet;

use maud::{Markup, html};
use milepost_types::BrokerId;
use serde::Serialize;

use super::Severity::{self, Critical, Info, Warning};
use super::capitalized;
use super::problems::Problems;
use crate::console::collector::Histories;
use crate::console::history::JournalHealth;
use crate::console::html::parts::{badge, table};
use crate::console::html::units::{bytes, duration, named};

/// As in the alert MilepostJournalSegmentOld.
const OLD_SEGMENT_SECONDS: f64 = 10.0;

#[derive(Serialize)]
pub(super) struct JournalRow {
    broker: BrokerId,
    #[serde(flatten)]
    health: JournalHealth,
}

pub(super) fn rows(histories: &Histories) -> Vec<JournalRow> {
    let all = histories.0.iter();
    all.filter_map(|(broker, of)| Some(JournalRow { broker: *broker, health: of.journal.clone()? })).collect()
}

/// Nothing in a cluster that has not used the journal.
pub(super) fn render(rows: &[JournalRow]) -> Markup {
    let head = html! {
        th { "Broker" } th { "State" } th { "Class auto uses" }
        th.n.wide { "On disk" } th.n.wide { "Oldest segment" } th.n.wide { "Written" }
    };
    html! {
        @if rows.iter().any(JournalRow::is_used) {
            (table("Journals", html! {}, head, html! { @for row in rows { (row.render()) } }))
        }
    }
}

impl JournalRow {
    fn is_used(&self) -> bool {
        let status = &self.health.status;
        [status.segments, status.journal_bytes, status.fallbacks, status.damaged_files] != [0; 4]
    }

    fn render(&self) -> Markup {
        let status = &self.health.status;
        let state = match status.obstacle {
            _ if status.damaged_files > 0 => badge(Critical, "Damaged file"),
            Some(_) => badge(if self.health.falls_back { Warning } else { Info }, "Unavailable"),
            None => badge(Severity::Ok, "Ready"),
        };
        html! {
            tr {
                th scope="row" { (self.broker) }
                td { (state) @if let Some(obstacle) = &status.obstacle { small { (capitalized(obstacle)) } } }
                td {
                    @if let Some(reason) = &status.auto_reason {
                        @if !status.auto_uses_journal { "Bucket" }
                        @else if status.obstacle.is_some() { "Bucket, until the journal is available" }
                        @else { "Journal" }
                        small { (capitalized(reason)) }
                    } @else { "–" }
                }
                td.n.wide { (bytes(status.journal_bytes as f64)) " of " (bytes(status.journal_bytes_max as f64)) }
                td.n.wide { @if status.journal_bytes > 0 { (duration(status.oldest_segment_seconds)) } @else { "–" } }
                td.n.wide { (bytes(status.written_bytes as f64)) }
            }
        }
    }
}

impl Problems {
    pub fn check_journals(&mut self, histories: &Histories) {
        let rows = rows(histories);
        let on = |is: &dyn Fn(&JournalHealth) -> bool| {
            let brokers: Vec<_> = rows.iter().filter(|row| is(&row.health)).map(|row| row.broker).collect();
            (!brokers.is_empty()).then(|| named("broker", &brokers))
        };
        if let Some(brokers) = on(&|health| health.status.oldest_segment_seconds > OLD_SEGMENT_SECONDS) {
            let title = format!("Journal segments of {brokers} do not reach the bucket.");
            let advice = "Acknowledged records are only on disks: keep all journal directories. The log has the response \
                          of the store: look for “segment not stored”.";
            self.add(Critical, title, advice, None).link = Some("brokers".to_owned());
        }
        if let Some(brokers) = on(&|health| health.status.damaged_files > 0) {
            let advice = "Usually the other copy has reached the bucket, which this command checks. Then follow the \
                          runbook MilepostJournalFileDamaged.";
            self.add(Critical, format!("A journal file is damaged on {brokers}."), advice, Some("audit"));
        }
        for obstacle in BTreeSet::from_iter(rows.iter().filter_map(|row| row.health.status.obstacle.as_ref())) {
            if let Some(brokers) = on(&|health| health.falls_back && health.status.obstacle.as_ref() == Some(obstacle))
            {
                let title = format!("Journal topics use the bucket on {brokers}.");
                let advice = format!("{}. Producers wait longer, but lose no records.", capitalized(obstacle));
                self.add(Warning, title, &advice, None).link = Some("brokers".to_owned());
            }
        }
        if let Some(brokers) = on(&|health| health.loses_early_records) {
            let title = format!("Records that {brokers} acknowledged early may be lost.");
            let advice = "Their producers got no error. The log has the partitions: look for “acknowledged early”.";
            self.add(Warning, title, advice, None);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::console::history::BrokerHistory;

    fn titles(change: fn(&mut JournalHealth)) -> Vec<String> {
        let mut health = JournalHealth::default();
        health.status.obstacle = Some("no backup".to_owned());
        change(&mut health);
        let history = BrokerHistory { journal: Some(health), ..BrokerHistory::default() };
        let mut problems = Problems { found: Vec::new(), bootstrap: String::new() };
        problems.check_journals(&Histories([(BrokerId(1), BrokerHistory::default()), (BrokerId(2), history)].into()));
        problems.found.into_iter().map(|problem| problem.title).collect()
    }

    #[test]
    fn an_unavailable_journal_is_a_problem_only_while_topics_need_it() {
        assert!(titles(|health| health.status.fallbacks = 9).is_empty());
        assert_eq!(titles(|health| health.falls_back = true), ["Journal topics use the bucket on broker 2."]);
    }

    #[test]
    fn each_danger_to_records_is_one_problem() {
        assert!(titles(|health| health.status.oldest_segment_seconds = 3.0).is_empty());
        let old = titles(|health| health.status.oldest_segment_seconds = 11.0);
        assert_eq!(old, ["Journal segments of broker 2 do not reach the bucket."]);
        assert_eq!(titles(|health| health.status.damaged_files = 1), ["A journal file is damaged on broker 2."]);
        let lost = titles(|health| health.loses_early_records = true);
        assert_eq!(lost, ["Records that broker 2 acknowledged early may be lost."]);
    }
}
