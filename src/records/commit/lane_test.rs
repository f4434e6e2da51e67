use bytes::Bytes;
use milepost_cluster::metadata::{RegistrationRequest, RootEntry, sample};
use milepost_raft::{Caller, LogPosition, Service, StateMachine};
use milepost_shard::{BatchMetadata, ProducerSequence, Slot};
use milepost_storage::{InMemoryStore, ObjectPaths};
use milepost_types::{Offset, Producer};
use tokio::sync::Semaphore;
use tokio::time::timeout;

use super::*;
use crate::commit::wire::encode_commit_response;
use crate::commit::{CommitResultReceiver, InFlightBarrier, PartitionAttempt, SettledTracker};

/// Appends every object, and throttles the producers.
struct ThrottledLeader;

const THROTTLE_TIME: Duration = Duration::from_millis(300);

impl Service for ThrottledLeader {
    fn call(&self, _: Caller, kind: u8, _: Bytes) -> BoxFuture<'static, Bytes> {
        assert_eq!(kind, rpc::COMMIT);
        let appended = EntryOutcome::Applied(vec![APPENDED]);
        Box::pin(async move { RpcResponse::Done(encode_commit_response(THROTTLE_TIME, &appended)).encode() })
    }
}

const APPENDED: CommitResult = CommitResult::Appended { base_offset: Offset(0), append_time: None };

#[tokio::test]
async fn throttled_producers_do_not_delay_the_objects_of_their_broker() {
    let dir = tempfile::tempdir().unwrap();
    let (cluster, shard) = sample::start_node(dir.path(), Arc::new(ThrottledLeader)).await;
    register_leader(&cluster);
    let started = Instant::now();
    let lanes = CommitLanes::new(cluster.clone(), Arc::default());
    let (permits, result) = submit(&lanes, shard).await;
    let _next = timeout(THROTTLE_TIME, permits.acquire()).await.expect("the next object can be uploaded");
    assert_eq!(result.await.unwrap(), Ok(APPENDED));
    assert!(started.elapsed() >= THROTTLE_TIME);
    cluster.node().shutdown().await;
}

/// Needs as long for each commit as two syncs of the slowest disk.
struct SlowLeader {
    has_majority: bool,
    commit_requests: std::sync::atomic::AtomicUsize,
}

impl Service for SlowLeader {
    fn call(&self, _: Caller, kind: u8, _: Bytes) -> BoxFuture<'static, Bytes> {
        if kind == rpc::READ_INDEX {
            let response = if self.has_majority {
                RpcResponse::Done(Bytes::new())
            } else {
                RpcResponse::NotLeader { leader: None }
            };
            return Box::pin(async move { response.encode() });
        }
        self.commit_requests.fetch_add(1, Ordering::Relaxed);
        Box::pin(async move {
            sleep(2 * milepost_raft::SYNC_TIME_MAX).await;
            RpcResponse::Done(encode_commit_response(Duration::ZERO, &EntryOutcome::Applied(vec![APPENDED]))).encode()
        })
    }
}

#[tokio::test(start_paused = true)]
async fn a_lane_waits_for_a_slow_leader_only_while_that_has_a_majority() {
    for (has_majority, expected, requests) in [(true, Some(Ok(APPENDED)), 1), (false, None, 3)] {
        let dir = tempfile::tempdir().unwrap();
        let leader = Arc::new(SlowLeader { has_majority, commit_requests: 0.into() });
        let (cluster, shard) = sample::start_node(dir.path(), leader.clone()).await;
        register_leader(&cluster);
        let lanes = CommitLanes::new(cluster.clone(), Arc::default());
        let (_, result) = submit(&lanes, shard).await;
        assert_eq!(timeout(Duration::from_secs(11), result).await.ok().map(Result::unwrap), expected);
        assert_eq!(leader.commit_requests.load(Ordering::Relaxed), requests);
        cluster.node().shutdown().await;
    }
}

#[tokio::test(start_paused = true)]
async fn no_object_waits_in_the_lane_of_a_slow_leader() {
    let dir = tempfile::tempdir().unwrap();
    let leader = Arc::new(SlowLeader { has_majority: true, commit_requests: 0.into() });
    let (cluster, shard) = sample::start_node(dir.path(), leader).await;
    register_leader(&cluster);
    let lanes = CommitLanes::new(cluster.clone(), Arc::default());
    let mut results = Vec::new();
    for sequence in 1..=crate::upload::OBJECTS_IN_FLIGHT_MAX as u64 {
        let (submission, _, result) = submission(sequence).await;
        lanes.submit(shard, submission);
        results.push(result);
    }
    let results = timeout(COMMIT_TIME_MAX, futures::future::try_join_all(results)).await.unwrap().unwrap();
    assert!(results.iter().all(|result| *result == Ok(APPENDED)));
    cluster.node().shutdown().await;
}

