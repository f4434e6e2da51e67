use std::collections::BTreeMap;
use std::sync::Arc;

use milepost_shard::group::streams::{Role, StoredStreamsGroup, Task, Tasks, Topology};
use tokio::sync::oneshot;

use crate::group::GroupError;
use crate::group::streams::Layout;

pub type Reply<T> = oneshot::Sender<Result<T, GroupError>>;

pub enum StreamsRequest {
    Heartbeat(Box<Heartbeat>, Reply<HeartbeatReply>),
    Describe(Reply<Description>),
}

impl StreamsRequest {
    pub fn fail(self, error: GroupError) {
        match self {
            StreamsRequest::Heartbeat(_, reply) => drop(reply.send(Err(error))),
            StreamsRequest::Describe(reply) => drop(reply.send(Err(error))),
        }
    }
}

/// Subtopology id, partition, and the sum of the offsets in the task's changelogs.
pub type ReportedOffsets = Vec<(String, i32, i64)>;

/// `None` means unchanged.
#[derive(Debug, Clone, Default)]
pub struct Heartbeat {
    pub member_id: String,
    pub epoch: i32,
    pub endpoints_epoch: i32,
    pub instance_id: Option<String>,
    pub rack: Option<String>,
    pub client_id: String,
    pub client_host: String,
    pub process_id: Option<String>,
    pub endpoint: Option<(String, u16)>,
    pub tags: Option<BTreeMap<String, String>>,
    pub rebalance_timeout_ms: Option<i32>,
    /// Set with epoch 0.
    pub topology: Option<Arc<Topology>>,
    /// Partitions by subtopology id.
    pub owned: Option<Vec<(String, Role, Vec<i32>)>>,
    pub offsets: Option<ReportedOffsets>,
    pub end_offsets: Option<ReportedOffsets>,
    pub requests_shutdown: bool,
}

/// With the codes of Kafka's `StreamsGroupHeartbeatResponse.Status`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Status {
    StaleTopology = 0,
    MissingSourceTopics = 1,
    IncorrectlyPartitionedTopics = 2,
    MissingInternalTopics = 3,
    ShutdownApplication = 4,
    AssignmentDelayed = 5,
    MissingClientTags = 6,
}

#[derive(Debug, Default)]
pub struct HeartbeatReply {
    pub epoch: i32,
    pub topology: Arc<Topology>,
    pub layout: Arc<Layout>,
    pub statuses: Vec<(Status, String)>,
    /// `None` if the member has them already. The same for `endpoints`.
    pub tasks: Option<Tasks>,
    pub endpoints_epoch: i32,
    pub endpoints: Option<Vec<((String, u16), Tasks)>>,
}

/// The state that a member has on its disk. Only in the coordinator's memory.
#[derive(Debug, Clone, Default)]
pub struct TaskOffsets {
    pub offsets: BTreeMap<Task, i64>,
    pub end_offsets: BTreeMap<Task, i64>,
}

#[derive(Debug)]
pub struct Description {
    /// Kafka's name of the state.
    pub state: &'static str,
    pub group: StoredStreamsGroup,
    /// By member id.
    pub offsets: BTreeMap<String, TaskOffsets>,
}
