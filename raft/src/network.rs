//! Implements openraft's network with [`crate::transport`].

use std::collections::{BTreeSet, VecDeque};
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use futures::future::Either;
use futures::{Stream, StreamExt};
use openraft::base::{BoxFuture, BoxStream};
use openraft::errors::{RPCError, ReplicationClosed, StreamingError, Unreachable};
use openraft::network::RPCOption;
use openraft::raft::{
    AppendError, SnapshotResponse, TransferLeaderRequest, TransferLeaderResponse, VoteRequest, VoteResponse,
};
use openraft::{EmptyNode, OptionalSend, RaftNetworkFactory, RaftNetworkV2};
use tokio::time::{Instant, sleep};

use crate::apply::OpenraftSnapshot;
use crate::messages::{self, AppendResponse, ChecksumRequest, InstallSnapshotResponse, ResponseError};
use crate::snapshot::SnapshotData;
use crate::snapshot_transfer::SnapshotTransfer;
use crate::sync::lock;
use crate::transport::{ConnectionClass, PeerConnections, SentRequest, kind};
use crate::types::{AppendRequest, LogId, TypeConfig, Vote};
use crate::{COMMIT_TIME_MAX, CallError, GroupId, NodeId};

type RpcError = RPCError<TypeConfig>;
type AppendResult = openraft::raft::AppendResult<TypeConfig>;
type AppendResults<'s> = BoxStream<'s, Result<AppendResult, RpcError>>;

/// Append requests in flight to one follower.
const IN_FLIGHT_MAX: usize = 64;

/// Limit for a response that follows syncs of the peer: an append can need those of a vote and a truncation before its
/// own. A late vote is safe, because it belongs to its term. The transport detects a dead connection earlier.
const RESPONSE_TIMEOUT: Duration = COMMIT_TIME_MAX.saturating_mul(2);

/// Pause after the connection to a follower was lost while it installs a snapshot.
const INSTALL_RETRY_PAUSE: Duration = Duration::from_millis(100);

/// The network of one group.
#[derive(Clone)]
pub(crate) struct GroupNetwork {
    pub(crate) group: GroupId,
    pub(crate) peers: PeerConnections,
    pub(crate) snapshot_transfer: Arc<SnapshotTransfer>,
    /// Reads that wait for the next round of heartbeats. Those heartbeats must not linger.
    pub(crate) pending_reads: Arc<AtomicUsize>,
    /// This replica is stopping and can no longer process responses.
    pub(crate) is_stopping: Arc<AtomicBool>,
    /// Set while this replica leads without a majority: only these nodes get heartbeats. A learner would take them for a sign
    /// that its group works.
    pub(crate) only_voters: Arc<Mutex<Option<BTreeSet<NodeId>>>>,
    /// Number of the next append stream. All groups of the node share it.
    pub(crate) next_session: Arc<AtomicU32>,
    pub(crate) install_timeout: Duration,
}

impl GroupNetwork {
    /// `None` when the member does not respond or does not have the checksum.
    pub(crate) async fn fetch_checksum(&self, target: NodeId, request: ChecksumRequest) -> Option<u32> {
        let client = PeerClient { network: self.clone(), target, is_heartbeat: false };
        let body = messages::encode_checksum_request(self.group, &request);
        let response = client.call(kind::CHECKSUM, body, RESPONSE_TIMEOUT).await.ok()?;
        messages::decode_checksum_response(response).ok()?
    }
}

impl RaftNetworkFactory<TypeConfig> for GroupNetwork {
    type Network = PeerClient;

    async fn new_client(&mut self, target: NodeId, _: &EmptyNode) -> PeerClient {
        PeerClient { network: self.clone(), target, is_heartbeat: false }
    }

    /// Heartbeats do not wait behind the append requests.
    async fn new_heartbeat_client(&mut self, target: NodeId, _: &EmptyNode) -> PeerClient {
        PeerClient { network: self.clone(), target, is_heartbeat: true }
    }
}

/// Sends the requests of one group to one peer.
pub(crate) struct PeerClient {
    network: GroupNetwork,
    target: NodeId,
    is_heartbeat: bool,
}

fn unreachable(error: impl ToString) -> RpcError {
    RPCError::Unreachable(Unreachable::from_string(error))
}

fn streaming_unreachable(error: impl ToString) -> StreamingError<TypeConfig> {
    StreamingError::Unreachable(Unreachable::from_string(error))
}

impl From<ResponseError> for RpcError {
    /// openraft backs off after "unreachable". That also fits a peer that lacks the group or fails.
    fn from(error: ResponseError) -> Self {
        unreachable(error)
    }
}

impl From<CallError> for RpcError {
    fn from(error: CallError) -> Self {
        unreachable(error)
    }
}

impl PeerClient {
    async fn send(&self, kind: u8, body: Bytes) -> Result<SentRequest, CallError> {
        let connection = self.network.peers.connection(self.target, ConnectionClass::Raft).await?;
        connection.send_request(kind, body, kind == kind::HEARTBEAT)
    }

