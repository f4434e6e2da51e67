//! Since when a partition has had its records, which their timestamps do not show.
//!
//! Each replica samples the high watermarks, so that a new leader does not start from nothing. After a restart, all records
//! count as new.

use std::collections::{HashMap, VecDeque};
use std::time::Duration;

use milepost_types::{Offset, Partition};
use tokio::time::Instant;

/// For each partition, times with the high watermark at that time, oldest first. At most one is older than the last `age`.
#[derive(Default)]
pub(super) struct StoredTimes(HashMap<Partition, VecDeque<(Instant, Offset)>>);

impl StoredTimes {
    /// Adds a sample. Returns the offset below which the records have been stored for at least `age`.
    pub fn sample(&mut self, partition: Partition, high_watermark: Offset, now: Instant, age: Duration) -> Offset {
        let samples = self.0.entry(partition).or_default();
        if samples.back().is_none_or(|(_, offset)| *offset != high_watermark) {
            samples.push_back((now, high_watermark));
        }
        let Some(newest_old) = samples.iter().rposition(|(time, _)| now - *time >= age) else { return Offset(0) };
        samples.drain(..newest_old);
        samples[0].1
    }

    pub fn retain(&mut self, is_needed: impl Fn(&Partition) -> bool) {
        self.0.retain(|partition, _| is_needed(partition));
    }
}

#[cfg(test)]
mod tests {
    use milepost_types::TopicId;

    use super::*;

    #[test]
    fn records_are_as_old_as_the_first_sample_that_has_them() {
        let (mut times, start) = (StoredTimes::default(), Instant::now());
        let partition = Partition { topic: TopicId::default(), index: 0 };
        let mut sample = |second, high_watermark, age| {
            let now = start + Duration::from_secs(second);
            times.sample(partition, Offset(high_watermark), now, Duration::from_secs(age)).0
        };
        assert_eq!(sample(0, 10, 60), 0);
        assert_eq!(sample(30, 20, 60), 0);
        assert_eq!(sample(59, 20, 60), 0);
        assert_eq!(sample(60, 20, 60), 10);
        assert_eq!(sample(90, 30, 60), 20);
        assert_eq!(sample(91, 30, 300), 0, "the retention was raised");
        assert_eq!(sample(92, 30, 1), 30, "the retention was lowered");
        assert_eq!(times.0[&partition].len(), 1);
    }
}
