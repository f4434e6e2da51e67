//! Cluster metadata and configs for the tests of the APIs.

use std::net::Ipv4Addr;
use std::sync::Arc;

pub use milepost_cluster::metadata::sample::*;

use milepost_cluster::dynamic_config::StaticBrokerConfigs;
use milepost_cluster::metadata::{RootEntry, RootState};
use milepost_cluster::zone::ZoneMapping;
use milepost_security::{
    AclBinding, AclStore, Authorizer, AuthorizerMode, Caller, Operation, PatternType, PermissionType, Permissions,
    Principal, Resource, WILDCARD,
};
use milepost_types::{LeaderEpoch, StorageClass, TopicId};

use crate::AdminConfig;

pub fn admin_config() -> AdminConfig {
    AdminConfig {
        auto_create_topics: true,
        num_partitions: 4,
        default_replication_factor: -1,
        offsets_topic_partitions: 50,
        transaction_topic_partitions: 50,
        static_configs: StaticBrokerConfigs::default(),
        zone_mapping: ZoneMapping::default(),
        store_url: "memory://".into(),
        storage_classes: vec![StorageClass::Regional],
        authorizer: Arc::default(),
    }
}

/// The permissions of a client that may perform only these operations.
pub fn permissions(allowed: &[(Operation, Resource<'_>)]) -> Permissions {
    let client = Caller { principal: Principal::anonymous(), address: Ipv4Addr::LOCALHOST.into() };
    let mut acls = AclStore::default();
    for (operation, resource) in allowed {
        acls.insert(AclBinding {
            resource_type: resource.kind(),
            pattern_type: PatternType::Literal,
            resource_name: resource.name().to_owned(),
            principal: client.principal.clone(),
            host: WILDCARD.to_owned(),
            operation: *operation,
            permission: PermissionType::Allow,
        });
    }
    let authorizer = Authorizer { mode: AuthorizerMode::Acl, ..Authorizer::default() };
    Permissions::new(&Arc::new(authorizer), &acls, &client)
}

/// Brokers 0 to 3 are on nodes 1 to 4. Shard 1 on brokers 0 to 2 carries t-0, t-1 and u-0.
pub fn cluster_with_a_spare_broker() -> RootState {
    let mut view = brokers(&["a", "b", "c", "d"]);
    create_shard(&mut view, [1, 2, 3]);
    topic(&mut view, "t", 1, 2, 2);
    topic(&mut view, "u", 2, 1, 1);
    view
}

/// Also returns the ids of two topics with the name t: one that is being deleted, and a new one.
pub fn cluster_with_a_recreated_topic() -> (RootState, TopicId, TopicId) {
    let mut view = cluster(&["a"]);
    let deleted = topic(&mut view, "t", 1, 1, 1);
    view.apply(RootEntry::DeleteTopic { topic: deleted, epoch: LeaderEpoch(0) });
    let new = topic(&mut view, "t", 2, 1, 1);
    (view, deleted, new)
}
