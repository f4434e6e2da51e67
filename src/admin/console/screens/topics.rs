//! What does each topic cost?

use std::fmt::Write;

use maud::{Markup, html};
use milepost_base::runtime::spawn_blocking;
use milepost_cluster::cost::{CLUSTER, Dollars, OTHER_TOPICS, SECONDS_PER_MONTH};
use serde::Serialize;

use super::{Answer, Coverage, Failure, Paging, Params, Screen, Severity};
use crate::console::access::Viewer;
use crate::console::collector::{Collector, Histories};
use crate::console::history::{Amounts, HistoryRequest};
use crate::console::html::chart::bar;
use crate::console::html::parts::{pager, search, sort_header, table, topic_link, window_picker};
use crate::console::html::units::{byte_rate, bytes, count, dollars, percent, quoted, round_dollars};
use crate::status::TopicList;

/// The kinds of cost, in the order of [`by_kind`]: parameter `sort`, label, and name in a sentence.
pub(super) const KINDS: [(&str, &str, &str); 4] = [
    ("put", "PUT", "PUT requests"),
    ("get", "GET", "GET requests"),
    ("storage", "Storage", "storage"),
    ("cross_zone", "Cross-zone", "traffic between zones"),
];

#[derive(Serialize)]
pub struct Topics {
    answer: Answer,
    coverage: Coverage,
    /// Of all rows that match the search.
    dollars_per_month: Dollars,
    topics: Vec<TopicRow>,
    paging: Paging,
}

/// A topic, a deleted one with recent cost, [`CLUSTER`] or [`OTHER_TOPICS`].
#[derive(Clone, Serialize)]
struct TopicRow {
    topic: String,
    /// `None` unless it is an existing topic.
    partitions: Option<i32>,
    stored_bytes: Option<u64>,
    received_bytes_per_second: f64,
    sent_bytes_per_second: f64,
    dollars_per_month: Dollars,
}

pub(super) fn by_kind(dollars: &Dollars) -> [f64; 4] {
    [dollars.put, dollars.get, dollars.storage, dollars.cross_zone + dollars.cross_zone_estimated]
}

/// `71 % of it is for storage`.
pub(super) fn largest_kind(dollars: &Dollars) -> String {
    let kinds = by_kind(dollars).into_iter().zip(KINDS);
    let (value, (.., name)) = kinds.max_by(|a, b| a.0.total_cmp(&b.0)).expect("there are kinds");
    format!("{} of it is for {name}", percent(value, dollars.total()))
}

impl Screen for Topics {
    const PATH: &'static str = "topics";
    const SECTION: &'static str = "Topics";
    const QUESTION: &'static str = "What does each topic cost?";

    /// The list is filtered.
    fn authorize(_: &Viewer, _: &Params) -> Result<(), Failure> {
        Ok(())
    }

    async fn collect(collector: &Collector, params: &Params, viewer: &Viewer) -> Result<Topics, Failure> {
        with_rows(collector, params, viewer, |rows, coverage, params| {
            let mut total = Dollars::default();
            rows.iter().for_each(|row| total.add(&row.dollars_per_month));
            let (page, paging) = params.page_of(rows);
            let answer = answer(rows, &total, &coverage, params.get("search"));
            Topics { answer, coverage, dollars_per_month: total, topics: page.to_vec(), paging }
        })
        .await
    }

    fn answer(&self) -> &Answer {
        &self.answer
    }

    fn evidence(&self, params: &Params) -> Markup {
        let sort = if params.get("sort").is_empty() { "cost" } else { params.get("sort") };
        let header = |label, key, class| sort_header(params, label, key, key == sort, class);
        let head = html! {
            (header("Topic", "name", ""))
            (header("Produced", "received", "n wide"))
            (header("Stored", "stored", "n"))
            @for (key, label, _) in KINDS { (header(label, key, "n wide")) }
            (header("Per month", "cost", "n"))
            td.wide {}
        };
        let largest = self.topics.iter().map(|row| row.dollars_per_month.total()).fold(0.0, f64::max);
        let rows = html! { @for row in &self.topics { (row.render(largest)) } };
        let controls = html! {
            div.controls {
                (search(params, "Find topics"))
                a.button href=(params.link("api/v1/topics.csv", &[("page", "")])) { "CSV" }
            }
        };
        html! {
            (window_picker(params, &self.coverage.remark()))
            (cost_stats(&self.dollars_per_month))
            (table("Cost per topic", controls, head, rows))
            (pager(params, &self.paging))
            p.note {
                "The cost of a month at the measured rate and the present size, without machines. Topics share the \
                 requests for an object by their bytes in it."
            }
        }
    }
}

