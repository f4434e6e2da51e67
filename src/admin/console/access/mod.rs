//! Authentication and authorization of console requests.
//!
//! - **In**: the cookie of a login, HTTP Basic, or a bearer token. **Out**: a [`Viewer`] with the current ACLs, or a refusal.
//! - **Promises**: needs no quorum. A login ends as soon as this broker has applied a change of the user's passwords.
//! - **Never**: keeps a password; accepts one without TLS if the console has a certificate.

mod failure_limit;
pub(super) mod login;
mod passwords;
pub mod proxies;
pub mod request;
mod sessions;
mod tokens;
mod viewer;

use std::sync::Arc;

use axum::extract::{Request, State};
use axum::http::header::{AUTHORIZATION, WWW_AUTHENTICATE};
use axum::http::{HeaderMap, HeaderValue, StatusCode};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use ipnet::IpNet;

use passwords::Passwords;
use request::Credentials;
use sessions::Sessions;
use tokens::Tokens;
pub(super) use viewer::{Viewer, VisibleGroup};

use milepost_api::{AuditLog, RequestAudit};
use milepost_base::config::{ListenerConfig, SecurityProtocol};
use milepost_cluster::metadata::Cluster;
use milepost_security::{Authorizer, AuthorizerMode, Permissions, Principal};
use milepost_wire::protocol::ApiKey;
use milepost_wire::server::{ClientConnection, Jwks};

use crate::console::screens::Failure;
use crate::console::tls_listener::Peer;
use crate::console::{LISTENER, MetricSources};

pub(super) struct Gate {
    cluster: Cluster,
    authorizer: Arc<Authorizer>,
    audit_log: Arc<AuditLog>,
    passwords: Arc<Passwords>,
    tokens: Tokens,
    sessions: Sessions,
    trusted_proxies: Vec<IpNet>,
    requires_login: bool,
    requires_tls: bool,
    has_secured_listener: bool,
    allows_remote_records: bool,
    requires_certificate: bool,
}

/// Whether clients need a certificate, and no listener accepts a password or a token alone. The console checks no certificates.
fn require_certificate(listeners: &[ListenerConfig]) -> bool {
    let requires = |own: &ListenerConfig| {
        own.tls.as_ref().and_then(|tls| tls.client_certificates.as_ref()).is_some_and(|of| of.are_required)
    };
    listeners.iter().any(requires) && listeners.iter().filter(|own| own.sasl.is_some()).all(requires)
}

impl Gate {
    pub fn new(sources: &MetricSources, token_keys: Option<Arc<Jwks>>) -> Arc<Gate> {
        let MetricSources { config, cluster, admin, .. } = sources;
        Arc::new(Gate {
            cluster: cluster.clone(),
            authorizer: Arc::new(config.authorizer.clone()),
            audit_log: admin.audit_log.clone(),
            passwords: Arc::new(Passwords::new(admin)),
            tokens: Tokens(token_keys),
            sessions: Sessions::new(config.console_login_lifetime),
            trusted_proxies: config.console_trusted_proxies.clone(),
            requires_login: config.console_login,
            allows_remote_records: config.allow_remote_records_without_login,
            requires_certificate: require_certificate(&config.client_listeners)
                && !config.allow_records_without_client_certificate,
            requires_tls: config.console_tls.is_some(),
            has_secured_listener: config.client_listeners.iter().any(|own| own.protocol != SecurityProtocol::Plaintext),
        })
    }

    fn client(&self, request: &Request) -> Peer {
        let mut peer = Peer::of(request);
        peer.address.set_ip(proxies::forwarded_client(peer.address.ip(), request.headers(), &self.trusted_proxies));
        peer
    }

    fn audit(&self, peer: Peer, user: Option<&str>) -> RequestAudit {
        let connection = Arc::new(ClientConnection::new(0, peer.address, LISTENER.into()));
        connection.set_principal(user.map_or_else(Principal::anonymous, Principal::user));
        RequestAudit { log: self.audit_log.clone(), connection, client_id: None, api: ApiKey::SaslAuthenticate }
    }

    /// Users and ACLs count too, because other brokers may have security settings that this one lacks.
    fn is_secured(&self) -> bool {
        let view = self.cluster.view();
        self.has_secured_listener
            || self.authorizer.mode != AuthorizerMode::Off
            || !view.scram_credentials().is_empty()
            || !view.acls().is_empty()
    }

    fn viewer(&self, peer: Peer, user: Option<String>, headers: &HeaderMap) -> Viewer {
        let view = self.cluster.view();
        let RequestAudit { log, connection, .. } = self.audit(peer, user.as_deref());
        let permissions = match user {
            Some(_) => connection.permissions(&self.authorizer, view.acls()),
            None => Permissions::unrestricted(),
        };
        let login_reason = match user {
            Some(_) => None,
            None if self.is_secured() => Some("The cluster has TLS, users or ACLs"),
            None => request::foreign_caller(peer.address.ip(), headers, self.allows_remote_records),
        };
        let can_log_out = user.is_some() && request::cookie(headers, &self.cookie_name()).is_some();
        Viewer {
            login_reason,
            lacks_certificate: self.requires_certificate,
            user,
            can_log_out,
            permissions,
            connection,
            log,
        }
    }

