//! Which broker can be stopped?

use std::collections::{BTreeMap, BTreeSet};

use maud::{Markup, html};
use milepost_types::{BrokerId, ROOT_SHARD, ShardId};
use serde::Serialize;

use super::journal::{self, JournalRow};
use super::shards::{ShardHealth, shard_names};
use super::{Answer, Failure, Paging, Params, Screen, Severity, capitalized};
use crate::console::access::Viewer;
use crate::console::collector::Collector;
use crate::console::history::BrokerHealth;
use crate::console::html::parts::{badge, command, pager, table};
use crate::console::html::units::{byte_rate, bytes, duration, list, named, number, percent};
use crate::status::{BrokerReport, SettingReport, ShardReport};

#[derive(Serialize)]
pub struct Brokers {
    answer: Answer,
    brokers: Vec<BrokerRow>,
    journals: Vec<JournalRow>,
    /// Those that tolerate the fewest failures come first.
    shards: Vec<ShardRow>,
    paging: Paging,
    different_settings: Vec<DifferentSetting>,
    #[serde(skip)]
    bootstrap: String,
}

#[derive(Serialize)]
struct BrokerRow {
    #[serde(flatten)]
    report: BrokerReport,
    /// Shards that have no majority without it.
    needed_by: Vec<ShardId>,
    /// Why it is impaired.
    impairment: Option<String>,
    /// Acknowledged records are overdue in the bucket. `None` if the broker has not reported it.
    has_unstored_records: Option<bool>,
    /// Produced and consumed.
    client_bytes_per_second: Option<f64>,
    health: Option<BrokerHealth>,
}

#[derive(Serialize)]
struct ShardRow {
    #[serde(flatten)]
    report: ShardReport,
    healthy_voters: Vec<BrokerId>,
    spare_voters: usize,
    has_majority: bool,
}

/// A setting that is normally equal on all brokers. Without its values, which can name users and buckets.
#[derive(Serialize)]
struct DifferentSetting {
    name: String,
    /// For each value, the brokers that have it.
    brokers: Vec<Vec<BrokerId>>,
}

impl DifferentSetting {
    fn new(setting: &SettingReport) -> DifferentSetting {
        let mut by_value = BTreeMap::<_, Vec<BrokerId>>::new();
        setting.values.iter().for_each(|own| by_value.entry(&own.value).or_default().extend(&own.brokers));
        let mut brokers: Vec<_> = by_value.into_values().collect();
        brokers.sort();
        DifferentSetting { name: setting.name.clone(), brokers }
    }
}

impl Screen for Brokers {
    const PATH: &'static str = "brokers";
    const SECTION: &'static str = "Brokers";
    const QUESTION: &'static str = "Can I stop a broker?";

    async fn collect(collector: &Collector, params: &Params, _: &Viewer) -> Result<Brokers, Failure> {
        let state = collector.state().await?;
        let (histories, settings) =
            tokio::join!(collector.histories(&state, params.history()), collector.settings(&state));
        let settings = settings.iter().flat_map(|report| &report.settings).filter(|setting| setting.differs);
        let different_settings = settings.map(DifferentSetting::new).collect();
        let mut shards = ShardHealth::of_all(&state.report, &state.tolerances);
        let brokers = state.report.brokers.iter().map(|broker| {
            let history = histories.0.get(&broker.broker).filter(|_| broker.responds);
            let needed_by = shards.iter().filter(|shard| shard.needs(broker.broker));
            BrokerRow {
                report: broker.clone(),
                impairment: state.snapshot.root.impairment(broker.broker).map(|found| found.text),
                needed_by: needed_by.map(|shard| shard.report.shard).collect(),
                has_unstored_records: history.and_then(|h| Some(h.check.as_ref()?.unstored.is_overdue())),
                client_bytes_per_second: history
                    .map(|h| (h.sum.total.received_bytes + h.sum.total.sent_bytes) * h.sum.per_second()),
                health: history.map(|history| history.health.clone()),
            }
        });
        let brokers: Vec<BrokerRow> = brokers.collect();
        let answer = with_unstored_records(answer(&brokers, &shards), &brokers);
        shards.sort_by_key(|shard| (shard.has_majority(), shard.report.leader.is_some(), shard.spare_voters()));
        let (page, paging) = params.page_of(&shards);
        let shards = page.iter().map(|shard| ShardRow {
            report: shard.report.clone(),
            healthy_voters: shard.healthy(),
            spare_voters: shard.spare_voters(),
            has_majority: shard.has_majority(),
        });
        Ok(Brokers {
            answer,
            brokers,
            journals: journal::rows(&histories),
            shards: shards.collect(),
            paging,
            different_settings,
            bootstrap: collector.bootstrap(&state),
        })
    }

