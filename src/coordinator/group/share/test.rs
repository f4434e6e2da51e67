//! Tests of the state machine with a simulated clock, log and cluster metadata.

use std::time::Duration;

use milepost_shard::group::StoredShareGroup;
use milepost_types::Slot;
use milepost_wire::protocol::ErrorCode;

use super::*;
use crate::group::classic::{ClassicGroupRequest, ClassicGroupResponse, LeavingMember, MemberIdentity};
use crate::group::consumer::ConsumerHeartbeat;
use crate::group::test_harness::{
    GroupHarness, SESSION_TIMEOUT, classic_join, error_of, heartbeat, heartbeat_request, join, t_partitions,
};
use crate::group::{HeartbeatResult, RequestId};

impl GroupHarness {
    fn share_request(&mut self, request: ShareGroupRequest) -> ShareGroupResponse {
        self.request(request).into_share()
    }

    fn send_share_heartbeat(&mut self, heartbeat: ShareHeartbeat) -> Result<HeartbeatResult, ErrorCode> {
        heartbeat_result(self.share_request(share_heartbeat_request(heartbeat)))
    }

    fn share_heartbeat_result(&mut self, request_id: RequestId) -> Option<Result<HeartbeatResult, ErrorCode>> {
        Some(heartbeat_result(self.responses.remove(&request_id)?.into_share()))
    }

    fn describe_share_group(&mut self) -> ShareGroupDescription {
        match self.share_request(ShareGroupRequest::Describe) {
            ShareGroupResponse::Described(described) => *described,
            other => panic!("{other:?}"),
        }
    }

    /// Member id, epoch and partitions of `t`, for each member.
    fn share_assignments(&mut self) -> Vec<(String, i32, Vec<i32>)> {
        let members = self.describe_share_group().members.into_iter();
        members
            .map(|member| {
                let partitions = member.member.assigned.into_values().flatten().collect();
                (member.id, member.member.epochs.current, partitions)
            })
            .collect()
    }

    fn stored_share_group(&self) -> Option<&StoredShareGroup> {
        self.state.groups().get(Slot(0), "g").and_then(|group| group.share())
    }
}

fn heartbeat_result(response: ShareGroupResponse) -> Result<HeartbeatResult, ErrorCode> {
    match response {
        ShareGroupResponse::Heartbeat(result) => Ok(result),
        ShareGroupResponse::Failed { error, .. } => Err(error),
        ShareGroupResponse::Described(described) => panic!("{described:?}"),
    }
}

fn share_heartbeat_request(heartbeat: ShareHeartbeat) -> ShareGroupRequest {
    ShareGroupRequest::Heartbeat(Box::new(heartbeat))
}

/// A heartbeat without changes.
fn share_heartbeat(member_id: &str, epoch: i32) -> ShareHeartbeat {
    ShareHeartbeat {
        member_id: member_id.into(),
        epoch,
        client_id: "c".into(),
        client_host: "/h".into(),
        ..ShareHeartbeat::default()
    }
}

fn subscribe(member_id: &str, epoch: i32, topics: &[&str]) -> ShareHeartbeat {
    let topics = topics.iter().map(|topic| topic.to_string()).collect();
    ShareHeartbeat { topics: Some(topics), ..share_heartbeat(member_id, epoch) }
}

fn share_join(member_id: &str) -> ShareHeartbeat {
    subscribe(member_id, 0, &["t"])
}

