//! The output of `milepost topics describe NAME --json`.

use milepost_test_support::golden;
use milepost_types::Offset;

use super::*;

#[test]
fn json_field_names_are_stable() {
    let status = PartitionStatus {
        partition: 0,
        log_start_offset: Offset(1),
        high_watermark: Offset(2),
        pointers: 3,
        objects: 4,
        levels: vec![3, 2],
        bytes: 5,
    };
    let partition = |status| PartitionReport {
        partition: 0,
        shard: ShardId(1),
        leader: Some(BrokerId(2)),
        replicas: vec![BrokerId(2), BrokerId(3)],
        status,
    };
    let topic = TopicReport {
        topic: "name".into(),
        id: "id".into(),
        replication_factor: 2,
        configs: [("retention.ms".into(), "1".into())].into(),
        partitions: vec![partition(Some(status)), partition(None)],
        pointers: 3,
        bytes: 5,
        zones: vec![ZoneGets { zone: "az1".into(), store_gets: 4, store_get_bytes: 5 }],
        store: Some(StoreUsage { bytes: 900, unreferenced_bytes: 70 }),
    };
    golden::check("cli/topic_json", &serde_json::to_vec_pretty(&topic).unwrap());
}