    fn answer(&self) -> &Answer {
        &self.answer
    }

    fn evidence(&self, params: &Params) -> Markup {
        let broker_head = html! {
            th { "Broker" } th { "State" } th { "Can stop" } th.n.wide { "Shards led" } th.n.wide { "Client traffic" }
            th.n.wide { "Cache hits" } th.n.wide { "Disk free" } th.n.wide { "Uptime" } th.wide { "Version" }
        };
        let shard_head =
            html! { th { "Shard" } th { "State" } th.wide { "Leader" } th { "Voters" } th.n.wide { "Partitions" } };
        let settings = html! {
            @for setting in &self.different_settings {
                @let groups: Vec<String> = setting.brokers.iter().map(|ids| named("broker", ids)).collect();
                tr { th scope="row" { (setting.name) } td { (groups.join(" ≠ ")) } }
            }
        };
        let can_stop = self.brokers.iter().any(BrokerRow::can_stop);
        html! {
            (table("Brokers", html! {}, broker_head, html! { @for broker in &self.brokers { (broker.render()) } }))
            div.note hidden[!can_stop] {
                "A restart needs no preparation. Before a longer stop, drain the broker: "
                (command(&format!("milepost brokers drain BROKER_ID {}", self.bootstrap)))
            }
            (journal::render(&self.journals))
            (table("Shards", html! {}, shard_head, html! { @for shard in &self.shards { (shard.render()) } }))
            (pager(params, &self.paging))
            @if !self.different_settings.is_empty() {
                @let show_values = command(&format!("milepost config show {}", self.bootstrap));
                (table("Settings that differ", show_values,
                    html! { th { "Setting" } th { "Difference" } }, settings))
            }
        }
    }
}

impl BrokerRow {
    fn can_stop(&self) -> bool {
        self.report.responds && self.needed_by.is_empty() && self.has_unstored_records != Some(true)
    }

    fn render(&self) -> Markup {
        let broker = &self.report;
        let state = match (broker.alive, broker.responds) {
            (false, _) => badge(Severity::Critical, "Down"),
            (true, false) => badge(Severity::Critical, "No response"),
            (true, true) if self.impairment.is_some() => badge(Severity::Warning, "Impaired"),
            (true, true) if broker.draining => badge(Severity::Info, "Draining"),
            (true, true) => badge(Severity::Ok, "Up"),
        };
        let health = |text: fn(&BrokerHealth) -> String| self.health.as_ref().map_or("–".to_owned(), text);
        let hits = |h: &BrokerHealth| match h.reads {
            0 => "–".to_owned(),
            reads => percent(reads.saturating_sub(h.store_reads) as f64, reads as f64),
        };
        html! {
            tr {
                th scope="row" {
                    "Broker " (broker.broker) small { @if !broker.zone.is_empty() { (broker.zone) " · " }
                    (broker.address) }
                }
                td { (state) }
                td {
                    @if !broker.responds { "–" }
                    @else if self.can_stop() { "Yes" }
                    @else { span.late { "No" } }
                }
                td.n.wide { (broker.shards_led) " of " (broker.replicas) }
                td.n.wide { (self.client_bytes_per_second.map_or("–".to_owned(), byte_rate)) }
                td.n.wide { (health(hits)) }
                td.n.wide { (health(|h| bytes(h.disk_free_bytes as f64))) }
                td.n.wide { (health(|h| duration(h.uptime_seconds as f64))) }
                td.wide.muted { (health(|h| h.version.clone())) }
            }
        }
    }
}