fn register_leader(cluster: &Cluster) {
    let registration = RegistrationRequest { node: NodeId(1), internal_address: "h:1".into(), ..Default::default() };
    for entry in [RootEntry::AllocateNodeId { directory: "d".into() }, RootEntry::RegisterBroker(registration)] {
        cluster.root().state_machine().apply(LogPosition::default(), entry.encode()).unwrap();
    }
}

/// Submits an object with one batch, which holds the only permit.
async fn submit(lanes: &CommitLanes, shard: ShardId) -> (Arc<Semaphore>, CommitResultReceiver) {
    let (submission, permits, result) = submission(1).await;
    lanes.submit(shard, submission);
    (permits, result)
}

async fn submission(sequence: u64) -> (Submission, Arc<Semaphore>, CommitResultReceiver) {
    let deadline = Instant::now() + Duration::from_secs(60);
    let paths = ObjectPaths::new("cluster", 1).unwrap();
    let id = ObjectId { sequence, ..ObjectId::default() };
    let object = Durable::put(&InMemoryStore::new(), &paths, id, Bytes::from_static(b"x"), deadline).await.unwrap();
    let (sender, result) = CommitResultSender::channel(&Arc::new(InFlightBarrier::default()).enter());
    let batch = BatchMetadata { len: 1, offset_count: 1, max_timestamp: 0, sequence: None };
    let permits = Arc::new(Semaphore::new(1));
    let permit = permits.clone().acquire_owned().await.unwrap();
    let in_flight = Arc::new(Arc::new(SettledTracker::default()).begin(permit));
    let parts = vec![PartitionBatches { slot: Slot(0), start: 0, batches: vec![batch] }];
    (Submission { object, parts, result_senders: vec![sender], deadline, stamp: None, in_flight }, permits, result)
}

#[tokio::test]
async fn batches_for_a_dropped_shard_are_rejected_immediately() {
    let dir = tempfile::tempdir().unwrap();
    let (cluster, shard) = sample::start_node(dir.path(), Arc::new(sample::NoRequests)).await;
    // The shard has no partitions, and no registered broker has a replica.
    let drop_shard = RootEntry::SetVoters { shard, voters: sample::nodes([1]) };
    cluster.root().state_machine().apply(LogPosition::default(), drop_shard.encode()).unwrap();
    assert!(cluster.view().was_dropped(shard));

    let lanes = CommitLanes::new(cluster.clone(), Arc::default());
    let (_, result) = submit(&lanes, shard).await;
    let result = timeout(Duration::from_secs(10), result).await.expect("no wait for a leader").unwrap();
    assert_eq!(result, Ok(CommitResult::Rejected(Rejection::UnknownPartition)));
    // The next new lane replaces that of the dropped shard.
    lanes.is_stalled(ShardId(7));
    assert_eq!(lanes.lanes.lock().unwrap().len(), 1);
    cluster.node().shutdown().await;
}

#[tokio::test]
async fn a_lane_stalls_without_a_leader_and_then_commits_its_backlog_with_limited_requests() {
    let dir = tempfile::tempdir().unwrap();
    let (cluster, shard) = sample::start_node(dir.path(), Arc::new(ThrottledLeader)).await;
    register_leader(&cluster);
    let route = ShardRoute { shard, cluster: cluster.clone(), shards: Arc::default() };
    let stalled = Arc::new(AtomicBool::new(false));
    let mut lane = CommitLane::new(route, stalled.clone(), Arc::default());
    let mut results = Vec::new();
    for sequence in 1..=2 * RETRIES_IN_FLIGHT_MAX as u64 + 1 {
        let (submission, _, result) = submission(sequence).await;
        lane.queue.push_back(submission.into());
        results.push(result);
    }
    lane.pause();
    assert!(!stalled.load(Ordering::Relaxed));
    lane.unreachable_since = Some(Instant::now() - UNREACHABLE_MAX - RETRY_PAUSE);
    lane.pause();
    assert!(stalled.load(Ordering::Relaxed));

    sleep_until(lane.resume_at).await;
    lane.send_requests();
    assert_eq!(lane.calls.len(), RETRIES_IN_FLIGHT_MAX);
    let (_queue, objects) = mpsc::unbounded_channel();
    tokio::spawn(lane.run(objects));
    for result in results {
        assert_eq!(result.await.unwrap(), Ok(APPENDED));
    }
    assert!(!stalled.load(Ordering::Relaxed));
    cluster.node().shutdown().await;
}

