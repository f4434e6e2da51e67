use milepost_shard::group::GroupExpirationBatch;
use milepost_shard::{TxnMarkerTarget, WriteTxnMarkers};
use milepost_types::Producer;

use super::*;
use crate::group::classic::ProducerTransaction;

fn validate_fetch(harness: &mut GroupHarness, member_id: &str, epoch: i32) -> ErrorCode {
    let request = ConsumerGroupRequest::ValidateOffsetFetch { member_id: member_id.into(), epoch };
    match harness.request(request).into_consumer() {
        ConsumerGroupResponse::Done => ErrorCode::None,
        ConsumerGroupResponse::Failed { error, .. } => error,
        other => panic!("{other:?}"),
    }
}

#[test]
fn members_can_commit_and_fetch_only_with_their_epoch() {
    let mut harness = GroupHarness::new(2);
    harness.join("a");
    assert_eq!(harness.commit("a", 1), ErrorCode::None);
    assert_eq!(harness.commit("a", 0), ErrorCode::StaleMemberEpoch);
    assert_eq!(harness.commit("a", 2), ErrorCode::StaleMemberEpoch);
    assert_eq!(harness.commit("b", 1), ErrorCode::UnknownMemberId);
    assert_eq!(harness.commit("", -1), ErrorCode::UnknownMemberId, "tools cannot commit while there are members");
    assert_eq!(validate_fetch(&mut harness, "a", 1), ErrorCode::None);
    assert_eq!(validate_fetch(&mut harness, "a", 2), ErrorCode::StaleMemberEpoch);
    assert_eq!(validate_fetch(&mut harness, "b", 1), ErrorCode::UnknownMemberId);
    harness.send_heartbeat(leave("a")).unwrap();
    assert_eq!(harness.commit("a", 1), ErrorCode::UnknownMemberId);
    assert_eq!(harness.commit("", -1), ErrorCode::None);
}

/// KIP-1251. Also after a coordinator change.
#[test]
fn a_commit_of_an_older_epoch_is_accepted_for_partitions_owned_since_then() {
    let mut harness = GroupHarness::new(6);
    harness.join("a");
    harness.join("b");
    let kept = harness.send_heartbeat(heartbeat("a", 1)).unwrap().assignment.unwrap();
    harness.send_heartbeat(ConsumerHeartbeat { owned: Some(kept), ..heartbeat("a", 1) }).unwrap();
    let owned_by_b = harness.send_heartbeat(heartbeat("b", 2)).unwrap().assignment.unwrap();
    harness.join("c");
    let kept = harness.send_heartbeat(heartbeat("a", 2)).unwrap().assignment.unwrap();
    let revoking = harness.member("a").current.pending_revocation.assignment();
    assert_eq!(
        (
            assigned_partitions(&kept).count(),
            assigned_partitions(&revoking).count(),
            assigned_partitions(&owned_by_b).count()
        ),
        (2, 1, 3)
    );
    for _ in 0..2 {
        assert_eq!(harness.commit_partitions("a", 1, &kept), ErrorCode::None);
        assert_eq!(
            harness.commit_partitions("a", 1, &revoking),
            ErrorCode::None,
            "until the member has revoked the partition"
        );
        assert_eq!(harness.commit_partitions("a", 1, &owned_by_b), ErrorCode::StaleMemberEpoch);
        assert_eq!(harness.commit_partitions("a", 0, &kept), ErrorCode::StaleMemberEpoch);
        assert_eq!(harness.commit_partitions("a", 3, &kept), ErrorCode::StaleMemberEpoch);
        assert_eq!(
            harness.commit_partitions("b", 1, &owned_by_b),
            ErrorCode::StaleMemberEpoch,
            "b got the partitions later"
        );
        harness.change_coordinator();
    }
    harness.send_heartbeat(ConsumerHeartbeat { owned: Some(kept.clone()), ..heartbeat("a", 2) }).unwrap();
    assert_eq!(harness.commit_partitions("a", 1, &kept), ErrorCode::None);
    assert_eq!(harness.commit_partitions("a", 2, &revoking), ErrorCode::StaleMemberEpoch);
}

#[test]
fn commits_of_older_clients_are_rejected() {
    let mut harness = GroupHarness::new(2);
    harness.join("a");
    let caller = MemberIdentity { member_id: "a".into(), instance_id: None, generation: 1 };
    let commit = OffsetCommit {
        caller,
        retention_ms: None,
        offsets: Vec::new(),
        supports_group_id_not_found: false,
        transaction: None,
    };
    assert_eq!(error_of(harness.request(ClassicGroupRequest::Commit(commit))), ErrorCode::UnsupportedVersion);
}

