use kafka_protocol::messages::ConsumerProtocolSubscription;
use kafka_protocol::messages::consumer_protocol_subscription::TopicPartition;
use kafka_protocol::protocol::{Encodable, StrBytes};

use super::*;
use crate::group::classic::{JoinGroup, JoinGroupResult, LeavingMember, SyncGroup};
use crate::group::consumer::consumer_protocol;

/// The metadata of a consumer that is subscribed to `t` and owns these partitions of it.
fn metadata(owned: &[i32]) -> Bytes {
    let name = || StrBytes::from_static_str("t");
    let owned = TopicPartition::default().with_topic(name().into()).with_partitions(owned.to_vec());
    let subscription = ConsumerProtocolSubscription::default().with_topics(vec![name()]);
    let subscription = subscription.with_owned_partitions(vec![owned]);
    let mut out = bytes::BytesMut::from(&[0, 1][..]);
    subscription.encode(&mut out, 1).unwrap();
    out.freeze()
}

fn classic_join_with(member: &str, owned: &[i32]) -> JoinGroup {
    JoinGroup { protocols: vec![("range".into(), metadata(owned))], ..classic_join(member) }
}

fn caller(member: &str, generation: i32) -> MemberIdentity {
    MemberIdentity { member_id: member.into(), instance_id: None, generation }
}

impl GroupHarness {
    fn send_classic_join(&mut self, join: JoinGroup) -> Result<JoinGroupResult, ErrorCode> {
        match self.request(ClassicGroupRequest::Join(join)).into_classic() {
            ClassicGroupResponse::Joined(result) => Ok(result),
            ClassicGroupResponse::JoinFailed { error, .. } | ClassicGroupResponse::Failed(error) => Err(error),
            other => panic!("{other:?}"),
        }
    }

    fn sync_bytes(
        &mut self,
        member: &str,
        generation: i32,
        assignments: Vec<(String, Bytes)>,
    ) -> Result<Bytes, ErrorCode> {
        let caller = caller(member, generation);
        let sync = SyncGroup { caller, protocol_type: None, protocol_name: None, assignments };
        match self.request(ClassicGroupRequest::Sync(sync)).into_classic() {
            ClassicGroupResponse::Synced { assignment, .. } => Ok(assignment),
            ClassicGroupResponse::Failed(error) => Err(error),
            other => panic!("{other:?}"),
        }
    }

    /// Syncs a member with the classic protocol and returns its assignment.
    fn sync(&mut self, member: &str, generation: i32) -> Result<Assignment, ErrorCode> {
        let bytes = self.sync_bytes(member, generation, Vec::new())?;
        Ok(consumer_protocol::decode_assignment(&bytes, &self.view).expect("an assignment"))
    }

    fn classic_heartbeat(&mut self, member: &str, generation: i32) -> ErrorCode {
        error_of(self.request(ClassicGroupRequest::Heartbeat(caller(member, generation))))
    }

    fn remove_member(&mut self, member: &str) -> ErrorCode {
        error_of(
            self.request(ClassicGroupRequest::Leave(vec![LeavingMember {
                member_id: member.into(),
                instance_id: None,
            }])),
        )
    }

    /// Creates a classic group with one member that owns both partitions of `t` in generation 1. Returns the member id.
    fn create_classic_group(&mut self) -> String {
        let joined = self.send_classic_join(classic_join_with("", &[])).unwrap();
        assert_eq!((joined.generation, &joined.leader), (1, &joined.member_id));
        let all = consumer_protocol::encode_assignment(
            &t_partitions(&[0, 1]),
            &BTreeMap::from([(topic_id("t"), &"t".to_owned())]),
            &[0, 1],
        );
        self.sync_bytes(&joined.member_id, 1, vec![(joined.member_id.clone(), all)]).unwrap();
        joined.member_id
    }

    /// Upgrades a classic group with the member `a`, which uses the consumer protocol. Returns the id of the other
    /// member, which has joined and synced in epoch 2.
    fn create_mixed_group(&mut self) -> String {
        let classic_id = self.create_classic_group();
        self.join("a");
        self.send_classic_join(classic_join_with(&classic_id, &[])).unwrap();
        self.sync(&classic_id, 2).unwrap();
        classic_id
    }

    fn type_and_state(&self) -> (&'static str, &'static str) {
        let listed = self.groups.list(self.state.groups());
        (listed[0].group_type, listed[0].state)
    }
}

