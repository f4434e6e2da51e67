//! InitProducerId.

use super::*;

#[test]
fn a_new_id_gets_a_new_producer() {
    let mut test = ManagerTest::new();
    assert_eq!(test.request(init(None)), next_producer(FIRST_ID, 0));
    assert_eq!(test.state(), Some(TransactionState::Empty));
    // Also if the producer has an id already: the transactional id may have expired here.
    assert_eq!(ManagerTest::new().request(init(Some(producer(7, 7)))), next_producer(FIRST_ID, 0));
}

#[test]
fn a_new_producer_fences_the_previous_one() {
    let mut test = ManagerTest::new();
    test.request(init(None));
    assert_eq!(test.request(init(None)), next_producer(FIRST_ID, 1));
    let zombie = producer(FIRST_ID, 0);
    assert_eq!(test.request(add(zombie, [0])), failed(ErrorCode::ProducerFenced));
    assert_eq!(test.request(verify(zombie, [0])), failed(ErrorCode::ProducerFenced));
    assert_eq!(test.request(end(zombie, true)), failed(ErrorCode::ProducerFenced));
    assert_eq!(test.request(end_version_2(zombie, true)), failed(ErrorCode::ProducerFenced));
    assert_eq!(test.request(init(Some(zombie))), failed(ErrorCode::ProducerFenced));
}

#[test]
fn a_repeated_init_of_the_same_producer_has_the_same_response() {
    let mut test = ManagerTest::at_epoch(4);
    let mine = Some(producer(FIRST_ID, 4));
    assert_eq!(test.request(init(mine)), next_producer(FIRST_ID, 5));
    assert_eq!(test.request(init(mine)), next_producer(FIRST_ID, 5));
    assert_eq!(test.request(init(Some(producer(FIRST_ID, 5)))), next_producer(FIRST_ID, 6));
    assert_eq!(test.request(init(mine)), failed(ErrorCode::ProducerFenced));
    // After the Init of another producer, no repeated request is accepted.
    assert_eq!(test.request(init(None)), next_producer(FIRST_ID, 7));
    assert_eq!(test.request(init(Some(producer(FIRST_ID, 6)))), failed(ErrorCode::ProducerFenced));
    assert_eq!(test.request(init(Some(producer(FIRST_ID + 5, 7)))), failed(ErrorCode::ProducerFenced));
}

#[test]
fn a_producer_with_an_exhausted_epoch_gets_a_new_id() {
    for expected in [None, Some(producer(FIRST_ID, i16::MAX - 1))] {
        let mut test = ManagerTest::at_epoch(i16::MAX - 1);
        assert_eq!(test.request(init(expected)), next_producer(FIRST_ID + 1, 0));
        assert_eq!(
            test.request(end(producer(FIRST_ID, i16::MAX - 1), true)),
            failed(ErrorCode::InvalidProducerIdMapping)
        );
    }
    let mut test = ManagerTest::at_epoch(i16::MAX - 1);
    let mine = Some(producer(FIRST_ID, i16::MAX - 1));
    assert_eq!(test.request(init(mine)), next_producer(FIRST_ID + 1, 0));
    assert_eq!(test.request(init(mine)), next_producer(FIRST_ID + 1, 0), "the response was lost");
    assert_eq!(test.request(init(Some(producer(FIRST_ID, 3)))), failed(ErrorCode::ProducerFenced));
}

#[test]
fn an_ongoing_transaction_is_aborted_before_a_new_producer_is_initialized() {
    let mut test = ManagerTest::at_epoch(0);
    test.request(add(producer(FIRST_ID, 0), [0]));
    let request_id = test.send(init(None));
    test.commit_proposals();
    assert_eq!(test.state(), Some(TransactionState::PrepareAbort));
    let (_, transaction) = test.marker_writes[0].clone();
    assert_eq!(
        transaction,
        PreparedTransaction {
            producer: producer(FIRST_ID, 1),
            txn_no: 1,
            commit: false,
            partitions: vec![partition(0)]
        }
    );
    assert_eq!(test.responses.get(&request_id), None);
    assert_eq!(test.request(end_version_2(producer(FIRST_ID, 0), true)), failed(ErrorCode::ProducerFenced));
    test.finish_markers();
    assert_eq!(test.responses.remove(&request_id), next_producer(FIRST_ID, 2));
    for zombie in [end(producer(FIRST_ID, 0), false), end_version_2(producer(FIRST_ID, 0), false)] {
        assert_eq!(test.request(zombie), failed(ErrorCode::ProducerFenced));
    }
}

#[test]
fn fencing_the_last_epoch_does_not_overflow() {
    for epoch in [i16::MAX - 2, i16::MAX - 1] {
        let mut test = ManagerTest::at_epoch(epoch);
        test.request(add(producer(FIRST_ID, epoch), [0]));
        let request_id = test.send(init(None));
        test.commit_proposals();
        assert_eq!(test.marker_writes[0].1.producer.epoch, epoch + 1);
        test.finish_markers();
        assert_eq!(test.responses.remove(&request_id), Some(TransactionResponse::NeedsProducerId));
        if epoch == i16::MAX - 1 {
            let mine = producer(FIRST_ID, epoch);
            assert_eq!(
                test.request(end_version_2(mine, false)),
                failed(ErrorCode::ProducerFenced),
                "not a repeated request"
            );
            assert_eq!(test.request(init(Some(mine))), next_producer(FIRST_ID + 1, 0));
            continue;
        }
        assert_eq!(test.request(init(None)), next_producer(FIRST_ID + 1, 0));
    }
}

#[test]
fn unused_ids_expire_and_ids_with_a_transaction_do_not() {
    let mut test = ManagerTest::at_epoch(0);
    test.advance(EXPIRATION - Duration::from_millis(1));
    test.check_all();
    assert_eq!(test.state(), Some(TransactionState::Empty));
    test.advance(Duration::from_millis(1));
    test.check_all();
    assert_eq!(test.state(), None);
    assert_eq!(test.request(add(producer(FIRST_ID, 0), [0])), failed(ErrorCode::InvalidProducerIdMapping));
    let mut test = ManagerTest::at_epoch(0);
    test.request(add(producer(FIRST_ID, 0), [0]));
    test.request(end(producer(FIRST_ID, 0), true));
    test.advance(EXPIRATION * 2);
    test.check_all();
    assert_eq!(test.state(), Some(TransactionState::PrepareCommit));
}
