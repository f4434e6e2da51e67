//! Producer ids do not collide with those that running producers got elsewhere.

use kafka_protocol::messages::{ApiKey, InitProducerIdRequest, InitProducerIdResponse};
use milepost_shard::{BatchMetadata, ObjectAppend, PartitionBatches, ProducerSequence, Slot};
use milepost_types::{ObjectId, Producer};

use crate::support::{TestTopic, idempotent_options, record_batch, start_broker};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn records_of_a_producer_with_an_id_from_kafka_are_no_duplicates() {
    let (broker, mut client, _dir) = start_broker().await;
    let topic = TestTopic::create(&mut client, 1, &[]).await;
    let request = InitProducerIdRequest::default().with_transactional_id(None);
    let local: InitProducerIdResponse = client.request(ApiKey::InitProducerId, 4, &request).await;
    let first_of_kafka = 0;
    for (producer_id, offset) in [(local.producer_id.0, 0), (first_of_kafka, 3)] {
        let batch = record_batch(3, &idempotent_options(producer_id, 0));
        assert_eq!(topic.produce_batches(&mut client, 9, &[batch]).await.base_offset, offset);
    }
    broker.shut_down().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn ids_are_high_but_a_pointer_with_its_own_producer_takes_less_than_twenty_bytes() {
    let (broker, _client, _dir) = start_broker().await;
    let mut parts = Vec::new();
    let mut previous = (1 << 38) - 1;
    // Several blocks of ids.
    for slot in 0..2500 {
        let id = broker.cluster().next_producer_id().await.unwrap();
        assert!(previous < id && id < 1 << 39, "{id} after {previous}");
        previous = id;
        let producer = Producer { id, epoch: 0 };
        let sequence = Some(ProducerSequence { producer, base_sequence: 1_000_000, transaction: None });
        let batches = vec![BatchMetadata { len: 65_000, offset_count: 64, max_timestamp: 0, sequence }];
        parts.push(PartitionBatches { slot: Slot(slot), start: u64::from(slot) * 65_000, batches });
    }
    let append = ObjectAppend { object: ObjectId::default(), previous_sequence: 0, parts };
    assert!(append.encode().len() < 20 * append.parts.len());
    broker.shut_down().await;
}
