use std::collections::{HashMap, HashSet};
use std::time::Duration;

use bytes::Bytes;
use kafka_protocol::messages::share_fetch_response::{AcquiredRecords, PartitionData, ShareFetchableTopicResponse};
use kafka_protocol::messages::{ShareFetchRequest, ShareFetchResponse};
use milepost_cluster::cost::ObjectAccess;
use milepost_cluster::dynamic_config::limits;
use milepost_coordinator::share_partition::SharePartitionManager;
use milepost_coordinator::share_partition::leader_client::{AcquireLimits, error_from_code};
use milepost_coordinator::share_partition::read::{AcquiredData, read_acquired};
use milepost_coordinator::share_partition::request::{ParsedAcks, parse_acks};
use milepost_coordinator::share_partition::sessions::{FINAL_EPOCH, INITIAL_EPOCH, MemberKey};
use milepost_coordinator::share_partition::wire::{AckBatch, AcquiredPartition, AcquiredRange};
use milepost_records::fetch::{FailedReads, LoadError, RESPONSE_BYTES_MAX, ReadStart};
use milepost_security::Permissions;
use milepost_types::{FormatLevel, Offset, Partition, ResponseMemory, ShardId, TopicId};
use milepost_wire::batch::BufList;
use milepost_wire::protocol::{self, ErrorCode, encode};
use tokio::time::{Instant, sleep_until, timeout_at};

use crate::{ApiResult, RequestContext};

/// The acquire mode in which a member gets at most the requested records, instead of whole batches (KIP-1206).
const RECORD_LIMIT: i8 = 1;
/// Clients close their session after 30 s without a response, which counts as a delivery too.
const READ_TIME_MAX: Duration = Duration::from_secs(10);

/// The response for one partition.
#[derive(Default)]
struct ShareFetchResult {
    error: Option<ErrorCode>,
    /// Set if the request acknowledged records of the partition.
    acknowledge_error: Option<ErrorCode>,
    data: AcquiredData,
}

type ShareFetchResults = Vec<(Partition, ShareFetchResult)>;

/// ShareFetch (API 78, KIP-932): acquires records, and acknowledges earlier ones. Responds as soon as there are any
/// records, and without waiting if `min_bytes` is 0.
///
/// # Errors
/// The body does not follow the protocol.
pub async fn share_fetch(context: &RequestContext, version: i16, body: Bytes) -> ApiResult {
    let manager = &context.services.share;
    let request: ShareFetchRequest = protocol::decode(version, body)?;
    let whole_batches =
        request.share_acquire_mode != RECORD_LIMIT && manager.cluster.format_level() >= FormatLevel::THIRD;
    let renews = request.is_renew_ack;
    let lock_timeout_ms = manager.lock_timeout_ms(request.group_id.as_deref().map_or("", |group_id| group_id));
    let response = ShareFetchResponse::default();
    let results = match handle(context, request, renews, whole_batches).await {
        Ok(results) => results,
        Err(error) => return encode(version, &response.with_error_code(error.code())),
    };
    let mut topics: Vec<ShareFetchableTopicResponse> = Vec::new();
    let mut topic_indexes: HashMap<TopicId, usize> = HashMap::new();
    for (partition, result) in results {
        if !result.data.records.is_empty() {
            context.connection.state.add_sent(partition.topic, result.data.records.len());
        }
        let index = *topic_indexes.entry(partition.topic).or_insert_with(|| {
            topics.push(ShareFetchableTopicResponse::default().with_topic_id(partition.topic.into()));
            topics.len() - 1
        });
        topics[index].partitions.push(partition_response(partition.index, result));
    }
    encode(version, &response.with_acquisition_lock_timeout_ms(lock_timeout_ms).with_responses(topics))
}

