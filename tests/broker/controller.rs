//! Decisions of the controller, the leader of the root shard.

use std::collections::BTreeSet;
use std::time::Duration;

use milepost::broker::BrokerServer;
use milepost_cluster::metadata::{
    ANY_ZONE, Cluster, ConfigResourceId, Configs, RootEntry, RootState, SERVING_BROKERS_CONFIG, SLICES,
};

use crate::support::{TestClient, TestCluster, config, shut_down_all, start_broker, wait_for_metadata};

#[tokio::test]
async fn decisions_of_an_earlier_term_are_not_proposed() {
    let (broker, _client, _dir) = start_broker().await;
    let cluster = broker.cluster();
    let term = cluster.root().leadership().borrow().term;
    let id = cluster.broker_id();
    let entry = RootEntry::DeregisterBroker { broker: id, epoch: cluster.epoch() };
    Cluster::propose_in_term(cluster.root(), term - 1, &entry).await;
    assert!(cluster.view().broker(id).unwrap().alive);
    Cluster::propose_in_term(cluster.root(), term, &entry).await;
    assert!(!cluster.view().broker(id).unwrap().alive);
    broker.shut_down().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_number_of_serving_brokers_follows_the_config_while_the_cluster_runs() {
    let cluster = TestCluster::new(2);
    let mut brokers = Vec::new();
    for broker in 0..2 {
        let config = config(&cluster.data_dir(broker), &cluster.flags(broker, "z", &[0]));
        brokers.push(BrokerServer::start(config).await.unwrap());
    }
    TestClient::connect(&brokers[0]).await.create_topic("t", 4).await;
    let serving = |view: &RootState| {
        let of_shard = view.shards().flat_map(|shard| (0..SLICES).map(|slice| shard.serving_broker(ANY_ZONE, slice)));
        of_shard.collect::<BTreeSet<_>>()
    };
    let both = |view: &RootState| serving(view).len() == 2 && !serving(view).contains(&None);
    wait_for_metadata(&brokers[0], both).await;
    let one = Configs::from([(SERVING_BROKERS_CONFIG.to_owned(), "1".to_owned())]);
    let set = async |before: Configs, after: Configs| {
        let entry = RootEntry::AlterConfigs { resource: ConfigResourceId::AllBrokers, before, after };
        brokers[1].cluster().propose(entry, Duration::from_secs(30)).await.unwrap();
    };
    set(Configs::new(), one.clone()).await;
    wait_for_metadata(&brokers[0], |view| serving(view).len() == 1).await;
    set(one, Configs::new()).await;
    wait_for_metadata(&brokers[0], both).await;
    shut_down_all(brokers).await;
}