#[test]
fn the_first_member_with_the_consumer_protocol_upgrades_a_classic_group() {
    let mut harness = GroupHarness::new(2);
    let classic_id = harness.create_classic_group();
    let joined = harness.join("a");
    assert_eq!((joined.epoch, joined.assignment), (2, Some(t_partitions(&[]))), "the other member owns all partitions");
    assert_eq!(harness.type_and_state(), ("consumer", "Reconciling"));
    // For the member with the classic protocol this is a rebalance: it revokes one partition, keeps the other, and then
    // moves to the new epoch.
    assert_eq!(harness.classic_heartbeat(&classic_id, 1), ErrorCode::RebalanceInProgress);
    let joined = harness.send_classic_join(classic_join_with(&classic_id, &[0, 1])).unwrap();
    assert_eq!((joined.generation, joined.leader.as_str()), (1, ""));
    let kept = harness.sync(&classic_id, 1).unwrap();
    assert_eq!(kept.values().map(BTreeSet::len).sum::<usize>(), 1);
    assert_eq!(harness.send_heartbeat(heartbeat("a", 2)).unwrap().assignment, None);
    let owned: Vec<i32> = kept[&topic_id("t")].iter().copied().collect();
    assert_eq!(harness.classic_heartbeat(&classic_id, 1), ErrorCode::RebalanceInProgress);
    assert_eq!(harness.send_classic_join(classic_join_with(&classic_id, &owned)).unwrap().generation, 2);
    assert_eq!(harness.sync(&classic_id, 2).unwrap(), kept);
    assert_eq!(harness.classic_heartbeat(&classic_id, 2), ErrorCode::None);
    assert_eq!(harness.send_heartbeat(heartbeat("a", 2)).unwrap().assignment.map(|all| all.len()), Some(1));
    assert_eq!(harness.type_and_state(), ("consumer", "Stable"));
    assert_eq!(harness.commit(&classic_id, 2), ErrorCode::None);
    assert_eq!(
        harness.commit_partitions(&classic_id, 1, &kept),
        ErrorCode::None,
        "it has owned the partition since generation 1"
    );
    assert_eq!(harness.commit_partitions(&classic_id, 1, &t_partitions(&[0, 1])), ErrorCode::IllegalGeneration);
    assert_eq!(harness.classic_heartbeat("a", 2), ErrorCode::UnknownMemberId, "it does not use the classic protocol");
    assert_eq!(harness.classic_heartbeat(&classic_id, 1), ErrorCode::IllegalGeneration);
}

#[test]
fn a_member_that_revokes_before_it_joins_needs_one_rebalance() {
    let mut harness = GroupHarness::new(2);
    let classic_id = harness.create_classic_group();
    harness.join("a");
    assert_eq!(harness.send_classic_join(classic_join_with(&classic_id, &[])).unwrap().generation, 2);
    assert_eq!(harness.sync(&classic_id, 2).unwrap().values().map(BTreeSet::len).sum::<usize>(), 1);
    assert_eq!(harness.send_heartbeat(heartbeat("a", 2)).unwrap().assignment.map(|all| all.len()), Some(1));
}

#[test]
fn pending_joins_of_an_upgraded_group_must_be_repeated() {
    let mut harness = GroupHarness::new(2);
    let classic_id = harness.create_classic_group();
    let other = JoinGroup { client_id: "d".into(), ..classic_join_with("", &[]) };
    let pending = harness.send(ClassicGroupRequest::Join(other));
    assert!(!harness.responses.contains_key(&pending));
    harness.join("a");
    assert_eq!(error_of(harness.responses.remove(&pending).unwrap()), ErrorCode::RebalanceInProgress);
    assert_eq!(harness.describe().members.len(), 3);
    assert_eq!(harness.classic_heartbeat(&classic_id, 1), ErrorCode::RebalanceInProgress);
}

#[test]
fn the_last_leaving_member_with_the_consumer_protocol_downgrades_the_group() {
    let mut harness = GroupHarness::new(2);
    let classic_id = harness.create_mixed_group();
    harness.send_heartbeat(leave("a")).unwrap();
    assert_eq!(harness.type_and_state(), ("classic", "PreparingRebalance"));
    assert_eq!(harness.classic_heartbeat(&classic_id, 2), ErrorCode::RebalanceInProgress, "the generation continues");
    let joined = harness.send_classic_join(classic_join_with(&classic_id, &[])).unwrap();
    assert_eq!((joined.generation, &joined.leader, joined.members.len()), (3, &classic_id, 1));
    harness.sync_bytes(&classic_id, 3, vec![(classic_id.clone(), Bytes::new())]).unwrap();
    assert_eq!(
        (harness.type_and_state(), harness.classic_heartbeat(&classic_id, 3)),
        (("classic", "Stable"), ErrorCode::None)
    );
    // The group can be upgraded again.
    assert_eq!(harness.join("a").epoch, 4);
    assert_eq!(harness.type_and_state().0, "consumer");
}

