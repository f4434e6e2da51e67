//! Metrics of brokers that half work.

use std::fmt;

use milepost_cluster::impairment::{RUNTIME_DELAYS, is_store_saturated};
use prometheus_client::encoding::{DescriptorEncoder, EncodeMetric, NoLabelSet};
use prometheus_client::metrics::MetricType;
use prometheus_client::metrics::counter::ConstCounter;

use crate::console::metrics::{MetricSources, encode_counter, encode_gauge, encode_gauge_family};

impl MetricSources {
    pub(super) fn encode_impairment(&self, encoder: &mut DescriptorEncoder) -> fmt::Result {
        let view = self.cluster.view();
        let impaired = view.brokers().filter_map(|broker| {
            let cause = view.impairment(broker.id)?.cause;
            Some(([("broker", broker.id.to_string()), ("broker_zone", broker.zone.clone()), ("cause", cause)], 1.0))
        });
        let help = "1 for each broker that is impaired, according to the cluster metadata";
        encode_gauge_family(encoder, "broker_impaired", help, impaired)?;
        let is_saturated = is_store_saturated(&self.produce.paths.store, &view);
        let help = "1 while uploads wait for a link or a store that carries as much as it can";
        encode_gauge(encoder, "store_saturated", help, is_saturated.into())?;
        let (delays, help) = (RUNTIME_DELAYS.snapshot(), "How late a timer runs on the threads of clients and Raft");
        let mut metric = encoder.encode_descriptor("runtime_delay_seconds", help, None, MetricType::Histogram)?;
        metric.encode_histogram::<NoLabelSet>(delays.sum().as_secs_f64(), delays.count(), &delays.buckets(), None)?;
        let node = self.cluster.node();
        encode_counter(encoder, "raft_syncs", "Syncs of the Raft log", node.log_syncs().syncs)?;
        let help = "Time of the writes and syncs of the Raft log";
        let seconds = encoder.encode_descriptor("raft_sync_seconds", help, None, MetricType::Counter)?;
        ConstCounter::new(node.total_sync_time().as_secs_f64()).encode(seconds)
    }
}
