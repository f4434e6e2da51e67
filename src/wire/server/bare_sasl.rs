//! After version 0 of SaslHandshake, the messages of the mechanism are frames without a header (KIP-43). Each is handled
//! as a SaslAuthenticate request, with the same limits.

use bytes::Bytes;
use kafka_protocol::messages::{SaslAuthenticateRequest, SaslAuthenticateResponse};

use crate::batch::BufList;
use crate::protocol::{ApiKey, ErrorCode, RequestPrefix, decode, encode};
use crate::server::ConnectionError;

pub(super) const PREFIX: RequestPrefix =
    RequestPrefix { api_key: ApiKey::SaslAuthenticate as i16, version: 0, correlation_id: 0 };

pub(super) fn request_body(message: Bytes) -> Result<Bytes, ConnectionError> {
    Ok(encode(PREFIX.version, &SaslAuthenticateRequest::default().with_auth_bytes(message))?.to_vec().into())
}

/// # Errors
/// The authentication has failed. The frame has no error code, so the connection is closed.
pub(super) fn response_frame(body: &BufList) -> Result<BufList, ConnectionError> {
    let response: SaslAuthenticateResponse = decode(PREFIX.version, body.to_vec().into())?;
    if response.error_code != ErrorCode::None.code() {
        return Err(ConnectionError::Closed("authentication failed".into()));
    }
    let mut frame = BufList::new();
    frame.put(&(response.auth_bytes.len() as u32).to_be_bytes());
    frame.put(&response.auth_bytes);
    Ok(frame)
}
