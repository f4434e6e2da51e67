//! The partitions that a command has selected, and their offsets.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Context, bail, ensure};
use kafka_protocol::messages::ListOffsetsRequest;
use kafka_protocol::messages::list_offsets_request::{ListOffsetsPartition, ListOffsetsTopic};
use uuid::Uuid;

use crate::cli::any_broker::AnyBroker;
use crate::cli::kafka_client::{NO_RESULT, check_error, metadata_request, string};
use crate::config::record_args::Isolation;
use crate::config::{PointInTime, TopicSelection};
use crate::protocol::ErrorCode;
use crate::runtime::now_ms;
use crate::types::Timestamp;

/// Special timestamps of ListOffsets.
const LATEST: Timestamp = -1;
const EARLIEST: Timestamp = -2;

/// By partition.
pub(super) type Offsets = BTreeMap<i32, i64>;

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
        let looking_up = broker.retry(|| async {
            let topic = broker.send(&metadata_request(&[name])).await?.topics.pop().context(NO_RESULT)?;
            ensure!(topic.error_code != ErrorCode::UnknownTopicOrPartition.code(), "topic {name:?} does not exist");
            check_error(topic.error_code, None).with_context(|| format!("topic {name:?}"))?;
            Ok(topic)
        });
        let topic = looking_up.await?;
        let existing = 0..topic.partitions.len() as i32;
        let indexes = selection.partitions.clone().unwrap_or_else(|| existing.clone().collect());
        if let Some(missing) = indexes.iter().find(|index| !existing.contains(index)) {
            bail!("topic {name:?} has no partition {missing}");
        }
        ensure!(!indexes.is_empty(), "topic {name:?} has no partitions");
        Ok(Partitions { topic: name.clone(), topic_id: topic.topic_id, indexes: indexes.into_iter().collect() })
    }

    pub async fn starts(&self, broker: &AnyBroker) -> anyhow::Result<Offsets> {
        broker.retry(|| self.list_offsets(broker, EARLIEST, Isolation::ReadUncommitted)).await
    }

    pub async fn ends(&self, broker: &AnyBroker, isolation: Isolation) -> anyhow::Result<Offsets> {
        broker.retry(|| self.list_offsets(broker, LATEST, isolation)).await
    }

    /// The first records at or after the time, or else `ends`. Since these were read before, a record that arrives
    /// after the search is not skipped.
    pub async fn at_time(&self, broker: &AnyBroker, time: PointInTime, ends: &Offsets) -> anyhow::Result<Offsets> {
        let timestamp = time.timestamp(now_ms());
        let found = broker.retry(|| self.list_offsets(broker, timestamp, Isolation::ReadUncommitted)).await?;
        Ok(ends
            .iter()
            .map(|(index, &end)| (*index, if found[index] < 0 { end } else { found[index].min(end) }))
            .collect())
    }

    async fn list_offsets(&self, broker: &AnyBroker, time: Timestamp, isolation: Isolation) -> anyhow::Result<Offsets> {
        let partition = |index: &i32| ListOffsetsPartition::default().with_partition_index(*index).with_timestamp(time);
        let topic = ListOffsetsTopic::default()
            .with_name(string(&self.topic).into())
            .with_partitions(self.indexes.iter().map(partition).collect());
        let request = ListOffsetsRequest::default().with_replica_id((-1).into()).with_isolation_level(isolation as i8);
        let mut offsets = Offsets::new();
        for result in broker.send(&request.with_topics(vec![topic])).await?.topics.pop().context(NO_RESULT)?.partitions
        {
            let index = result.partition_index;
            check_error(result.error_code, None).with_context(|| format!("no offset of {}:{index}", self.topic))?;
            offsets.insert(index, result.offset);
        }
        ensure!(offsets.keys().eq(&self.indexes), NO_RESULT);
        Ok(offsets)
    }
}
