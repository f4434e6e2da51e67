//! Requests and record batches from clients.

use std::ops::RangeInclusive;

use bytes::{Bytes, BytesMut};
use kafka_protocol::messages::alter_client_quotas_request::{EntityData, EntryData, OpData};
use kafka_protocol::messages::alter_configs_request::{AlterConfigsResource, AlterableConfig};
use kafka_protocol::messages::alter_partition_reassignments_request::{ReassignablePartition, ReassignableTopic};
use kafka_protocol::messages::alter_replica_log_dirs_request::{AlterReplicaLogDir, AlterReplicaLogDirTopic};
use kafka_protocol::messages::alter_user_scram_credentials_request::{
    ScramCredentialDeletion, ScramCredentialUpsertion,
};
use kafka_protocol::messages::create_acls_request::AclCreation;
use kafka_protocol::messages::create_delegation_token_request::CreatableRenewers;
use kafka_protocol::messages::create_partitions_request::CreatePartitionsTopic;
use kafka_protocol::messages::create_topics_request::{
    CreatableReplicaAssignment, CreatableTopic, CreatableTopicConfig,
};
use kafka_protocol::messages::delete_acls_request::DeleteAclsFilter;
use kafka_protocol::messages::delete_records_request::{DeleteRecordsPartition, DeleteRecordsTopic};
use kafka_protocol::messages::delete_topics_request::DeleteTopicState;
use kafka_protocol::messages::describe_client_quotas_request::ComponentData;
use kafka_protocol::messages::describe_configs_request::DescribeConfigsResource;
use kafka_protocol::messages::describe_delegation_token_request::DescribeDelegationTokenOwner;
use kafka_protocol::messages::describe_log_dirs_request::DescribableLogDirTopic;
use kafka_protocol::messages::describe_quorum_request::{PartitionData, TopicData};
use kafka_protocol::messages::describe_user_scram_credentials_request::UserName;
use kafka_protocol::messages::elect_leaders_request::TopicPartitions;
use kafka_protocol::messages::fetch_request::{FetchPartition, FetchTopic, ForgottenTopic};
use kafka_protocol::messages::incremental_alter_configs_request::{
    AlterConfigsResource as IncrementalResource, AlterableConfig as IncrementalConfig,
};
use kafka_protocol::messages::list_offsets_request::{ListOffsetsPartition, ListOffsetsTopic};
use kafka_protocol::messages::list_partition_reassignments_request::ListPartitionReassignmentsTopics;
use kafka_protocol::messages::metadata_request::MetadataRequestTopic;
use kafka_protocol::messages::offset_for_leader_epoch_request::{OffsetForLeaderPartition, OffsetForLeaderTopic};
use kafka_protocol::messages::produce_request::{PartitionProduceData, TopicProduceData};
use kafka_protocol::messages::update_features_request::FeatureUpdateKey;
use kafka_protocol::messages::*;
use kafka_protocol::protocol::{Decodable, Encodable, StrBytes};
use milepost_api::{APIS, find_api};
use milepost_test_support::fuzz::{AllocationLimit, Fuzzer};
use milepost_types::{LeaderEpoch, Offset};
use milepost_wire::batch::build::{self, BatchOptions, NewRecord};
use milepost_wire::batch::{self, BatchRules, BufList, Codec, HEADER_BYTES, patch, records};
use milepost_wire::protocol::{self, RequestHeader, produce};
use milepost_wire::server::request_reader::DECODING_EXPANSION;

use super::unchanged;

/// The memory that the server reserves for decoding a frame, see `server/request_reader.rs`.
const RESERVED_MEMORY: AllocationLimit = AllocationLimit { base: 4 << 10, factor: DECODING_EXPANSION };
const INFLATED_BYTES_MAX: usize = 64 << 10;

fn name() -> TopicName {
    TopicName(StrBytes::from_static_str("topic"))
}