async fn handle(
    context: &RequestContext,
    request: ShareFetchRequest,
    renews: bool,
    whole_batches: bool,
) -> Result<ShareFetchResults, ErrorCode> {
    let manager = &context.services.share;
    let permissions = &context.permissions;
    let max_wait_ms = if request.min_bytes > 0 { request.max_wait_ms.max(0) } else { 0 };
    let deadline = Instant::now() + Duration::from_millis(max_wait_ms as u64).min(context.poll_time_max);
    let key = manager.member_key(permissions, request.group_id.as_ref(), request.member_id.as_ref())?;
    let fetch_parameters = [request.max_wait_ms, request.min_bytes, request.max_bytes, request.max_records];
    if renews && fetch_parameters.into_iter().any(|value| value != 0) {
        // A request that renews locks must not fetch records: waiting for them would delay the renewal (KIP-1222).
        return Err(ErrorCode::InvalidRequest);
    }
    let requested = request.topics.iter().flat_map(|topic| {
        topic.partitions.iter().map(|partition| {
            let batches = partition.acknowledgement_batches.iter();
            let acks = parse_acks(
                batches.map(|b| (Offset(b.first_offset), Offset(b.last_offset), &b.acknowledge_types[..])),
                renews,
            );
            (Partition { topic: topic.topic_id.into(), index: partition.partition_index }, acks)
        })
    });
    let requested: Vec<(Partition, ParsedAcks)> = requested.collect();
    let has_acks = requested.iter().any(|(_, acks)| acks.as_ref().map_or(true, |acks| !acks.is_empty()));
    let partitions: Vec<Partition> = requested.iter().map(|(partition, _)| *partition).collect();
    // As in Kafka, the response lists each partition that enters the session.
    let listed = partitions.iter().filter(|_| request.share_session_epoch != FINAL_EPOCH);
    let mut acknowledged = Vec::from_iter(listed.map(|partition| (*partition, ErrorCode::None)));
    let mut closed_session = None;
    let partitions = match request.share_session_epoch {
        // A new session has no acquired records to acknowledge.
        INITIAL_EPOCH if has_acks => return Err(ErrorCode::InvalidRequest),
        INITIAL_EPOCH => manager.open_session(&key, partitions, context.connection.id).await?,
        FINAL_EPOCH => {
            closed_session = Some(manager.sessions.close(&key)?);
            Vec::new()
        }
        epoch => {
            let removed = request.forgotten_topics_data.iter().flat_map(|topic| {
                let partition = |index: &i32| Partition { topic: topic.topic_id.into(), index: *index };
                topic.partitions.iter().map(partition)
            });
            let removed: Vec<Partition> = removed.collect();
            manager.sessions.update(&key, epoch, partitions, &removed)?
        }
    };
    let limits = AcquireLimits {
        records: u32::try_from(request.max_records).unwrap_or(0),
        bytes: (request.max_bytes.max(0) as u64)
            .min(limits::number(&manager.cluster.view(), limits::FETCH_BYTES).min(RESPONSE_BYTES_MAX) as u64),
        whole_batches,
    };
    // It can be much larger than its frame, and the wait can be long.
    drop(request);
    let fetch = ShareFetch {
        manager,
        permissions,
        key: &key,
        limits,
        memory: &context.response_memory,
        object_access: &context.services.object_access,
        failed_reads: &context.services.fetch.failed_reads,
    };
    // First, or a late acknowledgement would apply to records that this request has acquired again.
    acknowledged.extend(manager.acknowledge_partitions(permissions, &key, requested).await);
    let mut results = fetch.run(partitions, deadline).await;
    add_acknowledgements(&mut results, acknowledged);
    if let Some(session) = closed_session {
        manager.release(session).await;
    }
    Ok(results)
}

/// Adds the results of acknowledgements to those of the fetch.
fn add_acknowledgements(results: &mut ShareFetchResults, acknowledged: Vec<(Partition, ErrorCode)>) {
    let fetched = results.iter().enumerate().map(|(index, (partition, _))| (*partition, index));
    let mut indexes: HashMap<Partition, usize> = fetched.collect();
    for (partition, error) in acknowledged {
        let index = *indexes.entry(partition).or_insert_with(|| {
            results.push((partition, ShareFetchResult::default()));
            results.len() - 1
        });
        results[index].1.acknowledge_error = Some(error);
    }
}

/// The fetch part of one request.
struct ShareFetch<'a> {
    manager: &'a SharePartitionManager,
    permissions: &'a Permissions,
    key: &'a MemberKey,
    limits: AcquireLimits,
    memory: &'a ResponseMemory,
    object_access: &'a ObjectAccess,
    failed_reads: &'a FailedReads,
}

