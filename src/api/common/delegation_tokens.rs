//! Delegation tokens (KIP-48) are not supported. Their APIs respond like a Kafka broker on which they are disabled.

use milepost_security::Principal;
use milepost_wire::protocol::ErrorCode;

/// The error code for every request, and the value of the timestamps in its response. Clients that are not
/// authenticated get another error than others (Kafka: `KafkaApis.allowTokenRequests`).
pub fn rejection(requester: &Principal) -> (ErrorCode, i64) {
    if *requester == Principal::anonymous() {
        (ErrorCode::DelegationTokenRequestNotAllowed, -1)
    } else {
        (ErrorCode::DelegationTokenAuthDisabled, 0)
    }
}
