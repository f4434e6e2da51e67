use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use kafka_protocol::messages::metadata_request::MetadataRequestTopic;
use kafka_protocol::messages::*;
use kafka_protocol::protocol::StrBytes;
use milepost_security::{
    AclBinding, CLUSTER_NAME, Operation, PatternType, PermissionType, Principal, ResourceType, WILDCARD,
};
use milepost_types::Producer;
use milepost_wire::protocol::ErrorCode;
use tokio::time::{sleep, timeout};

use crate::acls;
use crate::connection::{Connection, EncodedRequest};
use crate::groups::{GROUP, TRANSACTION, commit_offset};
use crate::records::{ADD_PARTITIONS_CLIENT_VERSION, TRANSACTION_TIMEOUT_MS, add_partition};
use crate::target::Target;
use crate::topics::create_topic;

/// For topics, coordinators, assignments and ACLs, which need some time to take effect.
const STEP_TIMEOUT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(20);
const MEMBER: &str = "5f1d5e30-0000-4000-8000-000000000001";

/// A client that is allowed everything.
pub struct Administrator {
    connection: Connection,
    /// Changes of ACLs so far.
    changes: u32,
}

/// Repeats a step until it returns a value.
async fn retry<T>(mut step: impl AsyncFnMut() -> Result<Option<T>>) -> Result<T> {
    let steps = async {
        loop {
            if let Some(value) = step().await? {
                return anyhow::Ok(value);
            }
            sleep(POLL_INTERVAL).await;
        }
    };
    timeout(STEP_TIMEOUT, steps).await.context("a step did not succeed in time")?
}

impl Administrator {
    /// Creates ACLs that allow everything to clients from this address, and so nothing to others.
    pub async fn connect(host: IpAddr, broker: SocketAddr) -> Result<Administrator> {
        let mut connection = Connection::open(host, broker).await?;
        let bindings = ResourceType::ALL.iter().map(|resource_type| AclBinding {
            resource_type: *resource_type,
            pattern_type: PatternType::Literal,
            resource_name: if *resource_type == ResourceType::Cluster { CLUSTER_NAME } else { WILDCARD }.to_owned(),
            principal: Principal::user(WILDCARD),
            host: host.to_string(),
            operation: Operation::All,
            permission: PermissionType::Allow,
        });
        create_acls(&mut connection, &bindings.collect::<Vec<_>>()).await?;
        Ok(Administrator { connection, changes: 0 })
    }

    /// Replaces the ACLs of the client with this address. When it returns, the new ones are in effect.
    pub async fn replace_acls(&mut self, host: &str, mut bindings: Vec<AclBinding>) -> Result<()> {
        let old = acls::every_acl().with_host_filter(Some(host.to_owned().into()));
        let deleted = self.connection.call(&DeleteAclsRequest::default().with_filters(vec![old])).await?;
        ensure!(deleted.filter_results[0].error_code == 0, "{deleted:?}");
        // Brokers apply changes in order, so the last ACL shows that all are in effect. No request is for this group.
        self.changes += 1;
        let last = StrBytes::from(format!("change-{}", self.changes));
        bindings.push(AclBinding {
            resource_type: ResourceType::Group,
            pattern_type: PatternType::Literal,
            resource_name: last.to_string(),
            principal: Principal::anonymous(),
            host: host.to_owned(),
            operation: Operation::Describe,
            permission: PermissionType::Allow,
        });
        create_acls(&mut self.connection, &bindings).await?;
        retry(async || {
            let found = self.connection.call(&acls::describe_request(last.clone())).await?;
            Ok((!found.resources.is_empty()).then_some(()))
        })
        .await
    }

