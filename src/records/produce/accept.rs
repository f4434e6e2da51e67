//! Accepts the batches of a Produce request, and waits for their commit results.

use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use milepost_base::metrics::{ProduceStage, RequestTrace};
use milepost_base::runtime::now_ms;
use milepost_cluster::dynamic_config::TopicClass;
use milepost_cluster::metadata::Standing;
use milepost_cluster::metadata::{Topic, is_internal, slice_of};
use milepost_security::{Operation, Permissions};
use milepost_shard::{CommitResult, Slot};
use milepost_types::{MemoryPermit, Offset, Partition, ShardId};
use milepost_wire::batch::ValidBatch;
use milepost_wire::protocol::produce::{ProducePartition, ProduceRequest};
use milepost_wire::protocol::{ErrorCode, TopicRef};
use milepost_wire::server::yield_after_long_poll;
use tokio::time::{Instant, sleep, timeout_at};

use crate::commit::{Attempt, CommitError, PartitionAttempt, SlotError};
use crate::ingest::RELAXED_WAIT_MAX;
use crate::produce::failure::ProduceFailure;
use crate::produce::gaps::{SequencedBatch, starts_new_epoch};
use crate::produce::recompress::{RecompressError, RecompressionMemory};
use crate::produce::response::{PartitionProduceResult, TopicProduceResult};
use crate::produce::schema_ids::check_schema_ids;
use crate::produce::submit::{AdmissionLimit, PendingResults};
use crate::produce::topic_config::TopicProduceConfig;
use crate::produce::verify::is_transaction_denied;
use crate::produce::{NO_TIMEOUT, ProduceFrame, ProduceService, ProducingClient, REFUSAL_CHECK_INTERVAL, error_codes};
use crate::upload::{Admission, FailedSequences, producer_sequence};

/// The shortest wait for commit results. Applies if the timeout of the request is shorter, for example zero. Batches of
/// relaxed topics may wait for a second before they are stored.
pub(super) const TIMEOUT_MIN: Duration = RELAXED_WAIT_MAX.saturating_add(Duration::from_secs(2));

/// The longest wait for room in a window. It leaves the time of an upload within the 30 s for which most clients wait.
const ADMISSION_WAIT_MAX: Duration = Duration::from_secs(15);

/// State of one request while its partitions are validated.
struct ValidationState {
    acks: i16,
    /// `None` with `acks=0`.
    attempt: Option<Arc<Attempt>>,
    /// Of the client.
    zone: Option<String>,
    can_move: bool,
    starts_new_epoch: bool,
    /// Shards that did not return the slot of a partition.
    unavailable_shards: HashSet<ShardId>,
    recompressed: RecompressionMemory,
}

/// The batches of one partition, after all checks have passed.
pub(super) struct AcceptedPartition {
    pub class: TopicClass,
    pub is_relaxed: bool,
    /// The response need not wait for these batches.
    pub is_early: bool,
    /// For the batches without a sequence. `None` if there are none, and with `acks=0`.
    pub attempt: Option<Arc<PartitionAttempt>>,
    pub sequenced: Option<SequencedBatch>,
    pub shard: ShardId,
    pub slot: Slot,
    pub partition: Partition,
    pub batches: Vec<ValidBatch>,
}

/// A topic with accepted batches that are being committed.
pub(super) struct AcceptedTopic {
    topic: TopicRef,
    resolved: Option<Arc<Topic>>,
    is_strict: bool,
    partitions: Vec<(i32, Result<PendingResults, ProduceFailure>)>,
}

