//! Reports on the whole cluster: brokers and shards, topics, groups with their lag. Commands, the console and
//! `/metrics/cluster` use the same ones.
//!
//! - **In**: the cluster metadata, and a [`StatusClient`] for requests to brokers.
//! - **Out**: a [`ClusterSnapshot`], and from it [`cluster_report`], [`topic_list`], [`topic_report`], [`group_list`] and
//!   [`group_report`].
//! - **Promises**: brokers and shards that don't respond are marked and don't affect the rest of a report. Needs no
//!   quorum. Requests are sent to shards, not to partitions, and only on demand.
//! - **Never**: changes anything; reads the object store; holds the lock of a shard for longer than a copy takes.
//! - **Limits**: each request has a timeout ([`StatusClient`]). A list of groups has about 1,000,000 committed offsets
//!   at most.
//!
//! # Decisions
//! **Status requests instead of scraping metrics.** Every live broker gets one status request, and the leader of a
//! shard returns the lag of all its replicas. Scraping would need the metrics address of every broker, which is not in
//! the metadata, and metrics may be disabled.

mod broker_status;
mod cluster;
mod cost;
#[cfg(test)]
mod golden_test;
mod groups;
mod lag;
mod record_time;
mod settings;
mod shard_groups;
mod snapshot;
pub(crate) mod tolerance;
mod topic;
mod topic_list;
mod visible;
pub mod zone_loss;

use std::sync::Arc;

use bytes::Bytes;
use milepost_raft::CallError;
use serde::Serialize;
use serde::de::DeserializeOwned;

pub use broker_status::{BrokerStatus, PartitionStatus, ShardStatus, StoreUsage, handle_broker_status};
pub use cluster::{BrokerReport, ClusterReport, ReplicaReport, ShardReport, ZoneReport, cluster_report};
pub use cost::cluster_cost;
pub use cost::{ClusterCost, CostReports, TopicCost, cost_reports, misaligned_clients};
pub use groups::{GroupList, GroupReport, MemberReport, PartitionLag, TopicLag, group_list, group_report};
pub use settings::{SettingReport, SettingValue, SettingsReport, settings_report};
pub use snapshot::{ClusterSnapshot, StatusClient};
pub use topic::{PartitionReport, TopicReport, ZoneGets, topic_report};
pub use topic_list::{PartitionOffsets, TopicList, TopicSummary, TopicTotals, topic_list};

use milepost_base::rpc::{self, RpcResponse};
use milepost_base::runtime;
use milepost_cluster::replica::LocalShard;
use milepost_coordinator::group::GroupCoordinators;
use milepost_types::ShardId;

#[derive(Debug, thiserror::Error)]
pub enum StatusError {
    #[error(transparent)]
    Call(#[from] CallError),
    #[error("{0}")]
    Rejected(String),
    #[error("the broker has no such replica, or is not registered yet")]
    NotReady,
    #[error("the response is malformed")]
    Malformed,
    /// Retry when the shard has a leader.
    #[error("the leader of shard {0} does not respond")]
    ShardUnavailable(ShardId),
}

/// Handles the requests of this module that are sent to a shard.
pub async fn handle_shard_request(
    kind: u8,
    shard: Arc<LocalShard>,
    groups: &GroupCoordinators,
    body: Bytes,
) -> RpcResponse {
    if kind != rpc::TOPIC_STATUS && !shard.can_serve_reads() {
        return RpcResponse::NotLeader { leader: None };
    }
    let listings = if kind == rpc::SHARD_GROUPS { groups.list_shard(shard.id).await } else { Ok(Vec::new()) };
    let Ok(listings) = listings else { return RpcResponse::NotLeader { leader: None } };
    // A shard may have millions of pointers and committed offsets.
    let response = runtime::spawn_blocking(move || {
        let state = || shard.replica().applied().1;
        match kind {
            rpc::SHARD_GROUPS => respond(&body, |request| shard_groups::read_page(&state(), listings, &request)),
            rpc::SHARD_LAG => respond(&body, |request| lag::read_lag(&state(), &request, runtime::now_ms())),
            rpc::SHARD_TOPICS => respond(&body, |request| topic_list::read_topics(&state(), request)),
            _ => broker_status::handle_topic_status(&shard, &body),
        }
    });
    response.await.unwrap_or(RpcResponse::OutcomeUnknown)
}

/// Limits the memory of a decoded request. The largest regular request has half of this size.
const REQUEST_BYTES_MAX: usize = 2 << 20;

fn respond<Q: DeserializeOwned, R: Serialize>(body: &[u8], handle: impl FnOnce(Q) -> R) -> RpcResponse {
    if body.len() > REQUEST_BYTES_MAX {
        return RpcResponse::Rejected("the request is too large".into());
    }
    match rmp_serde::from_slice(body) {
        Ok(request) => encode_response(&handle(request)),
        Err(e) => RpcResponse::Rejected(e.to_string()),
    }
}

/// With the names of the fields, so that other releases can skip those that they do not have.
fn encode(message: &impl Serialize) -> Vec<u8> {
    rmp_serde::to_vec_named(message).expect("writing to memory does not fail")
}

/// A successful response with a body in MessagePack.
pub fn encode_response(body: &impl Serialize) -> RpcResponse {
    RpcResponse::Done(encode(body).into())
}

/// Decodes an encoded [`RpcResponse`] with a body in MessagePack.
///
/// # Errors
/// The broker has not executed the request, or the bytes are malformed.
pub fn decode_response<T: DeserializeOwned>(response: Bytes) -> Result<T, StatusError> {
    match RpcResponse::decode(response).map_err(|_| StatusError::Malformed)? {
        RpcResponse::Done(body) => rmp_serde::from_slice(&body).map_err(|_| StatusError::Malformed),
        RpcResponse::Rejected(reason) => Err(StatusError::Rejected(reason)),
        RpcResponse::NotLeader { .. } | RpcResponse::OutcomeUnknown => Err(StatusError::NotReady),
    }
}