/// For each version the encoded request (if that version can encode it), the default request, and no bytes.
fn seeds<T: Encodable + Default>(versions: RangeInclusive<i16>, full: &T) -> Vec<(i16, Vec<Vec<u8>>)> {
    let encode = |request: &T, version| {
        let mut out = BytesMut::new();
        request.encode(&mut out, version).ok().map(|()| out.to_vec())
    };
    let seeds_of = |version| [encode(full, version), encode(&T::default(), version), Some(Vec::new())];
    versions.map(|version| (version, seeds_of(version).into_iter().flatten().collect())).collect()
}

/// Fuzzes the decoder of one API in all its versions. `full` is a request with a value in every field.
fn fuzz_api<T: Encodable + Decodable + Default + 'static>(fuzz: &mut Fuzzer, key: ApiKey, full: &T) {
    let api = find_api(key as i16).unwrap();
    for (version, seeds) in seeds(api.versions.clone(), full) {
        fuzz.run(&format!("{key:?} {version}"), &seeds, RESERVED_MEMORY, unchanged, |bytes| {
            let _ = protocol::decode::<T>(version, bytes);
        });
    }
}

#[test]
fn decoding_kafka_requests_stays_within_the_reserved_memory() {
    let mut fuzz = Fuzzer::new(1);
    fuzz_data_and_topic_requests(&mut fuzz);
    fuzz_replica_requests(&mut fuzz);
    fuzz_config_and_security_requests(&mut fuzz);
    fuzz_share_requests(&mut fuzz);
    fuzz.finish("Kafka requests");
}

fn fuzz_data_and_topic_requests(fuzz: &mut Fuzzer) {
    let forgotten = ForgottenTopic::default().with_topic(name()).with_partitions(vec![1, 2, 3]);
    let topic = FetchTopic::default().with_topic(name()).with_partitions(vec![FetchPartition::default(); 2]);
    let fetch = FetchRequest::default().with_topics(vec![topic]);
    fuzz_api(fuzz, ApiKey::Fetch, &fetch.clone().with_forgotten_topics_data(vec![forgotten]));
    let topic = ListOffsetsTopic::default().with_name(name()).with_partitions(vec![ListOffsetsPartition::default(); 2]);
    fuzz_api(fuzz, ApiKey::ListOffsets, &ListOffsetsRequest::default().with_topics(vec![topic]));
    let topics = vec![MetadataRequestTopic::default().with_name(Some(name())); 2];
    fuzz_api(fuzz, ApiKey::Metadata, &MetadataRequest::default().with_topics(Some(topics)));
    fuzz_api(fuzz, ApiKey::ApiVersions, &ApiVersionsRequest::default());
    let assignment = CreatableReplicaAssignment::default().with_broker_ids(vec![BrokerId(1), BrokerId(2)]);
    let config = CreatableTopicConfig::default().with_name(StrBytes::from_static_str("retention.ms"));
    let topic = CreatableTopic::default().with_name(name()).with_assignments(vec![assignment]);
    let topic = topic.with_configs(vec![config]);
    fuzz_api(fuzz, ApiKey::CreateTopics, &CreateTopicsRequest::default().with_topics(vec![topic]));
    fuzz_api(fuzz, ApiKey::DeleteTopics, &DeleteTopicsRequest::default().with_topic_names(vec![name()]));
    let state = DeleteTopicState::default().with_name(Some(name()));
    fuzz_api(fuzz, ApiKey::DeleteTopics, &DeleteTopicsRequest::default().with_topics(vec![state]));
    let partitions = vec![DeleteRecordsPartition::default(); 2];
    let topic = DeleteRecordsTopic::default().with_name(name()).with_partitions(partitions);
    fuzz_api(fuzz, ApiKey::DeleteRecords, &DeleteRecordsRequest::default().with_topics(vec![topic]));
    fuzz_api(fuzz, ApiKey::InitProducerId, &InitProducerIdRequest::default());
    let partitions = vec![OffsetForLeaderPartition::default(); 2];
    let topic = OffsetForLeaderTopic::default().with_topic(name()).with_partitions(partitions);
    let request = OffsetForLeaderEpochRequest::default().with_topics(vec![topic]);
    fuzz_api(fuzz, ApiKey::OffsetForLeaderEpoch, &request);
    let keys = Some(vec![StrBytes::from_static_str("a"), StrBytes::from_static_str("b")]);
    let resource = DescribeConfigsResource::default().with_configuration_keys(keys);
    fuzz_api(fuzz, ApiKey::DescribeConfigs, &DescribeConfigsRequest::default().with_resources(vec![resource]));
    let topic = CreatePartitionsTopic::default().with_name(name()).with_count(3);
    fuzz_api(fuzz, ApiKey::CreatePartitions, &CreatePartitionsRequest::default().with_topics(vec![topic]));
    fuzz_api(fuzz, ApiKey::DescribeCluster, &DescribeClusterRequest::default());
}