impl ProduceService {
    /// Validates every partition, and submits all valid batches to ingest in the order of the request, with one call
    /// per storage class.
    pub(super) async fn accept_request(
        &self,
        version: i16,
        request: ProduceRequest,
        frame: ProduceFrame,
        client: ProducingClient<'_>,
        attempt: Option<Arc<Attempt>>,
    ) -> Vec<AcceptedTopic> {
        let permissions = client.permissions;
        let in_flight = self.in_flight.enter();
        let mut validation = ValidationState {
            acks: request.acks,
            attempt,
            zone: (client.zone)(&self.cluster.view()),
            can_move: client.can_move,
            starts_new_epoch: starts_new_epoch(client.is_java, version, request.transactional_id.is_some()),
            unavailable_shards: HashSet::new(),
            recompressed: RecompressionMemory::default(),
        };
        let mut validated = Vec::with_capacity(request.topics.len());
        let has_valid_acks = matches!(request.acks, -1..=1);
        let is_transaction_denied = is_transaction_denied(&request, permissions);
        for topic in request.topics {
            let resolved = if is_transaction_denied {
                Err(ErrorCode::TransactionalIdAuthorizationFailed)
            } else if has_valid_acks {
                self.resolve_topic(&topic.topic, version, permissions)
            } else {
                Err(ErrorCode::InvalidRequiredAcks)
            };
            if let Ok((resolved, _)) = &resolved {
                let records = topic.partitions.iter().map(|partition| partition.records.len());
                client.state.add_received(resolved.id, records.sum());
            }
            let mut partitions = Vec::with_capacity(topic.partitions.len());
            for partition in topic.partitions {
                let index = partition.index;
                let accepted = match &resolved {
                    Ok((topic, config)) => self.accept_partition(topic, config, partition, &mut validation).await,
                    Err(error) => Err((*error).into()),
                };
                partitions.push((index, accepted));
            }
            validated.push((topic.topic, resolved.ok().map(|(topic, config)| (topic, config.is_strict)), partitions));
        }
        let accepted = validated.iter().flat_map(|(_, _, partitions)| partitions);
        let accepted = accepted.filter_map(|(_, partition)| partition.as_ref().ok());
        let memberships = self.transaction_memberships(version, request.transactional_id.as_deref(), accepted).await;
        let is_recompressed = validation.recompressed.permit.is_some();
        let memory: MemoryPermit = match validation.recompressed.permit {
            Some(recompressed) => Arc::new((frame.memory.clone(), recompressed)),
            None => frame.memory.clone(),
        };
        let partitions =
            validated.iter_mut().flat_map(|(_, _, partitions)| partitions).map(|(_, partition)| partition).collect();
        let wait_max = if validation.acks == 0 { NO_TIMEOUT } else { ADMISSION_WAIT_MAX };
        let limit = AdmissionLimit { attempt: validation.attempt.as_deref(), deadline: Instant::now() + wait_max };
        let mut submission = self.begin_submission(client, partitions, in_flight, memory, limit).await;
        let mut accepted = Vec::with_capacity(validated.len());
        for (topic, resolved, partitions) in validated {
            let partitions = partitions.into_iter().map(|(index, partition)| {
                let pending = partition.and_then(|partition| Ok(submission.add(partition, &memberships)?));
                (index, pending)
            });
            let partitions = partitions.collect();
            let (resolved, is_strict) = resolved.unzip();
            accepted.push(AcceptedTopic { topic, resolved, is_strict: is_strict == Some(true), partitions });
        }
        self.submit(submission, (!is_recompressed).then_some(&frame)).await;
        accepted
    }

    /// The topic and the configs that apply to its batches.
    fn resolve_topic(
        &self,
        topic: &TopicRef,
        version: i16,
        permissions: &Permissions,
    ) -> Result<(Arc<Topic>, TopicProduceConfig), ErrorCode> {
        let view = self.cluster.view();
        let topic = view.authorized_topic(topic, Operation::Write, permissions)?;
        Ok((topic.clone(), self.topic_configs.get(topic, &view, version, now_ms())))
    }

    async fn accept_partition(
        &self,
        topic: &Topic,
        config: &TopicProduceConfig,
        request: ProducePartition,
        validation: &mut ValidationState,
    ) -> Result<AcceptedPartition, ProduceFailure> {
        let index = request.index;
        if index < 0 || index >= topic.live_partitions {
            return Err(ErrorCode::UnknownTopicOrPartition.into());
        }
        if is_internal(&topic.name) {
            return Err(ErrorCode::InvalidTopic.into());
        }
        if !self.ingest.accepts(config.class.bucket()) {
            // Retriable: another broker may have a store of this class.
            return Err(ErrorCode::KafkaStorageError.into());
        }
        let batches = self.valid_batches(request.records, config, &mut validation.recompressed).await.map_err(|e| {
            tracing::debug!(topic = topic.name, index, error = %e, "batches rejected");
            match e {
                RecompressError::Batch(e) => ProduceFailure::from_batch_error(&e, &config.rules, &topic.name, index),
                other => other.code().into(),
            }
        })?;
        if batches.iter().map(|batch| batch.bytes().len()).sum::<usize>() > config.append_bytes_max {
            return Err(ErrorCode::RecordListTooLarge.into());
        }
        if let Some(allowed) = config.schema_ids.clone() {
            let batches = batches.clone();
            let bytes_max = config.rules.inflated_bytes_max;
            self.recompressor.compute(move || check_schema_ids(&batches, &allowed, bytes_max)).await?;
        }
        // This broker is about to stop. Only idempotent producers are sure to retry at another one.
        if self.cluster.is_deregistered() && batches.iter().any(|batch| producer_sequence(batch).is_some()) {
            return Err(ErrorCode::NotLeaderOrFollower.into());
        }
        if self.cluster.standing() != Standing::Serving {
            return Err(ErrorCode::NotLeaderOrFollower.into());
        }
        let partition = Partition { topic: topic.id, index };
        if let Some(error) = config.refusal {
            // The next sequence may arrive after the promotion, and would then be the producer's first.
            batches
                .iter()
                .filter_map(producer_sequence)
                .for_each(|sequence| self.failed_sequences.add(partition, sequence));
            return Err(ProduceFailure::read_only(error));
        }
        let shard = topic.placement[index as usize];
        // Only idempotent producers are sure to retry, and in order. Others move with their next Metadata request.
        let is_idempotent = batches.iter().any(|batch| producer_sequence(batch).is_some());
        let can_return = validation.can_move && validation.acks != 0 && is_idempotent;
        let zone = validation.zone.as_deref();
        if can_return && self.cluster.view().sends_back(self.cluster.broker_id(), zone, shard, slice_of(&partition)) {
            return Err(ErrorCode::NotLeaderOrFollower.into());
        }
        let slot = loop {
            match self.available_slot(shard, partition, config.min_insync_replicas, validation).await {
                Err(_)
                    if validation.acks == 0 && self.cluster.view().topic(topic.id).is_some_and(|of| !of.deleting) =>
                {
                    validation.unavailable_shards.clear();
                    sleep(REFUSAL_CHECK_INTERVAL).await;
                }
                slot => break slot?,
            }
        };
        let sequenced = self.check_sequences(partition, &batches, validation)?;
        let attempt = self.partition_attempt(shard, partition, &batches, validation)?;
        let is_early = config.acknowledges_early
            && validation.acks == 1
            && batches.iter().all(|batch| producer_sequence(batch).is_none());
        Ok(AcceptedPartition {
            class: config.class,
            is_relaxed: config.is_relaxed,
            is_early,
            attempt,
            sequenced,
            shard,
            slot,
            partition,
            batches,
        })
    }

