//! AddPartitionsToTxn, EndTxn, and the markers after it.

use super::*;

const MINE: Producer = Producer { id: FIRST_ID, epoch: 0 };

fn added(txn_no: u64) -> Option<TransactionResponse> {
    Some(TransactionResponse::Added { txn_no })
}

#[test]
fn partitions_are_added_once_and_verified_with_the_transaction_number() {
    let mut test = ManagerTest::at_epoch(0);
    let not_added = Some(TransactionResponse::Verified(vec![Err(ErrorCode::TransactionAbortable)]));
    assert_eq!(test.request(verify(MINE, [0])), not_added);
    assert_eq!(test.request(add(MINE, [0, 1])), added(1));
    let request_id = test.send(add(MINE, [1]));
    assert_eq!(test.responses.remove(&request_id), added(1), "without a proposal");
    assert_eq!(test.request(add(MINE, [1, 2])), added(1));
    let found = Some(TransactionResponse::Verified(vec![Ok(1), Ok(1), Err(ErrorCode::TransactionAbortable)]));
    assert_eq!(test.request(verify(MINE, [0, 2, 3])), found);
    test.request_and_write_markers(end(MINE, true));
    assert_eq!(test.request(verify(MINE, [0])), not_added);
    assert_eq!(test.request(add(MINE, [0])), added(2));
    assert_eq!(test.request(verify(producer(1, 0), [0])), failed(ErrorCode::InvalidProducerIdMapping));
}

#[test]
fn an_unknown_id_has_no_transaction() {
    for request in [add(MINE, [0]), verify(MINE, [0]), end(MINE, true), end_version_2(MINE, false)] {
        assert_eq!(ManagerTest::new().request(request), failed(ErrorCode::InvalidProducerIdMapping));
    }
}

#[test]
fn end_txn_returns_before_the_markers_and_the_transaction_completes_after_them() {
    let mut test = ManagerTest::at_epoch(0);
    test.request(add(MINE, [0, 1]));
    assert_eq!(test.request(end(MINE, true)), next_producer(FIRST_ID, 0));
    assert_eq!(test.state(), Some(TransactionState::PrepareCommit));
    let transaction =
        PreparedTransaction { producer: MINE, txn_no: 1, commit: true, partitions: vec![partition(0), partition(1)] };
    assert_eq!(test.marker_writes, [(ID.to_owned(), transaction)]);
    test.finish_markers();
    assert_eq!(test.state(), Some(TransactionState::CompleteCommit));
}

#[test]
fn version_2_raises_the_epoch_with_every_end_of_a_transaction() {
    let mut test = ManagerTest::at_epoch(0);
    test.request(add(MINE, [0]));
    assert_eq!(test.request(end_version_2(MINE, true)), next_producer(FIRST_ID, 1));
    assert_eq!(test.marker_writes[0].1.producer, producer(FIRST_ID, 1));
    test.finish_markers();
    let next = producer(FIRST_ID, 1);
    assert_eq!(test.request(add(next, [0])), added(2));
    assert_eq!(test.request(end_version_2(MINE, true)), failed(ErrorCode::ProducerFenced), "a late retry");
    assert_eq!(test.request_and_write_markers(end_version_2(next, false)), next_producer(FIRST_ID, 2));
    // After a lost response, a producer may also send InitProducerId with its next epoch.
    assert_eq!(test.request(init(Some(next))), next_producer(FIRST_ID, 2));
}

#[test]
fn version_2_continues_with_a_new_id_when_epochs_are_exhausted() {
    let mut test = ManagerTest::at_epoch(i16::MAX - 1);
    let last = producer(FIRST_ID, i16::MAX - 1);
    test.request(add(last, [0]));
    assert_eq!(test.request(end_version_2(last, true)), next_producer(FIRST_ID + 1, 0));
    assert_eq!(test.marker_writes[0].1.producer, producer(FIRST_ID, i16::MAX));
    test.finish_markers();
    assert_eq!(test.request(end_version_2(last, true)), next_producer(FIRST_ID + 1, 0), "the response was lost");
    assert_eq!(test.request(end_version_2(last, false)), failed(ErrorCode::InvalidTxnState));
    assert_eq!(test.request(add(producer(FIRST_ID + 1, 0), [0])), added(2));
    assert_eq!(test.request(end_version_2(last, true)), failed(ErrorCode::InvalidProducerIdMapping));
}

