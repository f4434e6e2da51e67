use bytes::Bytes;
use futures::FutureExt;
use milepost_cluster::metadata::RootState;
use milepost_records::produce::{ProduceFrame, ProduceOutcome, ProducingClient};
use milepost_wire::server::{RequestOutcome, ResponseFuture};

use crate::{ApiResult, RequestContext};

/// Produce (API 0). Returns when the batches are accepted. The returned future waits for their commit results.
///
/// # Errors
/// The body does not follow the protocol.
pub async fn produce(context: &RequestContext, version: i16, body: Bytes) -> ApiResult<ResponseFuture> {
    let frame = ProduceFrame { bytes: context.frame_bytes, memory: context.request_memory.clone() };
    let zone =
        |view: &RootState| context.client.zone(view, &context.services.admin.config.zone_mapping).map(str::to_owned);
    let client = ProducingClient {
        permissions: &context.permissions,
        state: &context.connection.state,
        zone: &zone,
        can_move: true,
        is_java: context.client.is_java(),
    };
    let results = context.services.produce.start_for(client, version, body, frame).await?;
    let outcome = results.map(|outcome| match outcome {
        Ok(ProduceOutcome::Response(body)) => RequestOutcome::Response(body),
        Ok(ProduceOutcome::NoResponse) => RequestOutcome::NoResponse,
        Ok(ProduceOutcome::Close(error)) => RequestOutcome::Close(format!("no response can carry {error:?}").into()),
        Err(e) => RequestOutcome::Close(e.to_string().into()),
    });
    Ok(outcome.boxed())
}