impl ShardRow {
    fn render(&self) -> Markup {
        let shard = &self.report;
        let state = match self.spare_voters {
            _ if !self.has_majority => badge(Severity::Critical, "No quorum"),
            _ if shard.leader.is_none() => badge(Severity::Warning, "No leader"),
            0 => badge(Severity::Warning, "Tolerates no failure"),
            1 => badge(Severity::Ok, "Tolerates 1 failure"),
            spare => badge(Severity::Ok, &format!("Tolerates {spare} failures")),
        };
        let voters = shard.replicas.iter().filter(|replica| replica.voter).filter_map(|replica| replica.broker);
        let voters = BTreeSet::from_iter(voters);
        let (healthy, missing): (Vec<_>, Vec<_>) =
            voters.into_iter().partition(|voter| shard.leader.is_none() || self.healthy_voters.contains(voter));
        html! {
            tr {
                th scope="row" { @if shard.shard == ROOT_SHARD { "Root" } @else { (shard.shard) } }
                td { (state) @if shard.moving { " " (badge(Severity::Info, "Moving")) } }
                td.wide { (shard.leader.map_or("–".to_owned(), |leader| format!("broker {leader}"))) }
                td { (list(&healthy)) @if !missing.is_empty() { span.late { " without " (list(&missing)) } } }
                td.n.wide { @if shard.shard == ROOT_SHARD { "–" } @else { (number(shard.partitions as u64)) } }
            }
        }
    }
}

fn answer(brokers: &[BrokerRow], shards: &[ShardHealth]) -> Answer {
    let ids =
        |is: fn(&BrokerRow) -> bool| brokers.iter().filter(|b| is(b)).map(|b| b.report.broker).collect::<Vec<_>>();
    let needed = ids(|broker| !broker.needed_by.is_empty());
    if needed.is_empty() && shards.iter().all(|shard| shard.has_majority()) {
        return Answer::new(
            Severity::Ok,
            "Yes, any one of them.",
            "Every shard keeps a majority without it. Stop only one at a time.",
        );
    }
    let fragile: Vec<&ShardHealth> = shards.iter().filter(|shard| needed.iter().any(|id| shard.needs(*id))).collect();
    let mut detail = format!("{} would have no majority.", capitalized(&shard_names(&fragile)));
    let down = ids(|broker| !broker.report.responds);
    for [a, b] in BTreeSet::from_iter(fragile.iter().flat_map(|shard| shard.cut_links())) {
        detail += &format!(" Calls between brokers {a} and {b} fail.");
    }
    if !down.is_empty() {
        detail += &format!(" Start {} first.", named("broker", &down));
    }
    if shards.iter().any(|shard| shard.is_lost) {
        return Answer::new(
            Severity::Critical,
            "No. Shards cannot recover.",
            "The overview has the steps of a restore.",
        );
    }
    if shards.iter().any(|shard| !shard.has_majority()) {
        return Answer::new(
            Severity::Critical,
            "No. Shards have lost their quorum.",
            format!("Start {}.", named("broker", &down)),
        );
    }
    let headline = if ids(|broker| broker.report.responds) == needed {
        "No. Every running broker is needed.".to_owned()
    } else {
        format!("Yes, but not {}.", named("broker", &needed))
    };
    Answer::new(Severity::Warning, headline, detail)
}

fn with_unstored_records(mut answer: Answer, brokers: &[BrokerRow]) -> Answer {
    let with = |state: Option<bool>| {
        let found = brokers.iter().filter(|broker| broker.report.responds && broker.has_unstored_records == state);
        let ids: Vec<BrokerId> = found.map(|broker| broker.report.broker).collect();
        (!ids.is_empty()).then(|| named("broker", &ids))
    };
    if let Some(brokers) = with(Some(true)).filter(|_| answer.severity < Severity::Critical) {
        let headline = format!("Not now. The bucket lacks acknowledged records of {brokers}.");
        return Answer::new(Severity::Warning, headline, "Repair the access to the store first.");
    }
    if let Some(brokers) = with(None) {
        answer.detail += &format!(" It is unknown whether the bucket has all acknowledged records of {brokers}.");
    }
    answer
}
