//! Produce (API 0). Every broker accepts batches for every partition.
//!
//! - **In**: a Produce request of versions 3 to 13.
//! - **Out**: valid batches to ingest; one result per partition to the client.
//! - **Promises**: every batch is validated before it is stored (ingest accepts only
//!   [`ValidBatch`](milepost_wire::batch::ValidBatch)). `acks=1` means the same as `acks=all`: the batch is durable, and
//!   its shard has applied the pointer. Only topics with `milepost.acks.early` acknowledge before that. A transactional batch
//!   is accepted after its transaction was verified ([`VerifyTransaction`]). A batch of a strict topic is acknowledged
//!   when the log archive has its offset. A request with `acks=0` has no timeout: while its batches cannot be stored, its
//!   connection is not read.
//! - **Never**: decodes records, unless a topic config requires it; waits for a shard leader before it stores the
//!   bytes, except to look up the slot of a partition that this broker has no replica of.
//! - **Limits**: topics and partitions per request ([`ProduceLimits`](produce::ProduceLimits)); memory of the results
//!   that wait for the log archive.

mod accept;
pub mod error_codes;
mod failure;
mod frame;
mod gaps;
mod recompress;
mod response;
mod schema_ids;
mod strict;
mod submit;
mod topic_config;
mod verify;

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use milepost_base::metrics::RequestTrace;
use milepost_cluster::metadata::{Cluster, RootState};
use milepost_cluster::replica::LocalShards;
use milepost_security::Permissions;
use milepost_wire::batch::BufList;
use milepost_wire::protocol::{ErrorCode, ProtocolError, produce};
use milepost_wire::server::ConnectionState;
use tokio::time::Instant;

use crate::commit::{Attempt, CommitLanes, InFlightBarrier, SlotResolver, TxnMarkerClient};
use crate::ingest::{Ingest, TopicPaths};
use crate::upload::FailedSequences;

pub use frame::ProduceFrame;
pub use recompress::Recompressor;
pub use topic_config::TopicProduceConfigs;
pub use verify::VerifyTransaction;

/// The longest wait for commit results. Applies if the timeout of the request is longer, so that a disconnected client
/// does not occupy memory for long.
const TIMEOUT_MAX: Duration = Duration::from_secs(120);
/// In place of the timeouts of a request with `acks=0`, which no producer repeats. A longer time may overflow an [`Instant`].
const NO_TIMEOUT: Duration = Duration::from_hours(100 * 365 * 24);
const REFUSAL_DELAY_MAX: Duration = Duration::from_secs(15);
const REFUSAL_CHECK_INTERVAL: Duration = Duration::from_millis(250);

/// Accepts Produce requests of this broker's clients.
pub struct ProduceService {
    pub cluster: Cluster,
    pub slots: Arc<SlotResolver>,
    pub ingest: Ingest,
    pub paths: TopicPaths,
    pub failed_sequences: Arc<FailedSequences>,
    pub lanes: Arc<CommitLanes>,
    /// The requests with batches that are still waiting for their commit results.
    pub in_flight: Arc<InFlightBarrier>,
    pub topic_configs: TopicProduceConfigs,
    pub recompressor: Recompressor,
    pub shards: Arc<LocalShards>,
    pub verifier: Arc<dyn VerifyTransaction>,
    pub txn_markers: TxnMarkerClient,
}

#[derive(Clone, Copy)]
pub struct ProducingClient<'a> {
    pub permissions: &'a Permissions,
    pub state: &'a ConnectionState,
    pub zone: &'a (dyn Fn(&RootState) -> Option<String> + Sync),
    /// False for the broker's own writes, which always come to this broker.
    pub can_move: bool,
    pub is_java: bool,
}

/// The outcome of a Produce request.
pub enum ProduceOutcome {
    Response(BufList),
    /// acks = 0 and no error.
    NoResponse,
    /// acks = 0 and an error that waiting would not end. As in Kafka, the broker closes the connection, because there is no response for the
    /// error. Also if there was no memory for results that wait for the log archive.
    Close(ErrorCode),
}

