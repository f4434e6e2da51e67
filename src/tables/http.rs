//! Requests to a catalog or a registry.

use std::time::Duration;

use anyhow::{Context, Result, anyhow, ensure};
use milepost_types::input;
use reqwest::{Client, Request, StatusCode};
use serde::de::DeserializeOwned;
use url::Url;

const RESPONSE_BYTES_MAX: usize = 256 << 20;
const MESSAGE_CHARS_MAX: usize = 300;

pub const PERCENT_ENCODING: &str = "expected https://USER:PASSWORD@HOST, with percent encoding in the user and the password: %2F for /, %3F for ? and %23 for #";

/// The status of a response is no success.
#[derive(Debug, thiserror::Error)]
#[error("{text}")]
pub struct StatusError {
    pub status: StatusCode,
    text: String,
}

impl StatusError {
    /// Otherwise the same request may succeed later.
    pub fn is_refusal(&self) -> bool {
        use StatusCode as Code;
        !self.status.is_server_error()
            && ![Code::REQUEST_TIMEOUT, Code::CONFLICT, Code::TOO_MANY_REQUESTS].contains(&self.status)
    }
}

pub struct Response {
    pub status: StatusCode,
    pub body: Vec<u8>,
    /// The method and the URL, without secrets.
    subject: String,
}

/// It follows no redirect, which could take a secret to another host, or turn a commit into a GET.
pub fn client() -> Result<Client> {
    let builder = Client::builder().connect_timeout(Duration::from_secs(10)).timeout(Duration::from_secs(60));
    Ok(builder.redirect(reqwest::redirect::Policy::none()).user_agent("milepost-tables").build()?)
}

pub fn parse_url(text: &str) -> Result<Url> {
    let url = Url::parse(input::trim(text)).ok().filter(|url| matches!(url.scheme(), "http" | "https"));
    ensure!(url.is_some() || !text.contains('@'), PERCENT_ENCODING);
    url.context("expected a URL that begins with https:// or http://")
}

pub fn join(base: &Url, segments: &[&str]) -> Url {
    let mut url = base.clone();
    url.path_segments_mut().expect("it is a URL for HTTP").pop_if_empty().extend(segments);
    url
}

pub async fn send(client: &Client, request: Request) -> Result<Response> {
    let url = request.url();
    let subject = format!("{} {}{}", request.method(), url.origin().ascii_serialization(), url.path());
    let failed = |error: reqwest::Error| anyhow!(error.without_url()).context(subject.clone());
    let mut response = client.execute(request).await.map_err(failed)?;
    let mut body = Vec::new();
    while let Some(chunk) = response.chunk().await.map_err(failed)? {
        ensure!(body.len() + chunk.len() <= RESPONSE_BYTES_MAX, "{subject}: the response is too long");
        body.extend_from_slice(&chunk);
    }
    Ok(Response { status: response.status(), body, subject })
}

impl Response {
    /// Fails unless the status is a success.
    pub fn check(&self) -> Result<(), StatusError> {
        let text = || format!("{}: {}: {}", self.subject, self.status, self.message());
        if self.status.is_success() { Ok(()) } else { Err(StatusError { status: self.status, text: text() }) }
    }

    /// Fails unless the status is a success.
    pub fn json<T: DeserializeOwned>(&self) -> Result<T> {
        self.check()?;
        serde_json::from_slice(&self.body).with_context(|| format!("{}: unexpected response", self.subject))
    }

    fn message(&self) -> String {
        let json: serde_json::Value = serde_json::from_slice(&self.body).unwrap_or_default();
        let whole = String::from_utf8_lossy(&self.body);
        json["error"]["message"].as_str().unwrap_or(&whole).chars().take(MESSAGE_CHARS_MAX).collect()
    }
}
