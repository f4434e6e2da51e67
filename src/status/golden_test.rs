//! Bytes of the responses to `milepost cluster` and `milepost topic`.

use milepost_test_support::golden;

use crate::metadata::{Quorum, QuorumMember};
use crate::status::{BrokerStatus, PartitionStatus, ShardStatus, StoreUsage};
use crate::types::{BrokerId, NodeId, Offset, ShardId};

#[test]
fn broker_status_has_stable_bytes() {
    let members = vec![QuorumMember { node: NodeId(3), voter: true, match_index: Some(900), silent_ms: Some(20) }];
    let quorum = Some(Quorum { term: 5, leader: NodeId(3), commit_index: 800, members });
    let shards = vec![
        ShardStatus { shard: ShardId(0), applied: 70_000, can_serve_reads: true, quorum },
        ShardStatus { shard: ShardId(300), applied: 2, can_serve_reads: false, quorum: None },
    ];
    let store = Some(StoreUsage { bytes: 900, unreferenced_bytes: 70 });
    let status = BrokerStatus { broker: BrokerId(2), store_gets: 5, store_get_bytes: 5000, shards, store };
    golden::check("cli/broker_status", &rmp_serde::to_vec_named(&status).unwrap());
    let read: BrokerStatus = rmp_serde::from_slice(&golden::read("cli/broker_status")).unwrap();
    assert_eq!(read, status);
}

#[test]
fn fields_of_a_later_release_are_skipped() {
    #[derive(serde::Serialize)]
    struct LaterUsage {
        bytes: u64,
        added: Vec<&'static str>,
        unreferenced_bytes: u64,
    }
    let encoded = super::encode(&LaterUsage { bytes: 900, added: vec!["new"], unreferenced_bytes: 70 });
    let read: StoreUsage = rmp_serde::from_slice(&encoded).unwrap();
    assert_eq!(read, StoreUsage { bytes: 900, unreferenced_bytes: 70 });
}

#[test]
fn topic_partitions_have_stable_bytes() {
    let partition = PartitionStatus {
        partition: 1,
        log_start_offset: Offset(2),
        high_watermark: Offset(300),
        pointers: 40,
        objects: 30,
        levels: vec![20, 300],
        bytes: 1 << 40,
    };
    let partitions = vec![partition];
    golden::check("cli/topic_partitions", &rmp_serde::to_vec_named(&partitions).unwrap());
    let read: Vec<PartitionStatus> = rmp_serde::from_slice(&golden::read("cli/topic_partitions")).unwrap();
    assert_eq!(read, partitions);
}
