//! Passes the accepted batches of a request to the journal and to the buffers of the buckets.

use std::collections::BTreeMap;
use std::sync::Arc;

use milepost_base::metrics::{ProduceStage, RequestTrace};
use milepost_cluster::dynamic_config::TopicClass;
use milepost_cluster::metadata::slice_of;
use milepost_storage::UploadKind;
use milepost_types::{MemoryPermit, Partition, ShardId, StorageClass};
use milepost_wire::batch::ValidBatch;
use milepost_wire::protocol::ErrorCode;
use tokio::time::{Instant, sleep_until};

use crate::commit::{Attempt, CommitError, CommitResultReceiver, CommitResultSender, InFlightGuard, PartitionAttempt};
use crate::ingest::{ChosenRoutes, IngestCall, Route, Ticket, TopicLoad};
use crate::produce::accept::AcceptedPartition;
use crate::produce::failure::ProduceFailure;
use crate::produce::gaps::SequencedBatch;
use crate::produce::verify::{TransactionMembership, TransactionMemberships};
use crate::produce::{ProduceFrame, ProduceService, ProducingClient};
use crate::upload::{ChunkCall, PendingBatch, producer_sequence};

type Checked = Result<AcceptedPartition, ProduceFailure>;

/// The outstanding commit results of one partition. There are none if it is acknowledged early.
pub(super) struct PendingResults {
    pub receivers: Vec<CommitResultReceiver>,
    /// See [`TransactionMembership::unverified`].
    pub unverified: bool,
    pub attempt: Option<Arc<PartitionAttempt>>,
    pub sequenced: Option<SequencedBatch>,
}

/// How long a request waits for its route, and for room in a window.
pub(super) struct AdmissionLimit<'a> {
    /// `None` with `acks=0`.
    pub attempt: Option<&'a Attempt>,
    pub deadline: Instant,
}

pub(super) struct IngestSubmission {
    in_flight: InFlightGuard,
    memory: MemoryPermit,
    routes: ChosenRoutes,
    /// See [`ChunkCall::may_wait`].
    may_wait: bool,
    /// False with `acks=0`.
    has_response: bool,
    tickets: BTreeMap<ShardId, Arc<Ticket>>,
    calls: BTreeMap<Route, IngestCall>,
    /// With their numbers of records.
    early_batches: Vec<(Partition, u64, CommitResultReceiver)>,
}

impl ProduceService {
    /// Waits until the batches can overtake no earlier ones.
    pub(super) async fn begin_submission(
        &self,
        client: ProducingClient<'_>,
        mut partitions: Vec<&mut Checked>,
        in_flight: InFlightGuard,
        memory: MemoryPermit,
        limit: AdmissionLimit<'_>,
    ) -> IngestSubmission {
        let mut topics = BTreeMap::new();
        for &AcceptedPartition { class, is_relaxed, shard, partition, ref batches, .. } in
            partitions.iter().flat_map(|of| of.iter())
        {
            let load = topics.entry((partition.topic, shard)).or_insert(TopicLoad { class, is_relaxed, bytes: 0 });
            load.bytes += batches.iter().map(|batch| batch.bytes().len()).sum::<usize>();
        }
        let routes = self.paths.choose_routes(&mut topics, &client.state.window, limit.deadline).await;
        let needs_speed = topics.values().any(|load| load.class == TopicClass::Journal);
        let may_wait = !needs_speed && client.state.window.has_pipelined();
        let has_response = limit.attempt.is_some();
        let memory = self.admit(&mut partitions, &routes, memory, limit).await;
        let (mut early, mut tickets) = (BTreeMap::<ShardId, Vec<_>>::new(), BTreeMap::new());
        for checked in partitions {
            if let Ok(AcceptedPartition { is_early: true, shard, .. }) = checked {
                early.entry(*shard).or_default().push(checked);
            }
        }
        // In the order of the shards, so that two brokers never wait for each other.
        for (shard, partitions) in early {
            tickets.extend(Box::pin(self.admit_early(client, shard, partitions)).await.map(|ticket| (shard, ticket)));
        }
        IngestSubmission {
            in_flight,
            memory,
            routes,
            may_wait,
            has_response,
            tickets,
            calls: BTreeMap::new(),
            early_batches: Vec::new(),
        }
    }