#[test]
fn members_share_partitions_and_get_changes_with_the_next_heartbeat() {
    let mut harness = GroupHarness::new(2);
    let first = harness.send_share_heartbeat(share_join("a")).unwrap();
    assert_eq!((first.epoch, first.assignment), (1, Some(t_partitions(&[0, 1]))));
    assert_eq!(first.heartbeat_interval, Duration::from_secs(5));
    let second = harness.send_share_heartbeat(share_join("b")).unwrap();
    assert_eq!((second.epoch, second.assignment), (2, Some(t_partitions(&[1]))));
    // Nothing had to be revoked first.
    let first = harness.send_share_heartbeat(share_heartbeat("a", 1)).unwrap();
    assert_eq!((first.epoch, first.assignment), (2, Some(t_partitions(&[0]))));
    assert_eq!(harness.send_share_heartbeat(share_heartbeat("a", 2)).unwrap().assignment, None, "no changes");
    // More members than partitions: several members have the same partition.
    harness.send_share_heartbeat(share_join("c")).unwrap();
    let shared: Vec<usize> = harness.share_assignments().iter().map(|(_, _, partitions)| partitions.len()).collect();
    assert_eq!(shared.iter().sum::<usize>(), 4, "two partitions, two members each");
    assert!(shared.iter().all(|count| (1..=2).contains(count)));
    let described = harness.describe_share_group();
    assert_eq!((described.state, described.epoch, described.assignment_epoch), ("Stable", 3, 3));
}

#[test]
fn heartbeats_without_changes_write_no_entry() {
    let mut harness = GroupHarness::new(2);
    harness.send_share_heartbeat(share_join("a")).unwrap();
    let entries = harness.log.len();
    assert_eq!(entries, 1, "joining is one entry");
    harness.send_share_heartbeat(share_heartbeat("a", 1)).unwrap();
    harness.send_share_heartbeat(share_join("a")).unwrap();
    harness.send_share_heartbeat(subscribe("a", 1, &["t"])).unwrap();
    assert_eq!(harness.log.len(), entries);
}

#[test]
fn wrong_member_epochs_are_fenced() {
    let mut harness = GroupHarness::new(2);
    assert_eq!(harness.send_share_heartbeat(share_heartbeat("a", 1)), Err(ErrorCode::GroupIdNotFound));
    assert_eq!(
        harness.send_share_heartbeat(share_heartbeat("a", LEAVE_GROUP_MEMBER_EPOCH)),
        Err(ErrorCode::GroupIdNotFound)
    );
    harness.send_share_heartbeat(share_join("a")).unwrap();
    for member in ["b", "c"] {
        harness.send_share_heartbeat(share_join(member)).unwrap();
    }
    assert_eq!(harness.send_share_heartbeat(share_heartbeat("d", 3)), Err(ErrorCode::UnknownMemberId));
    assert_eq!(
        harness.send_share_heartbeat(share_heartbeat("d", LEAVE_GROUP_MEMBER_EPOCH)),
        Err(ErrorCode::UnknownMemberId)
    );
    assert_eq!(
        harness.send_share_heartbeat(share_heartbeat("a", 2)),
        Err(ErrorCode::FencedMemberEpoch),
        "its epoch is 1"
    );
    assert_eq!(harness.send_share_heartbeat(share_heartbeat("a", 1)).unwrap().epoch, 3);
    // The response may have been lost.
    let repeated = harness.send_share_heartbeat(share_heartbeat("a", 1)).unwrap();
    assert_eq!(repeated.epoch, 3);
    assert!(repeated.assignment.is_some());
    assert_eq!(harness.send_share_heartbeat(share_heartbeat("a", 4)), Err(ErrorCode::FencedMemberEpoch));
    assert_eq!(harness.send_share_heartbeat(share_join("a")).unwrap().epoch, 3, "it can rejoin");
}

