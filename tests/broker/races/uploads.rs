//! Races: sequence 0 fails while 3 and 4 are still in the socket; the response of a PUT is lost; a PUT takes effect
//! long after it was given up, possibly in a later broker epoch; a PUT hangs and is repeated as another attempt, and
//! both may be stored.
//!
//! Why it is safe: objects are committed in order. After a failed upload all later batches of the producer are rejected
//! until the failed sequence is retried, so nothing overtakes it. A key contains (broker, epoch, sequence, attempt) and
//! is written only if absent. A sequence whose PUT was given up is never used again, so no pointer refers to an object
//! that appears late. Of two attempts the one that is acknowledged first is committed.

use std::sync::Arc;

use bytes::Bytes;
use futures::TryStreamExt;
use kafka_protocol::messages::{ApiKey, ProduceResponse};
use milepost::broker::BrokerServer;
use milepost_shard::{ShardState, invariants};
use milepost_storage::fault::{FaultGate, FaultyStore, StoreFault, StoreOperation};
use milepost_storage::{
    Durable, InMemoryStore, KeyPrefix, ListStart, ObjectName, ObjectPaths, ObjectStore, StorageError, list_pages,
};
use milepost_types::{BrokerEpoch, ObjectId, ObjectKind};
use milepost_wire::protocol::ErrorCode;
use tempfile::TempDir;
use tokio::time::{Duration, Instant};

use crate::races::producers::allocate_producer_id;
use crate::races::shard_log::object;
use crate::races::three_brokers::shard_state;
use crate::support::gated_store::GatedStore;
use crate::support::{
    FAST, TestClient, TestTopic, batches, idempotent_options, record_batch, start_broker_with_store, wait_until,
};

const FLAGS: [&str; 2] = ["--store=memory://", "--hedge-percent=0"];

struct UploadTestBroker {
    store: FaultyStore,
    server: BrokerServer,
    client: TestClient,
    dir: TempDir,
}

impl UploadTestBroker {
    /// Without hedging, so that each PUT is sent once and the injected faults hit the intended calls.
    async fn start() -> UploadTestBroker {
        UploadTestBroker::start_with(&FLAGS).await
    }

    async fn start_with(flags: &[&str]) -> UploadTestBroker {
        let store = FaultyStore::new(Arc::new(InMemoryStore::new()), 1);
        let dir = tempfile::tempdir().unwrap();
        let server = start_broker_with_store(Arc::new(store.clone()), dir.path(), flags).await.unwrap();
        let client = TestClient::connect(&server).await;
        UploadTestBroker { store, server, client, dir }
    }

    async fn restart(self) -> UploadTestBroker {
        self.server.shut_down().await;
        let server = start_broker_with_store(Arc::new(self.store.clone()), self.dir.path(), &FLAGS).await.unwrap();
        let client = TestClient::connect(&server).await;
        UploadTestBroker { client, server, ..self }
    }

    async fn send(&mut self, topic: &TestTopic, id: i64, sequence: i32) {
        let request = topic.produce_request(9, -1, &[record_batch(1, &idempotent_options(id, sequence))]);
        self.client.send(ApiKey::Produce, 9, &request).await;
    }

    /// (error code, base offset) of the next response.
    async fn receive_result(&mut self) -> (i16, i64) {
        let response: ProduceResponse = self.client.receive(ApiKey::Produce, 9).await;
        let partition = &response.responses[0].partition_responses[0];
        (partition.error_code, partition.base_offset)
    }

    /// Sends the first batch of the producer. Its PUT is given up, and takes effect when the returned gate opens.
    async fn give_up_first(&mut self, topic: &TestTopic) -> FaultGate {
        let late = FaultGate::default();
        self.store.inject_put(StoreFault::LateEffectAt(late.clone()));
        self.store.inject_put(StoreFault::Refused);
        self.send(topic, 0, 0).await;
        assert_eq!(self.receive_result().await, RETRIABLE);
        late
    }

    /// The objects with records in the store, sorted by id.
    async fn stored(&self) -> Vec<ObjectId> {
        let prefix = KeyPrefix::all();
        let pages: Vec<_> = list_pages(&self.store, &prefix, ListStart::Beginning).try_collect().await.unwrap();
        let paths = ObjectPaths::new(self.server.cluster().cluster_id(), 1).unwrap();
        let names = pages.iter().flatten().filter_map(|listed| paths.object_name(&listed.key));
        let mut objects: Vec<ObjectId> = names
            .filter_map(|name| match name {
                ObjectName::Batches(object) => Some(object),
                _ => None,
            })
            .collect();
        objects.sort();
        objects
    }