    /// Waits until the window of each bucket has room for the batches. The connection is not read during the wait
    /// (backpressure). Batches are refused at the deadline, and if their attempt is outdated.
    async fn admit(
        &self,
        partitions: &mut [&mut Checked],
        routes: &ChosenRoutes,
        mut memory: MemoryPermit,
        AdmissionLimit { attempt, deadline }: AdmissionLimit<'_>,
    ) -> MemoryPermit {
        for class in StorageClass::ALL {
            let is_in_class = |of: &&AcceptedPartition| {
                routes.get(&(of.partition.topic, of.shard)).is_some_and(|(route, _)| *route == Route::Bucket(class))
            };
            let accepted = partitions.iter().flat_map(|checked| checked.iter()).filter(is_in_class);
            let bytes: usize = accepted.flat_map(|of| &of.batches).map(|batch| batch.bytes().len()).sum();
            if bytes == 0 {
                continue;
            }
            let window = self.paths.store.windows.get(UploadKind::Produced(class));
            let admitted = tokio::select! {
                biased;
                admitted = window.admit(bytes) => Some(admitted),
                () = sleep_until(deadline) => None,
            };
            let is_outdated = attempt.is_some_and(|attempt| attempt.is_outdated(true));
            let is_given_up = attempt.is_some_and(|attempt| attempt.is_given_up());
            if admitted.is_some() && !is_outdated {
                memory = Arc::new((memory, admitted));
                continue;
            }
            for checked in partitions.iter_mut() {
                let Some(refused) = checked.as_ref().ok().filter(is_in_class) else { continue };
                // After a close, the retry may have arrived already.
                let sequences = refused.batches.iter().filter_map(producer_sequence).filter(|_| !is_given_up);
                sequences.for_each(|sequence| self.failed_sequences.add(refused.partition, sequence));
                **checked = Err(CommitError::NotStored.into());
            }
        }
        memory
    }

    /// Rejects the partitions that another broker serves to this client.
    async fn admit_early(
        &self,
        client: ProducingClient<'_>,
        shard: ShardId,
        partitions: Vec<&mut Checked>,
    ) -> Option<Arc<Ticket>> {
        let early = &self.paths.early;
        let Some((ticket, view)) = early.admit(shard).await else {
            partitions.into_iter().for_each(|checked| *checked = Err(ErrorCode::NotEnoughReplicas.into()));
            return None;
        };
        let zone = (client.zone)(&view);
        let serving = view.serving_brokers(zone.as_deref());
        let is_keeping_up = self.paths.store.has_lease() && early.is_keeping_up(shard);
        for checked in partitions {
            let Ok(accepted) = checked else { continue };
            match view.shard(shard).and_then(|shard| serving(shard, slice_of(&accepted.partition))) {
                Some(broker) if broker == self.cluster.broker_id() => accepted.is_early = is_keeping_up,
                // Metadata names the Raft leader, which can change without a drain.
                None if !self.cluster.is_deregistered() => accepted.is_early = false,
                _ => *checked = Err(ErrorCode::NotLeaderOrFollower.into()),
            }
        }
        Some(ticket)
    }

    /// Objects may share `frame`.
    pub(super) async fn submit(&self, submission: IngestSubmission, frame: Option<&ProduceFrame>) {
        for (route, mut call) in submission.calls {
            frame.inspect(|frame| frame.share_with_object(&mut call.batches));
            RequestTrace::end_current_stage(ProduceStage::Admit);
            call.trace = RequestTrace::current();
            // During shutdown the batches are dropped, and their result receivers fail.
            match route {
                Route::Journal => {
                    let call = ChunkCall { batches: call.batches, trace: call.trace, may_wait: submission.may_wait };
                    _ = self.paths.routes.chunks.send(call).await;
                }
                Route::Bucket(class) => _ = self.ingest.submit(class, call).await,
            }
        }
        if !submission.early_batches.is_empty() {
            self.paths.early.follow(submission.early_batches);
        }
    }
}

impl IngestSubmission {
    /// Adds the batches of a partition, each with its transaction.
    pub fn add(
        &mut self,
        accepted: AcceptedPartition,
        memberships: &TransactionMemberships,
    ) -> Result<PendingResults, ErrorCode> {
        let AcceptedPartition { is_relaxed, is_early, attempt, sequenced, shard, slot, partition, batches, .. } =
            accepted;
        let membership_of = |batch: &ValidBatch| {
            if !batch.header().attributes.is_transactional() {
                return Ok(None);
            }
            memberships.get(&(batch.header().producer, partition)).copied().transpose()
        };
        let memberships: Vec<Option<TransactionMembership>> =
            batches.iter().map(membership_of).collect::<Result<_, ErrorCode>>()?;
        let unverified = memberships.iter().flatten().any(|membership| membership.unverified);
        let (route, guard) = self.routes.get(&(partition.topic, shard)).ok_or(ErrorCode::NotEnoughReplicas)?.clone();
        let guard = Arc::new((guard, self.tickets.get(&shard).cloned()));
        let call = self.calls.entry(route).or_default();
        call.is_urgent |= !is_relaxed;
        let mut receivers = Vec::with_capacity(batches.len());
        for (batch, membership) in batches.into_iter().zip(memberships) {
            let (mut result_sender, receiver) = CommitResultSender::channel(&self.in_flight);
            result_sender.guard = Some(guard.clone());
            result_sender.is_only_copy = is_early || !self.has_response;
            if is_early {
                self.early_batches.push((partition, batch.count() as u64, receiver));
            } else {
                result_sender.attempt = attempt.clone().filter(|_| producer_sequence(&batch).is_none());
                receivers.push(receiver);
            }
            let transaction = membership.map(|membership| membership.transaction);
            let memory = self.memory.clone();
            let pending =
                PendingBatch { shard, slot, partition, batch, transaction, result_sender, memory, spare_bytes: None };
            call.batches.push(pending);
        }
        Ok(PendingResults { receivers, unverified, attempt, sequenced })
    }
}
