//! The routes of the pages and of the JSON API.

use std::sync::Arc;

use axum::Router;
use axum::extract::{Request, State};
use axum::http::header::{
    CACHE_CONTROL, CONTENT_DISPOSITION, CONTENT_SECURITY_POLICY, CONTENT_TYPE, REFERRER_POLICY, X_CONTENT_TYPE_OPTIONS,
};
use axum::http::{HeaderValue, StatusCode, Uri};
use axum::middleware::{Next, from_fn_with_state};
use axum::response::{Html, IntoResponse, Response};
use axum::routing::{MethodRouter, get};
use bytes::Bytes;
use maud::html;
use serde::Serialize;
use tokio::sync::{Semaphore, SemaphorePermit};

use crate::console::MetricSources;
use crate::console::collector::Collector;
use crate::console::history::HistoryRecorder;
use crate::console::html::layout::{ICON, Page, SCRIPT, STYLE};
use crate::console::screens::{
    Answer, Failure, Params, Screen, brokers, group, groups, latency, overview, recovery, topic, topics, zones,
};

/// Half of the connections of the port remain for probes and metrics.
const REQUESTS_MAX: usize = 32;
const POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; \
                      form-action 'self'; base-uri 'none'; frame-ancestors 'none'";

/// A table of 100,000 topics has tens of megabytes, which stay in memory until the client has read them.
static DOWNLOADS: Semaphore = Semaphore::const_new(2);

struct Download {
    text: String,
    _permit: SemaphorePermit<'static>,
}

impl AsRef<[u8]> for Download {
    fn as_ref(&self) -> &[u8] {
        self.text.as_bytes()
    }
}

type Routes = Router<Arc<Collector>>;

pub(super) fn router(sources: &MetricSources, recorder: Arc<HistoryRecorder>) -> Router {
    Router::new()
        .merge(screen::<overview::Overview>("/"))
        .merge(screen::<zones::Zones>("/zones"))
        .merge(screen::<topics::Topics>("/topics"))
        .merge(screen::<topic::TopicDetail>("/topic"))
        .merge(screen::<latency::Latency>("/latency"))
        .merge(screen::<groups::Groups>("/groups"))
        .merge(screen::<group::GroupDetail>("/group"))
        .merge(screen::<brokers::Brokers>("/brokers"))
        .merge(screen::<recovery::Recovery>("/recovery"))
        .route("/api/v1/topics.csv", get(topics_csv))
        .route("/api/v1/openapi.yaml", get(([(CONTENT_TYPE, "application/yaml")], include_str!("openapi.yaml"))))
        .route("/assets/console.css", asset("text/css; charset=utf-8", STYLE))
        .route("/assets/console.js", asset("text/javascript; charset=utf-8", SCRIPT))
        .route("/assets/icon.svg", asset("image/svg+xml", ICON))
        .route_layer(from_fn_with_state(Arc::new(Semaphore::new(REQUESTS_MAX)), protect))
        .with_state(Collector::start(sources, recorder))
}

fn screen<S: Screen>(path: &str) -> Routes {
    Router::new().route(path, get(page::<S>)).route(&format!("/api/v1/{}", S::PATH), get(api::<S>))
}

/// The URL of an asset changes with its content.
fn asset(content_type: &'static str, content: &'static str) -> MethodRouter<Arc<Collector>> {
    get(([(CONTENT_TYPE, content_type), (CACHE_CONTROL, "max-age=86400")], content))
}

/// Limits the requests in progress, and sets the headers that restrict browsers.
async fn protect(State(permits): State<Arc<Semaphore>>, request: Request, next: Next) -> Response {
    let mut response = match permits.try_acquire() {
        Ok(_permit) => next.run(request).await,
        Err(_) => (StatusCode::SERVICE_UNAVAILABLE, "too many requests to the console\n").into_response(),
    };
    let headers = response.headers_mut();
    headers.insert(CONTENT_SECURITY_POLICY, HeaderValue::from_static(POLICY));
    headers.insert(X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
    headers.insert(REFERRER_POLICY, HeaderValue::from_static("no-referrer"));
    headers.entry(CACHE_CONTROL).or_insert(HeaderValue::from_static("no-store"));
    response
}

async fn collect<S: Screen>(collector: &Collector, uri: &Uri) -> Result<(S, Params), Failure> {
    let params = Params::parse(uri.query().unwrap_or_default())?;
    Ok((S::collect(collector, &params).await?, params))
}

async fn page<S: Screen>(State(collector): State<Arc<Collector>>, uri: Uri) -> Response {
    let render = |answer: &Answer, evidence, params: &Params| {
        let page = Page { section: S::SECTION, question: S::QUESTION, answer, evidence, json_path: S::PATH };
        Html(page.render(&collector.cluster, params).into_string())
    };
    match &collect::<S>(&collector, &uri).await {
        Ok((screen, params)) => render(screen.answer(), screen.evidence(params), params).into_response(),
        Err(failure) => (failure.status, render(&failure.answer, html! {}, &Params::default())).into_response(),
    }
}

async fn api<S: Screen>(State(collector): State<Arc<Collector>>, uri: Uri) -> Result<Response, Failure> {
    Ok(json(&collect::<S>(&collector, &uri).await?.0))
}

async fn topics_csv(State(collector): State<Arc<Collector>>, uri: Uri) -> Result<Response, Failure> {
    let Ok(_permit) = DOWNLOADS.try_acquire() else {
        return Ok((StatusCode::SERVICE_UNAVAILABLE, "too many downloads\n").into_response());
    };
    let text = topics::csv(&collector, &Params::parse(uri.query().unwrap_or_default())?).await?;
    let csv = Bytes::from_owner(Download { text, _permit });
    let headers = [(CONTENT_TYPE, "text/csv"), (CONTENT_DISPOSITION, "attachment; filename=\"topic-costs.csv\"")];
    Ok((headers, csv).into_response())
}

fn json(body: &impl Serialize) -> Response {
    let body = serde_json::to_vec(body).expect("all keys are strings");
    ([(CONTENT_TYPE, "application/json")], body).into_response()
}

impl IntoResponse for Failure {
    fn into_response(self) -> Response {
        (self.status, json(&self)).into_response()
    }
}
