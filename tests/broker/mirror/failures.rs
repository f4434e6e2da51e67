//! A fault of the source is named, affects only its topics, and changes no copied record.

use milepost_security::{Operation, PermissionType};
use milepost_wire::batch::build::BatchOptions;
use milepost_wire::protocol::ErrorCode;
use serde_json::json;

use super::harness::*;
use super::scripted_source::ScriptedSource;
use crate::support::{TOPIC, batches, record_batch, wait_for_metadata, wait_until};

/// Of the batch that a restore writes in place of lost records.
const GAP_SEQUENCE: i32 = -3;

#[tokio::test(flavor = "multi_thread")]
async fn each_fault_of_a_log_fails_its_topic_alone() {
    const FAULTS: [(&str, &str); 9] = [
        ("grown", "epoch 0 of the source ends at 2"),
        ("shorter", "epoch 0 of the source ends at 2"),
        ("lost_epoch", "lacks the copy's batch at offset 3"),
        ("restored", "lacks the copy's batch at offset 3"),
        ("gap", "lacks the copy's batch at offset 3"),
        ("overlap", "reaches beyond the copy"),
        ("recreated", "created another one"),
        ("stale", "delete.retention.ms"),
        ("epoch", "leader epoch 2000000"),
    ];
    let source = ScriptedSource::start().await;
    for name in FAULTS.map(|(name, _)| name).into_iter().chain([TOPIC]) {
        let compacted = [("cleanup.policy", "compact"), ("delete.retention.ms", "0")];
        let mut state = source.state();
        let log = state.create(name, 1, if name == "stale" { &compacted } else { &[] });
        log.append(plain(2));
        log.epoch = (name == "lost_epoch").into();
        log.append(plain(2));
    }
    let mut target = mirror_of(&source, &[]).await;
    for (name, _) in FAULTS {
        target.client.wait_for_topic(name, |topic| topic["progress"]["lag_records"] == 0).await;
    }
    {
        let mut state = source.state();
        ["grown", "shorter", "lost_epoch", "overlap"].into_iter().for_each(|name| state.log(name).truncate(2));
        state.log("lost_epoch").epoch = 0;
        ["grown", "grown", "lost_epoch", "lost_epoch"].into_iter().for_each(|name| state.log(name).append(plain(2)));
        state.log("lost_epoch").epoch = 2;
        state.log("overlap").append(plain(5));
        // A restored source that does not fence the old leader epoch.
        let restored = state.log("restored");
        restored.truncate(2);
        (restored.end, restored.epoch) = (4, 1 << 16);
        restored.append(plain(1));
        restored.epoch = 0;
        let gap = state.log("gap");
        gap.truncate(2);
        gap.epoch = 0;
        gap.append(emptied(record_batch(4, &BatchOptions { base_sequence: GAP_SEQUENCE, ..BatchOptions::default() })));
        state.create("recreated", 1, &[]).append(plain(9));
        state.log("stale").end += 1;
        state.log("stale").append(plain(1));
        state.log("epoch").epoch = 2_000_000;
        state.log("epoch").append(plain(1));
        // An ordinary election.
        state.log(TOPIC).epoch += 1;
        state.log(TOPIC).append(plain(1));
    }
    for (name, reason) in FAULTS {
        target.client.wait_for_failure(name, reason).await;
        let copy = named(&target.server, name).fetch_partition(&mut target.client, 13, 0, 1 << 20).await;
        assert_eq!((copy.high_watermark, batches(&copy).len()), (4, 2), "{name}");
    }
    target.client.wait_for_end(5).await;

    let planned = json!({ "promote": { "topics": "grown,t", "force": false, "quiet_ms": 0, "ignored_groups": [] } });
    assert!(target.client.try_mirror(planned).await.unwrap_err().contains("needs --force"));
    target.client.wait_for_topic(TOPIC, |topic| topic["state"] == "mirroring").await;
    target.client.mirror(json!({ "recopy": { "mirror": "old", "topics": "recreated" } })).await;
    target
        .client
        .wait_for_topic("recreated", |topic| {
            topic["progress"] == json!({ "records": 9, "lag_records": 0, "seconds_left": null })
        })
        .await;
    target.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_emptied_copy_whose_last_epoch_is_lost_passes_a_gap_but_no_other_records() {
    for is_restored in [false, true] {
        let source = ScriptedSource::start().await;
        {
            let mut state = source.state();
            let log = state.create(TOPIC, 1, &[]);
            log.append(plain(2));
            log.epoch = 1;
            log.append(plain(2));
        }
        let mut target = mirror_of(&source, &[]).await;
        target.client.wait_for_end(4).await;
        source.state().log(TOPIC).start = 4;
        wait_until("an empty copy", async || target.partition().log_start_offset.0 == 4).await;
        {
            let mut state = source.state();
            let log = state.log(TOPIC);
            log.truncate(2);
            (log.start, log.epoch) = (0, 0);
            if is_restored {
                let gap = BatchOptions { base_sequence: GAP_SEQUENCE, ..BatchOptions::default() };
                log.append(emptied(record_batch(4, &gap)));
            } else {
                (0..2).for_each(|_| log.append(plain(2)));
            }
            log.epoch = if is_restored { 1 << 16 } else { 2 };
            log.append(plain(1));
        }
        if !is_restored {
            target.client.wait_for_failure(TOPIC, "lacks the copy's batch at offset 3").await;
        }
        target.client.wait_for_end(if is_restored { 7 } else { 4 }).await;
        target.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_emptied_copy_continues_after_a_restore_of_its_source_but_not_after_a_truncation() {
    let source = ScriptedSource::start().await;
    source.state().create(TOPIC, 1, &[]).append(plain(2));
    let mut target = mirror_of(&source, &[]).await;
    target.client.wait_for_end(2).await;
    source.state().log(TOPIC).start = 2;
    wait_until("an empty copy", async || target.partition().log_start_offset.0 == 2).await;
    {
        let mut state = source.state();
        let log = state.log(TOPIC);
        (log.start, log.epoch) = (0, 1 << 16);
        log.append(plain(1));
    }
    target.client.wait_for_end(3).await;

    source.state().log(TOPIC).start = 3;
    wait_until("an empty copy", async || target.partition().log_start_offset.0 == 3).await;
    {
        let mut state = source.state();
        let log = state.log(TOPIC);
        log.start = 0;
        log.truncate(2);
        (0..2).for_each(|_| log.append(plain(1)));
    }
    target.client.wait_for_failure(TOPIC, "has diverged").await;
    target.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn problems_that_may_pass_are_named_and_the_copy_continues_after_them() {
    let source = ScriptedSource::start().await;
    source.state().create(TOPIC, 1, &[]).append(plain(1));
    source.state().topics.get_mut(TOPIC).unwrap().fetch_error = ErrorCode::TopicAuthorizationFailed.code();
    source.state().create("taken", 1, &[]).append(plain(1));
    let mut target = start_target(&[]).await;
    target.client.create_topic("taken", 1).await;
    let create = |name: &str| json!({ "create": { "mirror": name, "options": { "topics": ".*" }, "dry_run": false } });
    assert!(target.client.try_mirror(create("old")).await.unwrap_err().contains("old.properties"));
    assert!(target.client.try_mirror(create("../old")).await.unwrap_err().contains("the name of a mirror"));
    write_source_file(target.bucket.dir.path(), "old", target.server.address());
    assert!(target.client.try_mirror(create("old")).await.unwrap_err().contains("the id of this cluster"));
    write_source_file(target.bucket.dir.path(), "old", source.address);
    assert!(mentions(&target.client.mirror(create("old")).await["warnings"], "name conflict: topic taken"));

    target.client.wait_for_problem("name conflict: topic taken").await;
    target.client.wait_for_topic(TOPIC, |topic| mentions(&topic["problems"], "lacks the permission Read")).await;
    source.state().topics.get_mut(TOPIC).unwrap().fetch_error = 0;
    target.client.wait_for_topic(TOPIC, |topic| topic["problems"] == json!([])).await;
    target.client.wait_for_end(1).await;

    source.state().is_down = true;
    target.client.wait_for_problem("the source is unreachable").await;
    // The file is read again.
    let other = ScriptedSource::start().await;
    other.state().cluster_id = "other".into();
    write_source_file(target.bucket.dir.path(), "old", other.address);
    target.client.wait_for_problem("is in cluster \"other\"").await;
    write_source_file(target.bucket.dir.path(), "old", source.address);
    source.state().is_down = false;
    source.state().log(TOPIC).append(plain(1));
    target.client.wait_for_end(2).await;
    assert_eq!(named(&target.server, "taken").fetch_partition(&mut target.client, 13, 0, 100).await.high_watermark, 0);

    source.state().topics.remove(TOPIC);
    target.client.wait_for_topic(TOPIC, |topic| mentions(&topic["problems"], "no such topic")).await;
    let refused = target.client.try_mirror(json!({ "recopy": { "mirror": "old", "topics": TOPIC } })).await;
    assert!(refused.unwrap_err().contains("nothing was deleted"));
    assert_eq!(read_batches(&mut target.client, 0).await.len(), 2);
    target.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_mirror_deletes_only_the_acls_that_it_has_created_and_none_after_a_promotion() {
    let (read, write) = (Operation::Read.code(), Operation::Write.code());
    let (allow, deny) = (PermissionType::Allow.code(), PermissionType::Deny.code());
    let source = ScriptedSource::start().await;
    source.state().acls = vec![("a", "User:both", read, allow)];
    let mut target = mirror_of(&source, &[]).await;
    wait_for_metadata(&target.server, |view| view.acls().len() == 1).await;
    // The ACL is then a local one.
    target.client.mirror(json!({ "delete": { "mirror": "old" } })).await;
    target.client.create_mirror("old").await;
    source.state().acls.extend([("a", "User:copied", write, allow), ("a", "User:*", write, deny)]);
    target
        .client
        .wait_for_report(|mirrors| mentions(&mirrors[0]["notes"], "Deny Write for User:*").then_some(json!(0)))
        .await;
    let users =
        || Vec::from_iter(target.server.cluster().view().acls().iter().map(|acl| acl.principal.name().to_owned()));
    wait_until("two ACLs", async || users() == ["both", "copied"]).await;
    source.state().acls.clear();
    wait_until("one ACL", async || users() == ["both"]).await;

    source.state().acls = vec![(TOPIC, "User:moved", read, allow)];
    source.state().create(TOPIC, 1, &[]);
    wait_until("a new ACL", async || users() == ["both", "moved"]).await;
    target.client.wait_for_topic(TOPIC, |topic| topic["state"] == "mirroring").await;
    target.client.promote(TOPIC, true).await;
    target.client.demote(TOPIC).await;
    source.state().acls.clear();
    target
        .client
        .wait_for_report(|mirrors| mentions(&mirrors[0]["notes"], "stays, although").then_some(json!(0)))
        .await;
    assert_eq!(users(), ["both", "moved"]);
    target.stop().await;
}
