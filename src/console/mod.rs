//! HTTP endpoints for operators: `/metrics` in the Prometheus text format, and the probes `/live` and `/ready`.
//!
//! - **In**: handles of the broker's components. **Out**: their counters, read on each request.
//! - **Never**: changes anything; has counters of its own.
//! - **Limits**: 64 connections. Others wait.

mod http_server;
mod limited_listener;
mod metrics;
mod readiness;

use std::sync::Arc;

use axum::Router;
use axum::extract::State;
use axum::http::header::CONTENT_TYPE;
use axum::response::IntoResponse;
use axum::routing::get;

pub use http_server::HttpServer;
pub use metrics::MetricSources;
pub use readiness::{Readiness, ReadinessState};

use crate::coordinator::group::GroupCoordinators;

const PROMETHEUS_TEXT: &str = "application/openmetrics-text; version=1.0.0; charset=utf-8";

/// The routes of a running broker, for [`HttpServer::attach`].
pub fn routes(sources: MetricSources) -> Router {
    let groups = sources.groups.clone();
    let registry = Arc::new(metrics::registry(sources));
    Router::new().route("/metrics", get(metrics_text)).with_state((registry, groups))
}

type MetricsState = (Arc<prometheus_client::registry::Registry>, Arc<GroupCoordinators>);

async fn metrics_text(State((registry, groups)): State<MetricsState>) -> impl IntoResponse {
    groups.update_group_metrics().await;
    let mut text = String::new();
    // Writing to a string never fails.
    let _ = prometheus_client::encoding::text::encode(&mut text, &registry);
    ([(CONTENT_TYPE, PROMETHEUS_TEXT)], text)
}