/// An id in this state. It starts with epoch 0; with version 2 the epoch is 1 afterwards, except in Empty and Ongoing.
fn in_state(state: TransactionState, bumps_epoch: bool) -> ManagerTest {
    let mut test = ManagerTest::at_epoch(0);
    let end =
        |commit| TransactionRequest::End(EndTransaction { producer: MINE, commit, bumps_epoch, new_producer_id: None });
    if state != TransactionState::Empty {
        test.request(add(MINE, [0]));
    }
    match state {
        TransactionState::Empty | TransactionState::Ongoing => {}
        TransactionState::PrepareCommit => drop(test.request(end(true))),
        TransactionState::PrepareAbort => drop(test.request(end(false))),
        TransactionState::CompleteCommit => drop(test.request_and_write_markers(end(true))),
        TransactionState::CompleteAbort => drop(test.request_and_write_markers(end(false))),
    }
    assert_eq!(test.state(), Some(state));
    test
}

const WRONG: ErrorCode = ErrorCode::InvalidTxnState;
const FENCED: ErrorCode = ErrorCode::ProducerFenced;

/// The expected response to an EndTxn: the producer's next epoch or an error. `None` if the request waits for markers.
fn end_response(expected: Option<Result<i16, ErrorCode>>) -> Option<TransactionResponse> {
    match expected? {
        Ok(epoch) => next_producer(FIRST_ID, epoch),
        Err(error) => failed(error),
    }
}

#[test]
fn version_1_ends_transactions_like_kafka() {
    // State, commit, response. `None`: the request waits for the markers.
    let table = [
        (TransactionState::Empty, true, Some(Err(WRONG))),
        (TransactionState::Empty, false, Some(Err(WRONG))),
        (TransactionState::Ongoing, true, Some(Ok(0))),
        (TransactionState::Ongoing, false, Some(Ok(0))),
        (TransactionState::PrepareCommit, true, None),
        (TransactionState::PrepareCommit, false, Some(Err(WRONG))),
        (TransactionState::PrepareAbort, true, Some(Err(WRONG))),
        (TransactionState::PrepareAbort, false, None),
        (TransactionState::CompleteCommit, true, Some(Ok(0))),
        (TransactionState::CompleteCommit, false, Some(Err(WRONG))),
        (TransactionState::CompleteAbort, true, Some(Err(WRONG))),
        (TransactionState::CompleteAbort, false, Some(Ok(0))),
    ];
    for (state, commit, expected) in table {
        let response = in_state(state, false).request(end(MINE, commit));
        assert_eq!(response, end_response(expected), "{state:?} {commit}");
        for other in [producer(FIRST_ID, 1), producer(FIRST_ID, -1)] {
            assert_eq!(in_state(state, false).request(end(other, commit)), failed(FENCED), "{state:?} {commit}");
        }
    }
}

/// As in Kafka, except that requests wait in the prepared states, where Kafka fences them. librdkafka's test 0098
/// covers such cases too.
#[test]
fn version_2_ends_transactions_like_kafka() {
    // State, commit, response to an EndTxn with the previous epoch, and with the current epoch.
    let table = [
        (TransactionState::Empty, true, Some(Err(FENCED)), Some(Err(WRONG))),
        (TransactionState::Empty, false, Some(Err(FENCED)), Some(Ok(1))),
        (TransactionState::Ongoing, true, Some(Err(FENCED)), Some(Ok(1))),
        (TransactionState::Ongoing, false, Some(Err(FENCED)), Some(Ok(1))),
        (TransactionState::PrepareCommit, true, None, None),
        (TransactionState::PrepareCommit, false, Some(Err(WRONG)), None),
        (TransactionState::PrepareAbort, true, Some(Err(FENCED)), None),
        (TransactionState::PrepareAbort, false, None, None),
        (TransactionState::CompleteCommit, true, Some(Ok(1)), Some(Err(WRONG))),
        (TransactionState::CompleteCommit, false, Some(Err(WRONG)), Some(Ok(2))),
        (TransactionState::CompleteAbort, true, Some(Err(FENCED)), Some(Err(WRONG))),
        (TransactionState::CompleteAbort, false, Some(Ok(1)), Some(Ok(2))),
    ];
    for (state, commit, before, current) in table {
        let epoch = in_state(state, true).shard.get(Slot(0), ID).unwrap().epoch;
        for (epoch, expected) in [(epoch - 1, before), (epoch, current)] {
            let response = in_state(state, true).request(end_version_2(producer(FIRST_ID, epoch), commit));
            assert_eq!(response, end_response(expected), "{state:?} {commit} {epoch}");
        }
    }
}

