//! Bytes of the requests and responses of this module.

use std::fmt::Debug;

use milepost_cluster::metadata::{Quorum, QuorumMember};
use milepost_test_support::golden;
use milepost_types::{BrokerId, NodeId, Offset, Partition, ShardId, TopicId};
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::status::lag::{Lag, LagRequest, LagResponse};
use crate::status::shard_groups::{GroupStatus, GroupsPage, GroupsRequest, MemberStatus};
use crate::status::topic_list::{ShardTopics, TopicsRequest};
use crate::status::{BrokerStatus, PartitionOffsets, PartitionStatus, ShardStatus, StoreUsage, TopicTotals};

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

fn check<T: Serialize + DeserializeOwned + PartialEq + Debug>(name: &str, message: T) {
    golden::check(name, &super::encode(&message));
    assert_eq!(rmp_serde::from_slice::<T>(&golden::read(name)).unwrap(), message);
}

#[test]
fn requests_to_shards_have_stable_bytes() {
    let topic = TopicId::from_bytes([7; 16]);
    let offsets = vec![(topic, vec![(1, Offset(300))])];
    let member = MemberStatus {
        id: "member".into(),
        instance_id: Some("instance".into()),
        client_id: "client".into(),
        host: "/10.0.0.1".into(),
        rack: Some("az1".into()),
        assigned: [(topic, [1].into())].into(),
        assigned_by_name: vec![("t".into(), vec![2])],
    };
    let group = GroupStatus {
        id: "g".into(),
        group_type: "classic".into(),
        protocol_type: "consumer".into(),
        state: "Stable".into(),
        member_count: 1,
        members: vec![member],
        offsets: offsets.clone(),
    };
    let requests = [GroupsRequest::After(Some("f".into())), GroupsRequest::One("g".into())];
    check("cli/shard_groups", (requests, GroupsPage { groups: vec![group], has_more: true }));

    let high_watermark = Offset(400);
    let lag = Lag { high_watermark, records: 100, age_ms: Some(5), is_interpolated: true, is_below_log_start: false };
    let position = (Partition { topic, index: 1 }, Offset(300));
    let response = LagResponse { lags: vec![Some(lag), None], share_groups: vec![vec![(position, lag)]] };
    check("cli/shard_lag", (LagRequest { offsets, share_groups: vec!["s".into()] }, response));

    let totals = TopicTotals { log_start_offsets: 2, high_watermarks: 400, bytes: 1 << 40 };
    let offsets = PartitionOffsets { partition: 1, log_start_offset: Offset(2), high_watermark };
    let response = ShardTopics::from([(topic, (totals, vec![offsets]))]);
    check("cli/shard_topics", (TopicsRequest { with_offsets: true }, response));
}

#[test]
fn cost_report_has_stable_bytes() {
    use milepost_base::config::StorePrices;
    use milepost_cluster::cost::{CostReport, MisalignedClient, Misalignment, Prices, TopicUsage, Usage, ZoneBytes};

    let zones = ZoneBytes::from([("az1".into(), [("az2".into(), 900)].into())]);
    let topics = [("orders".into(), TopicUsage { received_bytes: 70.0, ..TopicUsage::default() })].into();
    let client = MisalignedClient {
        client_id: "app".into(),
        address: [10, 0, 0, 1].into(),
        client_zone: Some("az1".into()),
        broker_zone: "az2".into(),
        reason: Misalignment::ClientId,
        fix: "set client.id=app,zone=az1".into(),
        bytes: 900,
        bytes_per_second: 90.0,
        dollars_per_month: 0.5,
    };
    let store =
        StorePrices { put_thousand: 1.0, get_thousand: 2.0, upload_gb: 3.0, retrieval_gb: 4.0, storage_gb_month: 5.0 };
    let report = CostReport {
        usage: Usage { seconds: 10.0, topics, broker_bytes: zones.clone(), client_bytes: zones },
        stored_bytes: [("orders".into(), 70)].into(),
        misaligned_clients: vec![client],
        prices: Prices { cross_zone_gb: 6.0, regional: store, zonal: store },
        plan_dollars_per_month: Some(100.0),
    };
    golden::check("cli/cost_report", &rmp_serde::to_vec_named(&report).unwrap());
    assert_eq!(rmp_serde::from_slice::<CostReport>(&golden::read("cli/cost_report")).unwrap(), report);
}
