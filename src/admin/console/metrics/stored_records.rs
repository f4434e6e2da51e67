//! Metrics of damaged objects, and of records that wait for object compaction.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use milepost_cluster::cache::DamagedObjects;
use prometheus_client::collector::Collector;
use prometheus_client::encoding::DescriptorEncoder;

use super::{MetricSources, encode_counter, encode_gauge};
use crate::console::pointer_ages::PointerAges;

pub(super) struct StoredRecordMetrics {
    damaged: Arc<DamagedObjects>,
    pointer_ages: PointerAges,
    delay_max: Duration,
}

impl StoredRecordMetrics {
    pub fn new(sources: &MetricSources) -> StoredRecordMetrics {
        StoredRecordMetrics {
            damaged: sources.cache.damaged().clone(),
            pointer_ages: PointerAges::new(sources.shards.clone()),
            delay_max: sources.config.compaction_delay_max,
        }
    }
}

impl fmt::Debug for StoredRecordMetrics {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("StoredRecordMetrics")
    }
}

impl Collector for StoredRecordMetrics {
    fn encode(&self, mut encoder: DescriptorEncoder) -> fmt::Result {
        let help = "Referenced objects that this broker has found damaged or missing";
        encode_gauge(&mut encoder, "damaged_objects", help, self.damaged.objects().len() as f64)?;
        let help = "Reads of damaged bytes for which a bucket had an intact copy";
        encode_counter(&mut encoder, "damaged_reads_recovered", help, self.damaged.recovered_reads.get())?;
        let help = "Lower bound for the age of the oldest pointer into a write-ahead object";
        encode_gauge(&mut encoder, "write_ahead_pointer_age_seconds", help, self.pointer_ages.oldest().as_secs_f64())?;
        let help = "The setting compaction_delay_max";
        encode_gauge(&mut encoder, "compaction_delay_max_seconds", help, self.delay_max.as_secs_f64())
    }
}
