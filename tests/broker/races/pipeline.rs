//! Races: the lease of a leader expires between two pipelined proposals and is renewed in the same term, so that the
//! first is rejected and the second applied; a proposal is still queued when the next term begins; object 6 arrives
//! although object 5 was rejected.
//!
//! Why it is safe: each object names its predecessor, which apply compares with applied state. An object after a gap is
//! *out of order* on all replicas. It gets no offset and is sent again after the missing one.

use milepost_shard::{BatchMetadata, CommitResult, EntryOutcome};
use milepost_types::Offset;

use crate::races::shard_log::{
    TestLane, TestShardLog, append, appended, applied, object, plain_batch, sequenced_batch,
};

const OBJECTS: u32 = 5;

fn lane_of_five(batch: impl Fn(i32) -> BatchMetadata) -> TestLane {
    let mut lane = TestLane::new(0);
    (0..OBJECTS as i32).for_each(|i| lane.submit(batch(i)));
    lane
}

#[test]
fn an_object_after_a_rejected_proposal_of_the_same_term_gets_no_offset() {
    let mut log = TestShardLog::new();
    let first = append(object(0, 1, 1), 0, vec![plain_batch()]);
    let second = append(object(0, 1, 2), 1, vec![plain_batch()]);
    // The first proposal was rejected.
    assert_eq!(log.append(&second), EntryOutcome::ObjectOutOfOrder { last_sequence: 0 });
    assert_eq!(log.partition().high_watermark, Offset(0));
    assert_eq!(log.append(&first), applied(&[appended(0)]));
    assert_eq!(log.append(&second), applied(&[appended(1)]));
}

#[test]
fn all_batches_are_appended_once_and_in_order_whichever_proposals_are_lost() {
    for lost in 0..1u32 << OBJECTS {
        // The batches have no sequences, so only the chain of objects keeps them in order.
        let mut log = TestShardLog::new();
        let mut lane = lane_of_five(|_| plain_batch());
        let sent = lane.requests().into_iter().enumerate();
        let outcomes = sent.map(|(i, request)| (lost >> i & 1 == 0).then(|| log.append(&request)));
        lane.handle_outcomes(outcomes.collect());
        lane.finish(&mut log);
        assert_eq!(lane.results, (0..5).map(appended).collect::<Vec<_>>(), "lost {lost:05b}");
        assert_eq!(log.partition().high_watermark, Offset(5), "lost {lost:05b}");
    }
}

#[test]
fn a_retry_after_a_lost_response_gets_the_first_results() {
    for lost_responses in 0..1u32 << OBJECTS {
        let mut log = TestShardLog::new();
        let mut lane = lane_of_five(|_| plain_batch());
        let outcomes: Vec<EntryOutcome> = lane.requests().iter().map(|request| log.append(request)).collect();
        lane.handle_outcomes(
            outcomes.into_iter().enumerate().map(|(i, o)| (lost_responses >> i & 1 == 0).then_some(o)).collect(),
        );
        lane.finish(&mut log);
        assert_eq!(lane.results, (0..5).map(appended).collect::<Vec<_>>(), "lost_responses {lost_responses:05b}");
        assert_eq!(log.partition().high_watermark, Offset(5), "lost_responses {lost_responses:05b}");
    }
}

/// The new leader has a prefix of the old leader's log. The other proposals were discarded, or are still queued and get
/// rejected because of their term. In both cases the broker sends all objects without a result to the new leader.
#[test]
fn a_pipeline_continues_after_a_re_election_in_the_new_term() {
    for committed in 0..=OBJECTS as usize {
        let mut log = TestShardLog::new();
        let mut lane = lane_of_five(|i| sequenced_batch(7, i));
        for request in lane.requests().iter().take(committed) {
            log.append(request);
        }
        lane.handle_outcomes(vec![None]);
        log.term += 1;
        lane.finish(&mut log);
        assert_eq!(lane.results, (0..5).map(appended).collect::<Vec<_>>(), "committed {committed}");
        let epochs: Vec<i64> = log.partition().leader_epochs.iter().map(|(_, start)| start.0).collect();
        let expected = match committed {
            0 | 5 => vec![0],
            at => vec![0, at as i64],
        };
        assert_eq!(epochs, expected, "the new epoch begins where the old log ended");
    }
}

#[test]
fn object_six_waits_for_object_five() {
    let mut log = TestShardLog::new();
    for sequence in 1..=4 {
        log.append(&append(object(0, 1, sequence), sequence - 1, vec![plain_batch()]));
    }
    let six = append(object(0, 1, 6), 5, vec![plain_batch()]);
    assert_eq!(log.append(&six), EntryOutcome::ObjectOutOfOrder { last_sequence: 4 });
    assert_eq!(log.append(&append(object(0, 1, 5), 4, vec![plain_batch()])), applied(&[appended(4)]));
    assert_eq!(log.append(&six), applied(&[appended(5)]));
}

#[test]
fn object_six_is_applied_without_an_abandoned_object_five_which_is_never_appended_later() {
    let mut log = TestShardLog::new();
    for sequence in 1..=4 {
        log.append(&append(object(0, 1, sequence), sequence - 1, vec![sequenced_batch(7, sequence as i32 - 1)]));
    }
    let five = append(object(0, 1, 5), 4, vec![sequenced_batch(7, 4)]);
    // The producer has retried the batch, which is now in object 6.
    assert_eq!(log.append(&append(object(0, 1, 6), 4, vec![sequenced_batch(7, 4)])), applied(&[appended(4)]));
    // A late request for object 5 gets the offset of the batch, and appends nothing.
    let CommitResult::Duplicate { base_offset: Offset(4), .. } = first_result(log.append(&five)) else {
        panic!("appended twice")
    };
    assert_eq!(log.partition().high_watermark, Offset(5));
}

fn first_result(outcome: EntryOutcome) -> CommitResult {
    let EntryOutcome::Applied(results) = outcome else { panic!("{outcome:?}") };
    results[0]
}