#[test]
fn a_downgraded_group_can_be_upgraded_before_its_first_commit() {
    let mut harness = GroupHarness::new(2);
    let classic_id = harness.create_classic_group();
    harness.join("a");
    let second_id =
        harness.send_classic_join(JoinGroup { client_id: "d".into(), ..classic_join_with("", &[]) }).unwrap().member_id;
    harness.send_heartbeat(leave("a")).unwrap();
    assert_eq!(harness.type_and_state(), ("classic", "PreparingRebalance"));
    assert_eq!((harness.remove_member(&second_id), harness.stored().members.len()), (ErrorCode::None, 2));
    let revision = harness.stored().revision;
    let epoch = harness.stored().epoch;
    assert!(harness.join("b").epoch > epoch);
    assert_eq!((harness.stored().revision, harness.type_and_state().0), (revision + 1, "consumer"));
    let stored: Vec<&str> = harness.stored().members.keys().map(String::as_str).collect();
    assert_eq!(stored, ["b", classic_id.as_str()]);
    harness.change_coordinator();
    assert_eq!(harness.describe().members.len(), 2);
}

#[test]
fn an_empty_group_is_upgraded_during_a_classic_join() {
    for member_id_required in [true, false] {
        let mut harness =
            GroupHarness::with_config(2, |config| config.classic.initial_rebalance_delay = Duration::from_secs(3));
        harness.join("a");
        harness.send_heartbeat(leave("a")).unwrap();
        let epoch = harness.stored().epoch;
        let classic_join =
            harness.send(ClassicGroupRequest::Join(JoinGroup { member_id_required, ..classic_join_with("", &[]) }));
        let joined = harness.join("b");
        assert!(joined.epoch > epoch || !member_id_required);
        let expected = if member_id_required { ErrorCode::MemberIdRequired } else { ErrorCode::RebalanceInProgress };
        assert_eq!(error_of(harness.responses.remove(&classic_join).unwrap()), expected);
        assert_eq!(harness.stored().members.len(), if member_id_required { 1 } else { 2 });
    }
}

#[test]
fn a_group_is_upgraded_while_its_classic_assignment_is_in_flight() {
    let mut harness = GroupHarness::new(2);
    let classic_id = harness.create_mixed_group();
    harness.send_heartbeat(leave("a")).unwrap();
    harness.send_classic_join(classic_join_with(&classic_id, &[])).unwrap();
    harness.holds_proposals = true;
    let caller = caller(&classic_id, 3);
    let sync = SyncGroup { caller, protocol_type: None, protocol_name: None, assignments: Vec::new() };
    harness.send(ClassicGroupRequest::Sync(sync));
    let joining = harness.send(heartbeat_request(join("b")));
    harness.complete_proposal(Ok(()));
    harness.complete_proposal(Ok(()));
    assert_eq!(harness.heartbeat_result(joining).map(|result| result.is_ok()), Some(true));
    assert_eq!(harness.stored().members.len(), 2);
}

#[test]
fn a_failed_commit_does_not_revert_the_next_upgrade() {
    let mut harness = GroupHarness::new(2);
    let classic_id = harness.create_classic_group();
    harness.holds_proposals = true;
    harness.send(heartbeat_request(join("a")));
    let partitions = t_partitions(&[0]);
    let offsets = assigned_partitions(&partitions).map(|partition| (partition, CommittedOffset::default()));
    harness.send(ClassicGroupRequest::Commit(OffsetCommit {
        caller: caller(&classic_id, 1),
        retention_ms: None,
        offsets: offsets.collect(),
        supports_group_id_not_found: true,
        transaction: None,
    }));
    assert_eq!(harness.proposals.len(), 2, "the upgrade and the commit");
    harness.complete_proposal(Err(ErrorCode::CoordinatorNotAvailable));
    harness.send(heartbeat_request(join("b")));
    harness.complete_proposal(Err(ErrorCode::CoordinatorNotAvailable));
    assert_eq!(harness.groups.list(harness.state.groups()).len(), 1, "only the upgraded group");
}