    /// Waits until no write-ahead object is left, and garbage collection has sent more than this number of DELETEs.
    async fn wait_for_deletion(&self, deletions: u64) {
        wait_until("garbage collection", async || {
            let is_compacted = self.stored().await.iter().all(|object| object.kind == ObjectKind::Compacted);
            is_compacted && self.store.call_count(StoreOperation::Delete) > deletions
        })
        .await;
    }

    /// The state of the topic's shard.
    async fn state(&self) -> ShardState {
        let view = self.server.cluster().view();
        let state = shard_state(&self.server, view.topics().next().expect("created").placement[0]).await;
        assert!(invariants::hold(&state));
        state
    }

    /// The objects that pointers refer to. Checks that all of them are in the store.
    async fn referenced(&self) -> Vec<ObjectId> {
        let state = self.state().await;
        let referenced: Vec<ObjectId> = state.partitions().flat_map(|p| p.pointers.iter().map(|p| p.object)).collect();
        let stored = self.stored().await;
        assert!(referenced.iter().all(|object| stored.contains(object)), "{referenced:?} of {stored:?}");
        referenced
    }

    /// The base offsets of all batches.
    async fn read_offsets(&mut self, topic: &TestTopic) -> Vec<i64> {
        batches(&topic.fetch_partition(&mut self.client, 12, 0, 1 << 20).await).iter().map(|b| b.0).collect()
    }
}

