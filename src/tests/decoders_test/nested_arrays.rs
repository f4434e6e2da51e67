//! Requests whose arrays all claim as many elements as possible.

use bytes::BytesMut;
use kafka_protocol::messages::*;
use kafka_protocol::protocol::Request;
use milepost_test_support::fuzz::{AllocationLimit, Fuzzer};
use milepost_wire::protocol::decode;
use milepost_wire::server::request_reader::{DECODING_EXPANSION, nesting_factor};

use super::unchanged;

/// `request` has an element in its most deeply nested array.
fn fuzz_api<R: Request + 'static>(fuzz: &mut Fuzzer, request: &R) {
    let (version, mut seed) = (R::VERSIONS.max, BytesMut::new());
    request.encode(&mut seed, version).unwrap();
    // The worst case: each array of one element claims nearly as many as there are bytes.
    let inflated = seed.iter().flat_map(|byte| if *byte == 2 { vec![0x80, 0x20] } else { vec![*byte] });
    let seeds = [seed.to_vec(), inflated.chain([0; 4096]).collect()];
    let reserved = AllocationLimit {
        base: 4 << 10,
        factor: DECODING_EXPANSION * nesting_factor(ApiKey::try_from(R::KEY).unwrap()),
    };
    fuzz.run(std::any::type_name::<R>(), &seeds, reserved, unchanged, |bytes| drop(decode::<R>(version, bytes)));
}

fn one<T: Default>(change: impl FnOnce(&mut T)) -> Vec<T> {
    let mut element = T::default();
    change(&mut element);
    vec![element]
}

#[test]
fn decoding_stays_within_the_reserved_memory() {
    use describe_share_group_offsets_request::DescribeShareGroupOffsetsRequestGroup as ShareGroup;
    use streams_group_heartbeat_request::{Subtopology, TopicInfo, Topology};
    let mut fuzz = Fuzzer::new(1);
    let topics = one(|of: &mut offset_commit_request::OffsetCommitRequestTopic| of.partitions = one(|_| {}));
    fuzz_api(&mut fuzz, &OffsetCommitRequest::default().with_topics(topics));
    let topics = one(|of: &mut txn_offset_commit_request::TxnOffsetCommitRequestTopic| of.partitions = one(|_| {}));
    fuzz_api(&mut fuzz, &TxnOffsetCommitRequest::default().with_topics(topics));
    let groups = one(|of: &mut offset_fetch_request::OffsetFetchRequestGroup| of.topics = Some(one(|_| {})));
    fuzz_api(&mut fuzz, &OffsetFetchRequest::default().with_groups(groups));
    let groups = one(|of: &mut ShareGroup| of.topics = Some(one(|_| {})));
    fuzz_api(&mut fuzz, &DescribeShareGroupOffsetsRequest::default().with_groups(groups));
    let markers = one(|of: &mut write_txn_markers_request::WritableTxnMarker| of.topics = one(|_| {}));
    fuzz_api(&mut fuzz, &WriteTxnMarkersRequest::default().with_markers(markers));
    let topics = one(|of: &mut TopicInfo| of.topic_configs = one(|_| {}));
    let topology =
        Topology::default().with_subtopologies(one(|of: &mut Subtopology| of.state_changelog_topics = topics));
    fuzz_api(&mut fuzz, &StreamsGroupHeartbeatRequest::default().with_topology(Some(topology)));
    let mut update = StreamsGroupTopologyDescriptionUpdateRequest::default();
    update.topology_description.global_stores = one(|_| {});
    fuzz_api(&mut fuzz, &update);
    fuzz_api(&mut fuzz, &StreamsGroupDescribeRequest::default().with_group_ids(one(|_| {})));
    fuzz_api(&mut fuzz, &DeleteGroupsRequest::default().with_groups_names(one(|_| {})));
    fuzz_api(&mut fuzz, &DescribeLogDirsRequest::default().with_topics(Some(one(|_| {}))));
    fuzz_api(&mut fuzz, &AddRaftVoterRequest::default().with_listeners(one(|_| {})));
    fuzz_api(&mut fuzz, &ApiVersionsRequest::default());
    fuzz.finish("nested arrays");
}

#[test]
fn the_streams_apis_reserve_four_times_as_much_memory() {
    let factors = [88, 89, 93, 9, 3].map(|key| nesting_factor(ApiKey::try_from(key).unwrap()));
    assert_eq!(factors, [4, 4, 4, 2, 1]);
}
