//! HTTP endpoints for operators: the pages of the console with their JSON API, metrics, and the probes.
//!
//! ```text
//! history/ on each broker ─┐
//! `status` reports        ─┴─▶ collector/ (on demand, shared) ─▶ screens/ (answer, evidence) ─▶ HTML or JSON
//! ```
//! - **In**: handles of the broker's components. **Out**: their state, read on each request.
//! - **Promises**: pages without records need no quorum, and wait at most 3 s for other brokers. All escape names and
//!   records. Reports are shared unfiltered, and each screen removes what its viewer may not see (`access/`).
//! - **Never**: changes anything; shows secrets; shows records of a secured cluster without a login; sends requests while
//!   no page is open.
//! - **Limits**: 64 connections. One more closes the oldest. docs/console.md has the limits of the history.

pub mod access;
mod cluster_metrics;
mod collector;
mod history;
mod html;
mod http_server;
mod limited_listener;
mod metrics;
mod mirror_totals;
mod pages;
mod pointer_ages;
mod readiness;
pub mod records;
pub mod screens;
mod self_check;
pub mod shared_addresses;
mod shared_result;
mod tls_listener;

use std::sync::Arc;

use axum::Router;
use axum::middleware::from_fn_with_state;
use milepost_cluster::archive::Archive;
use milepost_records::fetch::FetchService;
use milepost_wire::server::Jwks;

use crate::mirror::Mirrors;

pub(crate) use collector::Histories;
pub(crate) use history::BrokerHistory;
pub use history::HistoryRecorder;
pub use http_server::HttpServer;
pub use metrics::MetricSources;
pub use readiness::{Readiness, ReadinessState};
pub(crate) use screens::health::Health;
pub use screens::zone_loss::zone_loss_answer;
pub use self_check::SelfChecker;
pub use self_check::Unstored;
pub use shared_result::SharedResult;
pub use tls_listener::open_tls;

/// The name of the HTTP port in the audit log and in the metrics of certificates.
pub const LISTENER: &str = "console";

/// The routes of a running broker, for [`HttpServer::attach`].
pub fn routes(
    sources: MetricSources,
    history: Arc<HistoryRecorder>,
    archive: Arc<Archive>,
    fetch: Arc<FetchService>,
    mirrors: Arc<Mirrors>,
    token_keys: Option<Arc<Jwks>>,
) -> Router {
    let gate = access::Gate::new(&sources, token_keys);
    let config = &sources.config;
    let checker = history.checker.clone();
    let collector = config.console.then(|| collector::Collector::start(&sources, history, fetch, mirrors.clone()));
    let pages = collector.map(|collector| pages::router(collector, &gate));
    let metrics_login = sources.config.metrics_login;
    let mut metrics =
        cluster_metrics::route(sources.cluster.clone()).merge(metrics::router(sources, archive, mirrors, checker));
    if metrics_login {
        metrics = metrics
            .route_layer(from_fn_with_state(gate.clone(), access::guard_metrics))
            .route_layer(from_fn_with_state(gate, access::require_tls));
    }
    metrics.merge(pages.unwrap_or_default())
}
