//! Which zone causes cost?

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use maud::{Markup, html};
use milepost_cluster::cost::{Misalignment, SECONDS_PER_MONTH, UNKNOWN_ZONE, ZoneBytes};
use serde::Serialize;

use super::{Answer, Coverage, Failure, Paging, Params, Screen, Severity, capitalized};
use crate::console::access::Viewer;
use crate::console::collector::{Collector, Histories};
use crate::console::history::{HistoryRequest, Interval};
use crate::console::html::parts::{pager, table, window_picker};
use crate::console::html::units::{byte_rate, count, dollars, percent, quoted, round_dollars, shortened};

#[derive(Serialize)]
pub struct Zones {
    answer: Answer,
    coverage: Coverage,
    zones: Vec<String>,
    client_traffic: Vec<Traffic>,
    broker_traffic: Vec<Traffic>,
    misaligned_clients: Vec<Client>,
    paging: Paging,
}

#[derive(Serialize)]
struct Traffic {
    from: String,
    to: String,
    bytes_per_second: f64,
    dollars_per_month: f64,
}

/// A misaligned client, with its traffic to all brokers.
#[derive(Clone, Serialize)]
struct Client {
    client_id: String,
    address: IpAddr,
    client_zone: Option<String>,
    reason: Misalignment,
    fix: String,
    bytes_per_second: f64,
    dollars_per_month: f64,
}

impl Screen for Zones {
    const PATH: &'static str = "zones";
    const SECTION: &'static str = "Zones";
    const QUESTION: &'static str = "Which zone causes cost?";

    async fn collect(collector: &Collector, params: &Params, _: &Viewer) -> Result<Zones, Failure> {
        let state = collector.state().await?;
        let histories = collector.histories(&state, HistoryRequest { with_clients: true, ..params.history() }).await;
        let zones = state.report.zones.iter().map(|zone| if zone.zone.is_empty() { UNKNOWN_ZONE } else { &zone.zone });
        let zones: Vec<String> = zones.map(str::to_owned).collect();
        let price = collector.prices.cross_zone_gb;
        let broker_traffic = traffic(&histories, |sum| &sum.broker_bytes, zones.len(), price);
        let clients = misaligned_clients(&histories);
        let coverage = Coverage::new(params.window, &state, &histories);
        let (page, paging) = params.page_of(&clients);
        Ok(Zones {
            answer: if coverage.seconds > 0.0 {
                answer(&clients, &broker_traffic, zones.len(), price)
            } else {
                Answer::measuring()
            },
            coverage,
            client_traffic: traffic(&histories, |sum| &sum.client_bytes, zones.len(), price),
            broker_traffic,
            zones,
            misaligned_clients: page.to_vec(),
            paging,
        })
    }

    fn answer(&self) -> &Answer {
        &self.answer
    }

    fn evidence(&self, params: &Params) -> Markup {
        let head = html! {
            th { "Client and fix" }
            th.wide { "Address" }
            th.wide { "Zone" }
            th.n.wide { "Traffic" }
            th.n { "Per month" }
        };
        let rows = html! {
            @for client in &self.misaligned_clients {
                tr {
                    th scope="row" { bdi { (shortened(&client.client_id)) } small.fix { (capitalized(&client.fix)) } }
                    td.wide { (client.address) }
                    td.wide { (client.client_zone.as_deref().unwrap_or(UNKNOWN_ZONE)) }
                    td.n.wide { (byte_rate(client.bytes_per_second)) }
                    td.n { (dollars(client.dollars_per_month)) }
                }
            }
        };
        html! {
            (table("Clients that cross zones", html! { span.note { "In the last minute" } }, head, rows))
            (pager(params, &self.paging))
            (window_picker(params, &self.coverage.remark()))
            div.columns {
                (self.matrix("Between clients and brokers", "Client in", &self.client_traffic))
                (self.matrix("Between brokers", "Sender in", &self.broker_traffic))
            }
            p.note {
                "Dollars are per month, and traffic inside a zone is free. For clients of an unknown zone they are an \
                 estimate, which assumes that they are spread evenly over the zones."
            }
        }
    }
}

impl Zones {
    fn matrix(&self, title: &str, corner: &str, traffic: &[Traffic]) -> Markup {
        let sources: BTreeSet<&String> = self.zones.iter().chain(traffic.iter().map(|cell| &cell.from)).collect();
        let head = html! { th { (corner) } @for zone in &self.zones { th.n { "to " (zone) } } };
        let rows = html! {
            @for from in sources {
                tr {
                    th scope="row" { (from) }
                    @for to in &self.zones {
                        @let cell = traffic.iter().find(|cell| cell.from == *from && cell.to == *to);
                        @match cell.filter(|cell| cell.bytes_per_second > 0.0) {
                            Some(cell) => {
                                td.n.crossing[cell.dollars_per_month >= 1.0] {
                                    (byte_rate(cell.bytes_per_second))
                                    @let month = cell.dollars_per_month;
                                    small { @if month > 0.0 { (dollars(month)) } @else { "free" } }
                                }
                            }
                            None => { td.n.muted { "–" } }
                        }
                    }
                }
            }
        };
        html! { div.matrix { (table(title, html! {}, head, rows)) } }
    }
}

