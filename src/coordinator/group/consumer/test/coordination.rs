use super::*;
use crate::group::classic::{LeavingMember, SyncGroup};

#[test]
fn a_coordinator_change_causes_no_rebalance() {
    let mut harness = GroupHarness::new(2);
    harness.join("a");
    harness.join("b");
    harness.send_heartbeat(heartbeat("a", 1)).unwrap();
    harness.change_coordinator();
    let entries = harness.log.len();
    assert_eq!(harness.send_heartbeat(heartbeat("b", 2)).unwrap().assignment, None, "a has not revoked it");
    assert_eq!(harness.send_heartbeat(heartbeat("a", 1)).unwrap().epoch, 1);
    assert_eq!(harness.log.len(), entries, "no changes");
    assert_eq!(harness.report_owned("a", 1, &[0]).unwrap().epoch, 2);
    harness.change_coordinator();
    assert_eq!(harness.send_heartbeat(heartbeat("b", 2)).unwrap().assignment, Some(t_partitions(&[1])));
    assert_eq!((harness.state(), harness.describe().epoch), ("Stable", 2));
}

#[test]
fn a_coordinator_change_restarts_the_session_timeouts() {
    let mut harness = GroupHarness::new(2);
    harness.join("a");
    harness.advance_time(SESSION_TIMEOUT - Duration::from_millis(1));
    harness.change_coordinator();
    harness.advance_time(SESSION_TIMEOUT - Duration::from_millis(1));
    assert_eq!(harness.state(), "Stable");
    harness.advance_time(Duration::from_millis(1));
    assert_eq!(harness.state(), "Empty");
}

#[test]
fn rejected_changes_are_undone() {
    let mut harness = GroupHarness::new(2);
    harness.join("a");
    harness.holds_proposals = true;
    let joining = harness.send(heartbeat_request(join("b")));
    let waiting = harness.send(heartbeat_request(heartbeat("a", 1)));
    harness.complete_proposal(Err(ErrorCode::CoordinatorNotAvailable));
    assert_eq!(harness.heartbeat_result(joining), Some(Err(ErrorCode::CoordinatorNotAvailable)));
    assert_eq!(harness.heartbeat_result(waiting), Some(Err(ErrorCode::CoordinatorNotAvailable)));
    harness.holds_proposals = false;
    assert_eq!(harness.describe().members.len(), 1);
    assert_eq!(harness.send_heartbeat(heartbeat("a", 1)).unwrap().assignment, None);
    assert_eq!(harness.join("b").epoch, 2);
}

#[test]
fn a_change_that_is_committed_after_a_timeout_does_not_mix_with_later_ones() {
    let mut harness = GroupHarness::new(2);
    harness.join("a");
    harness.holds_proposals = true;
    harness.send(heartbeat_request(join("b")));
    let change = harness.proposals[0].0.clone();
    harness.complete_proposal(Err(ErrorCode::CoordinatorNotAvailable));
    assert!(harness.apply(change), "committed after the timeout");
    // The next change of the coordinator is rejected. Then it loads the group again.
    let request_id = harness.send(heartbeat_request(join("c")));
    harness.complete_proposal(Ok(()));
    assert_eq!(harness.heartbeat_result(request_id), Some(Err(ErrorCode::NotCoordinator)));
    harness.holds_proposals = false;
    assert_eq!(harness.describe().members.len(), 2);
    assert_eq!(harness.join("c").epoch, 3);
}

#[test]
fn a_group_without_a_committed_change_is_removed() {
    let mut harness = GroupHarness::new(2);
    harness.holds_proposals = true;
    let request_id = harness.send(heartbeat_request(join("a")));
    harness.complete_proposal(Err(ErrorCode::NotCoordinator));
    assert_eq!(harness.heartbeat_result(request_id), Some(Err(ErrorCode::NotCoordinator)));
    assert_eq!(harness.send_heartbeat(heartbeat("a", 1)), Err(ErrorCode::GroupIdNotFound));
    harness.advance_time(SESSION_TIMEOUT);
    assert_eq!(harness.groups.deadline(), None);
}

