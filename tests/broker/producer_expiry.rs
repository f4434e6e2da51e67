//! Producers that have been idle for a long time are removed from the state of their partitions.

use std::time::UNIX_EPOCH;

use milepost_records::commit::{ProducerLimits, Sequencers, expire_producers};
use milepost_types::Partition;

use crate::configs::{BROKER_RESOURCE, SET, alter};
use crate::support::{TOPIC, TestTopic, idempotent_options, record_batch, start_broker};

fn now_ms() -> i64 {
    UNIX_EPOCH.elapsed().expect("the clock is after 1970").as_millis() as i64
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_producers_that_are_idle_since_the_given_time_expire() {
    let (broker, mut client, _dir) = start_broker().await;
    let topic = TestTopic::create(&mut client, 1, &[]).await;
    let start = now_ms();
    for (producer, offset) in [(0, 0), (1, 3)] {
        let batch = record_batch(3, &idempotent_options(producer, 0));
        assert_eq!(topic.produce_batches(&mut client, 9, &[batch]).await.base_offset, offset);
    }
    let view = broker.cluster().view();
    let placed = view.topic_by_name(TOPIC).unwrap();
    let partition = Partition { topic: placed.id, index: 0 };
    let shard = broker.shards().get(placed.placement[0]).unwrap();
    let sequencers = Sequencers::default();
    sequencers.open(shard.clone());
    let producer_count = || shard.replica().read(|state| state.partition(&partition).unwrap().producers().count());
    let applied = *shard.group.applied().borrow();
    let limits = ProducerLimits::default();
    let expire = async |before| {
        let now = before + limits.idle_ms_max;
        expire_producers(std::slice::from_ref(&shard), &sequencers, limits, now).await;
    };
    expire(start).await;
    assert_eq!((producer_count(), *shard.group.applied().borrow()), (2, applied), "no entry without idle producers");
    expire(now_ms() + 1).await;
    assert_eq!(producer_count(), 0);
    broker.shut_down().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_broker_config_sets_the_idle_time_from_ten_minutes_on() {
    let (broker, mut client, _dir) = start_broker().await;
    assert_eq!(ProducerLimits::of(broker.cluster()).idle_ms_max, 86_400_000);
    for (resource, value, expected) in [("", "604800000", 604_800_000), ("0", "600001", 600_001), ("0", "1", 600_000)] {
        assert_eq!(alter(&mut client, BROKER_RESOURCE, resource, ("producer.id.expiration.ms", SET, value)).await, 0);
        assert_eq!(ProducerLimits::of(broker.cluster()).idle_ms_max, expected);
    }
    broker.shut_down().await;
}
