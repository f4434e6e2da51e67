//! Starts the console, and the history that it shows.

use std::sync::Arc;

use milepost_admin::console::{self, HistoryRecorder, HttpServer, MetricSources, SelfChecker};
use milepost_admin::mirror::Mirrors;
use milepost_records::fetch::FetchService;
use milepost_wire::server::Jwks;
use tokio::task::JoinHandle;

use crate::broker::run::BrokerContext;
use crate::broker::service::RpcService;

/// A broker without an HTTP port also keeps its history, for the consoles of the others.
pub(super) fn start_console(
    sources: MetricSources,
    fetch: Arc<FetchService>,
    mirrors: Arc<Mirrors>,
    token_keys: Option<Arc<Jwks>>,
    context: &BrokerContext,
    rpc: &RpcService,
    http: Option<&HttpServer>,
) -> JoinHandle<()> {
    let checker = Arc::new(SelfChecker {
        config: context.config.clone(),
        cluster: context.cluster.clone(),
        shards: context.shards.clone(),
        readiness: context.readiness.clone(),
        archive: context.recovery.archive.clone(),
        store: context.recovery.store.clone(),
        segments: context.journal.segments.clone(),
        early: context.early.clone(),
        impairment: context.impairment.clone(),
    });
    let history = Arc::new(HistoryRecorder::new(&sources, checker));
    rpc.set_history(history.clone());
    if let Some(http) = http {
        let archive = context.recovery.archive.clone();
        http.attach(console::routes(sources, history.clone(), archive, fetch, mirrors, token_keys));
    }
    tokio::spawn(history.run())
}
