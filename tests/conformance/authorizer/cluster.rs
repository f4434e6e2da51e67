use kafka_protocol::messages::alter_client_quotas_request::{EntityData, EntryData, OpData};
use kafka_protocol::messages::alter_user_scram_credentials_request::ScramCredentialDeletion;
use kafka_protocol::messages::describe_quorum_request::{PartitionData, TopicData};
use kafka_protocol::messages::describe_user_scram_credentials_request::UserName;
use kafka_protocol::messages::update_features_request::FeatureUpdateKey;
use kafka_protocol::messages::*;
use kafka_protocol::protocol::StrBytes;
use milepost_security::{AclBinding, Operation, PatternType, PermissionType, Principal, ResourceType, WILDCARD};

use crate::acls;
use crate::connection::EncodedRequest;
use crate::requests::NamedRequest;

/// The ACLs that the client creates and deletes are for this principal.
const OTHER_USER: &str = "User:other";
const UNKNOWN_BROKER: i32 = 99;
const OTHER_CLUSTER: &str = "other";
const SCRAM_SHA_256: i8 = 1;

/// Requests for the cluster, its users and ACLs, and the connection.
pub const CLUSTER_REQUESTS: &[NamedRequest] = &[
    ("DescribeCluster", |_| {
        EncodedRequest::new(&DescribeClusterRequest::default().with_include_cluster_authorized_operations(true))
    }),
    ("DescribeQuorum", |_| {
        let topic = TopicData::default()
            .with_topic_name(StrBytes::from_static_str("__cluster_metadata").into())
            .with_partitions(vec![PartitionData::default()]);
        EncodedRequest::new(&DescribeQuorumRequest::default().with_topics(vec![topic]))
    }),
    ("AddRaftVoter", |_| {
        EncodedRequest::new(&AddRaftVoterRequest::default().with_cluster_id(Some(OTHER_CLUSTER.into())))
    }),
    ("RemoveRaftVoter", |_| {
        EncodedRequest::new(&RemoveRaftVoterRequest::default().with_cluster_id(Some(OTHER_CLUSTER.into())))
    }),
    ("UnregisterBroker", |_| {
        EncodedRequest::new(&UnregisterBrokerRequest::default().with_broker_id(BrokerId(UNKNOWN_BROKER)))
    }),
    ("UpdateFeatures", |_| {
        let feature = FeatureUpdateKey::default().with_feature("unknown".into()).with_max_version_level(1);
        EncodedRequest::new(&UpdateFeaturesRequest::default().with_feature_updates(vec![feature]))
    }),
    ("ListConfigResources", |_| EncodedRequest::new(&ListConfigResourcesRequest::default())),
    ("DescribeClientQuotas", |_| EncodedRequest::new(&DescribeClientQuotasRequest::default())),
    ("AlterClientQuotas", |to| {
        let user = EntityData::default().with_entity_type("user".into()).with_entity_name(Some(to.name()));
        let quota = OpData::default().with_key("producer_byte_rate".into()).with_value(1_000.0);
        let entry = EntryData::default().with_entity(vec![user]).with_ops(vec![quota]);
        EncodedRequest::new(&AlterClientQuotasRequest::default().with_entries(vec![entry]).with_validate_only(true))
    }),
    ("DescribeUserScramCredentials", |to| {
        let users = vec![UserName::default().with_name(to.name())];
        EncodedRequest::new(&DescribeUserScramCredentialsRequest::default().with_users(Some(users)))
    }),
    ("AlterUserScramCredentials", |to| {
        let deletion = ScramCredentialDeletion::default().with_name(to.name()).with_mechanism(SCRAM_SHA_256);
        EncodedRequest::new(&AlterUserScramCredentialsRequest::default().with_deletions(vec![deletion]))
    }),
    ("CreateAcls", |to| {
        let acl = AclBinding {
            resource_type: ResourceType::Topic,
            pattern_type: PatternType::Literal,
            resource_name: to.name.clone(),
            principal: Principal::user("other"),
            host: WILDCARD.to_owned(),
            operation: Operation::Read,
            permission: PermissionType::Allow,
        };
        EncodedRequest::new(&acls::create_request(&[acl]))
    }),
    ("DescribeAcls", |to| EncodedRequest::new(&acls::describe_request(to.name()))),
    ("DeleteAcls", |to| {
        let filter = acls::every_acl().with_principal_filter(Some(OTHER_USER.into()));
        let filter = filter.with_resource_name_filter(Some(to.name()));
        EncodedRequest::new(&DeleteAclsRequest::default().with_filters(vec![filter]))
    }),
    ("ApiVersions", |_| {
        let request = ApiVersionsRequest::default().with_client_software_name("authorizer".into());
        EncodedRequest::new(&request.with_client_software_version("1".into()))
    }),
    ("SaslHandshake", |_| EncodedRequest::new(&SaslHandshakeRequest::default().with_mechanism("PLAIN".into()))),
    ("SaslAuthenticate", |_| EncodedRequest::new(&SaslAuthenticateRequest::default())),
    ("CreateDelegationToken", |_| EncodedRequest::new(&CreateDelegationTokenRequest::default())),
    ("RenewDelegationToken", |_| EncodedRequest::new(&RenewDelegationTokenRequest::default())),
    ("ExpireDelegationToken", |_| EncodedRequest::new(&ExpireDelegationTokenRequest::default())),
    ("DescribeDelegationToken", |_| EncodedRequest::new(&DescribeDelegationTokenRequest::default())),
    ("GetTelemetrySubscriptions", |_| EncodedRequest::new(&GetTelemetrySubscriptionsRequest::default())),
    ("PushTelemetry", |_| EncodedRequest::new(&PushTelemetryRequest::default())),
];