    fn encode_append(&self, session: u32, request: &AppendRequest) -> Result<Bytes, RpcError> {
        messages::encode_append_request(self.network.group, session, request).map_err(|gap| {
            tracing::error!(shard = self.network.group.0, to = self.target.0, %gap, "append request not sent");
            unreachable(gap)
        })
    }

    async fn call(&self, kind: u8, body: Bytes, within: Duration) -> Result<Bytes, RpcError> {
        let mut request = self.send(kind, body).await?;
        Ok(request.response(within).await?)
    }

    /// Repeats the request until the follower has installed the snapshot. Fails when the follower makes no progress.
    async fn install_snapshot(
        &self,
        request: Bytes,
    ) -> Result<SnapshotResponse<TypeConfig>, StreamingError<TypeConfig>> {
        let timeout = self.network.install_timeout;
        let mut last_progress = (0, Instant::now());
        let mut has_responded = false;
        loop {
            let response = match self.call(kind::INSTALL_SNAPSHOT, request.clone(), timeout).await {
                Err(error) if has_responded && last_progress.1.elapsed() < timeout => {
                    // The follower keeps the parts that it has.
                    tracing::debug!(to = self.target.0, %error, "connection lost during a snapshot transfer, retrying");
                    sleep(INSTALL_RETRY_PAUSE).await;
                    continue;
                }
                response => response?,
            };
            has_responded = true;
            match messages::decode_install_snapshot_response(response) {
                Ok(InstallSnapshotResponse::Done(vote)) => return Ok(SnapshotResponse::new(vote)),
                Ok(InstallSnapshotResponse::InProgress { bytes }) if bytes != last_progress.0 => {
                    last_progress = (bytes, Instant::now());
                }
                Ok(InstallSnapshotResponse::InProgress { .. }) if last_progress.1.elapsed() < timeout => {}
                Ok(InstallSnapshotResponse::InProgress { bytes }) => {
                    self.network.snapshot_transfer.avoid_store();
                    return Err(streaming_unreachable(format!("installation makes no progress after {bytes} bytes")));
                }
                Err(error) => {
                    self.network.snapshot_transfer.avoid_store();
                    return Err(streaming_unreachable(error));
                }
            }
        }
    }

    async fn send_heartbeat(&self, request: &AppendRequest, within: Duration) -> Result<AppendResult, RpcError> {
        if lock(&self.network.only_voters).as_ref().is_some_and(|voters| !voters.contains(&self.target)) {
            return Err(unreachable("this leader has no majority"));
        }
        let is_urgent = self.network.pending_reads.load(Ordering::Relaxed) > 0;
        let kind = if is_urgent { kind::URGENT_HEARTBEAT } else { kind::HEARTBEAT };
        let body = self.encode_append(0, request)?;
        let response = self.call(kind, body, within).await?;
        if self.network.is_stopping.load(Ordering::Relaxed) {
            return Err(unreachable("this replica is stopping"));
        }
        AppendRange::of(request).result(messages::decode_append_response(response)?)
    }
}

/// The entries of an append request: those after `prev`, up to and including `last`.
#[derive(Clone, Copy)]
struct AppendRange {
    prev: Option<LogId>,
    last: Option<LogId>,
}

impl AppendRange {
    fn of(request: &AppendRequest) -> Self {
        AppendRange { prev: request.prev_log_id, last: request.last_log_id() }
    }

    fn result(self, response: AppendResponse) -> Result<AppendResult, RpcError> {
        Ok(match (response, self.prev) {
            (AppendResponse::Success, _) => Ok(self.last),
            (AppendResponse::PartialSuccess(upto), _) => Ok(upto),
            (AppendResponse::Conflict, Some(log_id)) => Err(AppendError::Conflict { log_id, hint: None }),
            (AppendResponse::Conflict, None) => {
                return Err(unreachable("the peer reports a conflict at the beginning of the log"));
            }
            (AppendResponse::HigherVote(vote), _) => Err(AppendError::HigherVote(vote)),
        })
    }
}

impl RaftNetworkV2<TypeConfig> for PeerClient {
    type SnapshotData = SnapshotData;

    async fn append_entries(&mut self, request: AppendRequest, option: RPCOption) -> Result<AppendResult, RpcError> {
        self.send_heartbeat(&request, option.hard_ttl()).await
    }