    /// See [`AcceptedPartition::attempt`]. Fails if the batches might follow their own retry.
    fn partition_attempt(
        &self,
        shard: ShardId,
        partition: Partition,
        batches: &[ValidBatch],
        validation: &ValidationState,
    ) -> Result<Option<Arc<PartitionAttempt>>, ErrorCode> {
        let lacks_sequence = batches.iter().any(|batch| producer_sequence(batch).is_none());
        let Some(attempt) = validation.attempt.clone().filter(|_| lacks_sequence) else { return Ok(None) };
        let attempt =
            PartitionAttempt::new(attempt, self.cluster.clone(), validation.zone.as_deref(), shard, partition);
        if attempt.is_outdated(true) {
            return Err(ErrorCode::RequestTimedOut);
        }
        // The client would move after any failure of its connection, which this broker need not notice.
        if validation.can_move && attempt.may_have_moved() && self.cluster.view().is_draining(self.cluster.broker_id())
        {
            return Err(ErrorCode::NotLeaderOrFollower);
        }
        Ok(Some(Arc::new(attempt)))
    }

    /// Fails while the store or the shard is unavailable.
    async fn available_slot(
        &self,
        shard: ShardId,
        partition: Partition,
        min_insync_replicas: usize,
        validation: &mut ValidationState,
    ) -> Result<Slot, ProduceFailure> {
        // After each timeout a producer sends its backlog again. All copies that wait would be committed when the store returns.
        if self.lacks_store() {
            return Err(CommitError::NotStored.into());
        }
        if validation.acks == -1 && min_insync_replicas > 1 && !self.has_live_voters(shard, min_insync_replicas) {
            return Err(ErrorCode::NotEnoughReplicas.into());
        }
        if self.lanes.is_stalled(shard) || validation.unavailable_shards.contains(&shard) {
            return Err(error_codes::slot_error_code(SlotError::Unavailable).into());
        }
        self.slots.resolve(shard, partition).await.map_err(|e| {
            // Only one attempt per shard and request: the next partitions would wait for the same timeout again.
            validation.unavailable_shards.insert(shard);
            error_codes::slot_error_code(e).into()
        })
    }

    /// Validates the batches, and recompresses them if the topic requires another codec.
    async fn valid_batches(
        &self,
        records: Bytes,
        config: &TopicProduceConfig,
        recompressed: &mut RecompressionMemory,
    ) -> Result<Vec<ValidBatch>, RecompressError> {
        if config.rules.keys_required {
            // The short scans of many partitions add up.
            yield_after_long_poll().await;
        }
        let batches = self.recompressor.validate(records, config.rules).await?;
        let required = config.compression;
        match required.filter(|required| batches.iter().any(|batch| batch.needs_recompression(*required))) {
            Some(required) => self.recompressor.recompress(batches, required, &config.rules, recompressed).await,
            None => Ok(batches),
        }
    }