#[test]
fn an_end_that_waits_for_markers_gets_its_response_with_them() {
    for (bumps_epoch, epoch) in [(false, 0), (true, 1)] {
        let mut test = in_state(TransactionState::PrepareCommit, bumps_epoch);
        let request_id = test.send(TransactionRequest::End(EndTransaction {
            producer: MINE,
            commit: true,
            bumps_epoch,
            new_producer_id: None,
        }));
        assert_eq!(test.responses.get(&request_id), None);
        test.finish_markers();
        assert_eq!(test.responses.remove(&request_id), next_producer(FIRST_ID, epoch));
    }
}

#[test]
fn an_abort_of_an_empty_transaction_waits_for_the_previous_markers() {
    let mut test = in_state(TransactionState::PrepareCommit, true);
    let next = producer(FIRST_ID, test.shard.get(Slot(0), ID).unwrap().epoch);
    let request_id = test.send(end_version_2(next, false));
    assert_eq!(test.responses.get(&request_id), None);
    test.finish_markers();
    assert_eq!(test.responses.remove(&request_id), next_producer(FIRST_ID, next.epoch + 1));
}

#[test]
fn a_producer_with_a_new_id_waits_for_the_previous_markers() {
    let next = producer(FIRST_ID + 1, 0);
    for request in [add(next, [0]), end_version_2(next, false), init(Some(next))] {
        let mut test = ManagerTest::at_epoch(i16::MAX - 1);
        let last = producer(FIRST_ID, i16::MAX - 1);
        test.request(add(last, [0]));
        assert_eq!(test.request(end_version_2(last, true)), next_producer(FIRST_ID + 1, 0));
        let request_id = test.send(request);
        assert_eq!(test.responses.get(&request_id), None);
        test.finish_markers();
        assert!(!matches!(test.responses.remove(&request_id), None | Some(TransactionResponse::Failed(_))));
    }
}

#[test]
fn an_abort_without_partitions_writes_no_markers() {
    let mut test = ManagerTest::at_epoch(0);
    assert_eq!(test.request(end_version_2(MINE, false)), next_producer(FIRST_ID, 1));
    assert!(test.marker_writes[0].1.partitions.is_empty());
    test.finish_markers();
    assert_eq!(test.state(), Some(TransactionState::CompleteAbort));
}

#[test]
fn a_transaction_that_times_out_is_aborted_and_its_producer_can_continue_after_an_abort() {
    let mut test = ManagerTest::at_epoch(0);
    test.request(add(MINE, [0]));
    test.advance(Duration::from_millis(u64::from(TIMEOUT_MS) - 1));
    test.check_all();
    assert_eq!(test.state(), Some(TransactionState::Ongoing));
    test.advance(Duration::from_millis(1));
    test.check_all();
    assert_eq!(test.state(), Some(TransactionState::PrepareAbort));
    assert_eq!(test.marker_writes[0].1.producer, producer(FIRST_ID, 1));
    test.finish_markers();
    for request in [end(MINE, true), end(MINE, false), end_version_2(MINE, true), add(MINE, [0])] {
        assert_eq!(test.request(request), failed(FENCED));
    }
    for request in [end_version_2(MINE, false), init(Some(MINE)), init(Some(MINE))] {
        assert_eq!(test.request(request), next_producer(FIRST_ID, 1));
    }
    assert_eq!(test.request(init(None)), next_producer(FIRST_ID, 2));
    assert_eq!(test.request(end_version_2(MINE, false)), failed(FENCED), "another producer was initialized");
}

#[test]
fn a_new_coordinator_completes_prepared_transactions() {
    let mut test = in_state(TransactionState::PrepareCommit, true);
    let before = test.marker_writes.clone();
    test.change_coordinator();
    test.check_all();
    assert_eq!(test.marker_writes, before);
    test.check_all();
    assert_eq!(test.marker_writes.len(), 1, "only once");
    test.finish_markers();
    assert_eq!(test.state(), Some(TransactionState::CompleteCommit));
}
