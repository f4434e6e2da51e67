//! Which settings and configs do the brokers have, or one topic?

use maud::{Markup, html};
use milepost_cluster::dynamic_config::{ConfigType, broker};
use milepost_cluster::metadata::{ConfigResourceId, RootState};
use milepost_security::{Operation, Resource};
use milepost_types::BrokerId;
use milepost_wire::protocol::ApiKey;
use serde::Serialize;

use super::{Answer, Failure, Paging, Params, Screen, Severity, topic, verb};
use crate::console::access::Viewer;
use crate::console::collector::Collector;
use crate::console::html::parts::{pager, search, table};
use crate::console::html::units::{count, named, quoted, shortened};
use crate::status::SettingsReport;

#[derive(Serialize)]
pub struct Configs {
    answer: Answer,
    /// Defaults come last.
    configs: Vec<ConfigRow>,
    paging: Paging,
}

#[derive(Clone, Serialize)]
struct ConfigRow {
    name: String,
    value: Option<String>,
    source: String,
    /// Empty if all brokers have this value.
    brokers: Vec<BrokerId>,
}

impl Screen for Configs {
    const PATH: &'static str = "configs";
    const SECTION: &'static str = "Configs";
    const QUESTION: &'static str = "What is configured?";

    fn authorize(viewer: &Viewer, params: &Params) -> Result<(), Failure> {
        let topic = params.get("name");
        let resource = if topic.is_empty() { Resource::Cluster } else { Resource::Topic(topic) };
        viewer.require_private(ApiKey::DescribeConfigs, Operation::DescribeConfigs, resource)
    }

    async fn collect(collector: &Collector, params: &Params, _: &Viewer) -> Result<Configs, Failure> {
        let (root, name) = (collector.cluster.view(), params.get("name"));
        let mut detail = String::new();
        let (subject, mut rows) = if name.is_empty() {
            let report = collector.settings(&collector.state().await?).await.ok_or_else(Failure::collecting)?;
            if !report.missing_brokers.is_empty() {
                detail = format!("The settings of {} are missing.", named("broker", &report.missing_brokers));
            }
            ("the brokers".to_owned(), [broker_configs(&root), settings(&report)].concat())
        } else {
            (quoted(name), topic_configs(collector, &root, name)?)
        };
        rows.sort_by_key(|row| row.source == "default");
        let set = rows.partition_point(|row| row.source != "default");
        let headline = format!("{} {} set for {subject}.", count(set, "value"), verb(set, "is", "are"));
        let matches = params.search();
        rows.retain(|row| matches(&row.name));
        let (page, paging) = params.page_of(&rows);
        Ok(Configs { answer: Answer::new(Severity::Info, headline, detail), configs: page.to_vec(), paging })
    }

    fn answer(&self) -> &Answer {
        &self.answer
    }

    fn evidence(&self, params: &Params) -> Markup {
        let head = html! { th { "Name" } th { "Value" } th.wide { "Set by" } };
        let rows = html! {
            @for row in &self.configs {
                tr {
                    th scope="row" {
                        (shortened(&row.name))
                        @if !row.brokers.is_empty() { small { (named("broker", &row.brokers)) } }
                    }
                    td.value { bdi { (row.value.as_deref().unwrap_or("–")) } }
                    td.muted.wide { (row.source) }
                }
            }
        };
        html! {
            (table("Configs", html! { div.controls { (search(params, "Find configs")) } }, head, rows))
            (pager(params, &self.paging))
            p.note {
                "Change names with dots by " code { "milepost config set" } " or " code { "milepost topics alter" }
                ". The others need a restart. Values that may be secret are shown as ***."
            }
        }
    }
}

fn topic_configs(collector: &Collector, root: &RootState, name: &str) -> Result<Vec<ConfigRow>, Failure> {
    let found = root.topic_by_name(name).ok_or_else(|| Failure::not_found("topic", name))?;
    let rows = topic::configs(collector, root, &found.configs).into_iter().map(|config| ConfigRow {
        name: config.name.to_owned(),
        value: Some(config.value),
        source: config.source.to_owned(),
        brokers: Vec::new(),
    });
    Ok(rows.collect())
}

/// Those that were set at runtime. As in DescribeConfigs, a value of unknown type may be a secret.
fn broker_configs(root: &RootState) -> Vec<ConfigRow> {
    let mut rows = Vec::new();
    for id in [None].into_iter().chain(root.brokers().map(|broker| Some(broker.id))) {
        let resource = id.map_or(ConfigResourceId::AllBrokers, ConfigResourceId::Broker);
        for (name, value) in root.configs(&resource).into_iter().flatten() {
            let is_secret = broker::find(name).is_none_or(|(config, _)| config.kind == ConfigType::Unknown);
            rows.push(ConfigRow {
                name: name.clone(),
                value: Some(if is_secret { "***" } else { value }.to_owned()),
                source: if id.is_some() { "broker" } else { "cluster" }.to_owned(),
                brokers: Vec::from_iter(id),
            });
        }
    }
    rows
}

fn settings(report: &SettingsReport) -> Vec<ConfigRow> {
    let values = report.settings.iter().flat_map(|setting| setting.values.iter().map(|own| (&setting.name, own)));
    let rows = values.map(|(name, own)| ConfigRow {
        name: name.clone(),
        value: own.value.clone(),
        source: own.source.to_string(),
        brokers: if own.brokers == report.brokers { Vec::new() } else { own.brokers.clone() },
    });
    rows.collect()
}