fn fuzz_replica_requests(fuzz: &mut Fuzzer) {
    let partition = ReassignablePartition::default().with_replicas(Some(vec![BrokerId(1), BrokerId(2)]));
    let topic = ReassignableTopic::default().with_name(name()).with_partitions(vec![partition; 2]);
    let request = AlterPartitionReassignmentsRequest::default().with_topics(vec![topic]);
    fuzz_api(fuzz, ApiKey::AlterPartitionReassignments, &request);
    let topic = ListPartitionReassignmentsTopics::default().with_name(name()).with_partition_indexes(vec![1, 2]);
    let request = ListPartitionReassignmentsRequest::default().with_topics(Some(vec![topic]));
    fuzz_api(fuzz, ApiKey::ListPartitionReassignments, &request);
    let topic = TopicPartitions::default().with_topic(name()).with_partitions(vec![1, 2]);
    fuzz_api(fuzz, ApiKey::ElectLeaders, &ElectLeadersRequest::default().with_topic_partitions(Some(vec![topic])));
    let topic = DescribableLogDirTopic::default().with_topic(name()).with_partitions(vec![1, 2]);
    fuzz_api(fuzz, ApiKey::DescribeLogDirs, &DescribeLogDirsRequest::default().with_topics(Some(vec![topic])));
    let topic = AlterReplicaLogDirTopic::default().with_name(name()).with_partitions(vec![1, 2]);
    let dir = AlterReplicaLogDir::default().with_topics(vec![topic]);
    fuzz_api(fuzz, ApiKey::AlterReplicaLogDirs, &AlterReplicaLogDirsRequest::default().with_dirs(vec![dir]));
    let topic = TopicData::default().with_topic_name(name()).with_partitions(vec![PartitionData::default(); 2]);
    fuzz_api(fuzz, ApiKey::DescribeQuorum, &DescribeQuorumRequest::default().with_topics(vec![topic]));
    let listeners = vec![add_raft_voter_request::Listener::default(); 2];
    fuzz_api(fuzz, ApiKey::AddRaftVoter, &AddRaftVoterRequest::default().with_listeners(listeners));
    fuzz_api(fuzz, ApiKey::RemoveRaftVoter, &RemoveRaftVoterRequest::default());
    fuzz_api(fuzz, ApiKey::UnregisterBroker, &UnregisterBrokerRequest::default());
}

