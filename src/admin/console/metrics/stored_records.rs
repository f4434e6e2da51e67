//! Metrics of damaged objects, and of records that wait for object compaction.

use std::collections::HashMap;
use std::fmt;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use prometheus_client::collector::Collector;
use prometheus_client::encoding::DescriptorEncoder;
use tokio::time::Instant;

use super::{MetricSources, encode_counter, encode_gauge};
use crate::cache::DamagedObjects;
use crate::replica::LocalShards;
use crate::shard::ShardState;
use crate::types::{Offset, Partition};

pub(super) struct StoredRecordMetrics {
    damaged: Arc<DamagedObjects>,
    shards: Arc<LocalShards>,
    delay_max: Duration,
    /// Pointers have no commit time, and producers choose the timestamps. So this has an earlier high watermark of each
    /// partition, with the time of the scrape that saw it. Pointers below it are at least that old.
    waiting: Mutex<HashMap<Partition, (Offset, Instant)>>,
}

impl StoredRecordMetrics {
    pub fn new(sources: &MetricSources) -> StoredRecordMetrics {
        StoredRecordMetrics {
            damaged: sources.cache.damaged().clone(),
            shards: sources.shards.clone(),
            delay_max: sources.config.compaction_delay_max,
            waiting: Mutex::default(),
        }
    }

    fn oldest_pointer_age(&self) -> Duration {
        let now = Instant::now();
        let mut waiting = self.waiting.lock().expect("no holder panics");
        let earlier = std::mem::take(&mut *waiting);
        for shard in self.shards.all() {
            let state = shard.replica().read(ShardState::clone);
            for partition in state.partitions() {
                let mut pointers =
                    partition.pointers.from_write_ahead().skip_while(|p| p.last_offset < partition.log_start_offset);
                let Some(oldest) = pointers.find(|pointer| pointer.level == 0 && pointer.control.is_none()) else {
                    continue;
                };
                let seen = earlier.get(&partition.id).filter(|(end, _)| oldest.base_offset < *end);
                waiting.insert(partition.id, seen.copied().unwrap_or((partition.high_watermark, now)));
            }
        }
        waiting.values().map(|(_, since)| now - *since).max().unwrap_or_default()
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
        encode_gauge(&mut encoder, "write_ahead_pointer_age_seconds", help, self.oldest_pointer_age().as_secs_f64())?;
        let help = "The setting compaction_delay_max";
        encode_gauge(&mut encoder, "compaction_delay_max_seconds", help, self.delay_max.as_secs_f64())
    }
}
