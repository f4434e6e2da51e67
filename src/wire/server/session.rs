use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use futures::future::BoxFuture;
use futures::stream::{BoxStream, FuturesOrdered, try_unfold};
use futures::{FutureExt, StreamExt};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::{Semaphore, watch};
use tokio::time::{Instant, sleep, sleep_until};

use crate::batch::BufList;
use crate::protocol;
use crate::server::frames::RequestFrameReader;
use crate::server::listener::shutdown_requested;
use crate::server::request_reader::{RequestCharge, RequestReader, ResponseContext, StartedRequest};
use crate::server::response_writer::ResponseWriter;
use crate::server::time_slice::yield_after_long_poll;
use crate::server::{
    ClientConnection, ConnectionError, ConnectionState, KafkaServer, RequestOutcome, ServerMetrics, bare_sasl,
};

/// Runs a connection until it is closed. A single task polls reading, the requests in progress and writing
/// concurrently, so an idle client costs one small task, and none of the three waits for another.
pub(super) async fn run(
    server: Arc<KafkaServer>,
    client: Arc<ClientConnection>,
    (read, write): (impl AsyncRead + Unpin + Send, impl AsyncWrite + Unpin),
    mut shutdown: watch::Receiver<bool>,
) -> Result<(), ConnectionError> {
    let limits = server.limits();
    // The time until which a throttled client is not read from.
    let (mute_sender, muted_until) = watch::channel(None);
    let pipeline = Arc::new(Semaphore::new(limits.pipeline_max));
    let state = client.state.clone();
    let mut eviction = server.router().eviction(&client);
    // Boxed, because it is moved for each request.
    let reader = Box::new(RequestReader {
        server: server.clone(),
        client,
        frames: RequestFrameReader::new(read),
        pipeline,
        muted_until,
        shutdown: async move { shutdown_requested(&mut shutdown).await }.boxed(),
        idle: Box::pin(sleep(limits.idle_timeout)),
        has_fetched: false,
    });
    let requests =
        try_unfold(reader, |mut reader| async move { Ok(reader.next().await?.map(|started| (started, reader))) });
    // `None` once reading has ended. Polled until then, because it may already hold memory that other requests wait
    // for.
    let mut requests = Some(requests.boxed());
    let mut pending = FuturesOrdered::new();
    let mut writer = ResponseWriter::new(write, limits);
    // A response that waits for memory. The responses after it wait as well.
    let mut waiting: Option<BoxFuture<'static, (BufList, RequestCharge)>> = None;
    // The result of reading, and the deadline for writing the remaining responses.
    let mut ended: Option<(Result<(), ConnectionError>, Instant)> = None;
    loop {
        let drain_at = ended.as_ref().map(|(_, drain_at)| *drain_at);
        if requests.is_none() && writer.is_empty() && pending.is_empty() && waiting.is_none() {
            writer.close();
            return ended.map_or(Ok(()), |(end, _)| end);
        }
        tokio::select! {
            biased;
            // First, so that no request continues after its service epoch.
            () = &mut eviction => return Err(ConnectionError::Closed("the broker was taken out of service".into())),
            // All responses that are ready are queued first, so that one system call writes them.
            (response, charge) = wait_for_memory(&mut waiting), if waiting.is_some() => {
                waiting = None;
                writer.push(response, charge)?;
            }
            Some((context, outcome)) = pending.next(), if waiting.is_none() && !pending.is_empty() => {
                if let RequestOutcome::Throttled(_, wait) = &outcome {
                    mute_sender.send_modify(|until| *until = (*until).max(Some(Instant::now() + *wait)));
                }
                match encode_response(server.metrics(), context, outcome) {
                    Ok(Some((response, charge))) => {
                        // `resize` takes the memory if it is free.
                        if charge.response_memory.is_acquired() || charge.response_memory.resize(response.len()) {
                            writer.push(response, charge)?;
                        } else {
                            waiting = Some(acquire_memory(response, charge).boxed());
                        }
                    }
                    Ok(None) => {}
                    Err(error) => {
                        // Earlier responses are still written, later requests are dropped.
                        requests = None;
                        pending = FuturesOrdered::new();
                        ended = Some((Err(error), Instant::now() + limits.drain_timeout));
                    }
                }
            }
            written = writer.write(), if !writer.is_empty() => count_sent(&server, &state, written? as u64),
            request = next(&mut requests), if requests.is_some() => match request {
                Some(Ok(started)) => {
                    pending.push_back(finish(started));
                    yield_after_long_poll().await;
                }
                end => {
                    requests = None;
                    let end = end.map_or(Ok(()), |failed| failed.map(drop));
                    ended = Some((end, Instant::now() + limits.drain_timeout));
                }
            },
            () = until(drain_at), if drain_at.is_some() => return Err(ConnectionError::DrainTimeout),
        }
    }
}

fn count_sent(server: &KafkaServer, state: &Arc<ConnectionState>, bytes: u64) {
    server.metrics().bytes_out.fetch_add(bytes, Relaxed);
    state.activity.add_sent(bytes);
    server.active_clients().add(state);
}

async fn until(at: Option<Instant>) {
    match at {
        Some(at) => sleep_until(at).await,
        None => std::future::pending().await,
    }
}

async fn next(
    requests: &mut Option<BoxStream<'_, Result<StartedRequest, ConnectionError>>>,
) -> Option<Result<StartedRequest, ConnectionError>> {
    requests.as_mut()?.next().await
}

/// Releases the memory of the frame when the request is processed, because its response may wait very long for the
/// responses to earlier requests.
async fn finish(started: StartedRequest) -> (ResponseContext, RequestOutcome) {
    let StartedRequest { context, response, memory, displaced } = started;
    let response = context.trace.scope(response);
    let outcome = match displaced {
        None => response.await,
        Some(displaced) => tokio::select! {
            biased;
            outcome = response => outcome,
            () = displaced.notified() => RequestOutcome::Close("too many requests wait for a rebalance".into()),
        },
    };
    drop(memory);
    (context, outcome)
}

async fn wait_for_memory(
    waiting: &mut Option<BoxFuture<'static, (BufList, RequestCharge)>>,
) -> (BufList, RequestCharge) {
    match waiting {
        Some(waiting) => waiting.await,
        None => std::future::pending().await,
    }
}

/// Acquires memory for a response if its handler has not done so before building it.
async fn acquire_memory(response: BufList, charge: RequestCharge) -> (BufList, RequestCharge) {
    charge.response_memory.acquire(response.len(), false).await;
    (response, charge)
}

fn encode_response(
    metrics: &ServerMetrics,
    context: ResponseContext,
    outcome: RequestOutcome,
) -> Result<Option<(BufList, RequestCharge)>, ConnectionError> {
    metrics.observe_response(context.api, &context.trace, &outcome);
    match outcome {
        RequestOutcome::Response(body) | RequestOutcome::Throttled(Some(body), _) => {
            if context.is_bare {
                return Ok(Some((bare_sasl::response_frame(&body)?, context.charge)));
            }
            let ResponseContext { api, version, correlation_id, charge, .. } = context;
            let header = protocol::response_header(api, version, correlation_id, body.len())?;
            let mut response = BufList::from(header);
            response.append(body);
            Ok(Some((response, charge)))
        }
        RequestOutcome::NoResponse | RequestOutcome::Throttled(None, _) => Ok(None),
        RequestOutcome::Close(reason) => Err(ConnectionError::Closed(reason)),
    }
}
