use milepost_shard::group::CommittedOffset;
use milepost_types::{Offset, Partition, Producer, TopicId};

use super::*;

/// Partition 0 of a topic.
fn partition_of(topic: u8) -> Partition {
    Partition { topic: TopicId::from_bytes([topic; 16]), index: 0 }
}

fn commit(caller: MemberIdentity) -> OffsetCommit {
    OffsetCommit {
        caller,
        retention_ms: None,
        offsets: vec![(partition_of(1), CommittedOffset { offset: Offset(7), ..CommittedOffset::default() })],
        supports_group_id_not_found: true,
        transaction: None,
    }
}

fn send_commit(harness: &mut ClassicHarness, caller: MemberIdentity) -> ErrorCode {
    error_of(harness.request(ClassicGroupRequest::Commit(commit(caller))))
}

#[test]
fn commits_without_a_generation_need_an_empty_group() {
    let mut harness = ClassicHarness::new();
    assert_eq!(send_commit(&mut harness, caller("", -1)), ErrorCode::None);
    assert_eq!(harness.state(), "Empty");
    assert_eq!(send_commit(&mut harness, caller("", -1)), ErrorCode::None);
    assert_eq!(send_commit(&mut harness, caller("m", 1)), ErrorCode::UnknownMemberId);
    harness.create_stable_group(&["a"]);
    assert_eq!(send_commit(&mut harness, caller("", -1)), ErrorCode::UnknownMemberId);
    assert_eq!(harness.log.len(), 3);
}

#[test]
fn commits_with_a_generation_to_a_missing_group_fail() {
    let mut harness = ClassicHarness::new();
    assert_eq!(send_commit(&mut harness, caller("m", 3)), ErrorCode::GroupIdNotFound);
    let old = OffsetCommit { supports_group_id_not_found: false, ..commit(caller("m", 3)) };
    assert_eq!(error_of(harness.request(ClassicGroupRequest::Commit(old))), ErrorCode::IllegalGeneration);
    assert!(harness.log.is_empty());
}

#[test]
fn members_commit_only_in_the_current_generation_and_after_their_assignment() {
    let mut harness = ClassicHarness::new();
    let ids = harness.create_stable_group(&["a", "b"]);
    assert_eq!(send_commit(&mut harness, caller(&ids[1], 1)), ErrorCode::None);
    assert_eq!(send_commit(&mut harness, caller(&ids[1], 0)), ErrorCode::IllegalGeneration);
    assert_eq!(send_commit(&mut harness, caller(&ids[1], -1)), ErrorCode::IllegalGeneration);
    assert_eq!(send_commit(&mut harness, caller("unknown", 1)), ErrorCode::UnknownMemberId);
    let unknown_instance = MemberIdentity { instance_id: Some("i".into()), ..caller(&ids[1], 1) };
    assert_eq!(send_commit(&mut harness, unknown_instance), ErrorCode::UnknownMemberId);
    // Members may still commit while the others join.
    let first = harness.send(join("", &ids[0]));
    assert_eq!(send_commit(&mut harness, caller(&ids[1], 1)), ErrorCode::None);
    harness.send(join("", &ids[1]));
    harness.joined(first);
    assert_eq!(send_commit(&mut harness, caller(&ids[1], 1)), ErrorCode::IllegalGeneration);
    assert_eq!(send_commit(&mut harness, caller(&ids[1], 2)), ErrorCode::RebalanceInProgress);
}

#[test]
fn transactional_commits_are_accepted_without_a_member_id_and_before_the_assignment() {
    let mut harness = ClassicHarness::new();
    let transaction = Some(ProducerTransaction { producer: Producer { id: 5, epoch: 1 }, txn_no: 3 });
    let commit_in_transaction = |harness: &mut ClassicHarness, caller: MemberIdentity| {
        let supports_group_id_not_found = false;
        error_of(harness.request(ClassicGroupRequest::Commit(OffsetCommit {
            transaction,
            supports_group_id_not_found,
            ..commit(caller)
        })))
    };
    assert_eq!(commit_in_transaction(&mut harness, caller("m", 3)), ErrorCode::IllegalGeneration, "there is no group");
    assert_eq!(commit_in_transaction(&mut harness, caller("", -1)), ErrorCode::None);
    let Some(GroupChange::CommitTransactionalOffsets { producer, txn_no, offsets }) = harness.log.last() else {
        panic!("{:?}", harness.log)
    };
    assert_eq!((producer.id, producer.epoch, *txn_no, offsets.len()), (5, 1, 3, 1));
    let ids = harness.create_stable_group(&["a", "b"]);
    assert_eq!(commit_in_transaction(&mut harness, caller("", -1)), ErrorCode::None, "a producer without a member id");
    assert_eq!(commit_in_transaction(&mut harness, caller(&ids[0], 1)), ErrorCode::None);
    assert_eq!(commit_in_transaction(&mut harness, caller(&ids[0], 0)), ErrorCode::IllegalGeneration);
    assert_eq!(commit_in_transaction(&mut harness, caller("unknown", 1)), ErrorCode::UnknownMemberId);
    assert_eq!(commit_in_transaction(&mut harness, caller(&ids[0], -1)), ErrorCode::IllegalGeneration);
    let first = harness.send(join("", &ids[0]));
    harness.send(join("", &ids[1]));
    harness.joined(first);
    assert_eq!(commit_in_transaction(&mut harness, caller(&ids[0], 2)), ErrorCode::None, "not assigned yet");
}

