//! Internal topics: `__consumer_offsets` and `__transaction_state`.

use std::collections::BTreeMap;
use std::sync::Arc;

use milepost_cluster::metadata::{
    CONSUMER_OFFSETS, MetadataError, NewTopic, RootRejection, TRANSACTION_STATE, Topic, is_internal,
};
use tokio::time::Instant;
use uuid::Uuid;

use crate::common::topics;
use crate::{AdminError, AdminService};

/// Kafka's topic with the cluster metadata. Requests for it concern the root shard; there is no topic with this name.
pub const CLUSTER_METADATA: &str = "__cluster_metadata";

/// Rejects changes of internal topics, because their partitions determine the coordinators of groups and transactions.
///
/// # Errors
/// The topic is internal.
pub fn reject_internal(name: &str) -> Result<(), AdminError> {
    if is_internal(name) {
        return Err(AdminError::InvalidRequest(format!("{name} is an internal topic and cannot be changed.")));
    }
    Ok(())
}

/// Rejects the creation of a topic with a reserved name.
///
/// # Errors
/// The name is [`CLUSTER_METADATA`], or collides with that of an internal topic.
pub fn reject_reserved(name: &str) -> Result<(), AdminError> {
    if name == CLUSTER_METADATA {
        return Err(AdminError::InvalidRequest(format!("Creation of internal topic {name} is prohibited.")));
    }
    // Otherwise the internal topic could not be created later.
    let without_dots = name.replace('.', "_");
    if without_dots != name && is_internal(&without_dots) {
        return Err(AdminError::InvalidTopic(format!("Topic '{name}' collides with internal topic: {without_dots}")));
    }
    Ok(())
}

impl AdminService {
    /// `__consumer_offsets`. The first request creates it.
    ///
    /// # Errors
    /// The topic is not live yet. A retry continues the creation.
    pub async fn ensure_consumer_offsets_topic(&self, deadline: Instant) -> Result<Arc<Topic>, AdminError> {
        self.ensure_topic(CONSUMER_OFFSETS, deadline).await
    }

    /// `__transaction_state`. The first request creates it.
    ///
    /// # Errors
    /// The topic is not live yet. A retry continues the creation.
    pub async fn ensure_transaction_state_topic(&self, deadline: Instant) -> Result<Arc<Topic>, AdminError> {
        self.ensure_topic(TRANSACTION_STATE, deadline).await
    }

    async fn ensure_topic(&self, name: &str, deadline: Instant) -> Result<Arc<Topic>, AdminError> {
        let view = self.cluster.view();
        let id = match view.topic_by_name(name) {
            Some(topic) if topic.is_live() => return Ok(topic.clone()),
            Some(topic) => topic.id,
            None => {
                let new = NewTopic {
                    id: Uuid::new_v4().into(),
                    name: name.to_owned(),
                    partitions: self.config.internal_topic_partitions(name).unwrap_or(self.config.num_partitions),
                    replication_factor: topics::internal_replication_factor(&view, &self.config)?,
                    configs: BTreeMap::from([("cleanup.policy".to_owned(), "compact".to_owned())]),
                    assignments: Vec::new(),
                };
                match self.create_topic(new, deadline).await {
                    // Another broker has created the topic in the meantime.
                    Err(AdminError::Cluster(MetadataError::Rejected(RootRejection::TopicExists))) => {
                        let view = self.cluster.view();
                        view.topic_by_name(name).map(|topic| topic.id).ok_or(RootRejection::UnknownTopic)?
                    }
                    created => return created,
                }
            }
        };
        let partitions = self.cluster.view().topic(id).map_or(1, |topic| topic.placement.len() as i32);
        self.wait_until_live(id, partitions, deadline).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_that_would_prevent_an_internal_topic_are_reserved() {
        for name in [CLUSTER_METADATA, "__consumer.offsets", "..transaction_state"] {
            assert!(reject_reserved(name).is_err(), "{name}");
        }
        for name in [CONSUMER_OFFSETS, "consumer.offsets", "a.b"] {
            assert!(reject_reserved(name).is_ok(), "{name}");
        }
    }
}