/// The kinds of cost. Also the legend of the bars.
pub(super) fn cost_stats(month: &Dollars) -> Markup {
    html! {
        dl.stats {
            @for (index, (value, (_, label, _))) in by_kind(month).into_iter().zip(KINDS).enumerate() {
                div {
                    dt { span class={ "key c" (index) } {} (label) }
                    dd { b { (dollars(value)) } span { "a month, " (percent(value, month.total())) } }
                }
            }
        }
    }
}

impl TopicRow {
    fn new(topic: &str, rate: Amounts) -> TopicRow {
        TopicRow {
            topic: topic.to_owned(),
            partitions: None,
            stored_bytes: None,
            received_bytes_per_second: rate.received_bytes,
            sent_bytes_per_second: rate.sent_bytes,
            dollars_per_month: rate.scaled(SECONDS_PER_MONTH).dollars,
        }
    }

    fn render(&self, largest: f64) -> Markup {
        let kinds = by_kind(&self.dollars_per_month);
        html! {
            tr {
                th scope="row" {
                    @match (self.partitions, self.topic.as_str()) {
                        (Some(_), topic) => { (topic_link(topic)) }
                        (None, CLUSTER) => { "Cluster" small { "Heartbeats, snapshots, garbage" } }
                        (None, OTHER_TOPICS) => { "Other topics" small { "Too small to be counted separately" } }
                        (None, topic) => { (topic) small { "Deleted" } }
                    }
                }
                @let received = self.received_bytes_per_second;
                td.n.wide { @if received > 0.0 { (byte_rate(received)) } @else { "–" } }
                td.n { @if let Some(stored) = self.stored_bytes { (bytes(stored as f64)) } @else { "–" } }
                @for value in kinds { td.n.wide.muted { (dollars(value)) } }
                td.n { b { (dollars(self.dollars_per_month.total())) } }
                td.share.wide { (bar(&kinds, largest)) }
            }
        }
    }
}

/// All rows that match the search, as CSV. Topic names need no quotes.
pub async fn csv(collector: &Collector, params: &Params, viewer: &Viewer) -> Result<String, Failure> {
    with_rows(collector, params, viewer, |rows, _, _| {
        let mut text = "topic,partitions,stored_bytes,received_bytes_per_second,sent_bytes_per_second,put_dollars,\
                        get_dollars,storage_dollars,cross_zone_dollars,dollars_per_month\r\n"
            .to_owned();
        for row in rows {
            let [put, get, storage, cross_zone] = by_kind(&row.dollars_per_month);
            // Writing to a string never fails.
            let _ = write!(
                text,
                "{},{},{},{:.0},{:.0},{put:.4},{get:.4},{storage:.4},{cross_zone:.4},{:.4}\r\n",
                row.topic,
                row.partitions.map(|partitions| partitions.to_string()).unwrap_or_default(),
                row.stored_bytes.map(|bytes| bytes.to_string()).unwrap_or_default(),
                row.received_bytes_per_second,
                row.sent_bytes_per_second,
                row.dollars_per_month.total(),
            );
        }
        text
    })
    .await
}

