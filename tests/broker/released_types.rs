//! Programs that were written for a release still compile, also if they name every field and variant of a type.

use std::net::Ipv4Addr;
use std::sync::Arc;

use bytes::BytesMut;
use kafka_protocol::protocol::Encodable;
use milepost::batch::build::BatchOptions;
use milepost::broker::BrokerServer;
use milepost::cache::{Cache, ClusterZonePeers};
use milepost::commit::{CommitLanes, SlotResolver, TxnMarkerClient};
use milepost::config::Config;
use milepost::coordinator::transaction::TransactionVerifier;
use milepost::ingest::Ingest;
use milepost::produce::{ProduceFrame, ProduceOutcome, ProduceService, Recompressor, TopicProduceConfigs};
use milepost::security::Permissions;
use milepost::server::ClientMeter;
use milepost::storage::{HedgeConfig, Hedger, InMemoryStore, ObjectPaths, ObjectStore};
use milepost::types::StorageClass;
use milepost::upload::{UploadConfig, UploadFailureLog, Uploader};
use tokio::sync::mpsc;

use crate::support::{TEST_TIMEOUT, TestClient, TestTopic, batches, config, record_batch};

#[cfg(not(feature = "test-format-level"))]
#[allow(dead_code, deprecated, clippy::all)]
mod release_0_2_0 {
    include!("../golden/releases/0.2.0/closed_types.rs");
}

#[cfg(not(feature = "test-format-level"))]
#[allow(dead_code, deprecated, clippy::all)]
mod release_0_2_1 {
    include!("../golden/releases/0.2.1/closed_types.rs");
}

#[cfg(not(feature = "test-format-level"))]
#[allow(dead_code, deprecated, clippy::all)]
mod release_0_2_2 {
    include!("../golden/releases/0.2.2/closed_types.rs");
}

const CLUSTER_ID: &str = "literal";

/// A write path as programs of 0.1.0 create it. The broker's own must stay unused, because its objects have the same ids.
async fn produce_service(broker: &BrokerServer, store: Arc<dyn ObjectStore>, config: &Config) -> ProduceService {
    let (cluster, shards) = (broker.cluster(), broker.shards());
    let (sealed, buffers) = mpsc::channel(1);
    let service = ProduceService {
        cluster: cluster.clone(),
        slots: Arc::new(SlotResolver::new(cluster.clone(), shards.clone())),
        ingest: Ingest::start(config.into(), [StorageClass::Regional], sealed),
        failed_sequences: Arc::default(),
        lanes: Arc::new(CommitLanes::new(cluster.clone(), shards.clone())),
        in_flight: Arc::default(),
        topic_configs: TopicProduceConfigs::new(config.into(), config.broker_id),
        recompressor: Recompressor::new(config.memory_bytes_max, config.request_bytes_max),
        shards: shards.clone(),
        verifier: Arc::new(TransactionVerifier::new(cluster.clone(), shards.clone())),
        txn_markers: TxnMarkerClient::new(cluster.clone(), shards.clone()),
    };
    let paths = ObjectPaths::new(CLUSTER_ID, 1).unwrap();
    let peers = Arc::new(ClusterZonePeers::new(cluster.clone()));
    let uploader = Uploader {
        config: UploadConfig {
            broker: config.broker_id,
            epoch: cluster.epoch(),
            put_timeout: TEST_TIMEOUT,
            commit_timeout: TEST_TIMEOUT,
        },
        cache: Arc::new(Cache::open(store.clone(), paths.clone(), peers, config.into()).await.unwrap()),
        store,
        paths,
        hedger: Hedger::new(HedgeConfig::from_percent(config.hedge_percent)),
        lanes: service.lanes.clone(),
        settled: Arc::default(),
        failed_sequences: service.failed_sequences.clone(),
        counters: Arc::default(),
        served_bytes: Arc::default(),
        object_access: Arc::default(),
        failure_log: UploadFailureLog::default(),
    };
    tokio::spawn(uploader.run(buffers));
    service
}

#[tokio::test]
async fn a_literal_of_produce_service_commits_to_every_kind_of_topic_before_it_responds() {
    for topic_config in [
        ("milepost.storage.class", "regional"),
        ("milepost.storage.class", "journal"),
        ("milepost.acks.early", "true"),
        ("milepost.archive.strict", "true"),
    ] {
        let dir = tempfile::tempdir().unwrap();
        let store = Arc::new(InMemoryStore::new());
        let config = config(dir.path(), &["--cluster-id", CLUSTER_ID]);
        let broker = BrokerServer::start_with_store(store.clone(), config.clone()).await.unwrap();
        let mut client = TestClient::connect(&broker).await;
        let topic = TestTopic::create(&mut client, 1, &[topic_config]).await;
        let service = Arc::new(produce_service(&broker, store, &config).await);

        let mut body = BytesMut::new();
        topic.produce_request(9, 1, &[record_batch(3, &BatchOptions::default())]).encode(&mut body, 9).unwrap();
        let frame = ProduceFrame { bytes: body.len(), memory: Arc::new(()) };
        let meter = ClientMeter::new(Ipv4Addr::LOCALHOST.into(), "PLAINTEXT".into());
        let outcome = service.start(9, body.freeze(), frame, &Permissions::unrestricted(), &meter).await.unwrap().await;
        assert!(matches!(outcome, Ok(ProduceOutcome::Response(_))), "{topic_config:?}");

        let fetched = topic.fetch_partition(&mut client, 12, 0, 1 << 20).await;
        assert_eq!((fetched.high_watermark, batches(&fetched).len()), (3, 1), "{topic_config:?}");
        broker.shut_down().await;
    }
}