fn fuzz_config_and_security_requests(fuzz: &mut Fuzzer) {
    let configs = vec![AlterableConfig::default().with_name(StrBytes::from_static_str("a")); 2];
    let resource = AlterConfigsResource::default().with_configs(configs);
    fuzz_api(fuzz, ApiKey::AlterConfigs, &AlterConfigsRequest::default().with_resources(vec![resource; 2]));
    let configs = vec![IncrementalConfig::default().with_name(StrBytes::from_static_str("a")); 2];
    let resource = IncrementalResource::default().with_configs(configs);
    let request = IncrementalAlterConfigsRequest::default().with_resources(vec![resource; 2]);
    fuzz_api(fuzz, ApiKey::IncrementalAlterConfigs, &request);
    let components = vec![ComponentData::default().with_entity_type(StrBytes::from_static_str("user")); 2];
    let request = DescribeClientQuotasRequest::default().with_components(components);
    fuzz_api(fuzz, ApiKey::DescribeClientQuotas, &request);
    let entry = EntryData::default().with_entity(vec![EntityData::default(); 2]).with_ops(vec![OpData::default(); 2]);
    fuzz_api(fuzz, ApiKey::AlterClientQuotas, &AlterClientQuotasRequest::default().with_entries(vec![entry; 2]));
    fuzz_api(fuzz, ApiKey::DescribeAcls, &DescribeAclsRequest::default());
    let request = CreateAclsRequest::default().with_creations(vec![AclCreation::default(); 2]);
    fuzz_api(fuzz, ApiKey::CreateAcls, &request);
    let request = DeleteAclsRequest::default().with_filters(vec![DeleteAclsFilter::default(); 2]);
    fuzz_api(fuzz, ApiKey::DeleteAcls, &request);
    let request = DescribeUserScramCredentialsRequest::default().with_users(Some(vec![UserName::default(); 2]));
    fuzz_api(fuzz, ApiKey::DescribeUserScramCredentials, &request);
    let deletions = vec![ScramCredentialDeletion::default(); 2];
    let request = AlterUserScramCredentialsRequest::default().with_deletions(deletions);
    let request = request.with_upsertions(vec![ScramCredentialUpsertion::default(); 2]);
    fuzz_api(fuzz, ApiKey::AlterUserScramCredentials, &request);
    fuzz_api(fuzz, ApiKey::SaslHandshake, &SaslHandshakeRequest::default());
    fuzz_api(fuzz, ApiKey::SaslAuthenticate, &SaslAuthenticateRequest::default());
    let renewer = CreatableRenewers::default();
    let request = CreateDelegationTokenRequest::default().with_renewers(vec![renewer; 2]);
    fuzz_api(fuzz, ApiKey::CreateDelegationToken, &request);
    fuzz_api(fuzz, ApiKey::RenewDelegationToken, &RenewDelegationTokenRequest::default());
    fuzz_api(fuzz, ApiKey::ExpireDelegationToken, &ExpireDelegationTokenRequest::default());
    let request =
        DescribeDelegationTokenRequest::default().with_owners(Some(vec![DescribeDelegationTokenOwner::default(); 2]));
    fuzz_api(fuzz, ApiKey::DescribeDelegationToken, &request);
    fuzz_api(fuzz, ApiKey::GetTelemetrySubscriptions, &GetTelemetrySubscriptionsRequest::default());
    fuzz_api(fuzz, ApiKey::PushTelemetry, &PushTelemetryRequest::default().with_metrics(Bytes::from_static(b"abc")));
    let request = ListConfigResourcesRequest::default().with_resource_types(vec![2, 4, 16]);
    fuzz_api(fuzz, ApiKey::ListConfigResources, &request);
    let updates = vec![FeatureUpdateKey::default().with_feature(StrBytes::from_static_str("a")); 2];
    fuzz_api(fuzz, ApiKey::UpdateFeatures, &UpdateFeaturesRequest::default().with_feature_updates(updates));
}

fn fuzz_share_requests(fuzz: &mut Fuzzer) {
    let ack = share_fetch_request::AcknowledgementBatch::default().with_acknowledge_types(vec![1, 2]);
    let partition = share_fetch_request::FetchPartition::default().with_acknowledgement_batches(vec![ack; 2]);
    let topic = share_fetch_request::FetchTopic::default().with_partitions(vec![partition; 2]);
    let request = ShareFetchRequest::default().with_topics(vec![topic]);
    fuzz_api(fuzz, ApiKey::ShareFetch, &request);
    let ack = share_acknowledge_request::AcknowledgementBatch::default().with_acknowledge_types(vec![1, 2]);
    let partition =
        share_acknowledge_request::AcknowledgePartition::default().with_acknowledgement_batches(vec![ack; 2]);
    let topic = share_acknowledge_request::AcknowledgeTopic::default().with_partitions(vec![partition; 2]);
    let request = ShareAcknowledgeRequest::default().with_topics(vec![topic]);
    fuzz_api(fuzz, ApiKey::ShareAcknowledge, &request);
    let request = ShareGroupHeartbeatRequest::default().with_subscribed_topic_names(Some(vec![name(); 3]));
    fuzz_api(fuzz, ApiKey::ShareGroupHeartbeat, &request);
    let request = ShareGroupDescribeRequest::default().with_group_ids(vec![StrBytes::from_static_str("g").into(); 3]);
    fuzz_api(fuzz, ApiKey::ShareGroupDescribe, &request);
}

