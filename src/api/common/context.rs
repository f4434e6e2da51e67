//! The context of a request: its client, and the parts of the broker that serve it.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use milepost_cluster::cost::ObjectAccess;
use milepost_cluster::metadata::RootState;
use milepost_cluster::zone::{self, ClientOrigin, ZoneMapping};
use milepost_coordinator::share_partition::SharePartitionManager;
use milepost_records::fetch::FetchService;
use milepost_records::produce::ProduceService;
use milepost_security::Permissions;
use milepost_types::{MemoryPermit, ResponseMemory};
use milepost_wire::batch::BufList;
use milepost_wire::protocol::{ProtocolError, StrBytes};
use milepost_wire::server::ClientConnection;

use crate::common::admin::AdminService;
use crate::common::audit_log::RequestAudit;
use crate::common::groups::GroupService;
use crate::common::transactions::TransactionService;

/// The result of a handler. An error means that the request does not follow the protocol: the connection is closed.
pub type ApiResult<R = BufList> = Result<R, ProtocolError>;

/// The parts of the broker that the handlers use.
pub struct ApiServices {
    pub produce: Arc<ProduceService>,
    pub fetch: Arc<FetchService>,
    pub admin: Arc<AdminService>,
    pub groups: GroupService,
    pub transactions: TransactionService,
    pub share: Arc<SharePartitionManager>,
    pub object_access: Arc<ObjectAccess>,
}

/// The context of one request.
pub struct RequestContext {
    pub services: Arc<ApiServices>,
    pub client: ClientInfo,
    pub connection: Arc<ClientConnection>,
    /// What the client may do. Handlers check this before they look whether a resource exists.
    pub permissions: Permissions,
    /// Receives the decisions of `permissions`.
    pub audit: Arc<RequestAudit>,
    /// The reservation of memory for the request. A handler that keeps bytes of the body longer than the context clones
    /// it.
    pub request_memory: MemoryPermit,
    /// The length of the whole frame, which a slice of the body keeps in memory.
    pub frame_bytes: usize,
    /// Handlers with large responses reserve memory here before they load the data.
    pub response_memory: ResponseMemory,
    /// How long a fetch may wait for new records.
    pub poll_time_max: Duration,
}

/// The client that has sent a request.
#[derive(Debug, Clone)]
pub struct ClientInfo {
    pub client_id: Option<StrBytes>,
    pub address: SocketAddr,
    /// The name of the listener that accepted the connection.
    pub listener: Arc<str>,
    /// Name and version of the client library, if the client has sent them (KIP-511).
    pub software: Option<Arc<(String, String)>>,
}

impl ClientInfo {
    pub(crate) fn is_java(&self) -> bool {
        self.software.as_deref().is_some_and(|(name, _)| name == "apache-kafka-java")
    }

    /// The client's zone, if it is a zone of this cluster.
    pub fn zone<'v>(&self, view: &'v RootState, zones: &ZoneMapping) -> Option<&'v str> {
        let client_id = self.client_id.as_deref().unwrap_or("");
        let client = ClientOrigin { client_id, listener: &self.listener, address: self.address.ip() };
        zone::client_zone(client, zones, &zone::known_zones(view))
    }
}