#[test]
fn partitions_of_removed_members_are_reassigned() {
    let mut harness = GroupHarness::new(2);
    harness.send_share_heartbeat(share_join("a")).unwrap();
    harness.send_share_heartbeat(share_join("b")).unwrap();
    let left = harness.send_share_heartbeat(share_heartbeat("b", LEAVE_GROUP_MEMBER_EPOCH)).unwrap();
    assert_eq!((left.epoch, left.assignment), (LEAVE_GROUP_MEMBER_EPOCH, None));
    assert_eq!(harness.send_share_heartbeat(share_heartbeat("a", 1)).unwrap().assignment, Some(t_partitions(&[0, 1])));
    harness.send_share_heartbeat(share_join("c")).unwrap();
    harness.advance_time(SESSION_TIMEOUT - Duration::from_secs(1));
    let epoch = harness.send_share_heartbeat(share_heartbeat("a", 3)).unwrap().epoch;
    harness.advance_time(Duration::from_secs(1));
    let alone = harness.send_share_heartbeat(share_heartbeat("a", epoch)).unwrap();
    assert_eq!((alone.epoch, alone.assignment), (5, Some(t_partitions(&[0, 1]))));
    harness.advance_time(SESSION_TIMEOUT);
    assert_eq!(harness.describe_share_group().state, "Empty");
    assert_eq!(harness.groups.deadline(), None);
    // The empty group remains a share group and keeps its epoch.
    assert_eq!(harness.send_share_heartbeat(share_heartbeat("a", 5)), Err(ErrorCode::UnknownMemberId));
    assert_eq!(harness.send_share_heartbeat(share_join("a")).unwrap().epoch, 7);
}

#[test]
fn changed_topics_and_subscriptions_update_the_assignment() {
    let mut harness = GroupHarness::new(1);
    let first = harness.send_share_heartbeat(subscribe("a", 0, &["t", "u"])).unwrap();
    assert_eq!(first.assignment, Some(t_partitions(&[0])));
    harness.set_topic("t", 2);
    let more = harness.send_share_heartbeat(share_heartbeat("a", 1)).unwrap();
    assert_eq!((more.epoch, more.assignment), (2, Some(t_partitions(&[0, 1]))));
    harness.set_topic("other", 1);
    assert_eq!(
        harness.send_share_heartbeat(share_heartbeat("a", 2)).unwrap().epoch,
        2,
        "no member is subscribed to it"
    );
    harness.set_topic("u", 1);
    assert_eq!(harness.send_share_heartbeat(share_heartbeat("a", 2)).unwrap().assignment.unwrap().len(), 2);
    let less = harness.send_share_heartbeat(subscribe("a", 3, &["t"])).unwrap();
    assert_eq!((less.epoch, less.assignment), (4, Some(t_partitions(&[0, 1]))));
    harness.set_topic("t", 0);
    assert_eq!(harness.send_share_heartbeat(share_heartbeat("a", 4)).unwrap().assignment, Some(t_partitions(&[])));
}

#[test]
fn members_per_group_are_limited() {
    let mut harness = GroupHarness::with_config(2, |config| {
        config.share.members_max = 1;
    });
    harness.send_share_heartbeat(share_join("a")).unwrap();
    assert_eq!(harness.send_share_heartbeat(share_join("b")), Err(ErrorCode::GroupMaxSizeReached));
    assert!(harness.send_share_heartbeat(share_heartbeat("a", 1)).is_ok());
}

#[test]
fn group_configs_override_broker_settings() {
    let mut harness = GroupHarness::new(1);
    let session_timeout = Duration::from_secs(60);
    let interval = Duration::from_secs(7);
    harness.view.group_configs =
        [("share.session.timeout.ms", session_timeout), ("share.heartbeat.interval.ms", interval)].into();
    assert_eq!(harness.send_share_heartbeat(share_join("a")).unwrap().heartbeat_interval, interval);
    harness.advance_time(session_timeout - Duration::from_millis(1));
    assert_eq!(harness.describe_share_group().state, "Stable");
    harness.change_coordinator();
    harness.advance_time(session_timeout - Duration::from_millis(1));
    assert_eq!(harness.describe_share_group().state, "Stable");
    harness.advance_time(Duration::from_millis(1));
    assert_eq!(harness.describe_share_group().state, "Empty");
}

#[test]
fn a_coordinator_change_keeps_epochs_and_assignments() {
    let mut harness = GroupHarness::new(2);
    harness.send_share_heartbeat(share_join("a")).unwrap();
    harness.send_share_heartbeat(share_join("b")).unwrap();
    harness.change_coordinator();
    let entries = harness.log.len();
    assert_eq!(harness.send_share_heartbeat(share_heartbeat("b", 2)).unwrap().assignment, None);
    assert_eq!(harness.log.len(), entries, "no changes");
    assert_eq!(harness.send_share_heartbeat(share_heartbeat("a", 1)).unwrap().epoch, 2);
    harness.change_coordinator();
    assert_eq!(harness.send_share_heartbeat(share_heartbeat("a", 2)).unwrap().assignment, None);
    harness.advance_time(SESSION_TIMEOUT - Duration::from_millis(1));
    assert_eq!(harness.describe_share_group().state, "Stable");
}