#[test]
fn transactional_commits_have_their_own_validation() {
    let mut harness = GroupHarness::new(2);
    harness.join("a");
    let transaction = Some(ProducerTransaction { producer: Producer { id: 5, epoch: 1 }, txn_no: 3 });
    let commit_in_transaction = |harness: &mut GroupHarness, member: &str, generation| {
        let caller = MemberIdentity { member_id: member.into(), instance_id: None, generation };
        let offsets = vec![(Partition { topic: topic_id("t"), index: 0 }, CommittedOffset::default())];
        let commit =
            OffsetCommit { caller, retention_ms: None, offsets, supports_group_id_not_found: false, transaction };
        error_of(harness.request(ClassicGroupRequest::Commit(commit)))
    };
    assert_eq!(
        commit_in_transaction(&mut harness, "", -1),
        ErrorCode::None,
        "a producer that does not send the member id"
    );
    assert!(matches!(harness.log.last(), Some(GroupChange::CommitTransactionalOffsets { txn_no: 3, .. })));
    assert_eq!(commit_in_transaction(&mut harness, "a", 1), ErrorCode::None);
    assert_eq!(commit_in_transaction(&mut harness, "a", 0), ErrorCode::IllegalGeneration);
    harness.set_topic("t", 3);
    assert_eq!(harness.send_heartbeat(heartbeat("a", 1)).unwrap().epoch, 2);
    assert_eq!(commit_in_transaction(&mut harness, "a", 1), ErrorCode::None, "it has owned the partition since then");
    assert_eq!(commit_in_transaction(&mut harness, "unknown", 1), ErrorCode::UnknownMemberId);
}

#[test]
fn only_empty_groups_can_be_deleted() {
    let mut harness = GroupHarness::new(2);
    assert_eq!(error_of(harness.request(ClassicGroupRequest::DeleteGroup)), ErrorCode::GroupIdNotFound);
    harness.join("a");
    assert_eq!(error_of(harness.request(ClassicGroupRequest::DeleteGroup)), ErrorCode::NonEmptyGroup);
    harness.send_heartbeat(leave("a")).unwrap();
    assert_eq!(error_of(harness.request(ClassicGroupRequest::DeleteGroup)), ErrorCode::None);
    assert_eq!(harness.state.groups().all().count(), 0);
    assert_eq!(harness.join("a").epoch, 1, "a new group with the same id");
}

#[test]
fn offsets_of_subscribed_topics_cannot_be_deleted() {
    let mut harness = GroupHarness::new(2);
    harness.join("a");
    let offsets = |name: &str| vec![(name.to_owned(), Partition { topic: topic_id(name), index: 0 })];
    let delete =
        |harness: &mut GroupHarness, name| error_of(harness.request(ClassicGroupRequest::DeleteOffsets(offsets(name))));
    assert_eq!(delete(&mut harness, "t"), ErrorCode::GroupSubscribedToTopic);
    assert_eq!(delete(&mut harness, "other"), ErrorCode::None);
    harness
        .send_heartbeat(ConsumerHeartbeat {
            topics: topics(&[]),
            topic_pattern: Some("o.*|t".into()),
            ..heartbeat("a", 1)
        })
        .unwrap();
    assert_eq!(delete(&mut harness, "t"), ErrorCode::GroupSubscribedToTopic);
    harness.send_heartbeat(leave("a")).unwrap();
    assert_eq!(delete(&mut harness, "t"), ErrorCode::None);
}

#[test]
fn offsets_expire_only_without_subscribers() {
    let mut harness = GroupHarness::new(2);
    harness.join("a");
    harness.commit("a", 1);
    let expire = |harness: &mut GroupHarness, clock_ms| {
        let stored = harness.state.groups().get(Slot(0), "g").unwrap();
        let expired = harness.groups.expired_offsets(clock_ms, (Slot(0), "g", stored), &|_| Some("t"));
        let batch = GroupExpirationBatch { term: TERM, clock_ms, groups: expired.into_iter().collect() };
        harness.state.apply(TERM, &ShardEntry::ExpireGroups(batch).encode()).unwrap();
        harness.state.groups().get(Slot(0), "g").map(|group| group.offsets.len())
    };
    assert_eq!(expire(&mut harness, 2_000_000), Some(1));
    harness.send_heartbeat(leave("a")).unwrap();
    assert_eq!(expire(&mut harness, 999_999), Some(1));
    let producer = Producer { id: 5, epoch: 1 };
    let offsets = vec![(Partition { topic: topic_id("t"), index: 0 }, CommittedOffset::default())];
    assert!(harness.apply(GroupChange::CommitTransactionalOffsets { producer, txn_no: 1, offsets }));
    assert_eq!(expire(&mut harness, 1_000_000), Some(1), "an open transaction may still replace it");
    let targets = vec![TxnMarkerTarget { slot: Slot(0), has_groups: true }];
    let abort = WriteTxnMarkers {
        append_time: 0,
        producer,
        txn_no: 1,
        commit: false,
        coordinator_epoch: LeaderEpoch(0),
        targets,
    };
    harness.state.apply(TERM, &ShardEntry::WriteTxnMarkers(abort).encode()).unwrap();
    assert_eq!(expire(&mut harness, 1_000_000), None, "the group is deleted with its last offset");
}
