//! The requests for the reports of commands. Each is a tagged field of DescribeCluster. So authentication, quotas and the
//! audit log apply, and a broker of an earlier release responds without the field.

use async_trait::async_trait;
use bytes::Bytes;
use kafka_protocol::messages::{DescribeClusterRequest, DescribeClusterResponse};

use crate::api::describe_cluster::describe_cluster;
use crate::api::mirror::{self, MIRROR_TAG};
use crate::api::{ApiResult, RequestContext};
use crate::protocol::{ErrorCode, StrBytes, decode, encode};
use crate::security::{AuthorizerMode, Operation, Permissions, Resource};

/// Far above the tags that Kafka assigns. The field has JSON, in the request and in the response.
pub(crate) const REPORT_TAG: i32 = 19_794;
/// An empty field of the request: the command has not tried the internal port yet. See [`sees_more_on_internal_port`].
pub(crate) const FIRST_ATTEMPT_TAG: i32 = 19_799;

/// Reports need modules that stand after this one.
#[async_trait]
pub(crate) trait ReportSource: Send + Sync {
    async fn report(&self, permissions: &Permissions, request: &[u8]) -> Result<Bytes, ReportError>;
}

#[derive(Debug, thiserror::Error)]
#[error("{message}")]
pub(crate) struct ReportError {
    pub code: ErrorCode,
    pub message: String,
}

impl ReportError {
    pub fn new(code: ErrorCode, message: impl ToString) -> ReportError {
        ReportError { code, message: message.to_string() }
    }
}

/// DescribeCluster (API 60) with or without [`REPORT_TAG`].
///
/// # Errors
/// The body does not follow the protocol.
pub(in crate::api) async fn report(context: &RequestContext, version: i16, body: Bytes) -> ApiResult {
    let fields = decode::<DescribeClusterRequest>(version, body.clone())?.unknown_tagged_fields;
    if let Some(field) = fields.get(&MIRROR_TAG) {
        let result = mirror::handle(context, field, false).await;
        return encode(version, &DescribeClusterResponse::default().with_unknown_tagged_field(MIRROR_TAG, result));
    }
    let is_left_to_command = fields.contains_key(&FIRST_ATTEMPT_TAG) && sees_more_on_internal_port(context);
    let field = fields.get(&REPORT_TAG).filter(|_| !is_left_to_command);
    let Some((field, reports)) = field.zip(context.services.admin.reports.as_ref()) else {
        return describe_cluster(context, version, body).await;
    };
    let response = DescribeClusterResponse::default();
    let response = match reports.report(&context.permissions, field).await {
        Ok(report) => response.with_unknown_tagged_field(REPORT_TAG, report),
        Err(e) => response.with_error_code(e.code.code()).with_error_message(Some(StrBytes::from_string(e.message))),
    };
    encode(version, &response)
}

/// In release 0.1.0, DescribeConfigs on the cluster and access to the internal port give complete reports. Scripts rely on
/// that. Only the command can find out whether it has this access, so the broker first responds as that release does.
fn sees_more_on_internal_port(context: &RequestContext) -> bool {
    let authorizer = &context.services.admin.config.authorizer;
    authorizer.mode == AuthorizerMode::Acl
        && !authorizer.super_users.contains(&context.connection.principal())
        && context.permissions.has(Operation::DescribeConfigs, Resource::Cluster)
}