#[test]
fn decoding_produce_requests_and_headers_stays_within_the_reserved_memory() {
    let mut fuzz = Fuzzer::new(2);
    let records = build::batch(&[NewRecord::value(b"value", 1)], &BatchOptions::default());
    let partition = PartitionProduceData::default().with_records(Some(records));
    let topic = TopicProduceData::default().with_name(name()).with_partition_data(vec![partition; 2]);
    let request = ProduceRequest::default().with_acks(-1).with_topic_data(vec![topic]);
    for (version, seeds) in seeds(3..=13, &request) {
        // The records share the frame, and the number of topics is limited, so only the frame is reserved.
        fuzz.run(&format!("Produce {version}"), &seeds, RESERVED_MEMORY, unchanged, |bytes| {
            let _ = produce::decode(version, bytes, &produce::ProduceLimits::default());
        });
    }
    for api in APIS {
        let header = kafka_protocol::messages::RequestHeader::default()
            .with_request_api_key(api.key as i16)
            .with_client_id(Some(StrBytes::from_static_str("client")));
        for version in [*api.versions.start(), *api.versions.end()] {
            let mut seed = BytesMut::new();
            header.encode(&mut seed, api.key.request_header_version(version)).unwrap();
            fuzz.run(
                &format!("header of {:?} {version}", api.key),
                &[seed.to_vec()],
                RESERVED_MEMORY,
                unchanged,
                |bytes| {
                    let _ = RequestHeader::parse(api.key, version, bytes);
                },
            );
        }
    }
    fuzz.finish("Produce and headers");
}

#[test]
fn reading_record_batches_stays_within_the_limit() {
    let mut fuzz = Fuzzer::new(3);
    let value = vec![b'v'; 3_000];
    let records = [NewRecord::new(b"key", &value, 1_000), NewRecord::value(b"", -1), NewRecord::new(b"k", b"v", 9)];
    // Decompression needs up to twice the limit (a growing buffer), plus the codec's tables.
    let limit = AllocationLimit { base: 4 * INFLATED_BYTES_MAX + (256 << 10), factor: 8 };
    let rules = BatchRules { keys_required: true, inflated_bytes_max: INFLATED_BYTES_MAX, ..BatchRules::default() };
    for codec in [Codec::None, Codec::Gzip, Codec::Snappy, Codec::Lz4, Codec::Zstd] {
        let seed = build::batch(&records, &BatchOptions { codec, ..BatchOptions::default() }).to_vec();
        let fix_header = |bytes: &mut Vec<u8>| {
            if bytes.len() >= HEADER_BYTES {
                let length = (bytes.len() - 12) as i32;
                bytes[8..12].copy_from_slice(&length.to_be_bytes());
                bytes[16] = 2;
                build::write_crc(bytes);
            }
        };
        fuzz.run(&format!("batch {codec:?}"), &[seed], limit, fix_header, |bytes| {
            let _ = batch::validate(bytes.clone(), &rules);
            if let Ok(records) = records::iter(&bytes, INFLATED_BYTES_MAX) {
                records.for_each(drop);
            }
            let _ = records::find_timestamp(&bytes, Offset(i64::MAX), Offset(0), i64::MAX, INFLATED_BYTES_MAX);
            let _ = records::max_timestamp(&bytes, Offset(i64::MAX), Offset(0), INFLATED_BYTES_MAX);
            if let Ok(batch) = &batch::StoredBatch::split_from(&mut bytes.clone()) {
                let _ = batch::StreamedRecords { batch, inflated_bytes_max: INFLATED_BYTES_MAX }.for_each(|_| ());
            }
            let _ = patch::append_patched(&bytes, Offset(1), LeaderEpoch(1), Some(1), &mut BufList::new());
        });
    }
    fuzz.finish("record batches");
}
