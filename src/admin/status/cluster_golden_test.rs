//! The output of `milepost cluster --json`.

use milepost_test_support::golden;

use super::*;

#[test]
fn json_field_names_are_stable() {
    let broker = BrokerReport {
        broker: BrokerId(1),
        zone: "az1".into(),
        address: "host:9092".into(),
        alive: true,
        draining: false,
        responds: true,
        epoch: BrokerEpoch(7),
        release: "0.1.0".into(),
        format_levels: FormatRange { min: FormatLevel(1), max: FormatLevel(3) },
        shards_led: 2,
        replicas: 3,
        store_gets: 4,
        store_get_bytes: 5,
    };
    let zone =
        ZoneReport { zone: "az1".into(), brokers: 2, alive: 1, shards_led: 3, store_gets: 4, store_get_bytes: 5 };
    let shard = ShardReport {
        shard: ShardId(1),
        replication_factor: 3,
        partitions: 4,
        leader: Some(BrokerId(1)),
        preferred: Some(BrokerId(2)),
        term: Some(5),
        committed: Some(6),
        replicas: vec![ReplicaReport { broker: Some(BrokerId(1)), voter: true, lag: Some(7), silent_ms: Some(8) }],
        moving: true,
    };
    let cluster = ClusterReport {
        cluster: "id".into(),
        format_level: FormatLevel(2),
        rebalancing_paused: false,
        brokers: vec![broker],
        zones: vec![zone],
        shards: vec![shard],
    };
    golden::check("cli/cluster_json", &serde_json::to_vec_pretty(&cluster).unwrap());
}
