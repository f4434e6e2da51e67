//! The routes of the pages and of the JSON API.

use std::sync::Arc;

use axum::extract::{Request, State};
use axum::http::header::{
    CACHE_CONTROL, CONTENT_DISPOSITION, CONTENT_SECURITY_POLICY, CONTENT_TYPE, REFERRER_POLICY, X_CONTENT_TYPE_OPTIONS,
};
use axum::http::{HeaderValue, StatusCode, Uri};
use axum::middleware::{Next, from_fn_with_state, map_response};
use axum::response::{Html, IntoResponse, Redirect, Response};
use axum::routing::{MethodRouter, get};
use axum::{Extension, Router};
use bytes::Bytes;
use maud::html;
use serde::Serialize;
use tokio::sync::{Semaphore, SemaphorePermit};

use crate::console::access::{self, Gate, Viewer};
use crate::console::collector::Collector;
use crate::console::html::layout::{ICON, Page, SCRIPT, STYLE};
use crate::console::screens::{
    Answer, Failure, Params, Screen, acls, brokers, configs, group, groups, latency, mirrors, overview, record,
    records, recovery, topic, topics, users, zones,
};

/// Half of the connections of the port remain for probes and metrics.
const REQUESTS_MAX: usize = 32;
const POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; \
                      form-action 'self'; base-uri 'none'; frame-ancestors 'none'";

/// A table of topics or a value can have tens of megabytes, which stay in memory until the client has read them.
static DOWNLOADS: Semaphore = Semaphore::const_new(2);

struct Download {
    content: Vec<u8>,
    _permit: SemaphorePermit<'static>,
}

impl AsRef<[u8]> for Download {
    fn as_ref(&self) -> &[u8] {
        &self.content
    }
}

type Routes = Router<Arc<Collector>>;

pub(super) fn router(collector: Arc<Collector>, gate: &Arc<Gate>) -> Router {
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
        .merge(screen::<mirrors::MirrorList>("/mirrors"))
        .merge(screen::<records::Records>("/records"))
        .merge(screen::<record::RecordDetail>("/record"))
        .merge(screen::<configs::Configs>("/configs"))
        .merge(screen::<users::Users>("/users"))
        .merge(screen::<acls::Acls>("/acls"))
        .route("/api/v1/topics.csv", get(topics_csv))
        .route("/api/v1/record.bin", get(record_value))
        .route_layer(from_fn_with_state(Arc::new(Semaphore::new(REQUESTS_MAX)), limit_requests))
        .route_layer(from_fn_with_state(gate.clone(), access::identify))
        // The routes below need no login.
        .route("/api/v1/openapi.yaml", get(([(CONTENT_TYPE, "application/yaml")], include_str!("openapi.yaml"))))
        .route("/assets/console.css", asset("text/css; charset=utf-8", STYLE))
        .route("/assets/console.js", asset("text/javascript; charset=utf-8", SCRIPT))
        .route("/assets/icon.svg", asset("image/svg+xml", ICON))
        .with_state(collector)
        .merge(access::login::routes(gate))
        .route_layer(from_fn_with_state(gate.clone(), access::require_tls))
        .route_layer(map_response(restrict_browsers))
}

fn screen<S: Screen>(path: &str) -> Routes {
    Router::new().route(path, get(page::<S>)).route(&format!("/api/v1/{}", S::PATH), get(api::<S>))
}

/// The URL of an asset changes with its content.
fn asset(content_type: &'static str, content: &'static str) -> MethodRouter<Arc<Collector>> {
    get(([(CONTENT_TYPE, content_type), (CACHE_CONTROL, "max-age=86400")], content))
}

async fn limit_requests(State(permits): State<Arc<Semaphore>>, request: Request, next: Next) -> Response {
    match permits.try_acquire() {
        Ok(_permit) => next.run(request).await,
        Err(_) => (StatusCode::SERVICE_UNAVAILABLE, "too many requests to the console\n").into_response(),
    }
}

async fn restrict_browsers(mut response: Response) -> Response {
    let headers = response.headers_mut();
    headers.insert(CONTENT_SECURITY_POLICY, HeaderValue::from_static(POLICY));
    headers.insert(X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
    // With `no-referrer`, browsers would send the login form with `Origin: null`.
    headers.insert(REFERRER_POLICY, HeaderValue::from_static("same-origin"));
    headers.entry(CACHE_CONTROL).or_insert(HeaderValue::from_static("no-store"));
    response
}

fn authorized_params<S: Screen>(viewer: &Viewer, uri: &Uri) -> Result<Params, Failure> {
    let params = Params::parse(uri.query().unwrap_or_default())?;
    S::authorize(viewer, &params).map(|()| params)
}

async fn page<S: Screen>(collector: State<Arc<Collector>>, viewer: Extension<Viewer>, uri: Uri) -> Response {
    if uri.path() == "/" && !viewer.sees_cluster() {
        return Redirect::to("topics").into_response();
    }
    let render = |status, answer: &Answer, evidence, params: &Params| {
        // Each refresh of a denied page would count in the audit log.
        let refreshes = S::REFRESHES && status != StatusCode::FORBIDDEN;
        let page = Page { section: S::SECTION, question: S::QUESTION, answer, evidence, json_path: S::PATH, refreshes };
        (status, Html(page.render(&collector.cluster, params, &viewer).into_string())).into_response()
    };
    let mut params = match authorized_params::<S>(&viewer, &uri) {
        Ok(params) => params,
        Err(failure) => return render(failure.status, &failure.answer, html! {}, &Params::default()),
    };
    S::set_page_defaults(&mut params);
    match S::collect(&collector, &params, &viewer).await {
        Ok(screen) => render(StatusCode::OK, screen.answer(), screen.evidence(&params), &params),
        Err(failure) => render(failure.status, &failure.answer, S::form(&params), &params),
    }
}

async fn api<S: Screen>(
    collector: State<Arc<Collector>>,
    viewer: Extension<Viewer>,
    uri: Uri,
) -> Result<Response, Failure> {
    let params = authorized_params::<S>(&viewer, &uri)?;
    Ok(json(&S::collect(&collector, &params, &viewer).await?))
}

async fn topics_csv(
    collector: State<Arc<Collector>>,
    viewer: Extension<Viewer>,
    uri: Uri,
) -> Result<Response, Failure> {
    let params = authorized_params::<topics::Topics>(&viewer, &uri)?;
    download("text/csv", "topic-costs.csv", topics::csv(&collector, &params, &viewer)).await
}

async fn record_value(
    collector: State<Arc<Collector>>,
    viewer: Extension<Viewer>,
    uri: Uri,
) -> Result<Response, Failure> {
    let params = authorized_params::<record::RecordDetail>(&viewer, &uri)?;
    download("application/octet-stream", "value.bin", record::value(&collector, &params, &viewer)).await
}

async fn download<T: Into<Vec<u8>>>(
    content_type: &str,
    file: &str,
    content: impl Future<Output = Result<T, Failure>>,
) -> Result<Response, Failure> {
    let Ok(_permit) = DOWNLOADS.try_acquire() else {
        return Ok((StatusCode::SERVICE_UNAVAILABLE, "too many downloads\n").into_response());
    };
    let body = Bytes::from_owner(Download { content: content.await?.into(), _permit });
    let disposition = format!("attachment; filename=\"{file}\"");
    Ok(([(CONTENT_TYPE, content_type), (CONTENT_DISPOSITION, &disposition)], body).into_response())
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
