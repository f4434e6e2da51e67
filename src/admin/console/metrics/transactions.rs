//! Metrics of open transactions. Their ids are no labels, because some clients use a new one for each transaction.

use std::collections::BTreeMap;
use std::fmt;

use milepost_types::TopicId;
use prometheus_client::encoding::DescriptorEncoder;

use super::{MetricSources, encode_gauge_family};
use crate::console::history::transactions::{open_seconds, open_transactions};

/// The topics with the largest values have a series.
const TOPICS_MAX: usize = 1000;

impl MetricSources {
    pub(super) fn encode_transactions(&self, encoder: &mut DescriptorEncoder) -> fmt::Result {
        let mut ages = BTreeMap::new();
        for (_, transaction) in open_transactions(&self.shards) {
            for partition in transaction.partitions.keys() {
                ages.entry(partition.topic).or_insert_with(|| open_seconds(&transaction));
            }
        }
        let help = "Age of the oldest open transaction in the topic that this broker coordinates";
        encode_gauge_family(encoder, "transaction_open_seconds", help, self.largest_topics(ages))?;

        let mut lags = BTreeMap::new();
        for shard in self.shards.all().iter().filter(|shard| shard.group.leadership().borrow().is_ready) {
            let (_, state) = shard.replica().applied();
            for partition in state.partitions() {
                let lag = partition.high_watermark.0 - partition.last_stable_offset().0;
                if lag > 0 {
                    *lags.entry(partition.id.topic).or_default() += lag as f64;
                }
            }
        }
        let help = "High watermark minus last stable offset, summed over the partitions in shards led by this broker";
        encode_gauge_family(encoder, "last_stable_offset_lag", help, self.largest_topics(lags))
    }

    fn largest_topics(&self, values: BTreeMap<TopicId, f64>) -> Vec<([(&'static str, String); 1], f64)> {
        let view = self.cluster.view();
        let sample = |(id, value): (TopicId, f64)| Some(([("topic", view.active_topic(id)?.name.clone())], value));
        let mut samples: Vec<_> = values.into_iter().filter_map(sample).collect();
        samples.sort_by(|a, b| b.1.total_cmp(&a.1));
        samples.truncate(TOPICS_MAX);
        samples
    }
}
