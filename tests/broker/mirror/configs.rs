//! A copy has the configs of its source, whatever the defaults of this cluster become.

use super::commands::*;
use super::harness::*;
use super::scripted_source::ScriptedSource;
use crate::restore::harness::Broker;
use crate::support::{TOPIC, wait_until};

const AFTER: &str = "message.timestamp.after.max.ms";
const BEFORE: &str = "message.timestamp.before.max.ms";
const DIFFERENCE: &str = "message.timestamp.difference.max.ms";
const NO_LIMIT: &str = "9223372036854775807";

fn stored(broker: &Broker, topic: &str, name: &str) -> String {
    broker.server.cluster().view().topic_by_name(topic).unwrap().configs.get(name).cloned().unwrap_or_default()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_config_that_equals_the_default_is_stored_also_in_an_existing_copy() {
    let (source, mut target) = start_pair().await;
    ok(&source, "topics create u --config retention.ms=604800000").await;
    start_mirror(&mut target, "--topics t,u").await;
    let found = ["retention.ms", "cleanup.policy", AFTER].map(|name| stored(&target, "u", name));
    assert_eq!(found, ["604800000", "delete", ""]);
    ok(&source, &format!("topics alter u --config {AFTER}=3600000")).await;
    wait_until("the config", async || stored(&target, "u", AFTER) == "3600000").await;
    tokio::join!(source.stop(), target.stop());
}

#[tokio::test(flavor = "multi_thread")]
async fn verify_compares_configs_offsets_and_acls_at_the_time_of_the_call() {
    let (mut source, mut target) = start_pair().await;
    start_mirror(&mut target, "--topics t --groups .* --acls").await;
    says(&target, &format!("{VERIFY} --strict"), &["agree with the source"]).await;
    target.client.promote(TOPIC, true).await;
    ok(&source, &format!("topics alter t --config {AFTER}=3600000 --config retention.bytes=999999")).await;
    ok(&source, "acls create --deny --user a --operation read --group g").await;
    source.client.commit(1).await;
    let warnings = [
        "retention.bytes is \"-1\" here, and \"999999\" at the source",
        "after.max.ms=3600000 is set at the source, and only a default here",
        "group \"g\" has no offset in t-0 here",
        "Deny Read for User:a on Group \"g\" is missing here",
    ];
    says(&target, VERIFY, &warnings).await;
    fails(&target, &format!("{VERIFY} --strict"), &warnings).await;
    tokio::join!(source.stop(), target.stop());
}

#[tokio::test(flavor = "multi_thread")]
async fn configs_that_kafka_has_replaced_are_translated_or_named() {
    let source = ScriptedSource::start().await;
    source.state().create("kafka-3.6", 1, &[(DIFFERENCE, "5"), (AFTER, "7"), (BEFORE, NO_LIMIT)]);
    source.state().create(
        TOPIC,
        1,
        &[(DIFFERENCE, NO_LIMIT), ("message.format.version", "2.8"), ("segment.bytes", "14")],
    );
    source.state().own_configs = vec!["message.format.version"];
    let mut target = mirror_of(&source, &[]).await;
    target.client.wait_for_topic(TOPIC, |topic| topic["state"] == "mirroring").await;
    assert_eq!(stored(&target, TOPIC, AFTER), NO_LIMIT);
    assert_eq!([AFTER, BEFORE].map(|name| stored(&target, "kafka-3.6", name)), ["7", "5"]);
    for command in ["mirror create old --topics .* --groups .* --acls --dry-run", PROMOTE] {
        says(
            &target,
            command,
            &["warning: topic t: the config message.format.version", "warning: topic t: the config segment.bytes"],
        )
        .await;
    }
    target.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn cleaned_records_are_checked_with_configs_that_are_not_copied_yet() {
    let source = ScriptedSource::start().await;
    source.state().create(TOPIC, 1, &[]).append(plain(2));
    let mut target = mirror_of(&source, &[]).await;
    target.client.wait_for_end(2).await;
    {
        let mut state = source.state();
        let configs = &mut state.topics.get_mut(TOPIC).unwrap().configs;
        configs.extend([("cleanup.policy", "compact"), ("delete.retention.ms", "0")]);
        let log = state.log(TOPIC);
        log.end += 1;
        log.append(plain(1));
    }
    target.client.wait_for_failure(TOPIC, "delete.retention.ms").await;
    target.stop().await;
}
