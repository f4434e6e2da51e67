//! `milepost connections`.

use std::time::Duration;

use milepost_admin::reports::{ConnectionFilter, ConnectionList, ReportRequest};

use super::brokers::{Brokers, Failures};
use crate::args::ConfigScope;
use crate::table::{bytes, optional, print_report, shortened, table};

pub(super) async fn run(filter: ConnectionFilter, scope: &ConfigScope) -> anyhow::Result<()> {
    let brokers = Brokers::connect(&scope.args, scope.broker).await?;
    let mut failures = Failures::default();
    print_report(&list(&brokers, filter, &mut failures).await?, scope.args.json, format)?;
    failures.expect_none()
}

pub(super) async fn list(
    brokers: &Brokers,
    filter: ConnectionFilter,
    failures: &mut Failures,
) -> anyhow::Result<ConnectionList> {
    let limit = filter.limit;
    let request = ReportRequest::Connections(filter);
    let reports = brokers.each(failures, async |_, address| brokers.report::<ConnectionList>(address, &request).await);
    let mut all = ConnectionList::default();
    for report in reports.await?.into_values() {
        all.matching += report.content.matching;
        all.connections.extend(report.content.connections);
    }
    all.keep_busiest(limit);
    Ok(all)
}

fn format(list: &ConnectionList) -> String {
    if list.connections.is_empty() {
        return "no connection matches; each filter takes one value, without wildcards\n".to_owned();
    }
    let time = |ms: u64| humantime::format_duration(Duration::from_secs(ms / 1000)).to_string();
    let rows = list.connections.iter().map(|connection| {
        let activity = &connection.activity;
        vec![
            connection.broker.to_string(),
            connection.address.to_string(),
            optional(connection.user.as_deref().map(shortened)),
            shortened(&connection.client_id),
            optional(connection.software.as_deref().map(shortened)),
            time(activity.age_ms),
            time(activity.idle_ms),
            activity.requests.to_string(),
            bytes(activity.received_bytes),
            bytes(activity.sent_bytes),
        ]
    });
    let header = ["BROKER", "ADDRESS", "USER", "CLIENT ID", "SOFTWARE", "AGE", "IDLE", "REQUESTS", "RECEIVED", "SENT"];
    let text = table(&header, &rows.collect::<Vec<_>>());
    match list.matching.saturating_sub(list.connections.len()) {
        0 => text,
        omitted => format!("{text}and {omitted} more (--limit)\n"),
    }
}
