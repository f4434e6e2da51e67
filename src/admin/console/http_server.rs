//! The HTTP port. It is open from the first to the last moment of a broker.

use std::sync::{Arc, RwLock};

use axum::Router;
use axum::extract::{Request, State};
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use milepost_base::tls::ListenerTls;
use tokio::net::TcpListener;
use tokio::task::JoinHandle;
use tower_service::Service;
use tracing::error;

use crate::console::limited_listener::LimitedListener;
use crate::console::metrics::{encode_response, process_registry};
use crate::console::tls_listener::{Peer, TlsListener};
use crate::console::{Readiness, ReadinessState};

/// Serves `/live` and `/ready` until it is dropped, and other routes while they are attached.
pub struct HttpServer {
    routes: Arc<SharedRoutes>,
    task: JoinHandle<()>,
}

struct SharedRoutes {
    readiness: Readiness,
    /// Only borrowed by requests in progress, so that an idle connection keeps no component of the broker alive.
    attached: RwLock<Option<Router>>,
}

impl HttpServer {
    /// With `tls`, the port accepts both HTTP and HTTPS.
    pub fn start(listener: TcpListener, readiness: Readiness, tls: Option<ListenerTls>) -> HttpServer {
        let listener = TlsListener::new(LimitedListener::new(listener), tls);
        let routes = Arc::new(SharedRoutes { readiness, attached: RwLock::default() });
        let router = Router::new()
            // Depends on nothing. Otherwise an outage of the store would make an orchestrator restart every broker.
            .route("/live", get("live\n"))
            .route("/ready", get(ready))
            .fallback(call_attached)
            .with_state(routes.clone());
        let task = tokio::spawn(async {
            if let Err(e) = axum::serve(listener, router.into_make_service_with_connect_info::<Peer>()).await {
                error!(error = %e, "HTTP server stopped");
            }
        });
        HttpServer { routes, task }
    }

    /// Passes all requests except the probes to `router`.
    pub fn attach(&self, router: Router) {
        *self.routes.attached.write().expect("no holder panics") = Some(router);
    }

    /// Drops the attached routes, and with them their handles of the broker's components.
    pub fn detach(&self) {
        self.routes.attached.write().expect("no holder panics").take();
    }

    /// Returns when the port is free.
    pub async fn close(mut self) {
        self.task.abort();
        let _ = (&mut self.task).await;
    }
}

impl Drop for HttpServer {
    fn drop(&mut self) {
        self.detach();
        self.task.abort();
    }
}

async fn ready(State(routes): State<Arc<SharedRoutes>>) -> (StatusCode, String) {
    let state = routes.readiness.state();
    let status = if state == ReadinessState::Serving { StatusCode::OK } else { StatusCode::SERVICE_UNAVAILABLE };
    (status, format!("{state}\n"))
}

async fn call_attached(State(routes): State<Arc<SharedRoutes>>, request: Request) -> Response {
    let attached = routes.attached.read().expect("no holder panics").clone();
    match attached {
        Some(mut router) => router.call(request).await.into_response(),
        None if request.uri().path() == "/metrics" => {
            encode_response(request.headers(), &process_registry(routes.readiness.clone()))
        }
        None => (StatusCode::SERVICE_UNAVAILABLE, format!("{}\n", routes.readiness.state())).into_response(),
    }
}
