//! Where is the time of requests spent?

use std::time::Duration;

use maud::{Markup, html};
use milepost_base::metrics::{FetchStage, HistogramSnapshot, ProduceStage, StageSnapshot};
use milepost_cluster::cost::SECONDS_PER_MONTH;
use milepost_types::BrokerId;
use serde::Serialize;

use super::limited_producers::{self, ProducerAdvice};
use super::{Answer, Coverage, Failure, Params, Screen, Severity};
use crate::console::access::Viewer;
use crate::console::collector::{Collector, Histories};
use crate::console::html::chart::{Line, TimeChart, bar};
use crate::console::html::parts::{table, window_picker};
use crate::console::html::units::{duration, number, round_dollars, rounded};

/// The budget of PUT requests limits a broker whose buffers wait for it during this part of the time.
const LIMITED_SHARE: f64 = 0.25;

#[derive(Serialize)]
pub struct Latency {
    answer: Answer,
    coverage: Coverage,
    produce: Durations,
    fetch: Durations,
    produce_stages: Vec<Stage>,
    fetch_stages: Vec<Stage>,
    /// What more PUT requests would cost and save.
    put_advice: String,
    limited_producers: Vec<ProducerAdvice>,
    brokers: Vec<BrokerLatency>,
    history: Vec<LatencyPoint>,
}

/// `None` if there was no request.
#[derive(Clone, Copy, Serialize)]
struct Durations {
    requests: u64,
    mean_seconds: Option<f64>,
    p50_seconds: Option<f64>,
    p99_seconds: Option<f64>,
}

#[derive(Serialize)]
struct Stage {
    stage: &'static str,
    #[serde(skip)]
    label: &'static str,
    durations: Durations,
}

#[derive(Serialize)]
struct BrokerLatency {
    broker: BrokerId,
    produce: Durations,
    fetch: Durations,
    puts_per_second: f64,
}

#[derive(Serialize)]
struct LatencyPoint {
    time_ms: i64,
    produce: Durations,
    fetch: Durations,
}

impl From<&HistogramSnapshot> for Durations {
    fn from(histogram: &HistogramSnapshot) -> Durations {
        let seconds = |duration: Option<Duration>| duration.map(|duration| duration.as_secs_f64());
        Durations {
            requests: histogram.count(),
            mean_seconds: seconds(histogram.mean()),
            p50_seconds: seconds(histogram.quantile(0.5)),
            p99_seconds: seconds(histogram.quantile(0.99)),
        }
    }
}

fn produce_label(stage: ProduceStage) -> &'static str {
    match stage {
        ProduceStage::Admit => "Receiving and validating",
        ProduceStage::Buffer => "Waiting for the next object",
        ProduceStage::Put => "Writing to the bucket or journal",
        ProduceStage::Commit => "Replicating the pointers",
        ProduceStage::Respond => "Responding in order",
    }
}

const FETCH_SOURCES: [(FetchStage, &str); 3] = [
    (FetchStage::Cache, "Cache of the broker"),
    (FetchStage::ZoneCache, "Another broker of the zone"),
    (FetchStage::Get, "Object store"),
];

impl Screen for Latency {
    const PATH: &'static str = "latency";
    const SECTION: &'static str = "Latency";
    const QUESTION: &'static str = "Where is the time spent?";

    async fn collect(collector: &Collector, params: &Params, viewer: &Viewer) -> Result<Latency, Failure> {
        let state = collector.state().await?;
        let histories = collector.histories(&state, params.history()).await;
        let mut sum = StageSnapshot::default();
        histories.0.values().for_each(|history| sum.add(&history.sum.stages));
        let produce_stages = ProduceStage::ALL.map(|stage| Stage {
            stage: stage.name(),
            label: produce_label(stage),
            durations: sum.produce_stage(stage).into(),
        });
        let fetch_stages = FETCH_SOURCES.map(|(stage, label)| Stage {
            stage: stage.name(),
            label,
            durations: sum.fetch_stage(stage).into(),
        });
        let brokers = histories.0.iter().map(|(broker, history)| BrokerLatency {
            broker: *broker,
            produce: (&history.sum.stages.produce).into(),
            fetch: (&history.sum.stages.fetch).into(),
            puts_per_second: history.sum.total.puts * history.sum.per_second(),
        });
        let history = histories.points().into_iter().map(|point| LatencyPoint {
            time_ms: point.time_ms,
            produce: (&point.produce).into(),
            fetch: (&point.fetch).into(),
        });
        let produce = Durations::from(&sum.produce);
        let fetch = Durations::from(&sum.fetch);
        let buffer = produce_stages[ProduceStage::Buffer as usize].durations;
        Ok(Latency {
            answer: answer(produce, fetch, &produce_stages),
            coverage: Coverage::new(params.window, &state, &histories),
            produce,
            fetch,
            put_advice: put_advice(&histories, buffer.mean_seconds.unwrap_or(0.0)),
            produce_stages: produce_stages.into(),
            fetch_stages: fetch_stages.into(),
            limited_producers: limited_producers::advice(&histories, viewer),
            brokers: brokers.collect(),
            history: history.collect(),
        })
    }

    fn answer(&self) -> &Answer {
        &self.answer
    }