impl ShareFetch<'_> {
    /// Returns the partitions that have records or an error.
    async fn run(&self, partitions: Vec<Partition>, deadline: Instant) -> ShareFetchResults {
        let mut results = Vec::new();
        let mut placed: Vec<(Partition, ShardId)> = Vec::with_capacity(partitions.len());
        let shards = self.manager.readable_shards(self.permissions, &partitions);
        for (partition, shard) in partitions.into_iter().zip(shards) {
            match shard {
                Ok(shard) => placed.push((partition, shard)),
                Err(error) => results.push((partition, ShareFetchResult { error: Some(error), ..Default::default() })),
            }
        }
        if placed.is_empty() {
            return results;
        }
        loop {
            // Errors are returned without waiting for records.
            let acquire_deadline = if results.is_empty() { deadline } else { Instant::now() };
            let acquired = self.manager.acquire(self.key, &placed, self.limits, acquire_deadline).await;
            // The limits were unused up to the first partition with records, so all of these have had their turn.
            let turns = acquired.iter().position(|of| !of.ranges.is_empty()).map_or(0, |first| first + 1);
            let mut served: HashSet<Partition> = acquired[..turns].iter().map(|of| of.partition).collect();
            let (read, has_load_error) = self.read(&placed, acquired).await;
            served.extend(read.iter().map(|(partition, _)| *partition));
            self.manager.sessions.move_to_end(self.key, &served);
            results.extend(read);
            if results.is_empty() && has_load_error {
                // The object store does not respond. Waiting keeps the client from retrying in a busy loop.
                sleep_until(deadline).await;
            } else if has_load_error && results.iter().all(|(_, of)| of.error == Some(ErrorCode::KafkaStorageError)) {
                FailedReads::hold(deadline).await;
            }
            let has_no_budget = self.limits.records == 0 || self.limits.bytes == 0;
            if !results.is_empty() || has_load_error || has_no_budget || Instant::now() >= deadline {
                return results;
            }
        }
    }

    /// Reads acquired records, and releases those that do not fit into the response. Also returns whether a read from
    /// the object store failed.
    async fn read(
        &self,
        placed: &[(Partition, ShardId)],
        acquired: Vec<AcquiredPartition>,
    ) -> (ShareFetchResults, bool) {
        // A lock that expires counts as a delivery, so records have to go back before that.
        let lock = Duration::from_millis(self.manager.lock_timeout_ms(&self.key.group_id) as u64);
        let deadline = Instant::now() + READ_TIME_MAX.min(lock / 2);
        let pointers = acquired.iter().flat_map(|acquired| &acquired.pointers);
        let bytes: usize = pointers.map(|pointer| pointer.len as usize).sum();
        let memory = self.memory.acquire(bytes.min(self.limits.bytes as usize), false);
        let mut bytes_left = if bytes > 0 { timeout_at(deadline, memory).await.unwrap_or(0) } else { 0 };
        let mut results: ShareFetchResults = Vec::new();
        let mut total_bytes = 0;
        for acquired in acquired.into_iter().filter(|acquired| acquired.error_code != 0 || !acquired.ranges.is_empty())
        {
            let error = (acquired.error_code != 0).then(|| fetch_error(acquired.error_code));
            let mut data = self.read_partition(&acquired, bytes_left, total_bytes == 0, deadline).await;
            if self.manager.cluster.view().format_level().is_first() {
                data.limit_gaps_to(&acquired.ranges);
            }
            self.object_access.add_read(acquired.partition.topic, &acquired.pointers, data.records.len() as u64);
            bytes_left = bytes_left.saturating_sub(data.records.len());
            total_bytes += data.records.len();
            results.push((acquired.partition, ShareFetchResult { error, data, ..Default::default() }));
        }
        if !self.memory.resize(total_bytes) {
            // The first batch needs more memory than is available now. The client fetches it again.
            for (_, result) in &mut results {
                result.data.acks.extend(result.data.ranges.drain(..).map(AckBatch::not_delivered));
                result.data.records = BufList::new();
            }
            self.memory.resize(0);
        }
        let mut all_acks = Vec::new();
        for (partition, result) in &mut results {
            let acks = std::mem::take(&mut result.data.acks);
            let shard = placed.iter().find(|(known, _)| known == partition).map(|(_, shard)| *shard);
            all_acks.extend(shard.filter(|_| !acks.is_empty()).map(|shard| (*partition, shard, acks)));
            let is_lost = result.data.load_error.is_some_and(|error| error != LoadError::Unavailable);
            if is_lost && result.data.ranges.is_empty() {
                result.error = Some(ErrorCode::KafkaStorageError);
            }
        }
        for (partition, error) in self.manager.acknowledge(self.key, all_acks).await {
            if error != ErrorCode::None {
                tracing::debug!(?partition, ?error, "undelivered records stay acquired until the lock timeout");
            }
        }
        let has_load_error = results.iter().any(|(_, result)| result.data.load_error.is_some());
        results.retain(|(_, result)| result.error.is_some() || !result.data.ranges.is_empty());
        (results, has_load_error)
    }

    async fn read_partition(
        &self,
        acquired: &AcquiredPartition,
        bytes_max: usize,
        at_least_one: bool,
        deadline: Instant,
    ) -> AcquiredData {
        let not_delivered = |error| AcquiredData {
            acks: acquired.ranges.iter().copied().map(AckBatch::not_delivered).collect(),
            load_error: Some(error),
            ..AcquiredData::default()
        };
        let start = acquired.ranges.first().zip(acquired.pointers.first()).map(|(range, pointer)| ReadStart {
            partition: acquired.partition,
            offset: range.first_offset,
            object: pointer.object,
        });
        if let Some(error) = start.and_then(|start| self.failed_reads.recent(&start)) {
            return not_delivered(error);
        }
        let reading = read_acquired(&self.manager.cache, acquired, bytes_max, at_least_one);
        let data = timeout_at(deadline, reading).await.unwrap_or_else(|_| not_delivered(LoadError::Unavailable));
        if let Some((start, error)) = start.zip(data.load_error).filter(|_| data.ranges.is_empty()) {
            self.failed_reads.record(start, error);
        }
        data
    }
}