#[test]
fn responses_wait_for_the_commit_and_rejected_changes_are_undone() {
    let mut harness = GroupHarness::new(2);
    harness.send_share_heartbeat(share_join("a")).unwrap();
    harness.holds_proposals = true;
    let joining = harness.send(share_heartbeat_request(share_join("b")));
    let waiting = harness.send(share_heartbeat_request(share_heartbeat("a", 1)));
    let describing = harness.send(ShareGroupRequest::Describe);
    assert!(harness.responses.is_empty());
    let change = harness.proposals[0].0.clone();
    harness.complete_proposal(Err(ErrorCode::CoordinatorNotAvailable));
    for request_id in [joining, waiting] {
        assert_eq!(harness.share_heartbeat_result(request_id), Some(Err(ErrorCode::CoordinatorNotAvailable)));
    }
    assert!(harness.responses.remove(&describing).is_some());
    assert_eq!(harness.describe_share_group().members.len(), 1);
    // The change is committed after the timeout. The next change does not mix with it.
    assert!(harness.apply(change));
    let next = harness.send(share_heartbeat_request(share_join("c")));
    harness.complete_proposal(Ok(()));
    assert_eq!(harness.share_heartbeat_result(next), Some(Err(ErrorCode::NotCoordinator)));
    harness.holds_proposals = false;
    assert_eq!(harness.describe_share_group().members.len(), 2);
    harness.send_share_heartbeat(share_join("c")).unwrap();
    assert_eq!(harness.stored_share_group().unwrap().members.len(), 3);
}

#[test]
fn concurrent_joins_share_one_entry() {
    let mut harness = GroupHarness::new(2);
    harness.send_share_heartbeat(share_join("a")).unwrap();
    let before = harness.log.len();
    harness.holds_proposals = true;
    let request_ids = ["b", "c", "d"].map(|member| harness.send(share_heartbeat_request(share_join(member))));
    harness.complete_proposal(Ok(()));
    harness.complete_proposal(Ok(()));
    assert!(harness.proposals.is_empty());
    assert_eq!(harness.log.len(), before + 2);
    for (request_id, epoch) in request_ids.into_iter().zip(2..) {
        assert_eq!(harness.share_heartbeat_result(request_id).unwrap().unwrap().epoch, epoch);
    }
}

#[test]
fn a_group_can_be_created_without_members() {
    let mut harness = GroupHarness::new(2);
    for _ in 0..2 {
        let ShareGroupResponse::Described(described) = harness.share_request(ShareGroupRequest::Create) else {
            panic!("not created")
        };
        assert_eq!((described.state, described.members.len()), ("Empty", 0));
        assert_eq!(harness.stored_share_group().map(|share| share.revision), Some(1));
    }
    assert!(harness.send_share_heartbeat(share_join("a")).is_ok());
    let ShareGroupResponse::Described(described) = harness.share_request(ShareGroupRequest::Create) else {
        panic!("the group is gone")
    };
    assert_eq!(described.members.len(), 1);
}

#[test]
fn groups_of_other_types_are_not_share_groups() {
    let mut harness = GroupHarness::new(2);
    harness.join("a");
    assert_eq!(harness.send_share_heartbeat(share_join("b")), Err(ErrorCode::GroupIdNotFound));
    assert!(matches!(
        harness.share_request(ShareGroupRequest::Describe),
        ShareGroupResponse::Failed { error: ErrorCode::GroupIdNotFound, .. }
    ));
    harness.send_heartbeat(heartbeat("a", LEAVE_GROUP_MEMBER_EPOCH)).unwrap();
    assert_eq!(
        harness.send_share_heartbeat(share_join("b")),
        Err(ErrorCode::GroupIdNotFound),
        "an empty consumer group"
    );
    let mut harness = GroupHarness::new(2);
    assert_eq!(harness.commit("", -1), ErrorCode::None);
    assert_eq!(
        harness.send_share_heartbeat(share_join("b")),
        Err(ErrorCode::GroupIdNotFound),
        "a group with committed offsets"
    );
}

