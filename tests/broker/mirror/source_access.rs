//! What a new mirror finds out about its source, and how a running one reaches it.

use milepost_wire::protocol::ErrorCode;
use serde_json::{Value, json};
use tokio::io::copy_bidirectional;
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;

use super::harness::*;
use super::old_formats::old_messages;
use super::scripted_source::ScriptedSource;
use crate::support::TOPIC;

fn create(dry_run: bool) -> Value {
    json!({ "create": { "mirror": "old", "options": { "topics": ".*" }, "dry_run": dry_run } })
}

#[tokio::test(flavor = "multi_thread")]
async fn a_source_without_a_usable_fetch_is_refused() {
    let source = ScriptedSource::start().await;
    source.state().has_old_fetch = true;
    let mut target = start_target(&[]).await;
    write_source_file(target.bucket.dir.path(), "old", source.address);
    for dry_run in [true, false] {
        assert!(target.client.try_mirror(create(dry_run)).await.unwrap_err().contains("Kafka 3.1"));
    }
    assert_eq!(target.client.mirror(json!({ "describe": {} })).await["mirrors"], json!([]));
    target.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_dry_run_names_the_topics_whose_records_cannot_be_copied() {
    let source = ScriptedSource::start().await;
    {
        let mut state = source.state();
        state.create("intact", 2, &[]).append(plain(1));
        let old = state.create("old_format", 1, &[]);
        (old.batches, old.end) = (old_messages(), 117);
        let mut damaged = plain(1).to_vec();
        damaged[70] ^= 1;
        state.create("damaged", 1, &[]).append(damaged.into());
        state.create("denied", 3, &[]);
        state.topics.get_mut("denied").unwrap().fetch_error = ErrorCode::TopicAuthorizationFailed.code();
    }
    let mut target = start_target(&[]).await;
    write_source_file(target.bucket.dir.path(), "old", source.address);
    for dry_run in [true, false] {
        let warnings = target.client.mirror(create(dry_run)).await["warnings"].take();
        for (name, reason) in [
            ("damaged", "the source returns a damaged batch"),
            ("denied", "the mirror's user lacks the permission Read"),
        ] {
            assert!(
                mentions(&warnings, &format!("topic {name} fails a trial fetch: partition 0: {reason}")),
                "{warnings}"
            );
        }
        assert_eq!(warnings.to_string().matches("trial fetch").count(), 2, "{warnings}");
    }
    target.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_mirror_uses_the_known_brokers_when_its_bootstrap_address_is_gone() {
    let source = ScriptedSource::start().await;
    source.state().create(TOPIC, 1, &[]).append(plain(1));
    let mut target = start_target(&[]).await;
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    write_source_file(target.bucket.dir.path(), "old", listener.local_addr().unwrap());
    let address = source.address;
    let bootstrap = tokio::spawn(async move {
        let mut connections = JoinSet::new();
        while let Ok((mut client, _)) = listener.accept().await {
            let mut broker = TcpStream::connect(address).await.unwrap();
            connections.spawn(async move { copy_bidirectional(&mut client, &mut broker).await });
        }
    });
    target.client.create_mirror("old").await;
    target.client.wait_for_end(1).await;

    bootstrap.abort();
    assert!(bootstrap.await.unwrap_err().is_cancelled());
    source.state().groups.entry("g".into()).or_default().offsets.insert(TOPIC, 1);
    source.state().create("later", 1, &[]).append(plain(1));
    target.client.wait_for_topic("later", |topic| topic["progress"]["lag_records"] == 0).await;
    target.client.wait_for_topic(TOPIC, |topic| topic["groups"]["g"] == "equal").await;
    target.stop().await;
}
