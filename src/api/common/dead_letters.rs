//! Writes the dead letters of the shards that this broker leads, as a producer would. A letter leaves its queue after the
//! acknowledgement, so a failure in between writes it twice.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use kafka_protocol::ResponseError;
use kafka_protocol::messages::produce_request::{PartitionProduceData, TopicProduceData};
use kafka_protocol::messages::{ProduceRequest, ProduceResponse};
use milepost_base::runtime::{now_ms, spawn_blocking};
use milepost_cluster::dynamic_config::ShareDeliveryConfig;
use milepost_cluster::dynamic_config::dead_letters::{DeadLetterConfig, GROUP_ENABLE};
use milepost_cluster::metadata::{RootState, Topic};
use milepost_coordinator::share_partition::dead_letters::{Letters, next_waiting};
use milepost_records::produce::{ProduceFrame, ProduceOutcome};
use milepost_security::Permissions;
use milepost_shard::group::streams::InternalTopic;
use milepost_shard::share::DeadRanges;
use milepost_shard::{PartitionState, ShardEntry};
use milepost_types::{Offset, ShardId};
use milepost_wire::protocol::{ProtocolError, decode, encode};
use milepost_wire::server::ConnectionState;
use tokio::sync::{Mutex, watch};
use tokio::time::{Instant, sleep};
use tracing::warn;

use crate::ApiServices;
use crate::common::topics::{self, map_concurrently};

const IDLE_PAUSE: Duration = Duration::from_millis(500);
const RETRY_PAUSE: Duration = Duration::from_secs(3);
const PRODUCE_VERSION: i16 = 13;
const PRODUCE_TIMEOUT_MS: i32 = 30_000;

struct Queue {
    shard: ShardId,
    group: String,
    partition: Arc<PartitionState>,
    ranges: Arc<DeadRanges>,
}

struct Writer {
    services: Arc<ApiServices>,
    /// One batch is decompressed at a time.
    decoding: Mutex<()>,
}

/// Ends when the broker stops, because the uploader runs as long as anything holds the services.
pub async fn write_dead_letters(services: Arc<ApiServices>, mut stopping: watch::Receiver<bool>) {
    tokio::select! {
        biased;
        _ = stopping.wait_for(|is_stopping| *is_stopping) => {}
        () = write_all(services) => {}
    }
}

async fn write_all(services: Arc<ApiServices>) {
    let writer = &Writer { services, decoding: Mutex::new(()) };
    let metrics = writer.services.groups.coordinators.metrics();
    // By group and partition: the last error, and when to try again.
    let mut failures: BTreeMap<_, (String, Instant)> = BTreeMap::new();
    loop {
        let mut queues =
            BTreeMap::from_iter(writer.queues().into_iter().map(|of| ((of.group.clone(), of.partition.id), of)));
        failures.retain(|key, _| queues.contains_key(key));
        metrics.dead_letters_waiting.set(queues.values().map(|queue| record_count(&all_offsets(&queue.ranges))).sum());
        metrics.dead_letter_stalls.set(failures.len() as i64);
        queues.retain(|key, _| failures.get(key).is_none_or(|(_, retry_at)| *retry_at <= Instant::now()));
        if queues.is_empty() {
            sleep(IDLE_PAUSE).await;
        }
        for (key, result) in
            map_concurrently(queues, |(key, queue)| async move { (key, writer.advance(queue).await) }).await
        {
            let previous = failures.remove(&key).map(|(error, _)| error);
            if let Err(error) = result {
                if previous.as_ref() != Some(&error) {
                    warn!(
                        group = key.0,
                        partition = key.1.index,
                        error,
                        "dead letters are kept, but cannot be written"
                    );
                }
                failures.insert(key, (error, Instant::now() + RETRY_PAUSE));
            }
        }
    }
}

fn all_offsets(ranges: &DeadRanges) -> Vec<(Offset, Offset)> {
    ranges.values().map(|range| (range.records.first_offset, range.records.last_offset)).collect()
}

fn record_count(ranges: &[(Offset, Offset)]) -> i64 {
    ranges.iter().map(|(first, last)| *last - *first + 1).sum()
}

impl Writer {
    fn queues(&self) -> Vec<Queue> {
        let mut queues = Vec::new();
        for shard in self.services.admin.shards.all().iter().filter(|shard| shard.group.leadership().borrow().is_ready)
        {
            shard.replica().read(|state| {
                queues.extend(state.share_partitions().dead_letters().all().filter_map(|(slot, group, ranges)| {
                    let partition = state.partition_in_slot(slot)?.clone();
                    Some(Queue { shard: shard.id, group: group.clone(), partition, ranges: ranges.clone() })
                }));
            });
        }
        queues
    }