#[test]
fn requests_of_other_protocols_get_the_errors_of_kafka() {
    let mut harness = GroupHarness::new(2);
    harness.send_share_heartbeat(share_join("a")).unwrap();
    for is_empty in [false, true] {
        let caller = MemberIdentity { member_id: "a".into(), instance_id: None, generation: 1 };
        let leaving = LeavingMember { member_id: "a".into(), instance_id: None };
        let requests = [
            (ClassicGroupRequest::Join(classic_join("")), ErrorCode::InconsistentGroupProtocol),
            (ClassicGroupRequest::Heartbeat(caller), ErrorCode::UnknownMemberId),
            (ClassicGroupRequest::Leave(vec![leaving]), ErrorCode::UnknownMemberId),
            (ClassicGroupRequest::DeleteOffsets(vec![]), ErrorCode::GroupIdNotFound),
        ];
        for (request, error) in requests {
            assert_eq!(error_of(harness.request(request.clone())), error, "{request:?}");
        }
        assert_eq!(harness.commit("", -1), ErrorCode::GroupIdNotFound);
        assert_eq!(harness.send_heartbeat(join("b")), Err(ErrorCode::GroupIdNotFound));
        assert_eq!(
            harness.send_heartbeat(ConsumerHeartbeat { epoch: 1, ..join("b") }),
            Err(ErrorCode::GroupIdNotFound)
        );
        let described = harness.request(ClassicGroupRequest::Describe).into_classic();
        assert_eq!(described, ClassicGroupResponse::NotClassic);
        if !is_empty {
            assert_eq!(error_of(harness.request(ClassicGroupRequest::DeleteGroup)), ErrorCode::NonEmptyGroup);
            harness.send_share_heartbeat(share_heartbeat("a", LEAVE_GROUP_MEMBER_EPOCH)).unwrap();
        }
    }
    assert_eq!(error_of(harness.request(ClassicGroupRequest::DeleteGroup)), ErrorCode::None);
    assert!(harness.state.groups().get(Slot(0), "g").is_none());
    // The id can be used for any group type again.
    assert!(harness.send_heartbeat(join("b")).is_ok());
}

#[test]
fn the_group_type_is_fixed_before_the_first_commit() {
    let mut harness = GroupHarness::new(2);
    harness.holds_proposals = true;
    let joining = harness.send(share_heartbeat_request(share_join("a")));
    assert_eq!(
        error_of(harness.request(ClassicGroupRequest::Join(classic_join("")))),
        ErrorCode::InconsistentGroupProtocol
    );
    let rejected = harness.send(heartbeat_request(join("b")));
    assert_eq!(harness.heartbeat_result(rejected), Some(Err(ErrorCode::GroupIdNotFound)));
    harness.complete_proposal(Ok(()));
    assert_eq!(harness.share_heartbeat_result(joining).unwrap().unwrap().epoch, 1);
}

#[test]
fn a_group_without_a_committed_change_is_removed() {
    let mut harness = GroupHarness::new(2);
    harness.holds_proposals = true;
    let request_id = harness.send(share_heartbeat_request(share_join("a")));
    harness.complete_proposal(Err(ErrorCode::NotCoordinator));
    assert_eq!(harness.share_heartbeat_result(request_id), Some(Err(ErrorCode::NotCoordinator)));
    assert_eq!(harness.send_share_heartbeat(share_heartbeat("a", 1)), Err(ErrorCode::GroupIdNotFound));
    harness.advance_time(SESSION_TIMEOUT);
    assert_eq!(harness.groups.deadline(), None);
}
