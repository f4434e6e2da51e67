//! Sums over the topics of mirrors, for their screen and their metrics.

use crate::mirror::{TopicReport, TopicState};

/// With their names in JSON and in labels. Those that need attention come first.
pub(super) const STATES: [(TopicState, &str); 8] = [
    (TopicState::Failed, "failed"),
    (TopicState::Promoting, "promoting"),
    (TopicState::Switching, "switching"),
    (TopicState::Copying, "copying"),
    (TopicState::Paused, "paused"),
    (TopicState::Mirroring, "mirroring"),
    (TopicState::ReadOnly, "read_only"),
    (TopicState::Promoted, "promoted"),
];

/// Counts saturate, because the offsets are those of another cluster.
#[derive(Default)]
pub(super) struct Totals {
    /// In the order of [`STATES`].
    topics: [usize; STATES.len()],
    /// At the source, in the topics that are being copied. `None` if none of them is measured.
    pub records: Option<u64>,
    /// Of the topics in the state `Copying`.
    pub backlog: Lag,
    /// Of all other topics.
    pub current: Lag,
    pub skipped_records: u64,
    pub late_records: u64,
    /// Without those of failed topics.
    pub problems: usize,
    shrinking_records_per_second: f64,
    seconds_left_max: u64,
}

#[derive(Default, Clone, Copy)]
pub(super) struct Lag {
    pub records: u64,
    /// The largest. `None` if no topic is measured.
    pub seconds: Option<u64>,
}

pub(super) fn position(state: TopicState) -> usize {
    STATES.iter().position(|(listed, _)| *listed == state).expect("all states are listed")
}

impl Totals {
    pub fn of<'a>(topics: impl IntoIterator<Item = &'a TopicReport>) -> Totals {
        let mut totals = Totals::default();
        topics.into_iter().for_each(|topic| totals.add(topic));
        totals
    }

    fn add(&mut self, topic: &TopicReport) {
        self.topics[position(topic.state)] += 1;
        self.skipped_records = self.skipped_records.saturating_add(topic.skipped_records);
        let late = topic.late_writes.iter().map(|write| write.end_offset.0.abs_diff(write.first_offset.0));
        self.late_records = late.fold(self.late_records, u64::saturating_add);
        if topic.state != TopicState::Failed {
            self.problems += topic.problems.len();
        }
        let has_backlog = topic.state == TopicState::Copying;
        let lag = if has_backlog { &mut self.backlog } else { &mut self.current };
        lag.seconds = lag.seconds.max(topic.lag_seconds);
        let Some(progress) = topic.progress else { return };
        lag.records = lag.records.saturating_add(progress.lag_records.unsigned_abs());
        self.records = Some(self.records.unwrap_or(0).saturating_add(progress.records.unsigned_abs()));
        if let Some(seconds) = progress.seconds_left.filter(|_| topic.state != TopicState::Paused) {
            self.shrinking_records_per_second += progress.lag_records as f64 / seconds.max(1) as f64;
            self.seconds_left_max = self.seconds_left_max.max(seconds);
        }
    }

    pub fn topics(&self, state: TopicState) -> usize {
        self.topics[position(state)]
    }

    pub fn lag(&self) -> Lag {
        let records = self.backlog.records.saturating_add(self.current.records);
        Lag { records, seconds: self.backlog.seconds.max(self.current.seconds) }
    }

    /// `None` if no backlog shrinks. Topics that wait for their turn are assumed to get the present rate of the others.
    pub fn seconds_left(&self) -> Option<u64> {
        let rate = self.shrinking_records_per_second;
        (rate > 0.0).then(|| self.seconds_left_max.max((self.backlog.records as f64 / rate).round() as u64))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::mirror::TopicProgress;

    fn topic(state: TopicState, lag_records: i64, seconds_left: Option<u64>) -> TopicReport {
        let progress = Some(TopicProgress { records: i64::MAX, lag_records, seconds_left });
        TopicReport { state, progress, lag_seconds: Some(lag_records as u64), ..TopicReport::default() }
    }

    #[test]
    fn the_time_left_includes_waiting_topics_and_a_backlog_is_counted_separately() {
        let waiting = topic(TopicState::Copying, 300, None);
        assert_eq!(Totals::of([&waiting]).seconds_left(), None);
        let totals =
            Totals::of(&[waiting, topic(TopicState::Copying, 100, Some(10)), topic(TopicState::Mirroring, 2, None)]);
        assert_eq!((totals.seconds_left(), totals.records), (Some(40), Some(u64::MAX)));
        assert_eq!((totals.backlog.seconds, totals.current.seconds, totals.lag().records), (Some(300), Some(2), 402));
    }

    #[test]
    fn states_have_their_names_in_json() {
        for (state, name) in STATES {
            assert_eq!(serde_json::to_value(state).unwrap(), name);
        }
    }
}