#[test]
fn the_first_member_determines_the_type_of_an_empty_group() {
    let mut harness = GroupHarness::new(2);
    harness.join("a");
    assert_eq!(
        error_of(harness.request(ClassicGroupRequest::Join(classic_join("")))),
        ErrorCode::InconsistentGroupProtocol
    );
    assert_eq!(harness.list_groups(), [("consumer", "Stable")]);
    harness.send_heartbeat(leave("a")).unwrap();
    assert_eq!(harness.list_groups(), [("consumer", "Empty")]);
    let request_id = harness.send(ClassicGroupRequest::Join(classic_join("")));
    let ClassicGroupResponse::Joined(joined) = harness.responses.remove(&request_id).unwrap().into_classic() else {
        panic!("the join has no response")
    };
    assert_eq!(harness.list_groups(), [("classic", "CompletingRebalance")]);
    let caller =
        MemberIdentity { member_id: joined.member_id.clone(), instance_id: None, generation: joined.generation };
    let assignments = vec![(joined.member_id.clone(), Bytes::from_static(b"all"))];
    let sync = SyncGroup { caller, protocol_type: None, protocol_name: None, assignments };
    harness.send(ClassicGroupRequest::Sync(sync));
    assert_eq!(
        harness.send_heartbeat(join("a")),
        Err(ErrorCode::GroupIdNotFound),
        "it has members of the classic protocol"
    );
    assert_eq!(harness.describe_as_consumer_group(), Err(ErrorCode::GroupIdNotFound));
    harness.send(ClassicGroupRequest::Leave(vec![LeavingMember { member_id: joined.member_id, instance_id: None }]));
    assert_eq!(harness.list_groups(), [("classic", "Empty")]);
    assert_eq!(harness.join("a").epoch, 1);
    assert_eq!(harness.list_groups(), [("consumer", "Stable")]);
}

impl GroupHarness {
    fn list_groups(&self) -> Vec<(&'static str, &'static str)> {
        self.groups.list(self.state.groups()).into_iter().map(|listed| (listed.group_type, listed.state)).collect()
    }

    fn describe_as_consumer_group(&mut self) -> Result<(), ErrorCode> {
        match self.request(ConsumerGroupRequest::Describe).into_consumer() {
            ConsumerGroupResponse::Failed { error, .. } => Err(error),
            _ => Ok(()),
        }
    }
}

#[test]
fn a_hundred_concurrent_joins_write_two_entries() {
    let mut harness = GroupHarness::new(200);
    harness.holds_proposals = true;
    let request_ids: Vec<RequestId> =
        (0..100).map(|n| harness.send(heartbeat_request(join(&format!("m{n}"))))).collect();
    harness.complete_proposal(Ok(()));
    harness.complete_proposal(Ok(()));
    let epochs: Vec<i32> =
        request_ids.iter().map(|request_id| harness.heartbeat_result(*request_id).unwrap().unwrap().epoch).collect();
    assert_eq!((epochs.first(), epochs.last()), (Some(&1), Some(&100)));
    assert_eq!((harness.log.len(), harness.proposals.len()), (2, 0));
    assert!(harness.stored().members.values().all(|member| member.target.values().all(|all| all.len() == 2)));
}

#[test]
fn group_configs_override_broker_settings() {
    let mut harness = GroupHarness::new(2);
    let session_timeout = Duration::from_secs(60);
    let interval = Duration::from_secs(7);
    harness.view.group_configs =
        [("consumer.session.timeout.ms", session_timeout), ("consumer.heartbeat.interval.ms", interval)].into();
    assert_eq!(harness.join("a").heartbeat_interval, interval);
    harness.advance_time(session_timeout - Duration::from_millis(1));
    assert_eq!(harness.state(), "Stable");
    harness.change_coordinator();
    harness.advance_time(session_timeout - Duration::from_millis(1));
    assert_eq!(harness.state(), "Stable");
    harness.advance_time(Duration::from_millis(1));
    assert_eq!(harness.state(), "Empty");
}
