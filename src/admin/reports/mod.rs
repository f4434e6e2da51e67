//! The reports that commands print. A broker collects them for its clients. With the internal port, the command does.
//!
//! - **In**: a [`ReportRequest`], and the permissions of the caller.
//! - **Out**: a [`Report`] as JSON.
//! - **Promises**: permissions are checked before any work, and before a name is looked up. Needs no quorum.
//! - **Never**: changes anything; returns the cluster metadata itself.
//! - **Limits**: [`REQUEST_BYTES_MAX`], [`CONCURRENT_REPORTS_MAX`], and those of `status`.
//!
//! Commands and brokers may be of different releases: names in the JSON stay, and a new field needs a default.

mod collect;
mod connections;
mod drain;
mod request;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use tokio::sync::Semaphore;

pub use collect::{ClusterOverview, CostSample, DeletedTopics, Report, UpgradePlan, collect};
pub use connections::{ConnectionFilter, ConnectionList};
pub use drain::{DrainStatus, Remaining};
pub use request::ReportRequest;

use milepost_api::{ReportError, ReportSource};
use milepost_base::runtime::spawn_blocking;
use milepost_cluster::metadata::Cluster;
use milepost_security::Permissions;
use milepost_wire::protocol::ErrorCode;
use milepost_wire::server::OpenClients;

use crate::status::ClusterSnapshot;

/// Twice the longest group id.
const REQUEST_BYTES_MAX: usize = 64 << 10;
/// Of topics, groups and connections, which may be large. Reports on the cluster do not wait for them.
const CONCURRENT_REPORTS_MAX: usize = 2;
/// Longer than in the console, because scripts act on a broker that is reported as silent.
const BROKER_STATUS_TIMEOUT: Duration = Duration::from_secs(5);

/// Collects reports for the clients of a broker.
pub struct Reports {
    cluster: Cluster,
    clients: Arc<OpenClients>,
    turns: Semaphore,
}

impl Reports {
    pub fn new(cluster: Cluster, clients: Arc<OpenClients>) -> Reports {
        Reports { cluster, clients, turns: Semaphore::new(CONCURRENT_REPORTS_MAX) }
    }

    async fn connections(&self, filter: ConnectionFilter) -> Result<Bytes, ReportError> {
        let _turn = self.turns.acquire().await.ok();
        let broker = self.cluster.broker_id();
        let clients = self.clients.clone();
        let list = spawn_blocking(move || ConnectionList::of(broker, &clients, &filter)).await;
        let list = list.map_err(|e| ReportError::new(ErrorCode::UnknownServerError, e))?;
        collect::encode(list, BTreeMap::new()).await
    }
}

#[async_trait]
impl ReportSource for Reports {
    async fn report(&self, permissions: &Permissions, request: &[u8]) -> Result<Bytes, ReportError> {
        let request = (request.len() <= REQUEST_BYTES_MAX).then(|| serde_json::from_slice(request).ok()).flatten();
        let unknown = || ReportError::new(ErrorCode::InvalidRequest, "the broker's release has no such report");
        let request: ReportRequest = request.ok_or_else(unknown)?;
        request.authorize(permissions)?;
        if let ReportRequest::Connections(filter) = request {
            return self.connections(filter).await;
        }
        let snapshot = ClusterSnapshot::from_broker_within(&self.cluster, BROKER_STATUS_TIMEOUT).await;
        let _turn = if request.is_about_cluster() { None } else { self.turns.acquire().await.ok() };
        collect(&snapshot, &request, permissions).await
    }
}
