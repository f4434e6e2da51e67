//! Metrics of Kafka requests and their stages.

use std::fmt;
use std::sync::atomic::Ordering::Relaxed;

use kafka_protocol::ResponseError;
use milepost_api::{APIS, Api};
use milepost_base::metrics::{FetchStage, HistogramSnapshot, ProduceStage};
use milepost_types::StorageClass;
use milepost_wire::protocol::ApiKey;
use prometheus_client::encoding::{DescriptorEncoder, EncodeLabelSet, EncodeMetric, NoLabelSet};
use prometheus_client::metrics::MetricType;
use prometheus_client::metrics::counter::ConstCounter;

use crate::console::metrics::{MetricSources, encode_gauge};

impl MetricSources {
    pub(super) fn encode_requests(&self, encoder: &mut DescriptorEncoder) -> fmt::Result {
        let server = self.server.metrics();
        // Most APIs are rarely used, and have series only from their first request on.
        let is_exported =
            |api: &&Api| matches!(api.key, ApiKey::Produce | ApiKey::Fetch) || server.requests(api.key) > 0;
        let apis: Vec<&Api> = APIS.iter().filter(is_exported).collect();
        let help = "Kafka requests, by the first error in their response";
        let mut metric = encoder.encode_descriptor("requests", help, None, MetricType::Counter)?;
        for api in &apis {
            for (code, count) in server.results(api.key).filter(|(code, count)| *count > 0 || *code == Some(0)) {
                let labels = [("api", api.name()), ("error", error_name(code))];
                ConstCounter::new(count).encode(metric.encode_family(&labels)?)?;
            }
        }
        let durations = apis.iter().map(|api| ([("api", api.name())], server.durations(api.key)));
        let help = "Duration of Kafka requests, without the time that a Fetch waits for new records";
        encode_histograms(encoder, "request_seconds", help, durations)
    }

    pub(super) fn encode_stages(&self, encoder: &mut DescriptorEncoder) -> fmt::Result {
        let stages = &self.server.metrics().stages;
        let classes = StorageClass::ALL.into_iter().filter(|class| self.produce.ingest.accepts(*class));
        let produce = classes.clone().flat_map(|class| {
            let labels = |stage: ProduceStage| [("stage", stage.name()), ("class", class.name())];
            ProduceStage::ALL.map(|stage| (labels(stage), stages.produce_stage(stage, class)))
        });
        encode_histograms(encoder, "produce_stage_seconds", "Duration of the stages of Produce requests", produce)?;
        let snapshot = stages.snapshot();
        let fetch = FetchStage::ALL.map(|stage| ([("stage", stage.name())], *snapshot.fetch_stage(stage)));
        let help = "Time that Fetch requests wait for records, and the rest of their duration by the slowest source";
        encode_histograms(encoder, "fetch_stage_seconds", help, fetch)?;
        let help = "Time that buffers have waited for the budget of PUT requests";
        let mut metric = encoder.encode_descriptor("request_budget_wait_seconds", help, None, MetricType::Counter)?;
        for class in classes {
            let seconds = self.uploads.budget_wait_micros[class as usize].load(Relaxed) as f64 / 1e6;
            ConstCounter::new(seconds).encode(metric.encode_family(&[("class", class.name())])?)?;
        }
        let Some(saved) = self.produce.ingest.put_share().saved() else { return Ok(()) };
        encode_gauge(encoder, "request_budget_saved_puts", "Unused PUT requests that the budget has saved", saved)
    }
}

fn encode_histograms<L: EncodeLabelSet>(
    encoder: &mut DescriptorEncoder,
    name: &str,
    help: &str,
    histograms: impl IntoIterator<Item = (L, HistogramSnapshot)>,
) -> fmt::Result {
    let mut metric = encoder.encode_descriptor(name, help, None, MetricType::Histogram)?;
    for (labels, histogram) in histograms {
        let sum = histogram.sum().as_secs_f64();
        let mut family = metric.encode_family(&labels)?;
        family.encode_histogram::<NoLabelSet>(sum, histogram.count(), &histogram.buckets(), None)?;
    }
    Ok(())
}

/// The name of an error code in Kafka's documentation. `None` is a request that closed its connection.
fn error_name(code: Option<i16>) -> String {
    let error = match code.map(ResponseError::try_from_code) {
        None => return "CONNECTION_CLOSED".to_owned(),
        Some(None) => return "NONE".to_owned(),
        Some(Some(ResponseError::Unknown(code))) => return code.to_string(),
        Some(Some(error)) => format!("{error:?}"),
    };
    let mut name = String::new();
    for character in error.chars() {
        if character.is_ascii_uppercase() && !name.is_empty() {
            name.push('_');
        }
        name.push(character.to_ascii_uppercase());
    }
    name
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errors_have_the_names_of_kafka() {
        let names = [None, Some(0), Some(-1), Some(6), Some(190)].map(error_name);
        assert_eq!(names, ["CONNECTION_CLOSED", "NONE", "UNKNOWN_SERVER_ERROR", "NOT_LEADER_OR_FOLLOWER", "190"]);
    }
}
