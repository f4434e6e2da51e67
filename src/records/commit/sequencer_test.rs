use std::collections::BTreeSet;

use futures::FutureExt;
use milepost_cluster::metadata::{Cluster, sample};
use milepost_cluster::replica::ShardReplica;
use milepost_shard::{
    BatchMetadata, BatchTransaction, CommitResult, CreatePartitions, PartitionBatches, ProducerSequence, Rejection,
    Slot, TxnMarkerTarget, WriteTxnMarkers,
};
use milepost_types::{LeaderEpoch, ObjectId, Offset, Producer};
use tempfile::TempDir;

use super::*;
use crate::commit::held_batches::RELEASES_MAX;
use crate::commit::producer_expiry::VISITED_MAX;
use crate::commit::{ProducerLimits, decode_outcome, expire_producers};

/// The leader of a shard with three partitions.
async fn start_leader() -> (Cluster, Arc<LocalShard>, Sequencers, TempDir) {
    let dir = tempfile::tempdir().unwrap();
    let (cluster, id) = sample::start_node(dir.path(), Arc::new(sample::NoRequests)).await;
    let group = cluster.node().open_group(id, Arc::new(ShardReplica::default())).await.unwrap();
    group.initialize(BTreeSet::from([NodeId(1)])).await.unwrap();
    group.leadership().wait_for(|leadership| leadership.is_ready).await.unwrap();
    let shard = Arc::new(LocalShard::new(id, group));
    let sequencers = Sequencers::default();
    sequencers.open(shard.clone());
    let create = CreatePartitions { partitions: vec![0, 1, 2], ..CreatePartitions::default() };
    sequencers.propose(id, ShardEntry::CreatePartitions(create).encode()).await.unwrap();
    (cluster, shard, sequencers, dir)
}

fn entry() -> Bytes {
    ShardEntry::RejectNewProducers(false).encode()
}

/// An object with a batch of each producer for each partition.
fn append(partitions: u32, producers: usize, base_sequence: i32) -> ObjectAppend {
    let batches = (0..producers as i64).map(|id| {
        let sequence = ProducerSequence { producer: Producer { id, epoch: 0 }, base_sequence, transaction: None };
        BatchMetadata { len: 100, offset_count: 1, max_timestamp: 0, sequence: Some(sequence) }
    });
    let part =
        |slot| PartitionBatches { slot: Slot(slot), start: u64::from(slot) << 20, batches: batches.clone().collect() };
    let object = ObjectId { epoch: BrokerEpoch(1), sequence: 1, ..ObjectId::default() };
    ObjectAppend { object, previous_sequence: 0, parts: (0..partitions).map(part).collect() }
}

const APPLIED: RpcResponse = RpcResponse::Done(Bytes::new());

#[tokio::test]
async fn a_full_queue_rejects_requests_of_clients_and_delays_the_others() {
    let (cluster, shard, sequencers, _dir) = start_leader().await;
    let queued: Vec<_> = (0..QUEUE_MAX).map(|_| sequencers.propose(shard.id, entry())).collect();
    assert_eq!(sequencers.propose(shard.id, entry()).try_recv(), Ok(RpcResponse::NotLeader { leader: None }));
    assert_eq!(sequencers.propose_when_possible(shard.id, entry()).await, APPLIED);
    for response in queued {
        assert_eq!(response.await, Ok(APPLIED));
    }
    cluster.node().shutdown().await;
}

#[tokio::test]
async fn a_new_leader_refuses_a_stamp_below_the_fence_in_the_log() {
    let (cluster, shard, sequencers, _dir) = start_leader().await;
    let term = shard.group.leadership().borrow().term;
    let fence = shard.group.propose(ShardEntry::FenceStamps { below: 20 }.encode(), term);
    fence.await.unwrap().await.unwrap();
    let commit = |applied| sequencers.commit(shard.id, append(1, 1, 0).encode(), Some(Stamp { applied, change: 0 }));
    assert_eq!(commit(19).await, Ok(RpcResponse::NotLeader { leader: Some(NodeId(1)) }));
    assert!(matches!(commit(20).await, Ok(RpcResponse::Done(_))));
    cluster.node().shutdown().await;
}

#[tokio::test]
async fn requests_stay_queued_while_too_many_proposals_are_in_flight() {
    let (cluster, shard, _, _dir) = start_leader().await;
    let (apply, applied) = oneshot::channel();
    let stuck = (1..PROPOSALS_IN_FLIGHT_MAX).map(|_| std::future::pending().boxed());
    let sequencer = Sequencer {
        committed_objects: Arc::default(),
        root: Arc::default(),
        budget: Arc::default(),
        shard,
        term: 0,
        proposed: HashMap::new(),
        proposed_fence: 0,
        proposed_rejection: None,
        in_flight: stuck.chain([applied.map(Result::unwrap).boxed()]).collect(),
        failed: false,
        throttle_ms: Arc::default(),
    };
    let (queue, requests) = mpsc::channel(1);
    let (respond_to, response) = oneshot::channel();
    assert!(queue.try_send(SequencerRequest::Entry { payload: entry(), respond_to }).is_ok());
    let mut running = sequencer.run(requests).boxed();
    assert_eq!((running.as_mut().now_or_never(), queue.capacity()), (None, 0));
    apply.send(true).unwrap();
    tokio::spawn(running);
    assert_eq!(response.await, Ok(APPLIED));
    cluster.node().shutdown().await;
}

