use super::*;

#[test]
fn a_new_member_joins_again_with_its_id_and_a_new_group_waits_for_more_members() {
    let mut harness = ClassicHarness::new();
    let id = harness.request_member_id("c");
    assert_eq!(id, "c-u");
    assert_eq!(harness.state(), "Empty");
    let request_id = harness.send(join("c", &id));
    assert_eq!(harness.state(), "PreparingRebalance");
    harness.advance(INITIAL_DELAY - Duration::from_millis(1));
    assert_eq!(harness.response(request_id), None);
    harness.advance(Duration::from_millis(1));
    let response = harness.joined(request_id);
    assert_eq!((response.generation, response.leader.as_str(), response.members.len()), (1, "c-u", 1));
    assert_eq!(response.protocol_name.as_deref(), Some("range"));
    assert_eq!(harness.state(), "CompletingRebalance");
}

#[test]
fn clients_without_member_id_required_join_with_one_request() {
    let mut harness = ClassicHarness::new();
    let request_id =
        harness.send(ClassicGroupRequest::Join(JoinGroup { member_id_required: false, ..join_group("c", "") }));
    harness.advance(INITIAL_DELAY);
    assert_eq!(harness.joined(request_id).member_id, "c-u");
}

#[test]
fn the_initial_delay_grows_with_new_members_up_to_the_rebalance_timeout() {
    let mut harness = ClassicHarness::with_config(|config| config.initial_rebalance_delay = Duration::from_secs(25));
    let first = harness.request_member_id("a");
    let first = harness.send(join("", &first));
    for n in 0..3 {
        let id = harness.request_member_id(&format!("more{n}"));
        harness.send(join("", &id));
        harness.advance(Duration::from_secs(19));
    }
    // 25 s, then 25 s more, then the last 10 s of the rebalance timeout.
    harness.advance(Duration::from_secs(2));
    assert_eq!(harness.response(first), None);
    harness.advance(Duration::from_secs(1));
    assert_eq!(harness.joined(first).generation, 1);
}

#[test]
fn an_initial_delay_of_zero_completes_the_join_immediately() {
    let mut harness = ClassicHarness::with_config(|config| config.initial_rebalance_delay = Duration::ZERO);
    let id = harness.request_member_id("c");
    let request_id = harness.send(join("", &id));
    assert_eq!(harness.joined(request_id).generation, 1);
}

#[test]
fn an_expired_pending_join_does_not_block_the_rebalance() {
    let mut harness = ClassicHarness::new();
    let ids = harness.create_stable_group(&["a"]);
    harness.request_member_id("late");
    let again = harness.send(join("", &ids[0]));
    assert_eq!(harness.response(again), None, "the new member may still join");
    harness.advance(SESSION_TIMEOUT);
    assert_eq!(harness.joined(again).generation, 2);
    assert_eq!(error_of(harness.request(join("late", "late-u"))), ErrorCode::UnknownMemberId);
}

#[test]
fn an_unchanged_member_that_joins_again_gets_the_current_generation() {
    let mut harness = ClassicHarness::new();
    let ids = harness.create_stable_group(&["a", "b"]);
    let request_id = harness.send(join("", &ids[1]));
    let response = harness.joined(request_id);
    assert_eq!((response.generation, response.members.len()), (1, 0));
    assert_eq!(harness.state(), "Stable");
}

#[test]
fn a_leader_that_joins_again_or_a_changed_subscription_starts_a_rebalance() {
    for (member, changes) in [(0, false), (1, true)] {
        let mut harness = ClassicHarness::new();
        let ids = harness.create_stable_group(&["a", "b"]);
        let mut again = join_group("", &ids[member]);
        if changes {
            again.protocols = vec![("range".to_owned(), subscription(&["t", "more"]))];
        }
        let first = harness.send(ClassicGroupRequest::Join(again));
        assert_eq!(harness.state(), "PreparingRebalance");
        assert_eq!(harness.heartbeat(&ids[1 - member], 1), ErrorCode::RebalanceInProgress);
        let second = harness.send(join("", &ids[1 - member]));
        assert_eq!(harness.joined(first).generation, 2);
        assert_eq!(harness.joined(second).generation, 2);
    }
}

#[test]
fn a_repeated_join_gets_the_same_response() {
    let mut harness = ClassicHarness::new();
    let id = harness.request_member_id("a");
    let first = harness.send(join("", &id));
    harness.advance(INITIAL_DELAY);
    let first = harness.joined(first);
    let again = harness.send(join("", &id));
    assert_eq!(harness.joined(again), first);
}

