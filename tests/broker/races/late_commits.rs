//! Races: commit requests of an old connection are read late (after newer ones, after their object was given up, after
//! a restart of the broker); object 5 is lost and object 6 arrives. The test sends the requests of a broker to the
//! sequencer of a real leader.
//!
//! Why it is safe: the applied state has the latest object and the epoch of each broker. The response to an older
//! request contains the first results, or an error if they are no longer stored. A request of an older epoch is fenced.
//! Neither appends records.

use milepost::broker::BrokerServer;
use milepost_base::rpc::{self, RpcResponse};
use milepost_records::commit::decode_outcome;
use milepost_shard::{CommitResult, EntryOutcome, ObjectAppend, Rejection, invariants};
use milepost_types::{Offset, ShardId, Slot};

use crate::races::shard_log::{append, appended, applied, object, plain_batch, sequenced_batch};
use crate::races::three_brokers::shard_state;
use crate::support::{TestClient, TestTopic, call_shard, start_broker};

/// The id of the broker that the test simulates.
const BROKER: i32 = 7;

struct Leader {
    broker: BrokerServer,
    shard: ShardId,
    _dir: tempfile::TempDir,
}

impl Leader {
    async fn start() -> Leader {
        let (broker, mut client, dir): (BrokerServer, TestClient, _) = start_broker().await;
        TestTopic::create(&mut client, 1, &[]).await;
        let shard = broker.cluster().view().topics().next().expect("created").placement[0];
        Leader { broker, shard, _dir: dir }
    }

    /// Sends a commit request on a new connection.
    async fn commit(&self, append: &ObjectAppend) -> EntryOutcome {
        match call_shard(&self.broker, rpc::COMMIT, self.shard, &append.encode()).await {
            RpcResponse::Done(body) => decode_outcome(&body).unwrap(),
            other => panic!("{other:?}"),
        }
    }

    async fn high_watermark(&self) -> i64 {
        let state = shard_state(&self.broker, self.shard).await;
        assert!(invariants::hold(&state));
        state.partition_in_slot(Slot(0)).expect("created").high_watermark.0
    }

    async fn stop(self) {
        self.broker.shut_down().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn object_six_is_rejected_until_object_five_is_applied() {
    let leader = Leader::start().await;
    for sequence in 1..=4 {
        leader.commit(&append(object(BROKER, 1, sequence), sequence - 1, vec![plain_batch()])).await;
    }
    let five = append(object(BROKER, 1, 5), 4, vec![plain_batch()]);
    let six = append(object(BROKER, 1, 6), 5, vec![plain_batch()]);
    assert_eq!(leader.commit(&six).await, EntryOutcome::ObjectOutOfOrder { last_sequence: 4 });
    assert_eq!(leader.commit(&five).await, applied(&[appended(4)]));
    assert_eq!(leader.commit(&six).await, applied(&[appended(5)]));
    assert_eq!(leader.high_watermark().await, 6);
    leader.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_request_read_after_newer_ones_gets_the_first_results() {
    let leader = Leader::start().await;
    let objects: Vec<ObjectAppend> = (1..=5u64)
        .map(|at| append(object(BROKER, 1, at), at - 1, vec![sequenced_batch(7, at as i32 - 1), sequenced_batch(7, 0)]))
        .collect();
    let mut first = Vec::new();
    for object in &objects {
        first.push(leader.commit(object).await);
    }
    assert_eq!(
        first[3],
        applied(&[appended(3), CommitResult::Duplicate { base_offset: Offset(0), append_time: None }])
    );
    for (object, first) in objects.iter().zip(&first).rev() {
        assert_eq!(leader.commit(object).await, *first);
    }
    assert_eq!(leader.high_watermark().await, 5);
    leader.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_request_read_after_its_object_was_given_up_appends_nothing() {
    let leader = Leader::start().await;
    leader.commit(&append(object(BROKER, 1, 1), 0, vec![plain_batch()])).await;
    let abandoned = append(object(BROKER, 1, 2), 1, vec![plain_batch(), sequenced_batch(7, 0)]);
    leader.commit(&append(object(BROKER, 1, 3), 1, vec![sequenced_batch(7, 0)])).await;
    let late = leader.commit(&abandoned).await;
    assert_eq!(
        late,
        applied(&[
            CommitResult::Rejected(Rejection::ResultForgotten),
            CommitResult::Duplicate { base_offset: Offset(1), append_time: None }
        ])
    );
    assert_eq!(leader.high_watermark().await, 2);
    leader.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_request_of_an_old_epoch_read_after_the_restart_is_fenced() {
    let leader = Leader::start().await;
    let old = append(object(BROKER, 1, 1), 0, vec![plain_batch()]);
    let uploading = append(object(BROKER, 1, 2), 1, vec![plain_batch()]);
    leader.commit(&old).await;
    let restarted = append(object(BROKER, 2, 1), 0, vec![sequenced_batch(7, 0), sequenced_batch(7, 0)]);
    assert_eq!(
        leader.commit(&restarted).await,
        applied(&[appended(1), CommitResult::Duplicate { base_offset: Offset(1), append_time: None }])
    );
    // An object that was committed before the restart, and one that was still being uploaded.
    assert_eq!(leader.commit(&old).await, EntryOutcome::Fenced);
    assert_eq!(leader.commit(&uploading).await, EntryOutcome::Fenced);
    assert_eq!(leader.high_watermark().await, 2);
    // The remembered results of object 1 are those of the new epoch, and not returned for the old one.
    let state = shard_state(&leader.broker, leader.shard).await;
    let old_object = append(object(BROKER, 1, 1), 0, vec![plain_batch(), sequenced_batch(9, 5)]);
    assert_eq!(
        state.commit_results(&old_object),
        vec![appended(0), CommitResult::Rejected(Rejection::ResultForgotten)]
    );
    leader.stop().await;
}
