//! The partitions that a command has selected, and their offsets.

use std::collections::BTreeSet;

use anyhow::{bail, ensure};
use milepost_base::config::PointInTime;
use milepost_base::runtime::now_ms;
pub(super) use milepost_reader::Offsets;
use milepost_reader::{Position, ReaderConfig};
use uuid::Uuid;

use crate::any_broker::AnyBroker;
use crate::args::{Isolation, TopicSelection};
use crate::topic_names::TopicNames;
use crate::undated::{Older, keep_undated};

/// Partitions of one topic. The methods return an offset for each of them.
pub(super) struct Partitions {
    pub topic: String,
    pub topic_id: Uuid,
    /// At least one.
    pub indexes: BTreeSet<i32>,
}

impl Partitions {
    pub async fn select(broker: &AnyBroker, selection: &TopicSelection) -> anyhow::Result<Partitions> {
        let name = &selection.topic;
        let topic = broker.reader(ReaderConfig::default()).topic(name).await?;
        let existing = topic.partitions;
        let indexes = selection.partitions.clone().unwrap_or_else(|| existing.clone().collect());
        if let Some(missing) = indexes.iter().find(|index| !existing.contains(index)) {
            bail!("topic {name:?} has no partition {missing}");
        }
        ensure!(!indexes.is_empty(), "topic {name:?} has no partitions");
        Ok(Partitions { topic: name.clone(), topic_id: topic.id, indexes: indexes.into_iter().collect() })
    }

    /// For a selection that may have [several topics](TopicNames). Returns at least one.
    pub async fn select_all(broker: &AnyBroker, selection: &TopicSelection) -> anyhow::Result<Vec<Partitions>> {
        let names = TopicNames::parse(&selection.topic)?;
        ensure!(
            names.is_single() || selection.partitions.is_none(),
            "partitions need a single topic, as in orders:0,3"
        );
        let mut selected = Vec::new();
        for topic in names.resolve(broker).await? {
            let one = TopicSelection { topic, partitions: selection.partitions.clone() };
            selected.push(Partitions::select(broker, &one).await?);
        }
        Ok(selected)
    }

    pub async fn starts(&self, broker: &AnyBroker) -> anyhow::Result<Offsets> {
        self.offsets(broker, Position::Start).await
    }

    pub async fn ends(&self, broker: &AnyBroker, isolation: Isolation) -> anyhow::Result<Offsets> {
        self.offsets(broker, Position::End(isolation.into())).await
    }

    /// The first records at or after the time, or else `ends`. Since these were read before, a record that arrives
    /// after the search is not skipped.
    pub async fn at_time(&self, broker: &AnyBroker, time: PointInTime, ends: &Offsets) -> anyhow::Result<Offsets> {
        let timestamp = time.timestamp(now_ms());
        let found = self.offsets(broker, Position::Time(timestamp)).await?;
        Ok(ends
            .iter()
            .map(|(index, &end)| (*index, if found[index] < 0 { end } else { found[index].min(end) }))
            .collect())
    }

    /// As [`Partitions::at_time`], but all records before the offsets are known to be older. See [`keep_undated`].
    pub async fn after_older(
        &self,
        broker: &AnyBroker,
        time: PointInTime,
        ends: &Offsets,
        older: Older,
    ) -> anyhow::Result<Offsets> {
        keep_undated(broker, self, self.at_time(broker, time, ends).await?, older).await
    }

    async fn offsets(&self, broker: &AnyBroker, position: Position) -> anyhow::Result<Offsets> {
        Ok(broker.reader(ReaderConfig::default()).offsets(&self.topic, self.indexes.clone(), position).await?)
    }
}
