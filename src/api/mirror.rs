//! The requests of `milepost mirror`. Each is a tagged field: of IncrementalAlterConfigs, or of DescribeCluster if it changes
//! nothing. So ACLs and the audit log apply, and other brokers than ours respond without the field.

use std::sync::Arc;

use async_trait::async_trait;
use bytes::Bytes;
use milepost_cluster::controller::create_missing_shards;
use milepost_cluster::metadata::{Configs, NewTopic, Topic};
use milepost_security::AclBinding;
use serde_json::Value;
use uuid::Uuid;

use crate::common::{internal_topics, topic_names, topics};
use crate::delete_topics::delete_without_quota;
use crate::{AdminError, AdminService, RequestContext};

/// Far above the tags that Kafka assigns. The field has JSON. That of the response is a `Result` with a message as the error.
pub const MIRROR_TAG: i32 = 19_800;

/// Mirrors need modules that stand after this one.
#[async_trait]
pub trait MirrorAdmin: Send + Sync {
    async fn handle(&self, context: &RequestContext, request: &[u8], may_change: bool) -> Result<Value, String>;

    /// Whether a mirror is about to create a topic with this name.
    async fn reserves(&self, topic: &str) -> bool;

    /// Keeps mirrors from creating these ACLs again. Call before they are deleted.
    async fn keep_deleted(&self, acls: &[AclBinding]) -> Result<(), String>;
}

pub(super) async fn handle(context: &RequestContext, field: &[u8], may_change: bool) -> Bytes {
    let result = match &context.services.admin.mirrors {
        Some(mirrors) => mirrors.handle(context, field, may_change).await,
        None => Err("this broker runs no mirrors".to_owned()),
    };
    serde_json::to_vec(&result).expect("a value has JSON").into()
}

impl AdminService {
    /// Validates a topic of a mirror's source, and creates the shards for it.
    pub async fn prepare_copy(&self, name: &str, partitions: i32, configs: Configs) -> Result<NewTopic, AdminError> {
        topic_names::validate(name)?;
        internal_topics::reject_reserved(name)?;
        let replication_factor = topics::replication_factor(&self.cluster.view(), &self.config, -1)?;
        create_missing_shards(&self.cluster, replication_factor).await;
        let (id, name) = (Uuid::new_v4().into(), name.to_owned());
        Ok(NewTopic { id, name, partitions, replication_factor, configs, assignments: Vec::new() })
    }

    /// It can be undeleted like any other topic.
    pub async fn delete_copy(&self, topic: Arc<Topic>) -> Result<(), AdminError> {
        delete_without_quota(self, topic, self.deleted_topic_retention, topics::default_deadline()).await
    }
}