    /// Returns whether at least `count` voters of the shard are alive, or all of them if it has fewer voters (Kafka:
    /// `Partition.effectiveMinIsr`). Independently of this check, Raft requires a majority.
    fn has_live_voters(&self, shard: ShardId, count: usize) -> bool {
        let view = self.cluster.view();
        let Some(shard) = view.shard(shard) else { return false };
        let live =
            shard.voters.iter().filter(|node| view.broker_by_node(**node).is_some_and(|broker| broker.alive)).count();
        live >= count.min(shard.voters.len())
    }

    /// Fails if an earlier batch of the producer was not appended, and may be sent again.
    fn check_sequences(
        &self,
        partition: Partition,
        batches: &[ValidBatch],
        validation: &ValidationState,
    ) -> Result<Option<SequencedBatch>, CommitError> {
        let mut first = None;
        for sequence in batches.iter().filter_map(producer_sequence) {
            let admission = self.failed_sequences.admit(partition, sequence);
            if admission == Admission::Refused {
                return Err(CommitError::NotStored);
            }
            let can_end_gap = validation.starts_new_epoch && admission == Admission::Repeated;
            first.get_or_insert(SequencedBatch { partition, sequence, can_end_gap });
        }
        Ok(first)
    }

    /// Waits for the commit results of all accepted batches.
    pub(super) async fn commit_results(
        &self,
        accepted: Vec<AcceptedTopic>,
        deadline: Instant,
    ) -> Vec<TopicProduceResult> {
        let mut topics = Vec::with_capacity(accepted.len());
        for AcceptedTopic { topic, resolved, mut is_strict, partitions } in accepted {
            let mut results = Vec::with_capacity(partitions.len());
            // One after the other, since all have the same deadline, and a result that has arrived never times out.
            for (index, pending) in partitions {
                let attempt = pending.as_ref().ok().and_then(|pending| pending.attempt.clone());
                results.push(partition_result(index, pending, deadline, &self.failed_sequences).await);
                is_strict |= attempt.is_some_and(|attempt| attempt.needs_archive());
            }
            topics.push(TopicProduceResult { topic, strict: resolved.filter(|_| is_strict), partitions: results });
        }
        RequestTrace::end_current_stage(ProduceStage::Commit);
        topics
    }
}

/// The result of a partition: the offset of its first batch, or the first error.
async fn partition_result(
    index: i32,
    pending: Result<PendingResults, ProduceFailure>,
    deadline: Instant,
    failed_sequences: &FailedSequences,
) -> PartitionProduceResult {
    let PendingResults { receivers, unverified, sequenced, .. } = match pending {
        Ok(pending) => pending,
        Err(failure) => return PartitionProduceResult::from_failure(index, failure),
    };
    let outcome_unknown = || {
        let error = error_codes::commit_error_code(CommitError::OutcomeUnknown);
        PartitionProduceResult::failed(index, error)
    };
    let mut first = None;
    for receiver in receivers {
        let result = match timeout_at(deadline, receiver).await {
            Ok(Ok(Ok(result))) => result,
            Ok(Ok(Err(e))) => return PartitionProduceResult::from_failure(index, e.into()),
            Ok(Err(_)) | Err(_) => return outcome_unknown(),
        };
        let appended = match result {
            CommitResult::Appended { base_offset, append_time }
            | CommitResult::Duplicate { base_offset, append_time } => (base_offset, append_time),
            CommitResult::Rejected(rejection) => {
                let sequenced = sequenced.filter(|_| first.is_none());
                let ending = sequenced.and_then(|batch| batch.end_gap(rejection, failed_sequences));
                let failure =
                    ending.map_or_else(|| ProduceFailure::rejected(rejection, unverified), ProduceFailure::from);
                return PartitionProduceResult::from_failure(index, failure);
            }
            CommitResult::Held => return outcome_unknown(),
        };
        first.get_or_insert(appended);
    }
    let (base_offset, append_time) = first.unwrap_or((Offset(-1), None));
    PartitionProduceResult { index, error: ErrorCode::None, record_errors: None, base_offset, append_time }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::commit::CommitResultSender;
    use crate::commit::InFlightBarrier;

    #[tokio::test(start_paused = true)]
    async fn results_that_have_arrived_count_after_the_deadline() {
        let in_flight = Arc::new(InFlightBarrier::default()).enter();
        let deadline = Instant::now();
        tokio::time::sleep(TIMEOUT_MIN).await;
        for index in 0..1000 {
            let (sender, receiver) = CommitResultSender::channel(&in_flight);
            sender.send(Ok(CommitResult::Appended { base_offset: Offset(7), append_time: None }));
            let pending =
                PendingResults { receivers: vec![receiver], unverified: false, attempt: None, sequenced: None };
            let result = partition_result(index, Ok(pending), deadline, &FailedSequences::default()).await;
            assert_eq!(result.error, ErrorCode::None, "{index}");
        }
    }
}