    fn evidence(&self, params: &Params) -> Markup {
        let mean = |stage: &Stage| stage.durations.mean_seconds.unwrap_or(0.0);
        let stages = html! {
            @for (index, stage) in self.produce_stages.iter().enumerate() {
                @let before: f64 = self.produce_stages[..index].iter().map(mean).sum();
                tr {
                    th scope="row" { (stage.label) }
                    td.timeline { (bar(&[before, mean(stage)], self.produce.mean_seconds.unwrap_or(0.0))) }
                    td.n { b { (text(stage.durations.mean_seconds)) } }
                    td.n.wide { (text(stage.durations.p50_seconds)) }
                    td.n.wide { (text(stage.durations.p99_seconds)) }
                }
            }
        };
        let sources = html! {
            @for Stage { label, durations, .. } in &self.fetch_stages {
                tr {
                    th scope="row" { (label) }
                    td.n { (number(durations.requests)) }
                    td.n { (text(durations.p99_seconds)) }
                }
            }
        };
        let brokers = html! {
            @for broker in &self.brokers {
                tr {
                    th scope="row" { (broker.broker) }
                    td.n { (rounded(broker.puts_per_second)) }
                    td.n { (text(broker.produce.p99_seconds)) }
                    td.n { (text(broker.fetch.p99_seconds)) }
                }
            }
        };
        let stage_head = html! { th { "Stage" } td {} th.n { "Mean" } th.n.wide { "p50" } th.n.wide { "p99" } };
        let broker_head = html! { th { "Broker" } th.n { "PUT/s" } th.n { "Produce p99" } th.n { "Fetch p99" } };
        html! {
            (window_picker(params, &self.coverage.remark()))
            (table("Stages of a Produce request", html! { span.note { (self.put_advice) } }, stage_head, stages))
            (limited_producers::render(&self.limited_producers))
            div.columns {
                (self.chart("Produce", params, |point| point.produce))
                (self.chart("Fetch", params, |point| point.fetch))
                (table("By broker", html! {}, broker_head, brokers))
                (table("Sources of Fetch requests", html! {},
                    html! { th { "Source" } th.n { "Requests" } th.n { "p99" } }, sources))
            }
            p.note {
                "Times are measured in the brokers, without the network to the client, and without the time that a \
                 Fetch \
                 waits for new records. Means are exact. Percentiles are estimates from buckets that double in size."
            }
        }
    }
}

impl Latency {
    fn chart(&self, title: &str, params: &Params, of: fn(&LatencyPoint) -> Durations) -> Markup {
        let values = |value: fn(Durations) -> Option<f64>| self.history.iter().map(of).map(value).collect();
        let lines = vec![
            Line { label: "p50", values: values(|durations| durations.p50_seconds) },
            Line { label: "p99", values: values(|durations| durations.p99_seconds) },
        ];
        let times_ms = self.history.iter().map(|point| point.time_ms).collect();
        TimeChart { title, times_ms, span_ms: params.window.span_ms(), lines, unit: duration }.render()
    }
}

fn text(seconds: Option<f64>) -> String {
    seconds.map_or("–".to_owned(), duration)
}

fn answer(produce: Durations, fetch: Durations, stages: &[Stage]) -> Answer {
    let p99 =
        |name, durations: Durations| durations.p99_seconds.map(|p99| format!("p99 of {name} is {}.", duration(p99)));
    let detail: Vec<String> = [p99("Produce", produce), p99("Fetch", fetch)].into_iter().flatten().collect();
    let mean = |stage: &&Stage| stage.durations.mean_seconds.unwrap_or(0.0);
    let headline = match (produce.mean_seconds, stages.iter().max_by(|a, b| mean(a).total_cmp(&mean(b)))) {
        (Some(total), Some(longest)) => {
            let label = longest.label.to_lowercase();
            format!("Produce takes {} on average, {} of it {label}.", duration(total), duration(mean(&longest)))
        }
        _ => "Nothing was produced in this period.".to_owned(),
    };
    Answer::new(Severity::Info, headline, detail.join(" "))
}

/// The wait for the next object is inversely proportional to the rate of PUT requests, if their budget limits it.
fn put_advice(histories: &Histories, buffer_seconds: f64) -> String {
    let rate = histories.total_rate();
    let sums = histories.0.values().map(|history| &history.sum);
    let limited: Vec<_> = sums.filter(|sum| sum.budget_wait_seconds * sum.per_second() >= LIMITED_SHARE).collect();
    let month = rate.dollars.put * SECONDS_PER_MONTH;
    let present = format!("{} PUT requests per second cost {} a month.", rounded(rate.puts), round_dollars(month));
    if limited.is_empty() || rate.puts <= 0.0 {
        return format!("{present} A higher puts_per_second would not reduce the latency.");
    }
    let per_broker = limited.iter().map(|sum| sum.total.puts * sum.per_second()).sum::<f64>() / limited.len() as f64;
    let saved = duration(buffer_seconds / (per_broker + 1.0));
    let price = round_dollars(month / rate.puts * limited.len() as f64);
    format!("{present} Raising puts_per_second by 1 would save about {saved} for {price} a month.")
}