/// NOT_ENOUGH_REPLICAS: all clients retry the batch with the same sequence.
const RETRIABLE: (i16, i64) = (ErrorCode::NotEnoughReplicas as i16, -1);

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_batch_overtakes_one_that_could_not_be_stored() {
    let mut broker = UploadTestBroker::start().await;
    // The partition has no state of the producer yet. If a later sequence was appended first, 0 would be rejected.
    let id = allocate_producer_id(&mut broker.client).await;
    let topic = TestTopic::create(&mut broker.client, 1, &[]).await;
    let partitions = |state: ShardState| Vec::from_iter(state.partitions().cloned());
    let before = partitions(broker.state().await);
    let first = FaultGate::default();
    let second = FaultGate::default();
    broker.store.inject_put(StoreFault::RefusedAt(first.clone()));
    broker.store.inject_put(StoreFault::WaitAt(second.clone()));
    broker.send(&topic, id, 0).await;
    first.wait_for_call().await;
    broker.send(&topic, id, 1).await;
    second.wait_for_call().await;
    // 0 fails. 1 is stored, but must not be committed. 2 may be anywhere between the socket and the store.
    broker.send(&topic, id, 2).await;
    first.open();
    assert_eq!(broker.receive_result().await, RETRIABLE);
    second.open();
    assert_eq!((broker.receive_result().await, broker.receive_result().await), (RETRIABLE, RETRIABLE));
    // These batches were still in the socket.
    broker.send(&topic, id, 3).await;
    broker.send(&topic, id, 4).await;
    assert_eq!((broker.receive_result().await, broker.receive_result().await), (RETRIABLE, RETRIABLE));
    // No batch has reached the shard, not even as a held one.
    assert_eq!(partitions(broker.state().await), before);
    for sequence in 0..5 {
        broker.send(&topic, id, sequence).await;
    }
    for base in 0..5 {
        assert_eq!(broker.receive_result().await, (0, base));
    }
    assert_eq!(broker.read_offsets(&topic).await, vec![0, 1, 2, 3, 4]);
    broker.referenced().await;
    broker.server.shut_down().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_shard_holds_batches_that_follow_a_panicked_upload() {
    let mut broker = UploadTestBroker::start().await;
    let id = allocate_producer_id(&mut broker.client).await;
    let topic = TestTopic::create(&mut broker.client, 1, &[]).await;
    let before = broker.state().await;
    broker.store.inject_put(StoreFault::Panic);
    broker.send(&topic, id, 0).await;
    assert_eq!(broker.receive_result().await, (ErrorCode::RequestTimedOut.code(), -1));
    broker.send(&topic, id, 1).await;
    assert_eq!(broker.receive_result().await, RETRIABLE);
    // The rest of the state has the settled watermark, which may advance while the backtrace is printed.
    assert!(broker.state().await.partitions().eq(before.partitions()));
    for sequence in 0..2 {
        broker.send(&topic, id, sequence).await;
        assert_eq!(broker.receive_result().await, (0, i64::from(sequence)));
    }
    broker.server.shut_down().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_object_is_committed_once_if_its_put_response_was_lost() {
    let mut broker = UploadTestBroker::start().await;
    let topic = TestTopic::create(&mut broker.client, 1, &[]).await;
    broker.store.inject_put(StoreFault::LostResponse);
    broker.send(&topic, 0, 0).await;
    assert_eq!(broker.receive_result().await, (0, 0));
    assert_eq!(broker.stored().await, broker.referenced().await);
    assert_eq!(broker.read_offsets(&topic).await, vec![0]);
    broker.server.shut_down().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn producers_get_a_storage_error_while_the_store_is_full() {
    let mut broker = UploadTestBroker::start().await;
    let topic = TestTopic::create(&mut broker.client, 1, &[]).await;
    broker.store.inject_at_rate(StoreOperation::Put, 1.0, StoreFault::Full);
    let rejected = topic.produce_records(&mut broker.client, 1).await;
    assert_eq!(rejected.error_code, ErrorCode::KafkaStorageError.code());
    assert_eq!(rejected.error_message.as_deref(), Some("the object store is full"));
    broker.store.clear_faults();
    let stored = topic.produce_records(&mut broker.client, 1).await;
    assert_eq!((stored.error_code, stored.base_offset), (0, 0));
    broker.server.shut_down().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_pointer_refers_to_an_object_that_appears_after_its_put_was_given_up() {
    let mut broker = UploadTestBroker::start().await;
    let topic = TestTopic::create(&mut broker.client, 1, &[]).await;
    let late = broker.give_up_first(&topic).await;
    broker.send(&topic, 0, 0).await;
    assert_eq!(broker.receive_result().await, (0, 0));
    let before = broker.stored().await;
    complete_late_put(&late).await;
    let after = broker.stored().await;
    assert_eq!((before.len(), after.len()), (1, 2));
    assert_eq!(broker.referenced().await, before);
    assert_eq!(broker.read_offsets(&topic).await, vec![0]);
    broker.server.shut_down().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_pointer_refers_to_an_object_of_the_old_epoch_that_appears_after_the_restart() {
    let mut broker = UploadTestBroker::start().await;
    let topic = TestTopic::create(&mut broker.client, 1, &[]).await;
    let late = broker.give_up_first(&topic).await;
    let before = broker.server.cluster().epoch();
    let mut broker = broker.restart().await;
    broker.send(&topic, 0, 0).await;
    assert_eq!(broker.receive_result().await, (0, 0));
    complete_late_put(&late).await;
    let epochs: Vec<BrokerEpoch> = broker.stored().await.iter().map(|object| object.epoch).collect();
    let now = broker.server.cluster().epoch();
    assert!(before < now);
    assert_eq!(epochs, vec![before, now]);
    assert_eq!(broker.referenced().await.iter().map(|object| object.epoch).collect::<Vec<_>>(), vec![now]);
    // The batch is stored twice, and once in the log.
    assert_eq!(broker.read_offsets(&topic).await, vec![0]);
    let next = topic.produce_records(&mut broker.client, 1).await;
    assert_eq!(next.base_offset, 1);
    broker.server.shut_down().await;
}

/// The first PUT takes effect after its retry has stored the object, and garbage collection has deleted it.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_object_that_reappears_after_its_deletion_is_deleted_again() {
    let mut broker = UploadTestBroker::start_with(&[&FLAGS[..], FAST].concat()).await;
    let topic = TestTopic::create(&mut broker.client, 1, &[("retention.ms", "-1")]).await;
    let deletions = broker.store.call_count(StoreOperation::Delete);
    let late = FaultGate::default();
    broker.store.inject_put(StoreFault::LateEffectAt(late.clone()));
    broker.send(&topic, 0, 0).await;
    assert_eq!(broker.receive_result().await, (0, 0));
    broker.wait_for_deletion(deletions).await;
    complete_late_put(&late).await;
    broker.wait_for_deletion(deletions + 1).await;
    broker.referenced().await;
    assert_eq!(broker.read_offsets(&topic).await, vec![0]);
    broker.server.shut_down().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_hanging_put_delays_no_other_batch_and_no_pointer_refers_to_its_object() {
    let mut broker = UploadTestBroker::start_with(&FLAGS[..1]).await;
    let topic = TestTopic::create(&mut broker.client, 1, &[]).await;
    let late = FaultGate::default();
    broker.store.inject_put(StoreFault::HangWithLateEffectAt(late.clone()));
    for sequence in 0..3 {
        broker.send(&topic, 0, sequence).await;
    }
    for base in 0..3 {
        assert_eq!(broker.receive_result().await, (0, base));
    }
    complete_late_put(&late).await;
    let stored = broker.stored().await;
    let referenced = broker.referenced().await;
    let attempts =
        |objects: &[ObjectId]| objects.iter().filter(|o| o.sequence == 1).map(|o| o.attempt).collect::<Vec<_>>();
    assert_eq!((attempts(&stored), attempts(&referenced)), (vec![1, 2], vec![2]));
    assert_eq!(broker.read_offsets(&topic).await, vec![0, 1, 2]);
    broker.server.shut_down().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_of_two_stored_attempts_is_committed() {
    let mut broker = UploadTestBroker::start_with(&FLAGS[..1]).await;
    let topic = TestTopic::create(&mut broker.client, 1, &[]).await;
    let first = FaultGate::default();
    let second = FaultGate::default();
    broker.store.inject_put(StoreFault::WaitAt(first.clone()));
    broker.store.inject_put(StoreFault::HangWithLateEffectAt(second.clone()));
    broker.send(&topic, 0, 0).await;
    second.wait_for_call().await;
    first.open();
    assert_eq!(broker.receive_result().await, (0, 0));
    second.open();
    second.wait_for_call().await;
    let stored = broker.stored().await;
    assert_eq!(stored.iter().map(|o| (o.sequence, o.attempt)).collect::<Vec<_>>(), vec![(1, 1), (1, 2)]);
    assert_eq!(broker.referenced().await, stored[..1]);
    assert_eq!(broker.read_offsets(&topic).await, vec![0]);
    broker.server.shut_down().await;
}

/// Opens the gate of a late PUT and waits for its effect.
async fn complete_late_put(late: &FaultGate) {
    late.wait_for_call().await;
    late.open();
    late.wait_for_call().await;
}

#[tokio::test]
async fn an_object_is_never_overwritten_whatever_happens_to_its_put() {
    let memory = Arc::new(InMemoryStore::new());
    let store = FaultyStore::new(memory.clone(), 1);
    let paths = ObjectPaths::new("c", 1).unwrap();
    let id = object(0, 1, 1);
    let late = FaultGate::default();
    store.inject_put(StoreFault::LateEffectAt(late.clone()));
    store.inject_put(StoreFault::Refused);
    let put = |bytes: &'static [u8]| {
        let deadline = Instant::now() + Duration::from_secs(30);
        Durable::put(&store, &paths, id, Bytes::from_static(bytes), deadline)
    };
    assert!(put(b"first").await.is_err());
    complete_late_put(&late).await;
    assert!(matches!(put(b"other").await, Err(StorageError::AlreadyExists { .. })));
    assert_eq!(memory.get(&paths.key(id)).await.unwrap(), "first");
    assert_eq!(store.call_count(StoreOperation::Put), 3);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn records_with_acks_0_outlast_failed_uploads_and_keep_their_connection() {
    let (store, dir) = (Arc::new(GatedStore::default()), tempfile::tempdir().unwrap());
    let server = start_broker_with_store(store.clone(), dir.path(), &FLAGS).await.unwrap();
    let mut client = TestClient::connect(&server).await;
    let topic = TestTopic::create(&mut client, 1, &[]).await;
    let mut gate = store.hold(StoreOperation::Put, "/wal/");
    for count in 1..=4 {
        let request = topic.produce_request(9, 0, &[record_batch(count, &Default::default())]);
        client.send(ApiKey::Produce, 9, &request.with_timeout_ms(0)).await;
        // A refusal, which ends the upload at once.
        drop(gate.request().await);
    }
    drop(gate);
    assert_eq!(topic.produce_records(&mut client, 1).await.base_offset, 10);
    drop(client);
    server.shut_down().await;
}

/// The store refuses the object of three records with `acks=0` so many times, and accepts all others. Returns whether another
/// producer finds these records in front of its own.
async fn outlasts_refusals(refusals: usize) -> bool {
    let (store, dir) = (Arc::new(GatedStore::default()), tempfile::tempdir().unwrap());
    let server = start_broker_with_store(store.clone(), dir.path(), &FLAGS).await.unwrap();
    let (mut client, mut other) = (TestClient::connect(&server).await, TestClient::connect(&server).await);
    let topic = TestTopic::create(&mut client, 1, &[]).await;
    let mut gate = store.hold(StoreOperation::Put, "/wal/");
    client.send(ApiKey::Produce, 9, &topic.produce_request(9, 0, &[record_batch(3, &Default::default())])).await;
    let refused = gate.request().await.key;
    let refusing = async {
        let mut count = 1;
        loop {
            let put = gate.request().await;
            count += usize::from(put.key == refused);
            if put.key != refused || count > refusals {
                put.release();
            }
        }
    };
    // No further object follows.
    let producing = async {
        other.send(ApiKey::Produce, 9, &topic.produce_request(9, 0, &[record_batch(1, &Default::default())])).await;
        loop {
            match topic.list_offsets(&mut other, -1).await.offset {
                0 | 3 => tokio::time::sleep(Duration::from_millis(100)).await,
                end => return end - 1,
            }
        }
    };
    let offset = tokio::select! {
        () = refusing => unreachable!(),
        offset = tokio::time::timeout(Duration::from_secs(90), producing) => offset.unwrap(),
    };
    assert!(offset == 3 || client.is_closed().await);
    drop((client, other, gate));
    server.shut_down().await;
    offset == 3
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_object_with_acks_0_is_given_up_only_if_the_store_keeps_refusing_it_and_accepts_others() {
    assert_eq!(tokio::join!(outlasts_refusals(5), outlasts_refusals(usize::MAX)), (true, false));
}
