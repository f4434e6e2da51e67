//! The requests for the reports of commands. Each is a tagged field of DescribeCluster. So authentication, quotas and the
//! audit log apply, and a broker of an earlier release responds without the field.

use async_trait::async_trait;
use bytes::Bytes;
use kafka_protocol::messages::{DescribeClusterRequest, DescribeClusterResponse};
use milepost_security::Permissions;
use milepost_wire::protocol::{ErrorCode, StrBytes, decode, encode};

use crate::describe_cluster::describe_cluster;
use crate::mirror::{self, MIRROR_TAG};
use crate::{ApiResult, RequestContext};

/// Far above the tags that Kafka assigns. The field has JSON, in the request and in the response. Commands up to
/// release 0.2.2 also send the tag 19,799, which is ignored.
pub const REPORT_TAG: i32 = 19_794;

/// Reports need modules that stand after this one.
#[async_trait]
pub trait ReportSource: Send + Sync {
    async fn report(&self, permissions: &Permissions, request: &[u8]) -> Result<Bytes, ReportError>;
}

#[derive(Debug, thiserror::Error)]
#[error("{message}")]
pub struct ReportError {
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
pub async fn report(context: &RequestContext, version: i16, body: Bytes) -> ApiResult {
    let fields = decode::<DescribeClusterRequest>(version, body.clone())?.unknown_tagged_fields;
    if let Some(field) = fields.get(&MIRROR_TAG) {
        let result = mirror::handle(context, field, false).await;
        return encode(version, &DescribeClusterResponse::default().with_unknown_tagged_field(MIRROR_TAG, result));
    }
    let Some(field) = fields.get(&REPORT_TAG) else {
        return describe_cluster(context, version, body).await;
    };
    let response = DescribeClusterResponse::default();
    let response = match context.services.admin.reports.report(&context.permissions, field).await {
        Ok(report) => response.with_unknown_tagged_field(REPORT_TAG, report),
        Err(e) => response.with_error_code(e.code.code()).with_error_message(Some(StrBytes::from_string(e.message))),
    };
    encode(version, &response)
}
