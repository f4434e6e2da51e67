//! The open transactions that stop a group if it reads with `read_committed`.

use std::collections::HashSet;

use maud::{Markup, html};
use milepost_cluster::metadata::RootState;
use milepost_security::{Operation, Permissions, Resource};
use milepost_types::Partition;
use serde::Serialize;

use crate::console::collector::{BEHIND_SECONDS, Histories};
use crate::console::html::parts::table;
use crate::console::html::units::{duration, quoted, shortened};
use crate::status::GroupReport;

const ROWS_MAX: usize = 20;

/// Oldest first.
#[derive(Default, Serialize)]
pub(super) struct OpenTransactions(Vec<TransactionRow>);

#[derive(Serialize)]
struct TransactionRow {
    /// `None` if the viewer may not describe it.
    transactional_id: Option<String>,
    open_seconds: f64,
    timeout_seconds: f64,
    /// Those in which the group has records to read.
    partition_count: usize,
}

impl OpenTransactions {
    pub(super) fn of_group(
        report: &GroupReport,
        root: &RootState,
        histories: &Histories,
        permissions: &Permissions,
    ) -> OpenTransactions {
        let mut unread = HashSet::new();
        for lags in &report.topics {
            let Some(topic) = root.topic_by_name(&lags.topic) else { continue };
            let behind = lags.partitions.iter().filter(|partition| partition.lag != Some(0));
            unread.extend(behind.map(|lag| Partition { topic: topic.id, index: lag.partition }));
        }
        OpenTransactions::in_partitions(&unread, histories, |id| {
            permissions.includes(Operation::Describe, Resource::TransactionalId(id))
        })
    }

    fn in_partitions(
        unread: &HashSet<Partition>,
        histories: &Histories,
        is_visible: impl Fn(&str) -> bool,
    ) -> OpenTransactions {
        let all = histories.0.values().flat_map(|history| &history.open_transactions);
        let rows = all.filter(|open| open.open_seconds >= BEHIND_SECONDS).map(|open| TransactionRow {
            transactional_id: is_visible(&open.id).then(|| open.id.clone()),
            open_seconds: open.open_seconds,
            timeout_seconds: open.timeout_seconds,
            partition_count: open.partitions.iter().filter(|partition| unread.contains(partition)).count(),
        });
        let mut rows: Vec<_> = rows.filter(|row| row.partition_count > 0).collect();
        rows.sort_by(|a, b| b.open_seconds.total_cmp(&a.open_seconds));
        rows.truncate(ROWS_MAX);
        OpenTransactions(rows)
    }

    /// A sentence about the oldest, to follow another one. A coordinator does not know the isolation level of a group.
    pub(super) fn sentence(&self) -> String {
        let Some(oldest) = self.0.first() else { return String::new() };
        let id = oldest.transactional_id.as_deref().map_or("another user".to_owned(), quoted);
        let age = duration(oldest.open_seconds);
        format!(" The transaction of {id} has been open for {age}: with read_committed, the group cannot read past it.")
    }

    pub(super) fn table(&self) -> Markup {
        let head = html! {
            th { "Transactional id" } th.n.wide { "Partitions" } th.n { "Open for" } th.n { "Timeout" }
        };
        let rows = html! {
            @for row in &self.0 {
                tr {
                    th scope="row" {
                        @if let Some(id) = &row.transactional_id { bdi { (shortened(id)) } }
                        @else { span.muted { "Hidden by ACLs" } }
                    }
                    td.n.wide { (row.partition_count) }
                    td.n { (duration(row.open_seconds)) }
                    td.n { (duration(row.timeout_seconds)) }
                }
            }
        };
        html! { @if !self.0.is_empty() { (table("Open transactions", html! {}, head, rows)) } }
    }
}

#[cfg(test)]
mod tests {
    use milepost_types::{BrokerId, TopicId};

    use super::*;
    use crate::console::history::BrokerHistory;
    use crate::console::history::transactions::OpenTransaction;

    #[test]
    fn only_old_transactions_in_unread_partitions_are_named_and_their_ids_stay_text() {
        let partition = |index| Partition { topic: TopicId::from(uuid::Uuid::max()), index };
        let open = [("young", 1.0, 0), ("old", 70.0, 0), ("<b>", 80.0, 0), ("elsewhere", 90.0, 1)];
        let open = open.map(|(id, open_seconds, index)| OpenTransaction {
            id: id.into(),
            open_seconds,
            timeout_seconds: 900.0,
            partitions: vec![partition(index)],
        });
        let history = BrokerHistory { open_transactions: open.into(), ..BrokerHistory::default() };
        let found = OpenTransactions::in_partitions(
            &[partition(0)].into(),
            &Histories([(BrokerId(1), history)].into()),
            |id| id != "old",
        );
        assert!(found.0.iter().map(|row| row.transactional_id.as_deref()).eq([Some("<b>"), None]));
        assert!(found.sentence().contains("“<b>”") && found.table().0.contains("&lt;b&gt;"));
    }
}
