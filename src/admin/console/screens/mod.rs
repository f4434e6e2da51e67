//! One file for each screen: the type that the API returns, how it is computed, and its HTML. `openapi.yaml` describes
//! the types.

pub(super) mod acls;
pub(super) mod brokers;
mod commands;
pub(super) mod configs;
mod findings;
pub(super) mod group;
pub(super) mod groups;
pub(super) mod health;
mod impaired;
mod journal;
pub(super) mod latency;
mod limited_producers;
mod lost_shards;
pub(super) mod mirrors;
mod open_transactions;
pub(super) mod overview;
mod problems;
pub(super) mod record;
pub(super) mod records;
pub(super) mod recovery;
mod savings;
mod shards;
pub(super) mod topic;
pub(super) mod topics;
pub(super) mod users;
pub(super) mod zone_loss;
pub(super) mod zones;

use std::collections::BTreeMap;

use axum::http::StatusCode;
use maud::Markup;
use milepost_types::BrokerId;
use serde::{Deserialize, Serialize};
use url::form_urlencoded;

use crate::console::access::Viewer;
use crate::console::collector::{ClusterState, Collector, Histories};
use crate::console::history::{HistoryRequest, Window};
use crate::console::html::units::{duration, named, quoted};

pub(super) const ROWS_PER_PAGE: usize = 50;

pub trait Screen: Serialize + Sized + Send + 'static {
    /// In the API, and of the page except for the overview.
    const PATH: &'static str;
    /// The entry of the navigation.
    const SECTION: &'static str;
    const QUESTION: &'static str;
    /// Whether the page loads itself again and again.
    const REFRESHES: bool = true;

    /// Runs before any work, and before a name is looked up.
    fn authorize(viewer: &Viewer, _: &Params) -> Result<(), Failure> {
        viewer.require_cluster()
    }

    /// Sets the parameters whose default on the page differs from that in the API.
    fn set_page_defaults(_: &mut Params) {}

    /// Shown with a failure, so that the input can be corrected.
    fn form(_: &Params) -> Markup {
        Markup::default()
    }

    /// Leaves out the topics, groups and transactional ids that `viewer` may not describe.
    fn collect(
        collector: &Collector,
        params: &Params,
        viewer: &Viewer,
    ) -> impl Future<Output = Result<Self, Failure>> + Send;
    fn answer(&self) -> &Answer;
    fn evidence(&self, params: &Params) -> Markup;
}

/// The most severe one is the largest.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Severity {
    Ok,
    Info,
    Warning,
    Critical,
}

impl Severity {
    pub fn class(self) -> &'static str {
        ["ok", "info", "warning", "critical"][self as usize]
    }
}

/// The answer to the question of a screen.
#[derive(Debug, Clone, Serialize)]
pub struct Answer {
    pub severity: Severity,
    pub headline: String,
    pub detail: String,
}

impl Answer {
    pub fn new(severity: Severity, headline: impl Into<String>, detail: impl Into<String>) -> Answer {
        Answer { severity, headline: headline.into(), detail: detail.into() }
    }

    fn measuring() -> Answer {
        Answer::new(Severity::Info, "Nothing is measured yet.", "The first figures appear within 20 seconds.")
    }
}

/// Why a screen cannot be shown.
#[derive(Debug, Serialize)]
pub struct Failure {
    #[serde(skip)]
    pub status: StatusCode,
    pub answer: Answer,
}

impl Failure {
    pub fn new(status: StatusCode, headline: impl Into<String>, detail: impl Into<String>) -> Failure {
        Failure { status, answer: Answer::new(Severity::Warning, headline, detail) }
    }

    pub fn collecting() -> Failure {
        let detail = "The cluster is large, or a broker is slow. This page shows the result when it arrives.";
        Failure::new(StatusCode::SERVICE_UNAVAILABLE, "The brokers have not responded yet.", detail)
    }

    pub fn not_found(noun: &str, name: &str) -> Failure {
        Failure::new(
            StatusCode::NOT_FOUND,
            format!("There is no {noun} {}.", quoted(name)),
            "It may have been deleted.",
        )
    }
}

/// The parameters in the URL.
#[derive(Debug, Clone, Default)]
pub struct Params {
    pub window: Window,
    page: usize,
    values: BTreeMap<String, String>,
}

