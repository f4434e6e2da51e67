//! The length of a share group's id is limited, because every partition stores it.

use kafka_protocol::messages::alter_share_group_offsets_request::AlterShareGroupOffsetsRequestTopic;
use kafka_protocol::messages::*;
use milepost::broker::BrokerServer;
use milepost_base::rpc;
use milepost_cluster::metadata::CONSUMER_OFFSETS;
use milepost_coordinator::coordinator_partition;
use milepost_shard::ShardEntry;
use milepost_shard::group::{GroupChange, GroupEntry, ShareGroupChange};
use milepost_wire::protocol::{ErrorCode, StrBytes};

use crate::support::share_member::ShareTestMember;
use crate::support::transactional_client::start_coordinator;
use crate::support::{TOPIC, call_shard, str_bytes};

/// The error codes of the requests that create state: AlterShareGroupOffsets, ShareGroupHeartbeat and ShareFetch.
async fn use_group(broker: &BrokerServer, id: String) -> [i16; 3] {
    let id = GroupId(StrBytes::from_string(id));
    let topic_id = broker.cluster().view().topic_by_name(TOPIC).unwrap().id;
    let mut member = ShareTestMember::new(broker, "m", topic_id.into()).await;
    let topic = AlterShareGroupOffsetsRequestTopic::default()
        .with_topic_name(str_bytes(TOPIC).into())
        .with_partitions(vec![Default::default()]);
    let alter = AlterShareGroupOffsetsRequest::default().with_group_id(id.clone()).with_topics(vec![topic]);
    let altered: AlterShareGroupOffsetsResponse =
        member.client.request(ApiKey::AlterShareGroupOffsets, 0, &alter).await;
    let join = ShareGroupHeartbeatRequest::default()
        .with_group_id(id.clone())
        .with_member_id(str_bytes("m"))
        .with_subscribed_topic_names(Some(vec![str_bytes(TOPIC).into()]));
    let joined: ShareGroupHeartbeatResponse = member.client.request(ApiKey::ShareGroupHeartbeat, 1, &join).await;
    let fetch = member.fetch_request(1, 0, &[]).with_group_id(Some(id));
    let fetched: ShareFetchResponse = member.client.request(ApiKey::ShareFetch, 1, &fetch).await;
    let fetch_error = fetched.responses.first().map_or(fetched.error_code, |topic| topic.partitions[0].error_code);
    [altered.error_code, joined.error_code, fetch_error]
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_id_of_a_new_share_group_has_at_most_255_bytes() {
    let (broker, _client, _dir) = start_coordinator().await;
    assert_eq!(use_group(&broker, "g".repeat(255)).await, [0; 3]);
    assert_eq!(use_group(&broker, "ü".repeat(128)).await, [ErrorCode::InvalidGroupId.code(); 3]);
    broker.shut_down().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_stored_share_group_with_a_longer_id_continues() {
    let (broker, _client, _dir) = start_coordinator().await;
    let id = "g".repeat(1000);
    let view = broker.cluster().view();
    let (shard, partition) = coordinator_partition(view.topic_by_name(CONSUMER_OFFSETS).unwrap(), &id).unwrap();
    let shard = broker.shards().get(shard).unwrap();
    let slot = shard.replica().read(|state| state.partition(&partition).unwrap().slot);
    let term = shard.group.leadership().borrow().term;
    let change = GroupChange::Share(Box::new(ShareGroupChange { revision: 1, ..ShareGroupChange::default() }));
    let entry = ShardEntry::Group(GroupEntry { slot, term, clock_ms: 0, group_id: id.clone(), change });
    call_shard(&broker, rpc::PROPOSE_SHARD_ENTRY, shard.id, &entry.encode()).await;
    assert_eq!(use_group(&broker, id).await, [0; 3]);
    broker.shut_down().await;
}
