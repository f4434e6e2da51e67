//! Requests that wait for changes and markers.

use super::*;

const MINE: Producer = Producer { id: FIRST_ID, epoch: 0 };

#[test]
fn the_next_transaction_starts_after_the_markers_of_the_previous_one() {
    let mut test = ManagerTest::at_epoch(0);
    test.request(add(MINE, [0]));
    test.request(end(MINE, true));
    let request_id = test.send(add(MINE, [0]));
    let verify_id = test.send(verify(MINE, [0]));
    assert_eq!((test.responses.get(&request_id), test.responses.get(&verify_id)), (None, None));
    test.finish_markers();
    assert_eq!(test.responses.remove(&request_id), Some(TransactionResponse::Added { txn_no: 2 }));
    assert!(test.responses.contains_key(&verify_id));
}

#[test]
fn an_abort_does_not_overtake_partitions_that_wait_for_the_previous_transaction() {
    for was_committed in [true, false] {
        let mut test = ManagerTest::at_epoch(0);
        test.request(add(MINE, [0]));
        test.request(end(MINE, was_committed));
        let add_id = test.send(add(MINE, [1]));
        let abort_id = test.send(end(MINE, false));
        test.finish_markers();
        assert_eq!(test.responses.remove(&add_id), Some(TransactionResponse::Added { txn_no: 2 }));
        assert_eq!(test.responses.remove(&abort_id), next_producer(FIRST_ID, 0));
        assert_eq!(test.state(), Some(TransactionState::CompleteAbort));
    }
}

#[test]
fn requests_that_wait_too_long_fail_with_concurrent_transactions() {
    let mut test = ManagerTest::at_epoch(0);
    test.request(add(MINE, [0]));
    test.request(end(MINE, true));
    let first = test.send(add(MINE, [0]));
    test.advance(WAIT / 2);
    let second = test.send(init(None));
    test.advance(WAIT / 2);
    assert_eq!(test.responses.remove(&first), failed(ErrorCode::ConcurrentTransactions));
    assert_eq!(test.responses.get(&second), None);
    test.advance(WAIT / 2);
    assert_eq!(test.responses.remove(&second), failed(ErrorCode::ConcurrentTransactions));
    assert_eq!(test.manager.deadline(), None);
    test.finish_markers();
    assert_eq!(test.request(init(None)), next_producer(FIRST_ID, 1));
}

#[test]
fn partitions_added_during_a_proposal_share_the_next_entry() {
    let mut test = ManagerTest::at_epoch(0);
    let all: Vec<TransactionRequestId> = (0..4).map(|index| test.send(add(MINE, [index, 9]))).collect();
    assert_eq!(test.proposals.len(), 1);
    test.commit_proposals();
    for request_id in all {
        assert_eq!(test.responses.remove(&request_id), Some(TransactionResponse::Added { txn_no: 1 }));
    }
    let transaction = test.shard.get(Slot(0), ID).unwrap();
    assert_eq!((transaction.revision, transaction.partitions.len()), (3, 5));
}

#[test]
fn an_end_waits_for_partitions_that_are_being_added() {
    let mut test = ManagerTest::at_epoch(0);
    let first_add = test.send(add(MINE, [0]));
    let end_id = test.send(end(MINE, true));
    let second_add = test.send(add(MINE, [1]));
    test.commit_proposals();
    assert_eq!(test.responses.remove(&first_add), Some(TransactionResponse::Added { txn_no: 1 }));
    assert_eq!(test.responses.remove(&end_id), next_producer(FIRST_ID, 0));
    assert_eq!(test.marker_writes[0].1.partitions, [partition(0)]);
    assert_eq!(test.responses.get(&second_add), None);
    test.finish_markers();
    assert_eq!(test.responses.remove(&second_add), Some(TransactionResponse::Added { txn_no: 2 }));
}

