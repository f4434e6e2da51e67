//! The metrics of the ledger. Label values are names of topics and zones, never text of a client.

use std::fmt;
use std::sync::Arc;

use milepost_storage::{BucketSetting, RequestCount, buckets};
use milepost_wire::server::WindowCause;
use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, EncodeMetric};
use prometheus_client::metrics::MetricType;
use prometheus_client::metrics::counter::ConstCounter;
use prometheus_client::metrics::gauge::ConstGauge;
use prometheus_client::registry::Registry;

use crate::cost::clients::Crossing;
use crate::cost::ledger::bucket_class;
use crate::cost::{CostLedger, TopicUsage};

impl CostLedger {
    pub fn register(self: &Arc<Self>, registry: &mut Registry) {
        registry.register_collector(Box::new(CostMetrics(self.clone())));
    }
}

#[derive(Debug)]
struct CostMetrics(Arc<CostLedger>);

impl Collector for CostMetrics {
    fn encode(&self, mut encoder: DescriptorEncoder) -> fmt::Result {
        self.encode_store(&mut encoder)?;
        self.encode_bucket_settings(&mut encoder)?;
        self.encode_clients(&mut encoder)?;
        self.encode_topics(&mut encoder)
    }
}

/// Name, help text and value of a counter with samples of type `T`.
type Counter<T, V> = (&'static str, &'static str, fn(&T) -> V);

impl CostMetrics {
    fn encode_store(&self, encoder: &mut DescriptorEncoder) -> fmt::Result {
        let mut samples = Vec::new();
        for bucket in buckets(&*self.0.store) {
            let class = bucket_class(&bucket).name();
            let name = bucket.zone.unwrap_or(class);
            for (operation, result, count) in bucket.store.request_counters().into_iter().flat_map(|c| c.totals()) {
                let labels = [("operation", operation.name()), ("class", class), ("bucket", name), ("result", result)];
                samples.push((labels, count));
            }
        }
        let counters: [Counter<RequestCount, u64>; 2] = [
            ("store_requests", "Requests to the object store, including retries and hedged requests", |c| c.requests),
            ("store_bytes", "Bytes of objects sent to the object store and received from it", |c| c.bytes),
        ];
        for (name, help, value) in counters {
            let mut metric = encoder.encode_descriptor(name, help, None, MetricType::Counter)?;
            for (labels, count) in &samples {
                ConstCounter::new(value(count)).encode(metric.encode_family(labels)?)?;
            }
        }
        Ok(())
    }

    fn encode_bucket_settings(&self, encoder: &mut DescriptorEncoder) -> fmt::Result {
        for (name, help, setting) in [
            ("store_expiration_rule", "1 if a rule of the bucket will delete objects", BucketSetting::ExpirationRule),
            ("store_versioning", "1 if the bucket keeps versions of deleted objects", BucketSetting::Versioning),
            ("store_kms_without_bucket_key", "1 if each PUT and GET calls KMS", BucketSetting::KmsWithoutBucketKey),
        ] {
            let mut metric = encoder.encode_descriptor(name, help, None, MetricType::Gauge)?;
            for bucket in buckets(&*self.0.store) {
                let class = bucket_class(&bucket).name();
                let labels = [("class", class), ("bucket", bucket.zone.unwrap_or(class))];
                let is_set = bucket.store.request_counters().is_some_and(|counters| counters.observed().has(setting));
                ConstGauge::new(i64::from(is_set)).encode(metric.encode_family(&labels)?)?;
            }
        }
        Ok(())
    }

    fn encode_clients(&self, encoder: &mut DescriptorEncoder) -> fmt::Result {
        let state = self.0.state();
        let help = "Bytes received from clients and sent to them, including packet headers";
        let mut metric = encoder.encode_descriptor("client_bytes", help, None, MetricType::Counter)?;
        for ((zone, crossing), wire) in &state.client_wire_bytes {
            let crossing = match crossing {
                Crossing::Yes => "yes",
                Crossing::No => "no",
                Crossing::Unknown => "unknown",
            };
            for (direction, bytes) in [("received", wire.received), ("sent", wire.sent)] {
                let labels = [("direction", direction), ("client_zone", zone.as_str()), ("crossing", crossing)];
                ConstCounter::new(bytes).encode(metric.encode_family(&labels)?)?;
            }
        }
        let help = "Producers that their window of requests has limited in the last minute";
        let mut metric = encoder.encode_descriptor("window_limited_producers", help, None, MetricType::Gauge)?;
        for cause in WindowCause::ALL {
            let limited = state.limited.iter().filter(|producer| producer.journal_dollars_per_month.is_none());
            let count = limited.filter(|producer| producer.window.cause == cause).count();
            ConstGauge::new(count as i64).encode(metric.encode_family(&[("cause", cause.name())])?)?;
        }
        let help = "Clients in another or an unknown zone that have produced or consumed in the last minute";
        let metric = encoder.encode_descriptor("misaligned_clients", help, None, MetricType::Gauge)?;
        ConstGauge::new(state.misaligned.count() as i64).encode(metric)
    }

    fn encode_topics(&self, encoder: &mut DescriptorEncoder) -> fmt::Result {
        let usage = self.0.snapshot();
        let counters: [Counter<TopicUsage, f64>; 2] = [
            ("topic_received_bytes", "Bytes of record batches from producers", |usage| usage.received_bytes),
            ("topic_sent_bytes", "Bytes of record batches to consumers", |usage| usage.sent_bytes),
        ];
        for (name, help, value) in counters {
            let mut metric = encoder.encode_descriptor(name, help, None, MetricType::Counter)?;
            for (topic, usage) in &usage.topics {
                ConstCounter::new(value(usage) as u64).encode(metric.encode_family(&[("topic", topic.as_str())])?)?;
            }
        }
        let help = "Bytes in the object store that the shards led by this broker reference";
        let mut metric = encoder.encode_descriptor("topic_stored_bytes", help, None, MetricType::Gauge)?;
        for (topic, bytes) in self.0.stored_bytes() {
            ConstGauge::new(bytes as i64).encode(metric.encode_family(&[("topic", topic)])?)?;
        }
        let help = "Cost of the object store and of traffic between zones";
        let mut metric = encoder.encode_descriptor("cost_dollars", help, None, MetricType::Counter)?;
        for (topic, cost) in self.0.dollars() {
            for (kind, dollars) in cost.by_kind() {
                ConstCounter::new(dollars)
                    .encode(metric.encode_family(&[("topic", topic.as_str()), ("kind", kind)])?)?;
            }
        }
        let help = "Planned cost of the whole cluster; 0 without a plan";
        let metric = encoder.encode_descriptor("cost_plan_dollars_per_month", help, None, MetricType::Gauge)?;
        ConstGauge::new(self.0.plan_dollars_per_month().unwrap_or(0.0)).encode(metric)
    }
}
