//! The clients of each zone.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use kafka_protocol::messages::create_topics_request::CreatableTopic;
use kafka_protocol::messages::offset_commit_request::{OffsetCommitRequestPartition, OffsetCommitRequestTopic};
use kafka_protocol::messages::{
    CreateTopicsRequest, DeleteTopicsRequest, MetadataRequest, OffsetCommitRequest, TopicName,
};
use kafka_protocol::protocol::StrBytes;
use milepost_base::runtime::now_ms;
use milepost_wire::batch::build::{BatchOptions, NewRecord, batch};
use tokio::task::spawn_local;
use tokio::time::sleep;
use uuid::Uuid;

use super::consumer::consume_and_check;
use super::transactions::{TransactionalProducer, fetch_group_offset};
use super::{Run, STRICT_TOPIC, random_time};
use crate::cluster::{REPLICAS, SimulatedCluster};
use crate::compacted::{self, KeyedProducer};
use crate::connection::call;
use crate::producer::{BACKOFF, SimulatedProducer, produce_request};
use crate::run_operator;
use crate::session::{Protocol, Session, Target};
use crate::unsequenced::UnsequencedProducer;

/// The values of the producer without idempotence begin with this.
pub const UNSEQUENCED: &str = "via";

pub async fn run_zone(run: Rc<Run>, zone: i32) -> turmoil::Result {
    let cluster = &run.cluster;
    if zone == 1 && run.plan.has_faults {
        spawn_local(run_operator(cluster.clone()));
    } else if zone == 1 {
        cluster.create_topics().await;
    }
    cluster.wait_for_topics().await;
    let end_production = || cluster.producing_zones.update(|zones| zones - 1);
    if zone == 1 {
        let (topics, ..) = tokio::join!(
            change_topics(&run),
            produce_without_retries(cluster),
            commit_strict_offsets(&run),
            produce_keyed(cluster)
        );
        end_production();
        compacted::scan_repeatedly(cluster).await;
        compacted::final_scan(cluster, cluster.random_broker()).await;
        check_topics(&run, topics).await;
    } else {
        let protocol = if zone == 2 { Protocol::TransactionsV1 } else { Protocol::TransactionsV2 };
        let idempotent = SimulatedProducer::run(cluster.clone(), format!("p{zone}"));
        let producing = async {
            let transactional = TransactionalProducer::run(&run, protocol);
            let (.., unsequenced) = tokio::join!(idempotent, transactional, UnsequencedProducer::run(cluster, zone));
            end_production();
            unsequenced
        };
        let (unsequenced, ()) = tokio::join!(producing, consume_and_check(&run, zone == 2));
        unsequenced.check(cluster.random_broker()).await;
    }
    cluster.scanning_zones.update(|zones| zones - 1);
    // The simulation stops when its clients return.
    std::future::pending().await
}

/// In some seeds, log cleaning meets gaps and the markers of a restore.
async fn produce_keyed(cluster: &SimulatedCluster) {
    if cluster.mutant.is_none() && rand::random_bool(0.3) {
        KeyedProducer::run(cluster, Protocol::TransactionsV2).await;
    }
}

/// Without idempotence. Each value is sent once, so it may be stored only once.
async fn produce_without_retries(cluster: &SimulatedCluster) {
    for number in (0..).take_while(|_| cluster.is_producing.get()) {
        let (broker, partition) = (cluster.random_broker(), rand::random_range(0..cluster.setup.topic_partitions));
        let value = format!("{UNSEQUENCED}{broker}.{number}");
        cluster.history.record_send(&value);
        let bytes = batch(&[NewRecord::value(value.as_bytes(), now_ms())], &BatchOptions::default());
        if let Ok(response) = call(broker, 9, &produce_request(cluster.setup.topic_partition(partition), &bytes)).await
            && let produced = &response.responses[0].partition_responses[0]
            && produced.error_code == 0
        {
            cluster.history.record_ack(partition, &value, Some(produced.base_offset));
        }
        sleep(random_time(400)).await;
    }
}

/// R7 for group offsets.
async fn commit_strict_offsets(run: &Run) {
    let mut session = Session::new(&run.cluster, "strict".to_owned(), Protocol::Idempotent);
    // A request without a response may replace a later offset.
    let mut late = BTreeSet::new();
    for offset in (0..).take_while(|_| run.cluster.is_producing.get()) {
        let topic = OffsetCommitRequestTopic::default()
            .with_name(StrBytes::from_static_str(STRICT_TOPIC).into())
            .with_partitions(vec![OffsetCommitRequestPartition::default().with_committed_offset(offset)]);
        let request =
            OffsetCommitRequest::default().with_group_id(session.name.clone().into()).with_topics(vec![topic]);
        session.has_lost_request = false;
        let sent = session.send(Target::GroupCoordinator, 8, &request, |r| r.topics[0].partitions[0].error_code);
        sent.await.expect("only transactions are fenced");
        late.extend(session.has_lost_request.then_some(offset));
        run.pause().await;
        let fetched = fetch_group_offset(&mut session, STRICT_TOPIC).await.expect("only transactions are fenced");
        if fetched != offset && !late.contains(&fetched) {
            run.report(format!("R7: the group offset is {fetched}, but {offset} was acknowledged"));
        }
    }
}

/// Creates and deletes topics. Returns those whose last change was acknowledged, with their ids unless they are deleted.
async fn change_topics(run: &Run) -> BTreeMap<TopicName, Option<Uuid>> {
    let cluster = &run.cluster;
    let mut topics = BTreeMap::new();
    // Topics cost CPU time, so most seeds have none of these.
    let is_enabled = cluster.mutant.is_none() && rand::random_bool(0.3);
    for number in (0..).take_while(|_| is_enabled && cluster.is_producing.get()) {
        sleep(random_time(4_000)).await;
        let name = TopicName(StrBytes::from_string(format!("extra{number}")));
        let topic = CreatableTopic::default()
            .with_name(name.clone())
            .with_num_partitions(1)
            .with_replication_factor(REPLICAS as i16);
        let request = CreateTopicsRequest::default().with_topics(vec![topic]).with_timeout_ms(4_000);
        let created = call(cluster.random_broker(), 7, &request).await.ok().and_then(|mut r| r.topics.pop());
        let Some(created) = created.filter(|created| created.error_code == 0) else { continue };
        if rand::random() {
            topics.insert(name, Some(created.topic_id));
            continue;
        }
        run.pause().await;
        let request = DeleteTopicsRequest::default().with_topic_names(vec![name.clone()]).with_timeout_ms(4_000);
        if call(cluster.random_broker(), 5, &request).await.is_ok_and(|r| r.responses[0].error_code == 0) {
            topics.insert(name, None);
        }
    }
    topics
}

async fn check_topics(run: &Run, expected: BTreeMap<TopicName, Option<Uuid>>) {
    let topics = loop {
        match call(run.cluster.random_broker(), 12, &MetadataRequest::default().with_topics(None)).await {
            Ok(response) => break response.topics,
            Err(_) => sleep(BACKOFF).await,
        }
    };
    for (name, id) in expected {
        let found = topics.iter().find(|topic| topic.name.as_ref() == Some(&name)).map(|topic| topic.topic_id);
        if found != id {
            run.report(format!("R9: topic {name:?} has the id {found:?}, not {id:?}"));
        }
    }
}
