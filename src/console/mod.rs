//! HTTP endpoints for operators: `/metrics` in the Prometheus text format, and the probes `/live` and `/ready`.
//!
//! - **In**: handles of the broker's components. **Out**: their counters, read on each request.
//! - **Never**: changes anything; has counters of its own.
//! - **Limits**: 64 connections. One more closes the oldest.

mod cluster_metrics;
mod http_server;
mod limited_listener;
mod metrics;
mod readiness;
mod shared_result;

use axum::Router;

pub use http_server::HttpServer;
pub use metrics::MetricSources;
pub use readiness::{Readiness, ReadinessState};
pub use shared_result::SharedResult;

/// The routes of a running broker, for [`HttpServer::attach`].
pub fn routes(sources: MetricSources) -> Router {
    cluster_metrics::route(sources.cluster.clone()).merge(metrics::router(sources))
}
