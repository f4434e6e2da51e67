use bytes::Bytes;
use kafka_protocol::messages::{
    StreamsGroupTopologyDescriptionUpdateRequest as Request, StreamsGroupTopologyDescriptionUpdateResponse as Response,
};
use milepost_security::Operation;
use milepost_wire::protocol::{ErrorCode, decode, encode};

use crate::common::error::error_message;
use crate::common::streams_groups::admit;
use crate::{ApiResult, RequestContext};

/// StreamsGroupTopologyDescriptionUpdate (API 93, KIP-1331). Refused, as by Kafka without a plugin.
///
/// # Errors
/// The body does not follow the protocol.
pub async fn streams_group_topology_description_update(
    context: &RequestContext,
    version: i16,
    body: Bytes,
) -> ApiResult {
    let request: Request = decode(version, body)?;
    let refusal = (ErrorCode::UnsupportedVersion, "Descriptions of topologies are not stored.".into());
    let (error, message) = admit(context, Operation::Read, &request.group_id).err().unwrap_or(refusal);
    encode(version, &Response::default().with_error_code(error.code()).with_error_message(error_message(message)))
}