#[test]
fn a_new_coordinator_continues_a_migration() {
    let mut harness = GroupHarness::new(2);
    let classic_id = harness.create_classic_group();
    harness.join("a");
    harness.change_coordinator();
    assert_eq!(harness.classic_heartbeat(&classic_id, 1), ErrorCode::RebalanceInProgress);
    harness.send_classic_join(classic_join_with(&classic_id, &[])).unwrap();
    harness.sync(&classic_id, 2).unwrap();
    harness.holds_proposals = true;
    harness.send(heartbeat_request(leave("a")));
    let (change, _) = harness.proposals.remove(0);
    harness.holds_proposals = false;
    assert!(harness.apply(change));
    harness.change_coordinator();
    assert_eq!(harness.classic_heartbeat(&classic_id, 2), ErrorCode::None);
    assert_eq!(harness.classic_heartbeat(&classic_id, 2), ErrorCode::RebalanceInProgress, "the group was downgraded");
    assert_eq!(harness.send_classic_join(classic_join_with(&classic_id, &[])).unwrap().leader, classic_id);
}

#[test]
fn a_group_that_cannot_migrate_keeps_its_type() {
    let mut harness = GroupHarness::with_config(2, |config| config.consumer.allows_upgrade = false);
    let classic_id = harness.create_classic_group();
    assert_eq!(harness.send_heartbeat(join("a")), Err(ErrorCode::GroupIdNotFound));
    assert_eq!((harness.type_and_state().0, harness.classic_heartbeat(&classic_id, 1)), ("classic", ErrorCode::None));
    let mut harness = GroupHarness::new(2);
    let classic_id = harness.create_classic_group();
    harness.holds_proposals = true;
    let request_id = harness.send(heartbeat_request(join("a")));
    harness.complete_proposal(Err(ErrorCode::CoordinatorNotAvailable));
    assert_eq!(harness.heartbeat_result(request_id), Some(Err(ErrorCode::CoordinatorNotAvailable)));
    harness.holds_proposals = false;
    assert_eq!(
        (harness.type_and_state(), harness.classic_heartbeat(&classic_id, 1)),
        (("classic", "Stable"), ErrorCode::None)
    );
    let mut harness = GroupHarness::with_config(2, |config| config.consumer.allows_downgrade = false);
    let classic_id = harness.create_classic_group();
    harness.join("a");
    harness.send_heartbeat(leave("a")).unwrap();
    assert_eq!(harness.classic_heartbeat(&classic_id, 1), ErrorCode::RebalanceInProgress);
    assert_eq!(harness.send_classic_join(classic_join_with(&classic_id, &[0, 1])).unwrap().generation, 3);
    assert_eq!(
        (harness.sync(&classic_id, 3).unwrap(), harness.type_and_state()),
        (t_partitions(&[0, 1]), ("consumer", "Stable"))
    );
}

#[test]
fn members_with_the_classic_protocol_can_join_a_consumer_group() {
    let mut harness = GroupHarness::new(2);
    harness.join("a");
    let without_id = JoinGroup { member_id_required: true, ..classic_join_with("", &[]) };
    assert_eq!(harness.send_classic_join(without_id), Err(ErrorCode::MemberIdRequired));
    let other = JoinGroup { protocol_type: "connect".into(), ..classic_join_with("x", &[]) };
    assert_eq!(harness.send_classic_join(other), Err(ErrorCode::InconsistentGroupProtocol));
    assert_eq!(harness.send_classic_join(classic_join_with("x", &[])).unwrap().generation, 2);
    let other_protocol = JoinGroup { protocols: vec![("mine".into(), metadata(&[]))], ..classic_join_with("y", &[]) };
    assert_eq!(harness.send_classic_join(other_protocol), Err(ErrorCode::InconsistentGroupProtocol));
    assert_eq!(harness.sync("x", 2).unwrap(), t_partitions(&[]));
    assert_eq!(harness.classic_heartbeat("x", 2), ErrorCode::None, "its partition is not revoked yet");
    harness.send_heartbeat(heartbeat("a", 1)).unwrap();
    harness.report_owned("a", 1, &[0]).unwrap();
    assert_eq!(harness.classic_heartbeat("x", 2), ErrorCode::RebalanceInProgress, "its partition is free");
    assert_eq!(harness.send_classic_join(classic_join_with("x", &[])).unwrap().generation, 2);
    assert_eq!(harness.sync("x", 2).unwrap(), t_partitions(&[1]));
    assert_eq!(harness.remove_member("unknown"), ErrorCode::UnknownMemberId);
    assert_eq!(harness.remove_member("x"), ErrorCode::None);
    assert_eq!(harness.send_heartbeat(heartbeat("a", 2)).unwrap().assignment, Some(t_partitions(&[0, 1])));
}

