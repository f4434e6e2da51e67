//! Authenticates the requests to a REST catalog or a registry: with a token, with OAuth's client credentials, or with SigV4.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use milepost_types::input::is_keyword;
use object_store::aws::{AmazonS3Builder, AwsAuthorizer, AwsCredentialProvider};
use reqwest::header::{CONTENT_TYPE, HeaderMap, HeaderName};
use reqwest::{Client, Request};
use serde::Deserialize;
use tokio::sync::Mutex;
use url::Url;

use crate::http::{self, Response};
use crate::properties::Properties;

/// The statuses for an expired token in Iceberg's specification.
const EXPIRED: [u16; 2] = [401, 419];

pub struct Session {
    client: Client,
    headers: HeaderMap,
    login: Login,
}

enum Login {
    None,
    Token(String),
    OAuth { url: Url, form: String, token: Mutex<Option<Token>> },
    SigV4 { credentials: AwsCredentialProvider, service: String, region: String },
}

#[derive(Deserialize)]
struct Token {
    access_token: String,
    /// In seconds. Some servers send text.
    #[serde(default)]
    expires_in: serde_json::Value,
    #[serde(skip, default = "Instant::now")]
    received_at: Instant,
}

impl Token {
    fn is_fresh(&self) -> bool {
        self.expires_in.as_u64().is_none_or(|seconds| self.received_at.elapsed() < Duration::from_secs(seconds) / 2)
    }
}

impl Login {
    fn new(catalog: &Url, properties: &Properties) -> Result<Login> {
        let get = |name| properties.get(name).map(String::as_str);
        let kind = get("rest.auth.type").unwrap_or("none");
        ensure!(
            ["none", "oauth2", "sigv4"].iter().any(|known| is_keyword(kind, known)),
            "rest.auth.type must be oauth2 or sigv4"
        );
        if is_keyword(kind, "sigv4") || get("rest.sigv4-enabled").is_some_and(|value| is_keyword(value, "true")) {
            let region = get("rest.signing-region").context("SigV4 needs the property rest.signing-region")?.to_owned();
            // The library has its sources of credentials only for a bucket.
            let store = AmazonS3Builder::from_env().with_region(&region).with_bucket_name("unused").build()?;
            let service = get("rest.signing-name").unwrap_or("execute-api").to_owned();
            return Ok(Login::SigV4 { credentials: store.credentials().clone(), service, region });
        }
        let Some(credential) = get("credential") else {
            return Ok(get("token").map_or(Login::None, |token| Login::Token(token.to_owned())));
        };
        let (id, secret) = credential.split_once(':').map_or((None, credential), |(id, secret)| (Some(id), secret));
        let fields = [
            ("grant_type", Some("client_credentials")),
            ("client_id", id),
            ("client_secret", Some(secret)),
            ("scope", get("scope")),
            ("audience", get("audience")),
            ("resource", get("resource")),
        ];
        let fields = fields.into_iter().filter_map(|(name, value)| Some((name, value?)));
        let form = url::form_urlencoded::Serializer::new(String::new()).extend_pairs(fields).finish();
        let url = get("oauth2-server-uri").map_or(Ok(http::join(catalog, &["oauth", "tokens"])), http::parse_url);
        Ok(Login::OAuth { url: url.context("oauth2-server-uri")?, form, token: Mutex::default() })
    }
}

impl Session {
    pub fn new(catalog: &Url, properties: &Properties) -> Result<Session> {
        let mut headers = HeaderMap::new();
        for (name, value) in properties.iter().filter_map(|(key, value)| Some((key.strip_prefix("header.")?, value))) {
            let invalid = || format!("the property header.{name} is no HTTP header");
            headers.insert(name.parse::<HeaderName>().with_context(invalid)?, value.parse().with_context(invalid)?);
        }
        Ok(Session { client: http::client()?, headers, login: Login::new(catalog, properties)? })
    }

    /// A POST if there is a body, else a GET.
    pub async fn send(&self, url: Url, json: Option<String>) -> Result<Response> {
        let attempt = async || http::send(&self.client, self.request(url.clone(), json.clone()).await?).await;
        let response = attempt().await?;
        match &self.login {
            Login::OAuth { token, .. } if EXPIRED.contains(&response.status.as_u16()) => {
                token.lock().await.take();
                attempt().await
            }
            _ => Ok(response),
        }
    }

    async fn request(&self, url: Url, json: Option<String>) -> Result<Request> {
        let builder = match json.clone() {
            Some(json) => self.client.post(url).header(CONTENT_TYPE, "application/json").body(json),
            None => self.client.get(url),
        };
        let builder = builder.headers(self.headers.clone());
        Ok(match &self.login {
            Login::None => builder.build()?,
            Login::Token(token) => builder.bearer_auth(token).build().context("the property token")?,
            Login::OAuth { url, form, token } => {
                let mut kept = token.lock().await;
                let token = match kept.take().filter(Token::is_fresh) {
                    Some(token) => token,
                    None => {
                        let request = self.client.post(url.clone()).headers(self.headers.clone()).body(form.clone());
                        let request = request.header(CONTENT_TYPE, "application/x-www-form-urlencoded").build()?;
                        http::send(&self.client, request).await?.json()?
                    }
                };
                builder.bearer_auth(&kept.insert(token).access_token).build()?
            }
            Login::SigV4 { credentials, service, region } => {
                let mut request = builder.build()?;
                let copy = ::http::Request::builder().method(request.method()).uri(request.url().as_str());
                let mut copy = copy.body(json.unwrap_or_default().into())?;
                std::mem::swap(copy.headers_mut(), request.headers_mut());
                AwsAuthorizer::new(&*credentials.get_credential().await?, service, region)
                    .try_authorize(&mut copy, None)?;
                std::mem::swap(copy.headers_mut(), request.headers_mut());
                request
            }
        })
    }
}
