use bytes::Bytes;
use kafka_protocol::messages::describe_cluster_response::DescribeClusterBroker;
use kafka_protocol::messages::{DescribeClusterRequest, DescribeClusterResponse};
use milepost_cluster::metadata::RootState;
use milepost_security::{Operation, Permissions, Resource};
use milepost_wire::protocol::{StrBytes, decode, encode};

use crate::common::advertised_brokers::rack;
use crate::common::authorized_operations::CLUSTER_OPERATIONS;
use crate::common::error::code_and_message;
use crate::{AdminError, ApiResult, RequestContext};

// The endpoint types of KIP-919.
const BROKERS: i8 = 1;
const CONTROLLERS: i8 = 2;

/// DescribeCluster (API 60, KIP-700).
///
/// # Errors
/// The body does not follow the protocol.
pub async fn describe_cluster(context: &RequestContext, version: i16, body: Bytes) -> ApiResult {
    let admin = &context.services.admin;
    let client = &context.client;
    let request: DescribeClusterRequest = decode(version, body)?;
    let response = DescribeClusterResponse::default().with_endpoint_type(BROKERS);
    let checked = check_endpoint_type(request.endpoint_type);
    if checked.is_err() {
        let (code, message) = code_and_message(&checked);
        return encode(version, &response.with_error_code(code).with_error_message(message));
    }
    let view = admin.cluster.view();
    let response = response
        .with_cluster_id(StrBytes::from_string(admin.cluster.cluster_id().to_string()))
        .with_controller_id(admin.controller(&view).0.into())
        .with_brokers(brokers(&view, &client.listener, request.include_fenced_brokers));
    let response = if request.include_cluster_authorized_operations {
        response.with_cluster_authorized_operations(authorized_operations(&context.permissions))
    } else {
        response
    };
    encode(version, &response)
}

/// The operations that the client may perform on the cluster. As in Kafka, none if it may not describe the cluster.
fn authorized_operations(permissions: &Permissions) -> i32 {
    if !permissions.allows(Operation::Describe, Resource::Cluster) {
        return 0;
    }
    permissions.authorized_operations(CLUSTER_OPERATIONS, Resource::Cluster)
}

fn check_endpoint_type(endpoint_type: i8) -> Result<(), AdminError> {
    match endpoint_type {
        BROKERS => Ok(()),
        CONTROLLERS => Err(AdminError::MismatchedEndpointType),
        other => Err(AdminError::UnsupportedEndpointType(other)),
    }
}

/// A broker that is not alive is fenced, in Kafka's terms.
fn brokers(view: &RootState, listener: &str, include_fenced: bool) -> Vec<DescribeClusterBroker> {
    let brokers = view.brokers().filter(|broker| broker.alive || include_fenced).filter_map(|broker| {
        let (host, port) = broker.address_for(listener)?;
        let described = DescribeClusterBroker::default()
            .with_broker_id(broker.id.0.into())
            .with_host(StrBytes::from_string(host.to_owned()))
            .with_port(port.into())
            .with_rack(rack(broker))
            .with_is_fenced(!broker.alive);
        Some(described)
    });
    brokers.collect()
}

#[cfg(test)]
mod tests {
    use milepost_wire::protocol::ErrorCode;

    use super::*;
    use crate::common::sample;

    #[test]
    fn fenced_brokers_are_listed_only_on_request() {
        let mut view = sample::cluster(&["a", ""]);
        sample::set_dead(&mut view, 0);
        let alive = brokers(&view, sample::LISTENER, false);
        assert_eq!((alive.len(), alive[0].broker_id.0, alive[0].rack.clone()), (1, 1, None));
        let all = brokers(&view, sample::LISTENER, true);
        assert_eq!((all.len(), all[0].is_fenced, all[0].rack.as_deref()), (2, true, Some("a")));
    }

    #[test]
    fn operations_are_listed_only_to_clients_that_may_describe_the_cluster() {
        assert_eq!(authorized_operations(&Permissions::unrestricted()), 0b1_1111_1010_0000);
        let allowed = |operation| authorized_operations(&sample::permissions(&[(operation, Resource::Cluster)]));
        assert_eq!(allowed(Operation::Create), 0);
        assert_eq!(allowed(Operation::Alter), 0b1_1000_0000, "ALTER includes DESCRIBE");
    }

    #[test]
    fn controller_endpoints_are_not_supported() {
        assert_eq!(check_endpoint_type(2).unwrap_err().code(), ErrorCode::MismatchedEndpointType);
        assert_eq!(check_endpoint_type(3).unwrap_err().code(), ErrorCode::UnsupportedEndpointType);
    }
}