#[test]
fn members_with_the_classic_protocol_can_rejoin_a_group_at_its_metadata_limit() {
    let member_bytes = classic_join_with("", &[]).metadata_bytes();
    let mut harness = GroupHarness::with_config(2, |config| config.consumer.metadata_bytes_max = member_bytes);
    harness.join("a");
    let first_join = JoinGroup { instance_id: Some("i".into()), ..classic_join_with("", &[]) };
    let member_id = harness.send_classic_join(first_join.clone()).unwrap().member_id;
    let rejoin = JoinGroup { member_id: member_id.clone(), ..first_join.clone() };
    assert_eq!(harness.send_classic_join(rejoin).map(|joined| joined.member_id), Ok(member_id));
    let restart = JoinGroup { member_id_suffix: "again".into(), ..first_join };
    assert_eq!(harness.send_classic_join(restart).map(|joined| joined.member_id), Ok("i-again".into()));
    assert_eq!(harness.send_classic_join(classic_join_with("x", &[])), Err(ErrorCode::GroupMaxSizeReached));
}

#[test]
fn tools_remove_members_of_both_protocols() {
    let mut harness = GroupHarness::new(2);
    harness.join("a");
    harness.send_heartbeat(static_join("i", "b")).unwrap();
    assert_eq!(harness.remove_member("a"), ErrorCode::None);
    assert_eq!(harness.send_heartbeat(heartbeat("a", 1)), Err(ErrorCode::UnknownMemberId));
    assert_eq!(harness.describe().epoch, 3);
    let leave_by_instance = |id: &str| {
        ClassicGroupRequest::Leave(vec![LeavingMember { member_id: id.into(), instance_id: Some("i".into()) }])
    };
    assert_eq!(error_of(harness.request(leave_by_instance("c"))), ErrorCode::FencedInstanceId);
    assert_eq!(error_of(harness.request(leave_by_instance(""))), ErrorCode::None);
    assert_eq!((harness.state(), harness.describe().epoch), ("Empty", 4));
    // Removing the last member with the consumer protocol downgrades the group.
    let mut harness = GroupHarness::new(2);
    let classic_id = harness.create_mixed_group();
    assert_eq!(harness.remove_member("a"), ErrorCode::None);
    assert_eq!(harness.type_and_state(), ("classic", "PreparingRebalance"));
    assert_eq!(harness.classic_heartbeat(&classic_id, 2), ErrorCode::RebalanceInProgress, "the generation continues");
}

#[test]
fn members_with_the_classic_protocol_are_removed_after_the_rebalance_timeout() {
    let is_removed = |act: fn(&mut GroupHarness)| {
        let mut harness = GroupHarness::new(2);
        harness.join("a");
        let join = JoinGroup { session_timeout: Duration::from_secs(3600), ..classic_join_with("x", &[]) };
        harness.send_classic_join(join).unwrap();
        act(&mut harness);
        for _ in 0..3 {
            let epoch = harness.member("a").current.epoch;
            harness.send_heartbeat(heartbeat("a", epoch)).unwrap();
            harness.advance_time(Duration::from_secs(20));
        }
        harness.classic_heartbeat("x", 2) == ErrorCode::UnknownMemberId
    };
    assert!(is_removed(|_| {}), "no sync");
    assert!(!is_removed(|harness| drop(harness.sync("x", 2))));
    let sync_without_rejoin = |harness: &mut GroupHarness| {
        harness.sync("x", 2).unwrap();
        harness.set_topic("t", 3);
        harness.send_heartbeat(heartbeat("a", 1)).unwrap();
        assert_eq!(harness.classic_heartbeat("x", 2), ErrorCode::RebalanceInProgress);
    };
    assert!(is_removed(sync_without_rejoin), "no rejoin");
}

#[test]
fn a_static_member_can_rejoin_with_the_other_protocol() {
    let mut harness = GroupHarness::new(2);
    let static_classic_join =
        |member: &str| JoinGroup { instance_id: Some("i".into()), ..classic_join_with(member, &[]) };
    harness.join("b");
    let classic_id = harness.send_classic_join(static_classic_join("")).unwrap().member_id;
    harness.sync_bytes(&classic_id, 2, Vec::new()).unwrap();
    let rejoined = harness.send_heartbeat(static_join("i", "a")).unwrap();
    assert_eq!(rejoined.epoch, 2, "with the same assignment");
    let stale = MemberIdentity { instance_id: Some("i".into()), ..caller(&classic_id, 2) };
    assert_eq!(error_of(harness.request(ClassicGroupRequest::Heartbeat(stale))), ErrorCode::FencedInstanceId);
    let rejoined = harness.send_classic_join(static_classic_join("")).unwrap();
    assert_eq!((rejoined.generation, harness.describe().members.len()), (2, 2));
    let former = ConsumerHeartbeat { instance_id: Some("i".into()), ..heartbeat("a", 2) };
    assert_eq!(harness.send_heartbeat(former), Err(ErrorCode::FencedInstanceId));
}
