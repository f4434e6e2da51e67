use std::net::Ipv4Addr;
use std::sync::Arc;

use milepost_security::{
    AclBinding, AclStore, Authorizer, AuthorizerMode, Caller, Operation, PatternType, PermissionType, Permissions,
    Principal, ResourceType, WILDCARD,
};

use super::*;

fn pattern_join(member_id: &str, pattern: &str) -> ConsumerHeartbeat {
    ConsumerHeartbeat { topics: None, topic_pattern: Some(pattern.into()), ..join(member_id) }
}

/// The permissions of a client that may only describe these topics. Each topic adds a version of the ACLs.
fn may_describe(topics: &[&str]) -> Permissions {
    let client = Caller { principal: Principal::anonymous(), address: Ipv4Addr::LOCALHOST.into() };
    let mut acls = AclStore::default();
    for topic in topics {
        acls.insert(AclBinding {
            resource_type: ResourceType::Topic,
            pattern_type: PatternType::Literal,
            resource_name: topic.to_string(),
            principal: client.principal.clone(),
            host: WILDCARD.into(),
            operation: Operation::Describe,
            permission: PermissionType::Allow,
        });
    }
    let authorizer = Authorizer { mode: AuthorizerMode::Acl, ..Authorizer::default() };
    Permissions::new(&Arc::new(authorizer), &acls, &client)
}

#[test]
fn topic_changes_start_a_new_epoch() {
    let mut harness = GroupHarness::new(1);
    harness.send_heartbeat(ConsumerHeartbeat { topics: topics(&["t", "u"]), ..join("a") }).unwrap();
    harness.set_topic("t", 2);
    let result = harness.send_heartbeat(heartbeat("a", 1)).unwrap();
    assert_eq!((result.epoch, result.assignment), (2, Some(t_partitions(&[0, 1]))));
    harness.set_topic("u", 1);
    let result = harness.send_heartbeat(heartbeat("a", 2)).unwrap();
    assert_eq!((result.epoch, result.assignment.map(|all| all.len())), (3, Some(2)));
    harness.set_topic("other", 1);
    assert_eq!(harness.send_heartbeat(heartbeat("a", 3)).unwrap().epoch, 3, "no member is subscribed to it");
    harness.set_topic("t", 0);
    // The member must revoke the partitions of the deleted topic.
    let result = harness.send_heartbeat(heartbeat("a", 3)).unwrap();
    assert_eq!((result.epoch, result.assignment.map(|all| all.len())), (3, Some(1)));
    let owned = Some(Assignment::from([(topic_id("u"), [0].into())]));
    assert_eq!(harness.send_heartbeat(ConsumerHeartbeat { owned, ..heartbeat("a", 3) }).unwrap().epoch, 4);
}

#[test]
fn patterns_match_existing_and_future_topics() {
    let mut harness = GroupHarness::new(1);
    harness.set_topic("logs-1", 1);
    let joined = harness.send_heartbeat(pattern_join("a", "logs-.*")).unwrap();
    assert_eq!(joined.assignment, Some(Assignment::from([(topic_id("logs-1"), [0].into())])));
    harness.set_topic("logs-2", 2);
    let result = harness.send_heartbeat(heartbeat("a", 1)).unwrap();
    assert_eq!((result.epoch, result.assignment.map(|all| all.len())), (2, Some(2)));
    // A member can subscribe with both names and a pattern, and remove the pattern.
    let both = ConsumerHeartbeat { topics: topics(&["t"]), ..heartbeat("a", 2) };
    let result = harness.send_heartbeat(both).unwrap();
    assert_eq!((result.epoch, result.assignment.map(|all| all.len())), (3, Some(3)));
    let none = ConsumerHeartbeat { topic_pattern: Some(String::new()), ..heartbeat("a", 3) };
    assert_eq!(harness.send_heartbeat(none).unwrap().assignment, Some(t_partitions(&[0])));
}

#[test]
fn patterns_match_only_topics_that_the_member_may_describe() {
    let mut harness = GroupHarness::new(1);
    harness.set_topic("logs-1", 1);
    harness.set_topic("logs-2", 1);
    let join = ConsumerHeartbeat { permissions: may_describe(&["logs-1"]), ..pattern_join("a", "logs-.*") };
    let joined = harness.send_heartbeat(join).unwrap();
    assert_eq!(joined.assignment, Some(Assignment::from([(topic_id("logs-1"), [0].into())])));
    // New ACLs apply from the next heartbeat on.
    let permissions = may_describe(&["logs-1", "logs-2"]);
    let next = ConsumerHeartbeat { permissions, ..heartbeat("a", 1) };
    let result = harness.send_heartbeat(next.clone()).unwrap();
    assert_eq!((result.epoch, result.assignment.map(|all| all.len())), (2, Some(2)));
    harness.change_coordinator();
    assert_eq!(harness.send_heartbeat(ConsumerHeartbeat { epoch: 2, ..next }).unwrap().epoch, 2);
}

#[test]
fn a_member_can_have_an_empty_subscription() {
    let mut harness = GroupHarness::new(1);
    let joined = harness.send_heartbeat(ConsumerHeartbeat { topics: topics(&[]), ..join("a") }).unwrap();
    assert_eq!((joined.epoch, joined.assignment), (1, Some(t_partitions(&[]))));
    let joined = harness.send_heartbeat(ConsumerHeartbeat { topics: topics(&["none"]), ..join("b") }).unwrap();
    assert_eq!((joined.epoch, joined.assignment), (2, Some(t_partitions(&[]))));
    let result = harness.send_heartbeat(ConsumerHeartbeat { topics: topics(&["t"]), ..heartbeat("a", 1) }).unwrap();
    assert_eq!((result.epoch, result.assignment), (3, Some(t_partitions(&[0]))));
}

#[test]
fn a_recreated_topic_is_a_different_topic() {
    let mut harness = GroupHarness::new(1);
    harness.join("a");
    harness.view.topics.insert("t".into(), (topic_id("new"), 1));
    harness.view.version += 1;
    assert_eq!(harness.send_heartbeat(heartbeat("a", 1)).unwrap().assignment, Some(Assignment::new()));
    let result = harness.report_owned("a", 1, &[]).unwrap();
    assert_eq!(result.assignment, Some(Assignment::from([(topic_id("new"), [0].into())])));
}