#[test]
fn a_second_join_replaces_the_first() {
    let mut harness = ClassicHarness::new();
    let ids = harness.create_stable_group(&["a", "b"]);
    let first = harness.send(join("", &ids[0]));
    let second = harness.send(join("", &ids[0]));
    assert_eq!(error_of(harness.response(first).unwrap()), ErrorCode::RebalanceInProgress);
    harness.send(leave(&ids[1]));
    assert_eq!(harness.joined(second).generation, 2);
}

#[test]
fn members_that_do_not_join_in_time_are_removed_and_the_leader_replaced() {
    let mut harness = ClassicHarness::new();
    let ids = harness.create_stable_group(&["a", "b"]);
    let again = JoinGroup { protocols: vec![("range".to_owned(), subscription(&["x"]))], ..join_group("", &ids[1]) };
    let request_id = harness.send(ClassicGroupRequest::Join(again));
    for _ in 0..6 {
        assert_eq!(harness.heartbeat(&ids[0], 1), ErrorCode::RebalanceInProgress);
        harness.advance(SESSION_TIMEOUT - Duration::from_secs(1));
    }
    assert_eq!(harness.heartbeat(&ids[0], 1), ErrorCode::RebalanceInProgress);
    harness.advance(Duration::from_secs(6));
    let response = harness.joined(request_id);
    assert_eq!((response.generation, &response.leader, response.members.len()), (2, &ids[1], 1));
    assert_eq!(harness.heartbeat(&ids[0], 1), ErrorCode::UnknownMemberId);
}

#[test]
fn a_member_without_heartbeats_is_removed() {
    let mut harness = ClassicHarness::new();
    let ids = harness.create_stable_group(&["a", "b"]);
    harness.advance(SESSION_TIMEOUT / 2);
    assert_eq!(harness.heartbeat(&ids[0], 1), ErrorCode::None);
    harness.advance(SESSION_TIMEOUT / 2);
    assert_eq!(harness.state(), "PreparingRebalance");
    assert_eq!(harness.heartbeat(&ids[1], 1), ErrorCode::UnknownMemberId);
    let request_id = harness.send(join("", &ids[0]));
    assert_eq!(harness.joined(request_id).generation, 2);
}

#[test]
fn an_empty_group_is_saved_and_removed_from_memory() {
    let mut harness = ClassicHarness::new();
    let ids = harness.create_stable_group(&["a", "b"]);
    let both = ids.iter().map(|id| LeavingMember { member_id: id.clone(), instance_id: None }).collect();
    assert_eq!(
        harness.request(ClassicGroupRequest::Leave(both)),
        ClassicGroupResponse::ErrorCodes(vec![ErrorCode::None; 2])
    );
    let last = saved(harness.log.last().unwrap());
    assert_eq!((last.generation, last.members.len(), last.protocol_name.as_ref()), (2, 0, None));
    assert_eq!((last.protocol_type.as_str(), last.leader.as_ref()), ("consumer", None));
    assert!(harness.groups.get("g").is_none());
    assert_eq!(harness.state(), "Empty");
    assert_eq!(error_of(harness.request(leave(&ids[0]))), ErrorCode::UnknownMemberId);
    // The next generation follows the one in the log.
    let id = harness.request_member_id("c");
    let request_id = harness.send(join("", &id));
    harness.advance(INITIAL_DELAY);
    assert_eq!(harness.joined(request_id).generation, 3);
}

#[test]
fn the_join_of_a_removed_member_fails() {
    let mut harness = ClassicHarness::new();
    let ids = harness.create_stable_group(&["a", "b"]);
    let request_id = harness.send(join("", &ids[0]));
    assert_eq!(error_of(harness.request(leave(&ids[0]))), ErrorCode::None);
    assert_eq!(
        harness.response(request_id),
        Some(ClassicGroupResponse::JoinFailed { error: ErrorCode::UnknownMemberId, member_id: String::new() })
    );
}

#[test]
fn a_new_member_that_waits_too_long_is_removed() {
    let mut harness = ClassicHarness::with_config(|config| config.initial_rebalance_delay = Duration::from_secs(1000));
    let id = harness.request_member_id("a");
    let request_id = harness.send(join("", &id));
    harness.advance(Duration::from_secs(299));
    assert_eq!(harness.response(request_id), None);
    harness.advance(Duration::from_secs(1));
    assert_eq!(error_of(harness.response(request_id).unwrap()), ErrorCode::UnknownMemberId);
}