#[test]
fn an_offset_commit_is_acknowledged_after_it_is_in_the_log_and_renews_the_session() {
    let mut harness = ClassicHarness::new();
    let ids = harness.create_stable_group(&["a"]);
    harness.holds_proposals = true;
    harness.advance(SESSION_TIMEOUT - Duration::from_millis(1));
    let first = harness.send(ClassicGroupRequest::Commit(commit(caller(&ids[0], 1))));
    let second = harness.send(ClassicGroupRequest::Commit(commit(caller(&ids[0], 1))));
    harness.advance(SESSION_TIMEOUT - Duration::from_millis(1));
    assert_eq!((harness.state(), harness.response(first)), ("Stable", None));
    harness.complete_next_proposal(Ok(()));
    assert_eq!(harness.response(first), Some(ClassicGroupResponse::Done));
    harness.complete_next_proposal(Err(ErrorCode::NotCoordinator));
    assert_eq!(harness.response(second), Some(ClassicGroupResponse::Failed(ErrorCode::NotCoordinator)));
}

#[test]
fn only_empty_groups_are_deleted() {
    let mut harness = ClassicHarness::new();
    assert_eq!(error_of(harness.request(ClassicGroupRequest::DeleteGroup)), ErrorCode::GroupIdNotFound);
    let ids = harness.create_stable_group(&["a"]);
    assert_eq!(error_of(harness.request(ClassicGroupRequest::DeleteGroup)), ErrorCode::NonEmptyGroup);
    harness.send(leave(&ids[0]));
    assert_eq!(error_of(harness.request(ClassicGroupRequest::DeleteGroup)), ErrorCode::None);
    assert_eq!(harness.log.last(), Some(&GroupChange::Delete));
    assert_eq!(harness.request(ClassicGroupRequest::Describe), ClassicGroupResponse::Described(None));
}

#[test]
fn offsets_of_subscribed_topics_are_not_deleted() {
    let mut harness = ClassicHarness::new();
    let delete_request =
        || ClassicGroupRequest::DeleteOffsets(vec![("t".into(), partition_of(1)), ("other".into(), partition_of(2))]);
    assert_eq!(error_of(harness.request(delete_request())), ErrorCode::GroupIdNotFound);
    let ids = harness.create_stable_group(&["a"]);
    let subscribed = ErrorCode::GroupSubscribedToTopic;
    let none = ErrorCode::None;
    assert_eq!(harness.request(delete_request()), ClassicGroupResponse::ErrorCodes(vec![subscribed, none]));
    let deleted = |partitions| GroupChange::DeleteOffsets { partitions };
    assert_eq!(harness.log.last(), Some(&deleted(vec![partition_of(2)])));
    harness.send(leave(&ids[0]));
    assert_eq!(harness.request(delete_request()), ClassicGroupResponse::ErrorCodes(vec![none, none]));
    assert_eq!(harness.log.last(), Some(&deleted(vec![partition_of(1), partition_of(2)])));
}

#[test]
fn offsets_of_other_protocol_types_are_only_deleted_in_empty_groups() {
    let mut harness = ClassicHarness::new();
    let request_id = harness.send(ClassicGroupRequest::Join(JoinGroup {
        protocol_type: "connect".into(),
        member_id_required: false,
        ..join_group("a", "")
    }));
    harness.advance(INITIAL_DELAY);
    harness.joined(request_id);
    assert_eq!(
        error_of(harness.request(ClassicGroupRequest::DeleteOffsets(vec![("t".into(), partition_of(1))]))),
        ErrorCode::NonEmptyGroup
    );
}

/// Adds offsets of the topics 1 ("t") and 2 ("other"), committed at 100 s. Returns the topics whose offsets have expired
/// at `clock_s`, and whether the group is removed with them.
fn expire(harness: &mut ClassicHarness, clock_s: u64, retention_ms: Option<u64>) -> (Vec<u8>, bool) {
    let group = harness.stored.get_or_insert_default();
    for topic in [1, 2] {
        group.offsets.insert(
            partition_of(topic),
            CommittedOffset { committed_at_ms: 100_000, retention_ms, ..CommittedOffset::default() },
        );
    }
    let topic_name = |id| Some(if id == partition_of(1).topic { "t" } else { "other" });
    let Some(expired) = harness.groups.expired_offsets(clock_s * 1000, (Slot(0), "g", group), &topic_name) else {
        return NOTHING;
    };
    assert_eq!(expired.until_ms, 100_000);
    (expired.partitions.iter().map(|partition| partition.topic.as_bytes()[0]).collect(), expired.removes_group)
}

