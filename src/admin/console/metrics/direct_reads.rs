//! The metric of direct reads.

use std::fmt;

use prometheus_client::encoding::{DescriptorEncoder, EncodeMetric};
use prometheus_client::metrics::MetricType;
use prometheus_client::metrics::counter::ConstCounter;

use super::MetricSources;

impl MetricSources {
    pub(super) fn encode_direct_reads(&self, encoder: &mut DescriptorEncoder) -> fmt::Result {
        let help = "Bytes in the bucket whose locations were given to readers";
        let mut metric = encoder.encode_descriptor("direct_read_bytes", help, None, MetricType::Counter)?;
        let mut located = self.admin.direct_reads.iter().flat_map(|direct| direct.located_bytes(&self.cluster.view()));
        located
            .try_for_each(|(topic, bytes)| ConstCounter::new(bytes).encode(metric.encode_family(&[("topic", topic)])?))
    }
}
