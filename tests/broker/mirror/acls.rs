//! Copied ACLs grant no more than the source does, and nothing that was revoked here.

use std::fs;
use std::net::SocketAddr;

use milepost_security::{Operation, PatternType, PermissionType};
use tokio::net::TcpStream;

use super::commands::*;
use super::harness::*;
use super::scripted_source::ScriptedSource;
use crate::commands::Shell;
use crate::restore::harness::Broker;
use crate::support::{ReservedPort, TOPIC, TestClient, wait_until};

/// The resources on which the user has ACLs.
fn resources(broker: &Broker, user: &str) -> Vec<String> {
    let view = broker.server.cluster().view();
    let acls = view.acls().iter().filter(|acl| acl.principal.name() == user).map(|acl| {
        let sign = if acl.permission == PermissionType::Deny { "-" } else { "" };
        format!("{sign}{}{}", acl.resource_name, if acl.pattern_type == PatternType::Prefixed { ".." } else { "" })
    });
    acls.collect()
}

/// Returns when the mirror has compared all ACLs again. Each call needs another user.
async fn wait_for_poll(source: &Broker, target: &Broker, user: &str) {
    ok(source, &format!("acls create --user {user} --operation read --topic u")).await;
    wait_until(user, async || resources(target, user) == ["u"]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_acl_that_is_deleted_here_stays_deleted_whoever_has_created_it() {
    let (source, mut target) = start_pair().await;
    for user in ["copied", "both", "late"] {
        ok(&source, &format!("acls create --user {user} --operation read --topic t")).await;
    }
    ok(&target, "acls create --user both --operation read --topic t").await;
    start_mirror(&mut target, "--topics t,u --acls").await;
    ok(&target, "acls delete --user copied --execute").await;
    ok(&target, "acls delete --user both --execute").await;
    let bucket = target.bucket.clone();
    let mut target = bucket.start_with(target.stop().await).await;
    wait_for_poll(&source, &target, "first").await;
    assert_eq!(["copied", "both", "late"].map(|user| resources(&target, user).len()), [0, 0, 1]);

    // The source can grant it anew.
    ok(&source, "acls delete --user both --execute").await;
    wait_for_poll(&source, &target, "second").await;
    ok(&source, "acls create --user both --operation read --topic t").await;
    wait_until("the new ACL", async || resources(&target, "both") == ["t"]).await;

    target.client.promote(TOPIC, false).await;
    ok(&target, "acls delete --user late --execute").await;
    wait_for_poll(&source, &target, "third").await;
    assert!(resources(&target, "late").is_empty());
    tokio::join!(source.stop(), target.stop());
}

#[tokio::test(flavor = "multi_thread")]
async fn the_source_decides_on_the_acls_of_each_topic_until_the_call_that_promotes_it() {
    let (source, mut target) = start_pair().await;
    ok(&source, "topics create u").await;
    ok(&source, "acls create --user gone --operation read --topic t").await;
    ok(&source, "acls create --user app --operation read --topic t,u").await;
    start_mirror(&mut target, "--topics t,u --acls").await;
    wait_for_poll(&source, &target, "first").await;
    ok(&source, "acls delete --user gone --execute").await;
    target.client.promote(TOPIC, false).await;
    assert!(resources(&target, "gone").is_empty());

    ok(&source, "acls delete --user app --execute").await;
    ok(&source, "acls create --user new --operation read --topic *").await;
    wait_for_poll(&source, &target, "second").await;
    assert_eq!([resources(&target, "app"), resources(&target, "new")], [["t"], ["u"]]);
    says(&target, VERIFY, &["User:app on Topic \"t\" is only here", "User:new on Topic \"*\" is missing here"]).await;
    tokio::join!(source.stop(), target.stop());
}

#[tokio::test(flavor = "multi_thread")]
async fn wide_acls_apply_only_to_the_selected_topics_and_groups() {
    let (source, mut target) = start_pair().await;
    ok(&target, "topics create payroll").await;
    ok(&source, "groups reset g --topic t --to-offset 1 --execute").await;
    for acl in [
        "bob --operation all --topic * --group * --transactional-id bob",
        "carl --operation all --topic payroll --group hr --transactional-id hr",
        "dora --operation all --prefixed --topic shop,pay",
        "dora --deny --operation delete --topic *",
    ] {
        ok(&source, &format!("acls create --user {acl}")).await;
    }
    let flags = "--topics t,shop.*,pay.* --groups g --acls";
    start_mirror(&mut target, flags).await;
    assert_eq!(resources(&target, "bob"), ["t", "shop..", "g", "bob"]);
    assert_eq!(resources(&target, "dora"), ["-t", "shop..", "-shop.."]);
    assert!(resources(&target, "carl").is_empty());
    for command in [&format!("mirror create old {flags} --dry-run"), "mirror describe"] {
        says(&target, command, &["User:bob on Topic \"*\" is copied only for 2 of its names"]).await;
    }
    ok(&source, "acls delete --user bob --execute").await;
    wait_until("the deletion", async || resources(&target, "bob").is_empty()).await;
    tokio::join!(source.stop(), target.stop());
}

#[tokio::test(flavor = "multi_thread")]
async fn by_default_only_the_groups_of_the_topics_get_their_acls() {
    let (source, mut target) = start_pair().await;
    ok(&source, "topics create payroll").await;
    ok(&source, "groups reset g --topic t --to-offset 1 --execute").await;
    ok(&source, "groups reset hr --topic payroll --to-latest --execute").await;
    for acl in ["bob --group *", "carl --group hr", "dora --group g"] {
        ok(&source, &format!("acls create --operation read --user {acl}")).await;
    }
    start_mirror(&mut target, "--topics t --acls").await;
    wait_until("the ACLs", async || resources(&target, "dora") == ["g"]).await;
    assert_eq!(resources(&target, "bob"), ["g"]);
    assert!(resources(&target, "carl").is_empty());
    tokio::join!(source.stop(), target.stop());
}

#[tokio::test(flavor = "multi_thread")]
async fn acls_for_networks_are_copied_and_deleted() {
    let (source, mut target) = start_pair().await;
    ok(&source, "acls create --user a --operation read --topic t --host 2001:db8::/32").await;
    ok(&source, "acls create --user a --deny --operation read --topic t --host 192.0.2.0/24").await;
    start_mirror(&mut target, "--topics t --acls").await;
    says(&target, "acls list", &["2001:db8::/32", "192.0.2.0/24"]).await;
    ok(&source, "acls delete --user a --host 192.0.2.0/24 --execute").await;
    wait_until("the deletion", async || resources(&target, "a") == ["t"]).await;
    tokio::join!(source.stop(), target.stop());
}

#[tokio::test(flavor = "multi_thread")]
async fn an_allow_is_not_copied_without_the_denial_for_an_invalid_network() {
    let (read, allow, deny) = (Operation::Read.code(), PermissionType::Allow.code(), PermissionType::Deny.code());
    let source = ScriptedSource::start().await;
    source.state().create(TOPIC, 1, &[]);
    source.state().acls =
        vec![("t", "User:a", read, allow), ("t", "User:a@192.0.2.0/33", read, deny), ("t", "User:b", read, allow)];
    let target = mirror_of(&source, &[]).await;
    wait_until("an ACL", async || resources(&target, "b") == ["t"]).await;
    assert!(resources(&target, "a").is_empty());
    let warnings = ["would apply without the ACL Deny Read for User:a from 192.0.2.0/33", "this cluster enforces none"];
    says(&target, "mirror create old --topics .* --groups .* --acls --dry-run", &warnings).await;
    source.state().acls.push(("*", "User:*@192.0.2.0/33", Operation::All.code(), deny));
    wait_until("its deletion", async || resources(&target, "b").is_empty()).await;
    target.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn more_acls_than_fit_into_an_entry_arrive_with_their_denials_first() {
    let source = ScriptedSource::start().await;
    let acl =
        |user: String, permission: PermissionType| ("t", &*user.leak(), Operation::Read.code(), permission.code());
    source.state().acls.extend((0..10_000).map(|n| acl(format!("User:{n}"), PermissionType::Allow)));
    source.state().acls.push(acl("User:z".into(), PermissionType::Deny));
    let target = mirror_of(&source, &[]).await;
    wait_until("some ACLs", async || !target.server.cluster().view().acls().is_empty()).await;
    assert_eq!(resources(&target, "z"), ["-t"]);
    wait_until("all ACLs", async || target.server.cluster().view().acls().len() == 10_001).await;
    target.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_audit_log_has_the_acls_that_a_mirror_creates_and_deletes() {
    let source = ScriptedSource::start().await;
    source.state().acls = vec![("t", "User:a", Operation::Read.code(), PermissionType::Allow.code())];
    let (dir, port) = (tempfile::tempdir().unwrap(), ReservedPort::new());
    let address = SocketAddr::from(([127, 0, 0, 1], port.number));
    write_source_file(dir.path(), "old", source.address);
    let flags = "--internal-listen=127.0.0.1:0 --data-dir=data --audit-log=audit.json --mirror-sources-dir=.";
    let mut broker = Shell::new(dir.path(), &[]).spawn(&format!("serve --listen={address} {flags}"));
    wait_until("the broker to listen", async || TcpStream::connect(address).await.is_ok()).await;
    TestClient::connect_to(address, "app").await.create_mirror("old").await;
    for operation in ["CreateAcl", "DeleteAcl"] {
        let is_logged =
            |line: &str| [operation, "Mirror:old", "Topic:t", "User:a"].iter().all(|part| line.contains(part));
        wait_until(operation, async || {
            fs::read_to_string(dir.path().join("audit.json")).unwrap().lines().any(is_logged)
        })
        .await;
        source.state().acls.clear();
    }
    broker.kill().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_deletion_that_cannot_be_remembered_takes_effect_and_says_so() {
    let (source, mut target) = start_pair().await;
    start_mirror(&mut target, "--topics t --acls").await;
    // No poll shortens the list, which has room for two of these users.
    source.stop().await;
    target.client.wait_for_problem("the source is unreachable").await;
    let topics = Vec::from_iter((0..900).map(|n| n.to_string())).join(",");
    for (user, fits) in [("a", true), ("b", true), ("c", false)] {
        let user = user.repeat(1000);
        ok(&target, &format!("acls create --user {user} --operation read --topic {topics}")).await;
        let deletion = format!("acls delete --user {user} --execute");
        if fits {
            ok(&target, &deletion).await;
        } else {
            fails(&target, &deletion, &["a mirror may copy them again"]).await;
        }
        assert!(resources(&target, &user).is_empty());
    }
    target.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_wide_allow_that_was_copied_earlier_gets_the_denials_that_limit_it() {
    let (source, mut target) = start_pair().await;
    ok(&source, "acls create --user bob --operation read --topic *").await;
    ok(&source, "acls create --user bob --deny --operation read --prefixed --topic pay").await;
    start_mirror(&mut target, "--topics .* --acls").await;
    ok(&target, "mirror alter old --topics t,u").await;
    wait_for_poll(&source, &target, "first").await;
    for user in ["bob", "carl"] {
        ok(&source, &format!("acls create --user {user} --deny --operation read --topic payroll")).await;
    }
    ok(&source, "acls delete --user bob --deny --prefixed --topic pay --execute").await;
    wait_for_poll(&source, &target, "second").await;
    assert_eq!(resources(&target, "bob"), ["*", "-payroll"]);
    assert!(resources(&target, "carl").is_empty());
    tokio::join!(source.stop(), target.stop());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_narrowed_copy_does_not_return_to_the_region_of_its_original() {
    let (mut a, mut b) = start_pair().await;
    ok(&a, "acls create --user bob --operation read --topic *").await;
    start_mirror(&mut b, "--topics t --acls").await;
    assert_eq!(resources(&b, "bob"), ["t"]);
    a.client.demote(TOPIC).await;
    b.client.promote(TOPIC, false).await;
    start_mirror(&mut a, "--topics t,u --acls").await;
    // The poll that adopts the topic copies none of its ACLs.
    wait_for_poll(&b, &a, "first").await;
    assert_eq!(resources(&a, "bob"), ["*"]);
    tokio::join!(a.stop(), b.stop());
}

#[tokio::test(flavor = "multi_thread")]
async fn an_allow_is_not_copied_without_a_denial_that_was_deleted_here() {
    let (source, mut target) = start_pair().await;
    ok(&source, "acls create --user bob --deny --operation read --topic t").await;
    start_mirror(&mut target, "--topics t,u --acls").await;
    ok(&target, "acls delete --user bob --execute").await;
    ok(&source, "acls create --user bob --operation read --topic *").await;
    wait_for_poll(&source, &target, "first").await;
    assert_eq!(resources(&target, "bob"), ["u"]);
    tokio::join!(source.stop(), target.stop());
}