#[tokio::test]
async fn the_held_batches_of_any_number_of_producers_are_released() {
    let (cluster, shard, sequencers, _dir) = start_leader().await;
    let count = 2 * RELEASES_MAX + 1;
    let append = append(1, count, 5);
    sequencers.commit(shard.id, append.encode(), None).await.unwrap();
    assert_eq!(shard.replica().read(|state| state.commit_results(&append)), vec![CommitResult::Held; count]);
    let response = sequencers.wait_for_held(&shard, &cluster, append.encode()).await;
    let RpcResponse::Done(body) = response else { panic!("{response:?}") };
    let retriable = CommitResult::Rejected(Rejection::SequenceGap);
    assert_eq!(decode_outcome(&body).unwrap(), EntryOutcome::Applied(vec![retriable; count]));
    cluster.node().shutdown().await;
}

const PRODUCER: Producer = Producer { id: 7, epoch: 0 };

/// The object with this sequence. It has a batch for each (base sequence, offset count), in the transaction `number`.
fn transactional_append(sequence: u64, number: u64, batches: &[(i32, u32)]) -> Bytes {
    let transaction = Some(BatchTransaction { number, bumps_epoch: false });
    let batches = batches.iter().map(|&(base_sequence, offset_count)| {
        let sequence = Some(ProducerSequence { producer: PRODUCER, base_sequence, transaction });
        BatchMetadata { len: 100, offset_count, max_timestamp: 0, sequence }
    });
    let parts = vec![PartitionBatches { slot: Slot(0), start: 0, batches: batches.collect() }];
    let object = ObjectId { epoch: BrokerEpoch(1), sequence, ..ObjectId::default() };
    ObjectAppend { object, previous_sequence: sequence - 1, parts }.encode()
}

#[tokio::test]
async fn batches_that_reuse_the_sequences_of_an_aborted_transaction_are_not_acknowledged() {
    let (cluster, shard, sequencers, _dir) = start_leader().await;
    sequencers.commit(shard.id, transactional_append(1, 1, &[(0, 2)]), None).await.unwrap();
    let abort = WriteTxnMarkers {
        append_time: 0,
        producer: PRODUCER,
        txn_no: 1,
        commit: false,
        coordinator_epoch: LeaderEpoch(0),
        targets: vec![TxnMarkerTarget { slot: Slot(0), has_groups: false }],
    };
    sequencers.propose(shard.id, ShardEntry::WriteTxnMarkers(abort).encode()).await.unwrap();
    let out_of_order = CommitResult::Rejected(Rejection::OutOfOrderSequence);
    let invalid = CommitResult::Rejected(Rejection::InvalidTxnState);
    let appended = CommitResult::Appended { base_offset: Offset(3), append_time: None };
    let duplicate = CommitResult::Duplicate { base_offset: Offset(3), append_time: None };
    for (append, expected) in [
        (transactional_append(2, 2, &[(0, 1), (0, 2), (0, 3)]), vec![out_of_order, invalid, out_of_order]),
        // The second batch opens the transaction, and the third is its retry.
        (transactional_append(3, 2, &[(0, 2), (2, 1), (2, 1)]), vec![invalid, appended, duplicate]),
    ] {
        let first = sequencers.commit(shard.id, append.clone(), None).await.unwrap();
        let repeated = sequencers.commit(shard.id, append.clone(), None).await.unwrap();
        let awaited = sequencers.wait_for_held(&shard, &cluster, append).await;
        for response in [first, repeated, awaited] {
            let RpcResponse::Done(body) = response else { panic!("{response:?}") };
            assert_eq!(decode_outcome(&body).unwrap(), EntryOutcome::Applied(expected.clone()));
        }
    }
    cluster.node().shutdown().await;
}

#[tokio::test]
async fn a_retry_that_six_batches_of_its_transaction_have_overtaken_is_a_duplicate() {
    let (cluster, shard, sequencers, _dir) = start_leader().await;
    let batches = Vec::from_iter((0..7).map(|sequence| (sequence, 1)));
    sequencers.commit(shard.id, transactional_append(1, 1, &batches), None).await.unwrap();
    let response = sequencers.commit(shard.id, transactional_append(2, 1, &batches[..1]), None).await.unwrap();
    let RpcResponse::Done(body) = response else { panic!("{response:?}") };
    let duplicate = CommitResult::Rejected(Rejection::DuplicateSequence);
    assert_eq!(decode_outcome(&body).unwrap(), EntryOutcome::Applied(vec![duplicate]));
    cluster.node().shutdown().await;
}

#[tokio::test]
async fn one_pass_expires_more_producers_than_are_visited_at_once() {
    let (cluster, shard, sequencers, _dir) = start_leader().await;
    let per_partition = VISITED_MAX / 2 + 1;
    sequencers.commit(shard.id, append(3, per_partition, 0).encode(), None).await.unwrap();
    let count = |slot| shard.replica().read(|state| state.partition_in_slot(Slot(slot)).unwrap().producers().count());
    assert_eq!([0, 1, 2].map(count), [per_partition; 3]);
    let limits = ProducerLimits::default();
    let later = now_ms() + 2 * limits.idle_ms_max;
    expire_producers(std::slice::from_ref(&shard), &sequencers, limits, later).await;
    assert_eq!([0, 1, 2].map(count), [0; 3]);
    cluster.node().shutdown().await;
}