#[tokio::test(start_paused = true)]
async fn only_partitions_with_early_batches_outlast_the_deadline() {
    let ((mut both, _, ordinary), (mut other, _, early)) = (submission(1).await, submission(1).await);
    (other.parts[0].slot, other.result_senders[0].is_only_copy) = (Slot(1), true);
    let (neighbour, _, mut waiting) = submission(1).await;
    other.parts[0].batches.extend(&neighbour.parts[0].batches);
    other.result_senders.extend(neighbour.result_senders);
    both.parts.extend(other.parts.clone());
    both.result_senders.extend(other.result_senders);
    let mut object = QueuedObject::from(both);
    sleep_until(object.deadline).await;
    assert!(object.expire(ShardId(1)));
    assert_eq!([ordinary.await.unwrap(), waiting.try_recv().unwrap()], [Err(CommitError::OutcomeUnknown); 2]);
    assert_eq!(Vec::from_iter(object.parts.iter().map(|part| part.slot)), [Slot(1)]);
    sleep(ONLY_COPY_GRACE).await;
    assert!(!object.expire(ShardId(1)));
    assert_eq!(early.await.unwrap(), Err(CommitError::OutcomeUnknown));
}

/// An object with a batch for each attempt in one partition, and one more batch in another partition.
async fn object_with(attempts: Vec<Option<Arc<PartitionAttempt>>>) -> (Submission, Vec<CommitResultReceiver>) {
    let (mut all, ..) = submission(1).await;
    let batch = all.parts[0].batches[0];
    all.parts[0].batches = vec![batch; attempts.len()];
    all.parts.push(PartitionBatches { slot: Slot(1), start: attempts.len() as u64, batches: vec![batch] });
    let in_flight = Arc::new(InFlightBarrier::default()).enter();
    let channels = attempts.into_iter().chain([Some(PartitionAttempt::for_tests(false).0)]).map(|attempt| {
        let (mut sender, receiver) = CommitResultSender::channel(&in_flight);
        sender.attempt = attempt;
        (sender, receiver)
    });
    let (senders, receivers) = channels.unzip();
    all.result_senders = senders;
    (all, receivers)
}

fn slots_and_starts_after_withdrawal(object: &mut QueuedObject) -> Vec<(Slot, u64)> {
    object.withdraw_outdated();
    object.parts.iter().map(|part| (part.slot, part.start)).collect()
}

#[tokio::test]
async fn an_outdated_batch_leaves_its_partition_while_its_neighbour_is_awaited() {
    let ((first, first_end), (second, _)) = (PartitionAttempt::for_tests(false), PartitionAttempt::for_tests(false));
    // The last batch has `acks=0`.
    let (mut submission, mut results) = object_with(vec![Some(first.clone()), Some(first), Some(second), None]).await;
    submission.result_senders[3].is_only_copy = true;
    let mut object = QueuedObject::from(submission);
    assert_eq!(slots_and_starts_after_withdrawal(&mut object), [(Slot(0), 0), (Slot(1), 4)]);
    assert!(results.iter().all(CommitResultReceiver::is_empty));

    first_end.mark_closed_by_broker();
    for _ in 0..2 {
        let expected = [(NO_SLOT, 0), (Slot(0), 2), (Slot(0), 3), (Slot(1), 4)];
        assert_eq!(slots_and_starts_after_withdrawal(&mut object), expected);
    }
    let append = ObjectAppend { object: *object.object.id(), previous_sequence: 0, parts: object.parts };
    assert_eq!(ObjectAppend::decode(&append.encode()).unwrap(), append);
    send_to_all(object.batches, Ok(APPENDED));
    let without_offset = Ok(CommitResult::Appended { base_offset: Offset(-1), append_time: None });
    let unknown = Err(CommitError::OutcomeUnknown);
    let results = Vec::from_iter(results.iter_mut().map(|result| result.try_recv().unwrap()));
    assert_eq!(results, [unknown, unknown, without_offset, without_offset, Ok(APPENDED)]);
}

#[tokio::test]
async fn an_idempotent_neighbour_of_an_outdated_batch_is_committed_but_gets_no_offset() {
    let (attempt, end) = PartitionAttempt::for_tests(false);
    let (mut submission, mut results) = object_with(vec![Some(attempt), None]).await;
    let sequence = ProducerSequence { producer: Producer { id: 7, epoch: 0 }, base_sequence: 0, transaction: None };
    submission.parts[0].batches[1].sequence = Some(sequence);
    let mut object = QueuedObject::from(submission);
    end.mark_closed_by_broker();
    assert_eq!(slots_and_starts_after_withdrawal(&mut object), [(NO_SLOT, 0), (Slot(0), 1), (Slot(1), 2)]);
    assert_eq!(results[1].try_recv().unwrap(), Err(CommitError::OutcomeUnknown));
}