/// Passes the matching rows to `build`, in the requested order. There may be 100,000, so this runs in a blocking task.
async fn with_rows<T: Send + 'static>(
    collector: &Collector,
    params: &Params,
    viewer: &Viewer,
    build: fn(&[TopicRow], Coverage, &Params) -> T,
) -> Result<T, Failure> {
    let key = sort_key(params.get("sort"))?;
    let state = collector.state().await?;
    let request = HistoryRequest { with_topics: true, ..params.history() };
    let (histories, list) = tokio::join!(collector.histories(&state, request), collector.topic_list(&state));
    let list = list?;
    let (params, viewer) = (params.clone(), viewer.clone());
    let permit = collector.large_tasks.clone().acquire_owned().await;
    let task = spawn_blocking(move || {
        let _permit = permit;
        let mut rows = matching_rows(&list, &histories, params.get("search"));
        rows.retain(|row| match row.topic.as_str() {
            CLUSTER | OTHER_TOPICS => viewer.sees_cluster(),
            topic => viewer.sees_topic(topic),
        });
        rows.sort_by(|a, b| key(b).total_cmp(&key(a)));
        build(&rows, Coverage::new(params.window, &state, &histories), &params)
    });
    task.await.map_err(|_| Failure::collecting())
}

fn sort_key(sort: &str) -> Result<fn(&TopicRow) -> f64, Failure> {
    Ok(match sort {
        "" | "cost" => |row| row.dollars_per_month.total(),
        // The rows are in this order already.
        "name" => |_| 0.0,
        "received" => |row| row.received_bytes_per_second,
        "stored" => |row| row.stored_bytes.unwrap_or(0) as f64,
        "put" => |row| row.dollars_per_month.put,
        "get" => |row| row.dollars_per_month.get,
        "storage" => |row| row.dollars_per_month.storage,
        "cross_zone" => |row| by_kind(&row.dollars_per_month)[3],
        _ => return Err(Params::invalid("sort", "cost, name, received, stored, put, get, storage or cross_zone")),
    })
}

/// Existing topics by name, then the other accounts. Internal topics only if they have cost.
fn matching_rows(list: &TopicList, histories: &Histories, search: &str) -> Vec<TopicRow> {
    let search = search.trim().to_ascii_lowercase();
    let matches = |name: &str| search.is_empty() || name.to_ascii_lowercase().contains(&search);
    let mut rates = histories.topic_rates();
    let mut rows = Vec::new();
    for topic in list.topics.iter().filter(|topic| matches(&topic.topic)) {
        let rate = rates.remove(topic.topic.as_str());
        if rate.is_some() || !topic.internal {
            let stored_bytes = topic.totals.map(|totals| totals.bytes);
            let row = TopicRow::new(&topic.topic, rate.unwrap_or_default());
            rows.push(TopicRow { partitions: Some(topic.partitions), stored_bytes, ..row });
        }
    }
    rows.extend(rates.into_iter().filter(|(name, _)| matches(name)).map(|(name, rate)| TopicRow::new(name, rate)));
    rows
}

fn answer(rows: &[TopicRow], total: &Dollars, coverage: &Coverage, search: &str) -> Answer {
    let cost = |row: &TopicRow| row.dollars_per_month.total();
    let topics = || rows.iter().filter(|row| row.partitions.is_some());
    let total = round_dollars(total.total());
    let Some(largest) = topics().max_by(|a, b| cost(a).total_cmp(&cost(b))) else {
        let headline = if search.is_empty() {
            "There are no topics to show.".to_owned()
        } else {
            format!("No topic matches {}.", quoted(search))
        };
        return Answer::new(Severity::Info, headline, "");
    };
    if coverage.seconds <= 0.0 {
        return Answer::measuring();
    }
    let number = count(topics().count(), "topic");
    let scope = if search.is_empty() {
        if rows.iter().any(|row| row.topic == CLUSTER) { format!("{number} and the cluster itself") } else { number }
    } else {
        format!("the {number} with {} in the name", quoted(search))
    };
    if cost(largest) <= 0.0 {
        return Answer::new(
            Severity::Info,
            "No topic has caused any cost.",
            format!("The total for {scope} is {total} a month."),
        );
    }
    let headline =
        format!("{} costs the most: {} of {total} a month.", quoted(&largest.topic), round_dollars(cost(largest)));
    let detail = format!("{}. The total is for {scope}.", largest_kind(&largest.dollars_per_month));
    Answer::new(Severity::Info, headline, detail)
}