#[test]
fn members_must_have_a_protocol_in_common() {
    let mut harness = ClassicHarness::new();
    let join_error =
        |harness: &mut ClassicHarness, join: JoinGroup| error_of(harness.request(ClassicGroupRequest::Join(join)));
    let inconsistent = ErrorCode::InconsistentGroupProtocol;
    assert_eq!(join_error(&mut harness, JoinGroup { protocols: Vec::new(), ..join_group("a", "") }), inconsistent);
    assert_eq!(
        join_error(&mut harness, JoinGroup { protocol_type: String::new(), ..join_group("a", "") }),
        inconsistent
    );
    harness.create_stable_group(&["a"]);
    assert_eq!(
        join_error(&mut harness, JoinGroup { protocol_type: "connect".into(), ..join_group("b", "") }),
        inconsistent
    );
    let other = vec![("roundrobin".to_owned(), Bytes::new())];
    assert_eq!(join_error(&mut harness, JoinGroup { protocols: other, ..join_group("b", "") }), inconsistent);
}

#[test]
fn the_common_protocol_that_most_members_prefer_is_selected() {
    let mut harness = ClassicHarness::new();
    let lists = [["x", "range", "sticky"], ["sticky", "range", "y"], ["sticky", "z", "range"]];
    let mut request_ids = Vec::new();
    for (n, names) in lists.iter().enumerate() {
        let id = harness.request_member_id(&format!("c{n}"));
        let protocols = names.iter().map(|name| (name.to_string(), Bytes::from(format!("{name}{n}")))).collect();
        request_ids.push(harness.send(ClassicGroupRequest::Join(JoinGroup { protocols, ..join_group("", &id) })));
    }
    harness.advance(INITIAL_DELAY);
    harness.advance(INITIAL_DELAY);
    let response = harness.joined(request_ids[0]);
    assert_eq!(response.protocol_name.as_deref(), Some("sticky"));
    let metadata: Vec<&[u8]> = response.members.iter().map(|(_, _, metadata)| &metadata[..]).collect();
    assert_eq!(metadata, [b"sticky0", b"sticky1", b"sticky2"]);
}

#[test]
fn a_full_group_rejects_new_members() {
    let mut harness = ClassicHarness::with_config(|config| config.members_max = 2);
    let ids = harness.create_stable_group(&["a", "b"]);
    assert_eq!(error_of(harness.request(join("c", ""))), ErrorCode::GroupMaxSizeReached);
    let request_id = harness.send(join("", &ids[1]));
    assert_eq!(harness.joined(request_id).generation, 1);
    let mut harness = ClassicHarness::with_config(|config| config.members_max = 2);
    harness.request_member_id("a");
    harness.request_member_id("b");
    assert_eq!(error_of(harness.request(join("c", ""))), ErrorCode::GroupMaxSizeReached, "pending joins count");
    let mut harness = ClassicHarness::with_config(|config| config.metadata_bytes_max = 100);
    for (count, name_bytes, metadata_bytes) in [(1, 5, 101), (1, 101, 0), (101, 0, 0)] {
        let protocols = vec![("p".repeat(name_bytes), Bytes::from(vec![0; metadata_bytes])); count];
        let large = ClassicGroupRequest::Join(JoinGroup { protocols, ..join_group("a", "") });
        assert_eq!(error_of(harness.request(large)), ErrorCode::GroupMaxSizeReached);
    }
}

#[test]
fn a_group_at_its_metadata_limit_can_rebalance() {
    let member_bytes = join_group("", "").metadata_bytes();
    let mut harness = ClassicHarness::with_config(|config| config.metadata_bytes_max = 2 * member_bytes);
    let ids = harness.create_stable_group(&["a", "b"]);
    let joins: Vec<RequestId> = ids.iter().map(|id| harness.send(join("", id))).collect();
    for request_id in joins {
        assert_eq!(harness.joined(request_id).generation, 2);
    }
    assert_eq!(error_of(harness.request(join("c", ""))), ErrorCode::GroupMaxSizeReached);
}

#[test]
fn requests_to_a_missing_group_fail() {
    let mut harness = ClassicHarness::new();
    let requests = [join("a", "a-u"), ClassicGroupRequest::Heartbeat(caller("a", 1)), sync("a", 1, &[]), leave("a")];
    for request in requests {
        assert_eq!(error_of(harness.request(request)), ErrorCode::UnknownMemberId);
    }
    assert_eq!(harness.request(ClassicGroupRequest::Describe), ClassicGroupResponse::Described(None));
    assert!(harness.groups.get("g").is_none());
}