    fn stream_append<'s, S>(
        &'s mut self,
        input: S,
        option: RPCOption,
    ) -> BoxFuture<'s, Result<AppendResults<'s>, RpcError>>
    where
        S: Stream<Item = AppendRequest> + OptionalSend + Unpin + 'static,
    {
        let client: &'s PeerClient = self;
        let within = option.hard_ttl();
        let results: AppendResults<'s> = if client.is_heartbeat {
            Box::pin(input.then(move |request| async move { client.send_heartbeat(&request, within).await }))
        } else {
            let session = client.network.next_session.fetch_add(1, Ordering::Relaxed);
            let pipeline = AppendPipeline { client, session, input: Some(input), in_flight: VecDeque::new() };
            Box::pin(futures::stream::unfold(Some(pipeline), |pipeline| async move {
                let mut pipeline = pipeline?;
                let item = pipeline.next().await?;
                let continues = matches!(item, Ok(Ok(_)));
                Some((item, continues.then_some(pipeline)))
            }))
        };
        Box::pin(async move { Ok(results) })
    }

    async fn vote(
        &mut self,
        request: VoteRequest<TypeConfig>,
        _option: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, RpcError> {
        let body = messages::encode_vote_request(self.network.group, &request);
        Ok(messages::decode_vote_response(self.call(kind::VOTE, body, RESPONSE_TIMEOUT).await?)?)
    }

    async fn pre_vote(
        &mut self,
        request: VoteRequest<TypeConfig>,
        _option: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, RpcError> {
        let body = messages::encode_vote_request(self.network.group, &request);
        Ok(messages::decode_vote_response(self.call(kind::PRE_VOTE, body, RESPONSE_TIMEOUT).await?)?)
    }

    async fn full_snapshot(
        &mut self,
        vote: Vote,
        snapshot: OpenraftSnapshot,
        cancel: impl Future<Output = ReplicationClosed> + OptionalSend + 'static,
        _option: RPCOption,
    ) -> Result<SnapshotResponse<TypeConfig>, StreamingError<TypeConfig>> {
        let group = self.network.group;
        let transfer = async {
            let transfer = self.network.snapshot_transfer.begin();
            let preparing = transfer.prepare(group, vote, &snapshot.snapshot.file);
            let request = preparing.await.map_err(streaming_unreachable)?;
            let body = messages::encode_install_snapshot_request(group, &request);
            self.install_snapshot(body).await
        };
        match futures::future::select(std::pin::pin!(transfer), std::pin::pin!(cancel)).await {
            Either::Left((result, _)) => result,
            Either::Right((closed, _)) => Err(StreamingError::Closed(closed)),
        }
    }

    async fn transfer_leader(
        &mut self,
        request: TransferLeaderRequest<TypeConfig>,
        _option: RPCOption,
    ) -> Result<TransferLeaderResponse<TypeConfig>, RpcError> {
        let body = messages::encode_transfer_leader_request(self.network.group, &request);
        Ok(messages::decode_transfer_leader_response(self.call(kind::TRANSFER_LEADER, body, RESPONSE_TIMEOUT).await?)?)
    }
}

/// The append requests in flight to one follower.
///
/// openraft backs off inside `input` after a failure. A connection may therefore only be opened after a request has
/// been taken from `input`; otherwise a busy loop would connect to a dead peer.
struct AppendPipeline<'s, S> {
    client: &'s PeerClient,
    session: u32,
    input: Option<S>,
    in_flight: VecDeque<InFlightAppend>,
}

struct InFlightAppend {
    range: AppendRange,
    request: SentRequest,
}

enum PipelineEvent {
    Input(Option<AppendRequest>),
    Response(Result<Bytes, CallError>),
}

impl<S: Stream<Item = AppendRequest> + Unpin> AppendPipeline<'_, S> {
    /// The next result, in request order.
    async fn next(&mut self) -> Option<Result<AppendResult, RpcError>> {
        loop {
            let has_room = self.in_flight.len() < IN_FLIGHT_MAX;
            let event = match (&mut self.input, self.in_flight.front_mut()) {
                (None, None) => return None,
                (Some(input), None) => PipelineEvent::Input(input.next().await),
                (Some(input), Some(oldest)) if has_room => {
                    let response = std::pin::pin!(oldest.request.response(RESPONSE_TIMEOUT));
                    match futures::future::select(input.next(), response).await {
                        Either::Left((request, _)) => PipelineEvent::Input(request),
                        Either::Right((response, _)) => PipelineEvent::Response(response),
                    }
                }
                (_, Some(oldest)) => PipelineEvent::Response(oldest.request.response(RESPONSE_TIMEOUT).await),
            };
            match event {
                PipelineEvent::Input(None) => self.input = None,
                PipelineEvent::Input(Some(request)) => {
                    if let Err(error) = self.send(&request).await {
                        return Some(Err(error));
                    }
                }
                PipelineEvent::Response(response) => return self.handle_response(response),
            }
        }
    }

    async fn send(&mut self, request: &AppendRequest) -> Result<(), RpcError> {
        let body = self.client.encode_append(self.session, request)?;
        let sent = self.client.send(kind::APPEND, body).await?;
        self.in_flight.push_back(InFlightAppend { range: AppendRange::of(request), request: sent });
        Ok(())
    }

    fn handle_response(&mut self, response: Result<Bytes, CallError>) -> Option<Result<AppendResult, RpcError>> {
        let range = self.in_flight.pop_front()?.range;
        let decode = |bytes| Ok(messages::decode_append_response(bytes)?);
        Some(response.map_err(RpcError::from).and_then(decode).and_then(|response| range.result(response)))
    }
}