#[test]
fn a_full_queue_rejects_further_requests() {
    let mut test = ManagerTest::at_epoch(0);
    test.request(add(MINE, [0]));
    test.request(end(MINE, true));
    let all: Vec<TransactionRequestId> = (0..9).map(|_| test.send(add(MINE, [0]))).collect();
    let rejected = all.iter().filter(|request_id| test.responses.contains_key(request_id)).count();
    assert_eq!(rejected, 1);
    assert_eq!(test.responses.remove(&all[8]), failed(ErrorCode::ConcurrentTransactions));
}

#[test]
fn a_failed_proposal_fails_all_waiting_requests_and_is_retried_later() {
    let mut test = ManagerTest::at_epoch(0);
    let first = test.send(add(MINE, [0]));
    let second = test.send(end(MINE, true));
    let (id, ..) = test.proposals.pop_front().unwrap();
    test.manager.complete_proposal(test.now, &id, Err(ErrorCode::CoordinatorNotAvailable), &test.shard);
    test.execute_commands();
    for request_id in [first, second] {
        assert_eq!(test.responses.remove(&request_id), failed(ErrorCode::CoordinatorNotAvailable));
    }
    assert_eq!(test.state(), Some(TransactionState::Empty));
    assert_eq!(test.request(add(MINE, [0])), Some(TransactionResponse::Added { txn_no: 1 }));
}

#[test]
fn a_proposal_with_an_unknown_outcome_does_not_affect_later_ones() {
    let mut test = ManagerTest::at_epoch(0);
    test.send(add(MINE, [0]));
    let (id, revision, change) = test.proposals.pop_front().unwrap();
    test.manager.complete_proposal(test.now, &id, Err(ErrorCode::CoordinatorNotAvailable), &test.shard);
    test.execute_commands();
    let second = test.send(add(MINE, [0, 1]));
    assert_eq!(test.commit(&id, revision, change), Ok(()), "the first proposal is committed late");
    test.commit_proposals();
    assert_eq!(
        test.responses.remove(&second),
        failed(ErrorCode::NotCoordinator),
        "the second proposal was based on an older revision"
    );
    assert_eq!(test.request(add(MINE, [0, 1])), Some(TransactionResponse::Added { txn_no: 1 }));
}

#[test]
fn concurrent_marker_writes_are_limited_and_the_rest_follows_in_order() {
    let mut test = ManagerTest::new();
    let ids = ["a", "b", "c", "d"];
    test.end_transactions(&ids);
    assert_eq!(test.marker_writes.len(), 2);
    test.finish_markers();
    assert!(ids.iter().all(|id| test.shard.get(Slot(0), id).unwrap().state == TransactionState::CompleteCommit));
}

#[test]
fn delayed_markers_do_not_block_other_transactions() {
    let mut test = ManagerTest::new();
    let ids = ["a", "b", "c", "d", "e"];
    test.end_transactions(&ids);
    let state = |test: &ManagerTest, id: &str| test.shard.get(Slot(0), id).unwrap().state;
    let delayed: Vec<_> = test.marker_writes.drain(..).collect();
    assert_eq!(delayed.len(), 2);
    for (id, _) in &delayed {
        test.manager.delay_markers(id, &test.shard);
        test.execute_commands();
    }
    assert_eq!(test.marker_writes.len(), 2, "others have the permits");
    // A second call does not release the permit of another transaction.
    test.manager.delay_markers(&delayed[0].0, &test.shard);
    test.execute_commands();
    assert_eq!(test.marker_writes.len(), 2);
    test.finish_markers();
    assert!(ids[2..].iter().all(|id| state(&test, id) == TransactionState::CompleteCommit));
    assert!(ids[..2].iter().all(|id| state(&test, id) == TransactionState::PrepareCommit));
    test.marker_writes.extend(delayed);
    test.finish_markers();
    assert!(ids.iter().all(|id| state(&test, id) == TransactionState::CompleteCommit));
}