const NOTHING: (Vec<u8>, bool) = (Vec::new(), false);

#[test]
fn offsets_without_group_management_expire_after_their_commit() {
    let mut harness = ClassicHarness::new();
    assert_eq!(expire(&mut harness, 1099, None), NOTHING);
    assert_eq!(expire(&mut harness, 1100, None), (vec![1, 2], true));
    assert_eq!(expire(&mut harness, 104, Some(5000)), NOTHING);
    assert_eq!(expire(&mut harness, 105, Some(5000)), (vec![1, 2], true));
}

#[test]
fn offsets_expire_after_the_last_member_has_left() {
    let mut harness = ClassicHarness::new();
    let empty =
        StoredClassicGroup { protocol_type: "consumer".into(), saved_at_ms: 500_000, ..StoredClassicGroup::default() };
    harness.stored = Some(StoredGroup { kind: GroupKind::Classic(Box::new(empty)), ..StoredGroup::default() });
    assert_eq!(expire(&mut harness, 1499, None), NOTHING);
    assert_eq!(expire(&mut harness, 1500, None), (vec![1, 2], true));
}

#[test]
fn only_offsets_of_unsubscribed_topics_expire_in_a_group_with_members() {
    let mut harness = ClassicHarness::new();
    let ids = harness.create_stable_group(&["a", "b"]);
    assert_eq!(expire(&mut harness, 1099, None), NOTHING);
    assert_eq!(expire(&mut harness, 1100, None), (vec![2], false));
    harness.send(join("", &ids[0]));
    assert_eq!(expire(&mut harness, 1100, None), NOTHING, "no offset expires during a rebalance");
}

#[test]
fn offsets_do_not_expire_before_the_empty_group_is_committed() {
    let mut harness = ClassicHarness::new();
    let ids = harness.create_stable_group(&["a"]);
    harness.holds_proposals = true;
    harness.send(leave(&ids[0]));
    assert_eq!(harness.state(), "Empty");
    // The assignment was committed at 0 s, the offsets at 100 s.
    harness.holds_proposals = false;
    assert_eq!(expire(&mut harness, 1050, None), NOTHING);
    // If that commit fails, the member stays for one more session.
    harness.complete_next_proposal(Err(ErrorCode::NotCoordinator));
    assert_eq!((harness.state(), expire(&mut harness, 1050, None)), ("Stable", NOTHING));
    assert_eq!(harness.heartbeat(&ids[0], 1), ErrorCode::None);
    harness.advance(SESSION_TIMEOUT);
    harness.advance(REBALANCE_TIMEOUT);
    assert_eq!((harness.state(), saved(harness.log.last().unwrap()).members.len()), ("Empty", 0));
    assert_eq!(expire(&mut harness, 1050, None), (vec![1, 2], true));
}

#[test]
fn a_member_that_joins_while_the_empty_group_fails_to_commit_stays() {
    let mut harness = ClassicHarness::new();
    let ids = harness.create_stable_group(&["a"]);
    harness.holds_proposals = true;
    harness.send(leave(&ids[0]));
    let joining =
        harness.send(ClassicGroupRequest::Join(JoinGroup { member_id_required: false, ..join_group("b", "") }));
    harness.complete_next_proposal(Err(ErrorCode::NotCoordinator));
    harness.advance(INITIAL_DELAY);
    assert_eq!(harness.joined(joining).members.len(), 1);
}

#[test]
fn a_group_that_is_deleted_before_its_last_change_is_committed_stays_deleted() {
    let mut harness = ClassicHarness::new();
    let ids = harness.create_stable_group(&["a"]);
    harness.holds_proposals = true;
    harness.send(leave(&ids[0]));
    let deleting = harness.send(ClassicGroupRequest::DeleteGroup);
    assert_eq!((harness.state(), harness.heartbeat(&ids[0], 1)), ("Empty", ErrorCode::UnknownMemberId));
    harness.complete_next_proposal(Ok(()));
    harness.complete_next_proposal(Ok(()));
    assert_eq!(harness.response(deleting), Some(ClassicGroupResponse::Done));
    assert_eq!(harness.request(ClassicGroupRequest::Describe), ClassicGroupResponse::Described(None));
    harness.advance(SESSION_TIMEOUT);
    assert!(harness.held_proposals.is_empty());
}