    /// Removes the first letters from the queue.
    async fn advance(&self, queue: Queue) -> Result<(), String> {
        let cluster = &self.services.admin.cluster;
        let coordinators = &self.services.groups.coordinators;
        if DeadLetterConfig::of(&queue.group, &cluster.view()).is_none() {
            // The previous leader may have had newer configs.
            let committed = cluster.quorum(RETRY_PAUSE).await.map_err(|e| e.to_string())?.commit_index;
            cluster.root().wait_applied(committed, RETRY_PAUSE).await.map_err(|e| e.to_string())?;
        }
        let view = cluster.view();
        let written = if let Some(config) = DeadLetterConfig::of(&queue.group, &view) {
            let written = self.write(&queue, &config, &view).await?;
            coordinators.metrics().dead_letters.inc_by(record_count(&written) as u64);
            written
        } else {
            let all = all_offsets(&queue.ranges);
            warn!(
                group = queue.group,
                count = record_count(&all),
                "dead letters dropped: the group has no topic for them"
            );
            all
        };
        let entry = ShardEntry::RemoveDeadLetters { slot: queue.partition.slot, group: queue.group, written };
        if coordinators.propose(queue.shard, &entry).await { Ok(()) } else { Err("the shard does not commit".into()) }
    }

    async fn write(
        &self,
        queue: &Queue,
        config: &DeadLetterConfig<'_>,
        view: &RootState,
    ) -> Result<Vec<(Offset, Offset)>, String> {
        config.check(view)?;
        let target = self.find_or_create(config.topic, view).await?;
        let source = queue.partition.id;
        if source.topic == target.id {
            return Err(format!("the group reads its own dead letter topic {:?}", target.name));
        }
        let topic = view.topic(source.topic).ok_or("the topic of the records is unknown")?.name.clone();
        let waiting = next_waiting(&queue.ranges);
        let mut letters = Letters { group: queue.group.clone(), topic, partition: source.index, waiting, source: None };
        let resolver = self.services.admin.config_resolver(view);
        if config.copies_records && view.active_topic(source.topic).is_none() {
            letters.source = Some(Bytes::new());
        } else if config.copies_records {
            let read_committed = ShareDeliveryConfig::of(&queue.group, view, resolver).read_committed;
            let loaded = letters.load(&self.services.share.cache, &queue.partition, read_committed).await;
            loaded.map_err(|error| format!("the object store does not return the records ({error:?})"))?;
        }
        let bytes_max = resolver.topic_number(&target.configs, "max.message.bytes") as usize;
        let now = now_ms();
        let turn = self.decoding.lock().await;
        let (batch, written) =
            spawn_blocking(move || letters.into_batch(bytes_max, now)).await.map_err(|e| e.to_string())?;
        drop(turn);
        let code =
            self.produce(&target, source.index % target.live_partitions, batch).await.map_err(|e| e.to_string())?;
        if code == ResponseError::InvalidRecord.code() {
            return Err(format!(
                "topic {:?} refuses a letter. One without a key needs cleanup.policy=delete",
                target.name
            ));
        }
        ResponseError::try_from_code(code)
            .map_or(Ok(written), |error| Err(format!("topic {:?} returns {error:?}", target.name)))
    }

    async fn find_or_create(&self, name: &str, view: &RootState) -> Result<Arc<Topic>, String> {
        let (admin, deadline) = (&self.services.admin, topics::default_deadline());
        let found = async {
            if let Some(topic) = view.topic_by_name(name) {
                return admin.wait_until_live(topic.id, 1, deadline).await;
            }
            let configs =
                [(GROUP_ENABLE, "true"), ("cleanup.policy", "delete")].map(|(name, value)| (name.into(), value.into()));
            let request =
                topics::creatable(name, &InternalTopic { configs: configs.into(), ..InternalTopic::default() });
            admin.create_topic(topics::validate_new_topic(view, &admin.config, &request)?, deadline).await
        };
        found.await.map_err(|error| format!("topic {name:?} is not created: {error}"))
    }

    /// Returns the error code.
    async fn produce(&self, topic: &Topic, index: i32, batch: Bytes) -> Result<i16, ProtocolError> {
        let partition = PartitionProduceData::default().with_index(index).with_records(Some(batch));
        let topic = TopicProduceData::default().with_topic_id(topic.id.into()).with_partition_data(vec![partition]);
        let request =
            ProduceRequest::default().with_acks(-1).with_timeout_ms(PRODUCE_TIMEOUT_MS).with_topic_data(vec![topic]);
        let body = Bytes::from(encode(PRODUCE_VERSION, &request)?.to_vec());
        let frame = ProduceFrame { bytes: body.len(), memory: Arc::new(()) };
        let state = ConnectionState::new(Ipv4Addr::LOCALHOST.into(), "".into());
        let started =
            self.services.produce.start(PRODUCE_VERSION, body, frame, &Permissions::unrestricted(), &state).await?;
        let ProduceOutcome::Response(body) = started.await? else { return Ok(ResponseError::RequestTimedOut.code()) };
        let response: ProduceResponse = decode(PRODUCE_VERSION, body.to_vec().into())?;
        let result = response.responses.iter().flat_map(|topic| &topic.partition_responses).next();
        result.map(|partition| partition.error_code).ok_or(ProtocolError::Invalid("response"))
    }
}