    /// Creates the topic and the committed offset, unless they exist.
    pub async fn create_topic_and_offset(&mut self, target: &mut Target) -> Result<()> {
        let requested = MetadataRequestTopic::default().with_name(Some(target.topic()));
        let metadata = MetadataRequest::default().with_topics(Some(vec![requested]));
        let metadata = metadata.with_allow_auto_topic_creation(false);
        retry(async || {
            let created = self.connection.call(&create_topic(target)).await?.topics.remove(0);
            ensure!([0, ErrorCode::TopicAlreadyExists.code()].contains(&created.error_code), "{created:?}");
            if created.error_code == 0 {
                target.topic_id = created.topic_id;
            }
            let committed = self.connection.call(&commit_offset(target)).await?;
            let found = self.connection.call(&metadata).await?;
            let is_ready = found.topics[0].topic_id == target.topic_id
                && found.topics[0].error_code == 0
                && committed.topics[0].partitions[0].error_code == 0;
            Ok(is_ready.then_some(()))
        })
        .await
    }

    /// Creates everything that later requests do not change: a member in each group, and a transaction.
    pub async fn create_members(&mut self, target: &Target) -> Result<()> {
        self.begin_transaction(target).await?;
        self.join_consumer_group(target).await?;
        self.join_share_group(target).await
    }

    /// Brokers create the internal topics when a client searches for a coordinator.
    pub async fn wait_for_coordinators(&mut self) -> Result<()> {
        for key_type in [GROUP, TRANSACTION] {
            let request = FindCoordinatorRequest::default().with_key_type(key_type);
            let request = request.with_coordinator_keys(vec!["any".into()]);
            retry(async || {
                let found = self.connection.call(&request).await?;
                Ok((found.coordinators[0].error_code == 0).then_some(()))
            })
            .await?;
        }
        Ok(())
    }

    async fn begin_transaction(&mut self, target: &Target) -> Result<()> {
        let init = InitProducerIdRequest::default()
            .with_transactional_id(Some(target.transactional_id()))
            .with_transaction_timeout_ms(TRANSACTION_TIMEOUT_MS);
        let producer = retry(async || {
            let response = self.connection.call(&init).await?;
            let producer = Producer { id: response.producer_id.0, epoch: response.producer_epoch };
            Ok((response.error_code == 0).then_some(producer))
        })
        .await?;
        let add = EncodedRequest::with_version(&add_partition(target, producer), ADD_PARTITIONS_CLIENT_VERSION);
        retry(async || {
            let response = self.connection.describe(&add).await?;
            Ok(response.contains("partition_error_code: 0").then_some(()))
        })
        .await
    }

    async fn join_consumer_group(&mut self, target: &Target) -> Result<()> {
        let mut epoch = 0;
        retry(async || {
            let request = ConsumerGroupHeartbeatRequest::default()
                .with_group_id(target.consumer_group())
                .with_member_id(MEMBER.into())
                .with_member_epoch(epoch)
                .with_rebalance_timeout_ms(10_000)
                .with_subscribed_topic_names(Some(vec![target.topic()]))
                .with_topic_partitions(Some(vec![]));
            let response = self.connection.call(&request).await?;
            if response.error_code == 0 {
                epoch = response.member_epoch;
            }
            let is_assigned = response.assignment.is_some_and(|assignment| !assignment.topic_partitions.is_empty());
            Ok(is_assigned.then_some(()))
        })
        .await
    }

    async fn join_share_group(&mut self, target: &Target) -> Result<()> {
        let mut epoch = 0;
        retry(async || {
            let request = ShareGroupHeartbeatRequest::default()
                .with_group_id(target.share_group())
                .with_member_id(MEMBER.into())
                .with_member_epoch(epoch)
                .with_subscribed_topic_names(Some(vec![target.topic()]));
            let response = self.connection.call(&request).await?;
            if response.error_code == 0 {
                epoch = response.member_epoch;
            }
            let is_assigned = response.assignment.is_some_and(|assignment| !assignment.topic_partitions.is_empty());
            Ok(is_assigned.then_some(()))
        })
        .await
    }
}

async fn create_acls(connection: &mut Connection, bindings: &[AclBinding]) -> Result<()> {
    let created = connection.call(&acls::create_request(bindings)).await?;
    ensure!(created.results.iter().all(|result| result.error_code == 0), "{created:?}");
    Ok(())
}
