//! HTTP endpoints for operators: the pages of the console with their JSON API, metrics, and the probes.
//!
//! ```text
//! history/ on each broker ─┐
//! `status` reports        ─┴─▶ collector/ (on demand, shared) ─▶ screens/ (answer, evidence) ─▶ HTML or JSON
//! ```
//! - **In**: handles of the broker's components. **Out**: their state, read on each request.
//! - **Promises**: pages need no quorum, and wait at most 3 s for other brokers. They escape all names.
//! - **Never**: changes anything; shows records or secrets; sends requests while no page is open.
//! - **Limits**: 64 connections. One more closes the oldest. docs/console.md has the limits of the history.

mod cluster_metrics;
mod collector;
mod history;
mod html;
mod http_server;
mod limited_listener;
mod metrics;
mod pages;
mod readiness;
mod screens;
mod shared_result;

use std::sync::Arc;

use axum::Router;

use crate::archive::Archive;

pub use history::HistoryRecorder;
pub use http_server::HttpServer;
pub use metrics::MetricSources;
pub use readiness::{Readiness, ReadinessState};
pub(crate) use screens::health::Health;
pub(crate) use screens::zone_loss::zone_loss_answer;
pub use shared_result::SharedResult;

/// The routes of a running broker, for [`HttpServer::attach`].
pub fn routes(sources: MetricSources, history: Arc<HistoryRecorder>) -> Router {
    routes_with_archive(sources, history, None)
}

/// As [`routes`], with the metrics of the log archive.
pub(crate) fn routes_with_archive(
    sources: MetricSources,
    history: Arc<HistoryRecorder>,
    archive: Option<Arc<Archive>>,
) -> Router {
    let pages = if sources.config.console { pages::router(&sources, history) } else { Router::new() };
    cluster_metrics::route(sources.cluster.clone()).merge(metrics::router(sources, archive)).merge(pages)
}