impl Params {
    /// Ignores unknown names.
    pub fn parse(query: &str) -> Result<Params, Failure> {
        let known = [
            "after",
            "from",
            "key",
            "name",
            "offset",
            "order",
            "page",
            "partition",
            "search",
            "sort",
            "text",
            "time",
            "window",
        ];
        let pairs = form_urlencoded::parse(query.as_bytes()).into_owned();
        let values: BTreeMap<String, String> = pairs.filter(|(name, _)| known.contains(&name.as_str())).collect();
        let window = values
            .get("window")
            .map_or(Some(Window::default()), |key| Window::ALL.into_iter().find(|window| window.key() == key));
        let page = values.get("page").map_or(Some(1), |page| page.parse().ok().filter(|page| *page > 0));
        Ok(Params {
            window: window.ok_or_else(|| Params::invalid("window", "5m, 1h or 24h"))?,
            page: page.ok_or_else(|| Params::invalid("page", "a number from 1 on"))?,
            values,
        })
    }

    pub fn invalid(name: &str, expected: &str) -> Failure {
        Failure::new(StatusCode::BAD_REQUEST, format!("The parameter {name} is invalid."), format!("Use {expected}."))
    }

    /// Empty if the parameter is absent.
    pub fn get(&self, name: &str) -> &str {
        self.values.get(name).map_or("", String::as_str)
    }

    /// A URL with these parameters after some changes. An empty value removes a parameter.
    pub fn link(&self, path: &str, changes: &[(&str, &str)]) -> String {
        let mut values: BTreeMap<&str, &str> = self.values.iter().map(|(k, v)| (k.as_str(), v.as_str())).collect();
        values.extend(changes.iter().copied());
        query(path, values.into_iter().filter(|(_, value)| !value.is_empty()))
    }

    /// The URL of another screen. Keeps only the window.
    pub fn link_to(&self, path: &str) -> String {
        query(path, self.values.get("window").map(|window| ("window", window.as_str())))
    }

    /// Whether a name contains the parameter `search`, in any case.
    fn search(&self) -> impl Fn(&str) -> bool {
        let search = self.get("search").trim().to_lowercase();
        move |name| search.is_empty() || name.to_lowercase().contains(&search)
    }

    fn history(&self) -> HistoryRequest {
        HistoryRequest { window: self.window, ..HistoryRequest::default() }
    }

    /// The rows of the requested page, or of the last one.
    fn page_of<'a, T>(&self, rows: &'a [T]) -> (&'a [T], Paging) {
        let pages = rows.len().div_ceil(ROWS_PER_PAGE).max(1);
        let page = self.page.clamp(1, pages);
        (rows.chunks(ROWS_PER_PAGE).nth(page - 1).unwrap_or_default(), Paging { page, pages, rows: rows.len() })
    }
}

/// Names are parameters and not parts of the path, where a group named `..` would be lost.
pub fn query<'a>(path: &str, pairs: impl IntoIterator<Item = (&'a str, &'a str)>) -> String {
    let query = form_urlencoded::Serializer::new(String::new()).extend_pairs(pairs).finish();
    if query.is_empty() && !path.is_empty() { path.to_owned() } else { format!("{path}?{query}") }
}

#[derive(Debug, Clone, Copy, Serialize)]
pub struct Paging {
    pub page: usize,
    pub pages: usize,
    pub rows: usize,
}

/// What the rates of a screen are based on.
#[derive(Debug, Clone, Serialize)]
pub struct Coverage {
    window: Window,
    /// Shorter than the window if all brokers were started in it.
    seconds: f64,
    missing_brokers: Vec<BrokerId>,
}

impl Coverage {
    fn new(window: Window, state: &ClusterState, histories: &Histories) -> Coverage {
        let brokers = state.report.brokers.iter().map(|broker| broker.broker);
        Coverage {
            window,
            seconds: histories.0.values().map(|history| history.sum.seconds).fold(0.0, f64::max),
            missing_brokers: brokers.filter(|broker| !histories.0.contains_key(broker)).collect(),
        }
    }

    fn remark(&self) -> String {
        let seconds = self.seconds.min(self.window.span_ms() as f64 / 1000.0);
        let mut remark = format!("Figures are means of the last {}", duration(seconds));
        if !self.missing_brokers.is_empty() {
            remark += &format!(", without {}", named("broker", &self.missing_brokers));
        }
        remark + "."
    }
}

fn capitalized(text: &str) -> String {
    let mut chars = text.chars();
    chars.next().map(|first| first.to_uppercase().chain(chars).collect()).unwrap_or_default()
}

/// The form of a verb for one subject or for several.
fn verb<'a>(subjects: usize, singular: &'a str, plural: &'a str) -> &'a str {
    if subjects == 1 { singular } else { plural }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn links_keep_hostile_names_and_drop_unknown_parameters() {
        let params = Params::parse("name=%22%3E%26..&page=9&x=1").unwrap();
        assert_eq!(params.get("name"), "\">&..");
        assert_eq!(params.link("", &[("page", "")]), "?name=%22%3E%26..");
        assert_eq!(params.page_of(&[0; 120]).0.len(), 20);
        assert!(Params::parse("page=0").is_err() && Params::parse("window=1y").is_err());
    }
}