impl ProduceService {
    fn lacks_store(&self) -> bool {
        self.paths.store.is_unreachable()
    }

    /// Until a retry may succeed. Some clients give up after a few retries. In librdkafka 2.16 the backoff overflows with the
    /// 26th, which ends an idempotent producer when its first record times out.
    async fn delay_refusal(&self, timeout: Duration) {
        let end = Instant::now() + REFUSAL_DELAY_MAX.min(timeout / 2);
        while self.lacks_store() && !self.cluster.redirects_readers() && Instant::now() < end {
            tokio::time::sleep(REFUSAL_CHECK_INTERVAL).await;
        }
    }

    /// Accepts the batches of the request. The returned future waits for their commit results.
    ///
    /// # Errors
    /// The request cannot be decoded. Close the connection.
    pub async fn start(
        self: &Arc<Self>,
        version: i16,
        body: Bytes,
        frame: ProduceFrame,
        permissions: &Permissions,
        client: &ConnectionState,
    ) -> Result<BoxFuture<'static, Result<ProduceOutcome, ProtocolError>>, ProtocolError> {
        self.start_for(
            ProducingClient { permissions, state: client, zone: &|_| None, can_move: false, is_java: false },
            version,
            body,
            frame,
        )
        .await
    }

    pub async fn start_for(
        self: &Arc<Self>,
        client: ProducingClient<'_>,
        version: i16,
        body: Bytes,
        frame: ProduceFrame,
    ) -> Result<BoxFuture<'static, Result<ProduceOutcome, ProtocolError>>, ProtocolError> {
        let request = produce::decode(version, body, &produce::ProduceLimits::default())?;
        let acks = request.acks;
        let in_window = client.state.window.enter(&request);
        let client_timeout = Duration::from_millis(request.timeout_ms.max(0) as u64);
        let timeout = if acks == 0 { NO_TIMEOUT } else { client_timeout.clamp(accept::TIMEOUT_MIN, TIMEOUT_MAX) };
        let memory = frame.memory.clone();
        let is_refused = self.lacks_store();
        if acks == 0 {
            // No retry overtakes these requests, and a close would lose those in the socket.
            client.state.end.leave_service_epoch();
        } else {
            client.state.end.join_service_epoch(|| self.cluster.watch_service_epoch());
        }
        // During a pause of the process, the request may have waited in its socket.
        let age = RequestTrace::current_age() + self.cluster.pauses().recent();
        let attempt = (acks != 0).then(|| Arc::new(Attempt::new(client.state.end.clone(), client_timeout, age)));
        let accepted = self.accept_request(version, request, frame, client, attempt).await;
        let this = self.clone();
        Ok(Box::pin(async move {
            let _in_window = in_window;
            let deadline = Instant::now() + timeout;
            let mut topics = this.commit_results(accepted, deadline).await;
            // Other producers need this memory while the archive is stalled.
            drop(memory);
            if acks != 0 {
                if is_refused && response::first_error(&topics) == Some(ErrorCode::NotEnoughReplicas) {
                    this.delay_refusal(timeout).await;
                }
                if topics.iter().any(|topic| topic.strict.is_some()) {
                    let waiting = strict::wait_for_archive(&this.cluster, &this.paths.strict_memory, topics, deadline);
                    // The box keeps the future of other requests small.
                    let Some(results) = Box::pin(waiting).await else {
                        return Ok(ProduceOutcome::Close(ErrorCode::RequestTimedOut));
                    };
                    topics = results;
                }
                return response::encode(version, topics).map(ProduceOutcome::Response);
            }
            Ok(response::first_error(&topics).map_or(ProduceOutcome::NoResponse, ProduceOutcome::Close))
        }))
    }
}
