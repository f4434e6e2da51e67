use kafka_protocol::messages::CreateTopicsRequest;
use kafka_protocol::messages::create_topics_request::{CreatableTopic, CreatableTopicConfig};
use milepost_wire::protocol::ErrorCode;

use super::harness::{CLASS, JOURNAL};
use crate::configs::{SET, TOPIC_RESOURCE, alter};
use crate::strict_topics::call;
use crate::support::{TOPIC, TestTopic, start_broker, str_bytes};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn configs_that_cannot_work_together_are_refused_with_the_reason() {
    let (broker, mut client, _dir) = start_broker().await;
    let (early, strict, relaxed) =
        (("milepost.acks.early", " True"), ("milepost.archive.strict", "true"), ("milepost.latency", "relaxed"));
    let compact = ("cleanup.policy", "delete, compact");
    for pair in [
        [JOURNAL, early],
        [JOURNAL, strict],
        [(CLASS, "auto"), relaxed],
        [early, strict],
        [early, relaxed],
        [early, compact],
    ] {
        let configs = pair.map(|(name, value)| {
            CreatableTopicConfig::default().with_name(str_bytes(name)).with_value(Some(str_bytes(value)))
        });
        let topic = CreatableTopic::default().with_name(str_bytes(TOPIC).into()).with_configs(configs.into());
        let request =
            CreateTopicsRequest::default().with_topics(vec![topic.with_num_partitions(1).with_replication_factor(1)]);
        let message = call(&broker, 7, request).await.topics[0].error_message.clone().unwrap();
        assert!(message.starts_with(pair[0].0) && message.contains(pair[1].0), "{message:?}");
    }
    TestTopic::create(&mut client, 1, &[early]).await;
    assert_eq!(
        alter(&mut client, TOPIC_RESOURCE, TOPIC, (compact.0, SET, compact.1)).await,
        ErrorCode::InvalidConfig.code()
    );
    broker.shut_down().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_single_broker_writes_journal_topics_to_the_bucket() {
    let (broker, mut client, dir) = start_broker().await;
    let topic = TestTopic::create(&mut client, 1, &[JOURNAL]).await;
    assert_eq!(topic.produce_records(&mut client, 1).await.error_code, 0);
    assert!(!dir.path().join("journal").exists());
    broker.shut_down().await;
}