fn traffic(histories: &Histories, bytes: fn(&Interval) -> &ZoneBytes, zones: usize, gb_price: f64) -> Vec<Traffic> {
    let mut rates = BTreeMap::<(&str, &str), f64>::new();
    for sum in histories.0.values().map(|history| &history.sum) {
        for (from, row) in bytes(sum) {
            row.iter()
                .for_each(|(to, bytes)| *rates.entry((from, to)).or_default() += *bytes as f64 * sum.per_second());
        }
    }
    let cells = rates.into_iter().map(|((from, to), bytes_per_second)| {
        let is_unknown = from == UNKNOWN_ZONE || to == UNKNOWN_ZONE;
        let crossing = if is_unknown { 1.0 - 1.0 / zones.max(1) as f64 } else { f64::from(from != to) };
        let dollars_per_month = bytes_per_second * crossing * SECONDS_PER_MONTH / 1e9 * gb_price;
        Traffic { from: from.to_owned(), to: to.to_owned(), bytes_per_second, dollars_per_month }
    });
    cells.collect()
}

/// The most expensive one first.
fn misaligned_clients(histories: &Histories) -> Vec<Client> {
    let mut clients = BTreeMap::new();
    for listed in histories.0.values().flat_map(|history| &history.misaligned_clients) {
        let client = clients.entry((&listed.client_id, listed.address)).or_insert_with(|| Client {
            client_id: listed.client_id.clone(),
            address: listed.address,
            client_zone: listed.client_zone.clone(),
            reason: listed.reason,
            fix: listed.fix.clone(),
            bytes_per_second: 0.0,
            dollars_per_month: 0.0,
        });
        client.bytes_per_second += listed.bytes_per_second;
        client.dollars_per_month += listed.dollars_per_month;
    }
    let mut clients: Vec<Client> = clients.into_values().collect();
    clients.sort_by(|a, b| {
        b.dollars_per_month.total_cmp(&a.dollars_per_month).then(b.bytes_per_second.total_cmp(&a.bytes_per_second))
    });
    clients
}

fn answer(clients: &[Client], broker_traffic: &[Traffic], zones: usize, gb_price: f64) -> Answer {
    if zones < 2 {
        return Answer::new(Severity::Ok, "None. All brokers are in one zone.", "");
    }
    if gb_price == 0.0 {
        return Answer::new(Severity::Ok, "None. Traffic between zones is free.", "");
    }
    let between_brokers = round_dollars(broker_traffic.iter().map(|cell| cell.dollars_per_month).sum());
    let between_brokers = format!("The traffic between brokers costs {between_brokers} a month.");
    let mut by_zone = BTreeMap::<Option<&str>, Vec<f64>>::new();
    clients.iter().for_each(|c| by_zone.entry(c.client_zone.as_deref()).or_default().push(c.dollars_per_month));
    let sum = |costs: &[f64]| costs.iter().sum::<f64>();
    let Some((zone, costs)) = by_zone.iter().max_by(|a, b| sum(a.1).total_cmp(&sum(b.1))) else {
        return Answer::new(Severity::Ok, "None. All clients use brokers of their own zone.", between_brokers);
    };
    let total = round_dollars(sum(costs));
    let headline = match zone {
        Some(zone) => format!("Clients in {zone} use brokers in other zones: {total} a month."),
        None => format!("Clients without a zone cause traffic between zones: about {total} a month."),
    };
    let largest = (1..=costs.len()).find(|n| sum(&costs[..*n]) >= 0.9 * sum(costs)).unwrap_or(costs.len());
    let share = percent(sum(&costs[..largest]), sum(costs));
    let causes = match clients.iter().find(|client| client.client_zone.as_deref() == *zone) {
        Some(client) if largest == 1 => format!("{} causes", quoted(&client.client_id)),
        _ => format!("{} cause", count(largest, "client")),
    };
    let detail = format!("{causes} {share} of it. {between_brokers}");
    Answer::new(Severity::Warning, headline, detail)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_misaligned_client_is_no_warning_where_traffic_is_free() {
        let client = Client {
            client_id: "app".to_owned(),
            address: [10, 0, 0, 1].into(),
            client_zone: None,
            reason: Misalignment::UnknownZone,
            fix: String::new(),
            bytes_per_second: 1e6,
            dollars_per_month: 0.0,
        };
        assert!(matches!(answer(&[client], &[], 3, 0.0).severity, Severity::Ok));
    }
}