    /// Browsers send a cookie to all ports of a host, so the name has the broker. The prefix keeps other hosts and
    /// pages without TLS from setting it.
    fn cookie_name(&self) -> String {
        format!("{}milepost-{}", if self.requires_tls { "__Host-" } else { "" }, self.cluster.broker_id())
    }

    fn user_of_cookie(&self, headers: &HeaderMap) -> Result<String, Failure> {
        let token = request::cookie(headers, &self.cookie_name());
        let means = if self.tokens.are_accepted() { "the password or a token" } else { "the password" };
        let token =
            token.ok_or_else(|| unauthorized("Log in to continue.", &format!("Use {means} of a Kafka user.")))?;
        let causes = "It has expired, the password has changed, or the broker has restarted.";
        let user = self.sessions.user(token, self.cluster.view().scram_credentials());
        user.ok_or_else(|| unauthorized("Your login has ended.", causes))
    }

    /// A proxy for single sign-on adds a token to each request. It may be for another service, so a login comes first.
    async fn user_of_page(&self, peer: Peer, headers: &HeaderMap) -> Result<String, Failure> {
        let login = self.user_of_cookie(headers);
        let token = request::bearer_token(headers).filter(|_| login.is_err() && self.tokens.are_accepted());
        let Some(token) = token else { return login };
        self.tokens.check(token, self.audit(peer, None)).await.map(|(user, _)| user)
    }

    async fn user_of_script(&self, peer: Peer, headers: &HeaderMap) -> Result<String, Failure> {
        let header = headers.get(AUTHORIZATION).filter(|_| request::bearer_token(headers).is_none());
        let Some(header) = header else { return self.user_of_page(peer, headers).await };
        let credentials = Credentials::from_basic(header.as_bytes());
        let advice = "Use HTTP Basic, or a bearer token if console_token_listener is set.";
        let credentials = credentials.ok_or_else(|| unauthorized("The credentials are malformed.", advice))?;
        self.passwords.check(credentials, self.cluster.view(), self.audit(peer, None)).await
    }
}

fn unauthorized(headline: &str, detail: &str) -> Failure {
    Failure::new(StatusCode::UNAUTHORIZED, headline, detail)
}

/// Browsers get no challenge: they would keep the password, and send it even after a logout.
fn refuse_script(failure: Failure, headers: &HeaderMap) -> Response {
    let mut response = failure.into_response();
    if response.status() == StatusCode::UNAUTHORIZED && !request::is_from_browser(headers) {
        let challenge = HeaderValue::from_static("Basic realm=\"Milepost\", charset=\"UTF-8\"");
        response.headers_mut().insert(WWW_AUTHENTICATE, challenge);
    }
    response
}

/// Does not redirect, because a script that follows redirects would keep sending its password in clear text.
pub(super) async fn require_tls(State(gate): State<Arc<Gate>>, request: Request, next: Next) -> Response {
    if gate.requires_tls && !Peer::of(&request).is_encrypted {
        return (StatusCode::FORBIDDEN, "TLS is required: use https:// with the same port\n").into_response();
    }
    next.run(request).await
}

/// Adds the [`Viewer`] to a request for a page or for the API.
pub(super) async fn identify(State(gate): State<Arc<Gate>>, mut request: Request, next: Next) -> Response {
    // A page can send any header, so the check for a local caller needs the address of the socket.
    let peer = if gate.requires_login { gate.client(&request) } else { Peer::of(&request) };
    let user = if !gate.requires_login {
        None
    } else if request.uri().path().starts_with("/api/") {
        match gate.user_of_script(peer, request.headers()).await {
            Ok(user) => Some(user),
            Err(failure) => return refuse_script(failure, request.headers()),
        }
    } else {
        match gate.user_of_page(peer, request.headers()).await {
            Ok(user) => Some(user),
            Err(failure) => return login::form(&gate, failure, &request.uri().to_string(), ""),
        }
    };
    let viewer = gate.viewer(peer, user, request.headers());
    request.extensions_mut().insert(viewer);
    next.run(request).await
}

/// Metrics name all topics and groups. So do DescribeLogDirs and ListGroups, with the same permission.
pub(super) async fn guard_metrics(State(gate): State<Arc<Gate>>, request: Request, next: Next) -> Response {
    let peer = gate.client(&request);
    let viewer =
        gate.user_of_script(peer, request.headers()).await.map(|user| gate.viewer(peer, Some(user), request.headers()));
    match viewer.and_then(|viewer| viewer.require_cluster()) {
        Ok(()) => next.run(request).await,
        Err(failure) => refuse_script(failure, request.headers()),
    }
}
