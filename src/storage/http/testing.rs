//! An HTTP server with scripted responses.

use std::net::SocketAddr;
use std::sync::{Arc, Mutex};

use axum::extract::ConnectInfo;
use bytes::Bytes;
use hyper::http::request::Parts;
use hyper::{HeaderMap, StatusCode};
use tokio::net::TcpListener;

pub fn headers(pairs: &[(&str, &str)]) -> HeaderMap {
    pairs.iter().map(|(name, value)| (name.parse().unwrap(), value.parse().unwrap())).collect()
}

pub struct Received {
    pub client: SocketAddr,
    pub head: Parts,
    pub body: Bytes,
}

type Script = Box<dyn FnMut(&Received) -> String + Send>;

#[derive(Clone, Default)]
pub struct ScriptedServer {
    pub url: String,
    response: Arc<Mutex<(StatusCode, HeaderMap, String)>>,
    script: Arc<Mutex<Option<Script>>>,
    requests: Arc<Mutex<Vec<Received>>>,
}

impl ScriptedServer {
    pub async fn start() -> ScriptedServer {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let server = ScriptedServer { url: format!("http://{}", listener.local_addr().unwrap()), ..Default::default() };
        let ScriptedServer { response, script, requests, .. } = server.clone();
        let router = axum::Router::new().fallback(move |ConnectInfo(client), head, body| async move {
            let request = Received { client, head, body };
            let (status, headers, body) = response.lock().unwrap().clone();
            let body = script.lock().unwrap().as_mut().map_or(body, |script| script(&request));
            requests.lock().unwrap().push(request);
            (status, headers, body)
        });
        tokio::spawn(axum::serve(listener, router.into_make_service_with_connect_info::<SocketAddr>()).into_future());
        server
    }

    /// Sets the response to all later requests.
    pub fn respond(&self, status: u16, pairs: &[(&str, &str)], body: &str) {
        *self.response.lock().unwrap() = (status.try_into().unwrap(), headers(pairs), body.to_owned());
    }

    /// Computes the bodies of all later responses.
    pub fn respond_with(&self, script: impl FnMut(&Received) -> String + Send + 'static) {
        *self.script.lock().unwrap() = Some(Box::new(script));
    }

    pub fn fail(&self, status: u16, pairs: &[(&str, &str)], code: &str) {
        let document =
            format!("\u{feff}<?xml version=\"1.0\"?><Error><Code>{code}</Code><Message>a\nb</Message></Error>");
        self.respond(status, pairs, &document);
    }

    pub fn take_requests(&self) -> Vec<Received> {
        std::mem::take(&mut self.requests.lock().unwrap())
    }
}
