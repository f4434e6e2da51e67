//! Configs that are accepted without effect cause a warning.

use kafka_protocol::messages::create_topics_request::{CreatableTopic, CreatableTopicConfig};
use kafka_protocol::messages::{ApiKey, CreateTopicsRequest, CreateTopicsResponse};
use tracing::subscriber::{NoSubscriber, set_default};
use tracing::{Dispatch, Level};

use crate::configs::{BROKER_RESOURCE, GROUP_RESOURCE, SET, TOPIC_RESOURCE, alter};
use crate::support::{TOPIC, start_broker, str_bytes};

/// The broker runs in the thread of the test, which has the subscriber.
#[tokio::test]
async fn setting_a_config_without_effect_logs_its_name_once() {
    let file = tempfile::NamedTempFile::new().unwrap();
    // With only one dispatcher, `tracing` disables a message for all threads if another test reaches it first.
    let _second = Dispatch::new(NoSubscriber::default());
    let subscriber = tracing_subscriber::fmt().json().flatten_event(true).with_max_level(Level::WARN);
    let _subscriber = set_default(subscriber.with_writer(file.reopen().unwrap()).finish());
    let (broker, mut client, _dir) = start_broker().await;
    let config = CreatableTopicConfig::default().with_name(str_bytes("flush.ms")).with_value(Some(str_bytes("5")));
    let topic = CreatableTopic::default().with_name(str_bytes(TOPIC).into()).with_configs(vec![config]);
    let topics = vec![topic.with_num_partitions(1).with_replication_factor(1)];
    let request = CreateTopicsRequest::default().with_topics(topics);
    let created: CreateTopicsResponse = client.request(ApiKey::CreateTopics, 7, &request).await;
    assert_eq!(created.topics[0].error_code, 0);
    let mut expected = vec!["flush.ms"];
    for (kind, resource, name, value, is_logged) in [
        (TOPIC_RESOURCE, TOPIC, "retention.ms", "5000", false),
        (TOPIC_RESOURCE, TOPIC, "preallocate", "false", false),
        (TOPIC_RESOURCE, TOPIC, "preallocate", "true", true),
        (GROUP_RESOURCE, "g", "streams.num.warmup.replicas", "3", true),
        (BROKER_RESOURCE, "", "log.flush.interval.messages", "1", true),
        (BROKER_RESOURCE, "0", "num.io.threads", "3", true),
        (BROKER_RESOURCE, "0", "plugin.token", "hidden-value", true),
    ] {
        assert_eq!(alter(&mut client, kind, resource, (name, SET, value)).await, 0, "{name}");
        expected.extend(is_logged.then_some(name));
    }
    broker.shut_down().await;
    let log = std::fs::read_to_string(file.path()).unwrap();
    let warnings = log.lines().filter(|line| line.contains("have no effect"));
    let logged = warnings.map(|line| serde_json::from_str::<serde_json::Value>(line).unwrap()["configs"].take());
    assert_eq!(logged.collect::<Vec<_>>(), expected);
    assert!(!log.contains("hidden-value"));
}