/// The code for the client. Java's `poll()` throws for the errors of coordinators (`ShareFetchCollector`), although they pass.
fn fetch_error(leader_code: i16) -> ErrorCode {
    match error_from_code(leader_code) {
        ErrorCode::CoordinatorNotAvailable | ErrorCode::CoordinatorLoadInProgress => ErrorCode::NotLeaderOrFollower,
        error => error,
    }
}

fn partition_response(index: i32, result: ShareFetchResult) -> PartitionData {
    let ShareFetchResult { error, acknowledge_error, data } = result;
    let acquired_records = |range: &AcquiredRange| {
        AcquiredRecords::default()
            .with_first_offset(range.first_offset.0)
            .with_last_offset(range.last_offset.0)
            .with_delivery_count(i16::try_from(range.delivery_count).unwrap_or(i16::MAX))
    };
    PartitionData::default()
        .with_partition_index(index)
        .with_error_code(error.unwrap_or(ErrorCode::None).code())
        .with_acknowledge_error_code(acknowledge_error.unwrap_or(ErrorCode::None).code())
        // The generated codec needs contiguous bytes: one copy here, and another into the response.
        .with_records(Some(Bytes::from(data.records.to_vec())))
        .with_acquired_records(data.ranges.iter().map(acquired_records).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_fetch_gets_an_error_that_clients_retry_while_its_leader_changes_or_is_busy() {
        use ErrorCode::*;
        for error in [CoordinatorNotAvailable, CoordinatorLoadInProgress, FencedStateEpoch, NotLeaderOrFollower] {
            assert_eq!(fetch_error(error.code()), NotLeaderOrFollower);
        }
        for error in [UnknownTopicOrPartition, InvalidGroupId] {
            assert_eq!(fetch_error(error.code()), error);
        }
    }

    #[test]
    fn acknowledgements_are_added_to_the_results_of_their_partitions() {
        let partition = |index| Partition { topic: TopicId::ZERO, index };
        let mut results: ShareFetchResults =
            (0..100).map(|index| (partition(index), ShareFetchResult::default())).collect();
        let acknowledged = (50..150).map(|index| (partition(index), ErrorCode::None));
        add_acknowledgements(&mut results, acknowledged.collect());
        assert!((0..150).eq(results.iter().map(|(partition, _)| partition.index)));
        assert!(
            results.iter().all(|(partition, result)| result.acknowledge_error.is_some() == (partition.index >= 50))
        );
    }
}
