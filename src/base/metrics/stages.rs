use std::array;
use std::time::Duration;

use milepost_types::StorageClass;
use serde::{Deserialize, Serialize};

use crate::metrics::{Histogram, HistogramSnapshot, RequestTrace};

/// The stages of a Produce request, in order.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ProduceStage {
    /// Waiting for memory, receiving the frame and validating the batches.
    Admit,
    /// Waiting in the open buffer, for the request budget or for the uploader.
    Buffer,
    /// Assembling and uploading the object, with retries.
    Put,
    /// Waiting for the uploads of earlier objects, and replicating the batch pointers.
    Commit,
    /// Encoding the response, and waiting for the responses to earlier requests of the connection.
    Respond,
}

impl ProduceStage {
    pub const ALL: [ProduceStage; 5] = [Self::Admit, Self::Buffer, Self::Put, Self::Commit, Self::Respond];

    pub fn name(self) -> &'static str {
        ["admit", "buffer", "put", "commit", "respond"][self as usize]
    }
}

/// Every Fetch has the stage `Wait`. If it reads records, the rest of its duration counts for the slowest source of them.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FetchStage {
    /// Looking up batch pointers, and waiting until there are some.
    Wait,
    /// The memory or the disk tier of this broker.
    Cache,
    /// Another broker of the zone.
    ZoneCache,
    /// The object store.
    Get,
}

impl FetchStage {
    pub const ALL: [FetchStage; 4] = [Self::Wait, Self::Cache, Self::ZoneCache, Self::Get];

    pub fn name(self) -> &'static str {
        ["wait", "cache", "zone_cache", "get"][self as usize]
    }
}

/// The durations of the Produce and Fetch requests of a broker, and of their stages.
#[derive(Debug, Default)]
pub struct StageHistograms {
    produce: Histogram,
    fetch: Histogram,
    produce_stages: [[Histogram; ProduceStage::ALL.len()]; StorageClass::ALL.len()],
    fetch_stages: [Histogram; FetchStage::ALL.len()],
}

impl StageHistograms {
    /// Ignores a request without an accepted batch.
    pub fn observe_produce(&self, trace: &RequestTrace, duration: Duration) {
        let Some(stages) = trace.produce_stages(duration) else { return };
        self.produce.observe(duration);
        for (histogram, duration) in self.produce_stages[trace.class() as usize].iter().zip(stages) {
            histogram.observe(duration);
        }
    }

    /// `duration` is without the wait for new records.
    pub fn observe_fetch(&self, trace: &RequestTrace, duration: Duration) {
        self.fetch_stages[FetchStage::Wait as usize].observe(trace.wait());
        if let Some(source) = trace.source() {
            self.fetch.observe(duration);
            self.fetch_stages[source as usize].observe(duration);
        }
    }

    /// The stage of the requests of one storage class.
    pub fn produce_stage(&self, stage: ProduceStage, class: StorageClass) -> HistogramSnapshot {
        self.produce_stages[class as usize][stage as usize].snapshot()
    }

    /// Everything since the start, with the storage classes added up.
    pub fn snapshot(&self) -> StageSnapshot {
        let of_all_classes = |stage| {
            let mut sum = HistogramSnapshot::default();
            StorageClass::ALL.into_iter().for_each(|class| sum.add(&self.produce_stage(stage, class)));
            sum
        };
        StageSnapshot {
            produce: self.produce.snapshot(),
            fetch: self.fetch.snapshot(),
            produce_stages: ProduceStage::ALL.map(of_all_classes),
            fetch_stages: self.fetch_stages.each_ref().map(Histogram::snapshot),
        }
    }
}

/// The values of [`StageHistograms`] at one time.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct StageSnapshot {
    /// Produce requests with accepted batches.
    pub produce: HistogramSnapshot,
    /// Fetch requests that have read records, without their wait for them.
    pub fetch: HistogramSnapshot,
    /// In the order of [`ProduceStage::ALL`].
    pub produce_stages: [HistogramSnapshot; ProduceStage::ALL.len()],
    /// In the order of [`FetchStage::ALL`].
    pub fetch_stages: [HistogramSnapshot; FetchStage::ALL.len()],
}

impl StageSnapshot {
    pub fn produce_stage(&self, stage: ProduceStage) -> &HistogramSnapshot {
        &self.produce_stages[stage as usize]
    }

    pub fn fetch_stage(&self, stage: FetchStage) -> &HistogramSnapshot {
        &self.fetch_stages[stage as usize]
    }

    /// What was counted after an earlier snapshot of the same broker process.
    pub fn since(&self, earlier: &StageSnapshot) -> StageSnapshot {
        StageSnapshot {
            produce: self.produce.since(&earlier.produce),
            fetch: self.fetch.since(&earlier.fetch),
            produce_stages: array::from_fn(|stage| self.produce_stages[stage].since(&earlier.produce_stages[stage])),
            fetch_stages: array::from_fn(|stage| self.fetch_stages[stage].since(&earlier.fetch_stages[stage])),
        }
    }

    pub fn add(&mut self, other: &StageSnapshot) {
        self.produce.add(&other.produce);
        self.fetch.add(&other.fetch);
        let stages = self.produce_stages.iter_mut().chain(&mut self.fetch_stages);
        stages.zip(other.produce_stages.iter().chain(&other.fetch_stages)).for_each(|(sum, other)| sum.add(other));
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::{Instant, sleep};

    use super::*;

    /// The milliseconds of the stages of a request of 100 ms, whose stages ended at these times.
    fn stage_millis(ends: &[(ProduceStage, u64)]) -> [u128; 5] {
        let trace = RequestTrace::start();
        for (stage, millis) in ends {
            trace.end_stage(*stage, Instant::now() + Duration::from_millis(*millis));
        }
        let histograms = StageHistograms::default();
        histograms.observe_produce(&trace, Duration::from_millis(100));
        histograms.snapshot().produce_stages.map(|stage| stage.sum().as_millis())
    }

    #[tokio::test(start_paused = true)]
    async fn the_stages_of_a_produce_request_add_up_to_its_duration() {
        use ProduceStage::{Admit, Buffer, Commit, Put};
        assert_eq!(stage_millis(&[(Admit, 1), (Buffer, 11), (Put, 81), (Commit, 96)]), [1, 10, 70, 15, 4]);
        // It timed out during the PUT.
        assert_eq!(stage_millis(&[(Admit, 1), (Buffer, 11), (Commit, 96)]), [1, 10, 85, 0, 4]);
        assert_eq!(stage_millis(&[(Admit, 1), (Buffer, 11), (Commit, 96), (Put, 99)]), [1, 10, 85, 0, 4]);
        // It was rejected.
        assert_eq!(stage_millis(&[(Commit, 96)]), [0; 5]);
    }

    #[tokio::test(start_paused = true)]
    async fn a_fetch_counts_for_its_slowest_source_without_its_wait() {
        let trace = RequestTrace::start();
        let fetch = async {
            RequestTrace::measure_wait(sleep(Duration::from_millis(500))).await;
            RequestTrace::record_source(FetchStage::Get);
            RequestTrace::record_source(FetchStage::Cache);
            sleep(Duration::from_millis(30)).await;
        };
        trace.scope(fetch).await;
        let histograms = StageHistograms::default();
        histograms.observe_fetch(&trace, trace.duration());
        assert_eq!(histograms.snapshot().fetch_stages.map(|stage| stage.sum().as_millis()), [500, 0, 0, 30]);
    }
}
