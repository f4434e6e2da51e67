use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

use futures::future::join_all;
use milepost_admin::console::{self, HttpServer, Readiness};
use milepost_base::config::{Config, HostPort, ListenerConfig, SecurityProtocol};
use milepost_base::tls::{CertificateExpiry, ListenerTls};
use milepost_cluster::metadata::{FORMAT_LEVELS, ListenerEndpoint, RELEASE, RegistrationRequest};
use milepost_security::AuthorizerMode;
use milepost_types::NodeId;
use milepost_wire::server::{Jwks, KafkaServer, ListenerSecurity, SaslPolicy};
use tokio::net::lookup_host;
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tracing::warn;

use crate::broker::StartError;
use crate::broker::client_socket::ClientSocket;
use crate::broker::run::BrokerContext;

/// The client listeners in the configured order. The first one is the main listener.
pub(super) struct ClientListeners {
    listeners: Vec<(String, ClientSocket, ListenerSecurity)>,
    pub addresses: Vec<SocketAddr>,
    pub certificates: CertificateExpiry,
}

impl ClientListeners {
    pub async fn bind(config: &Config, certificates: CertificateExpiry) -> Result<ClientListeners, StartError> {
        let mut bound = ClientListeners { listeners: Vec::new(), addresses: Vec::new(), certificates };
        for settings in &config.client_listeners {
            let security = security(settings, &bound.certificates).await?;
            let address = &settings.listen;
            let listener = ClientSocket::bind(address, config.socket_buffer_bytes).await;
            let listener = listener.map_err(|e| listen_error("listener", address, e))?;
            bound.addresses.push(listener.local_addr().map_err(|e| listen_error("listener", address, e))?);
            bound.listeners.push((settings.name.clone(), listener, security));
        }
        warn_about_authorizer(config);
        Ok(bound)
    }

    /// Those of `console_token_listener`.
    pub fn token_keys(&self, config: &Config) -> Option<Arc<Jwks>> {
        let listener = config.token_listener()?;
        let (_, _, security) = self.listeners.iter().find(|(name, ..)| *name == listener.name)?;
        security.sasl.as_ref()?.jwks.clone()
    }

    /// The registration of this broker, still without a node.
    pub fn registration(&self, config: &Config) -> RegistrationRequest {
        // With a configured port 0, the bound port is advertised.
        let port = |advertised: &HostPort, bound: &SocketAddr| {
            if advertised.port == 0 { bound.port() } else { advertised.port }
        };
        let endpoints = config.client_listeners.iter().zip(&self.addresses).map(|(listener, bound)| ListenerEndpoint {
            listener: listener.name.clone(),
            host: listener.advertise.host.clone(),
            port: port(&listener.advertise, bound),
        });
        let endpoints: Vec<ListenerEndpoint> = endpoints.collect();
        RegistrationRequest {
            broker: config.broker_id,
            node: NodeId(0),
            zone: config.zone.clone().unwrap_or_default(),
            host: endpoints[0].host.clone(),
            port: endpoints[0].port,
            internal_address: config.internal_advertise.to_string(),
            listeners: endpoints,
            lost_node: config.lost_node,
            format_levels: FORMAT_LEVELS,
            release: RELEASE.to_owned(),
            ..RegistrationRequest::default()
        }
    }

    /// Starts to listen. The returned future accepts clients until `stopping` becomes true, and ends when the last
    /// connection has closed.
    ///
    /// # Errors
    /// Another process has started to listen at one of the addresses since it was bound.
    pub fn listen(
        self,
        config: &Config,
        server: Arc<KafkaServer>,
        stopping: &watch::Receiver<bool>,
    ) -> Result<impl Future<Output = ()> + Send + use<>, StartError> {
        let mut serving = Vec::new();
        let bound = self.listeners.into_iter().zip(self.addresses);
        for (((name, socket, security), address), listener_config) in bound.zip(&config.client_listeners) {
            let error = |cause| StartError::Listen { option: "listener", address: address.to_string(), cause };
            let listener = socket.listen().map_err(error)?;
            let server = server.clone();
            let stopping = stopping.clone();
            let proxies = listener_config.proxy_protocol_from.clone();
            serving.push(async move { server.serve(&proxies, listener, &name, security, stopping).await });
        }
        Ok(async move { drop(join_all(serving).await) })
    }
}

/// Accepts clients as soon as the replicas have caught up and Metadata responses list this broker. A replica
/// that fails now may never catch up; then `BrokerServer::failed` returns immediately, which ends the process.
pub(super) async fn accept_clients(
    context: &BrokerContext,
    clients: ClientListeners,
    server: Arc<KafkaServer>,
    stopping: watch::Receiver<bool>,
) -> Result<JoinHandle<()>, StartError> {
    let BrokerContext { cluster, shards, .. } = context;
    tokio::select! {
        () = milepost_cluster::controller::wait_for_replicas(cluster, shards) => {}
        _ = cluster.node().wait_for_failure() => {}
    }
    tokio::select! {
        () = milepost_cluster::controller::announce_ready(cluster) => {}
        _ = cluster.node().wait_for_failure() => {}
    }
    for shared in console::shared_addresses::find(&cluster.view()) {
        warn!("{shared} {}", console::shared_addresses::ADVICE);
    }
    Ok(tokio::spawn(clients.listen(&context.config, server, &stopping)?))
}

fn warn_about_authorizer(config: &Config) {
    if config.authorizer.mode != AuthorizerMode::Acl {
        return;
    }
    if config.authorizer.super_users.is_empty() {
        warn!("without super_users, nobody can change ACLs unless an ACL allows it");
    }
    for listener in config.client_listeners.iter().filter(|own| own.protocol == SecurityProtocol::Plaintext) {
        warn!(listener = listener.name, "clients of this listener are not authenticated");
    }
}

/// How clients connect to a listener.
///
/// # Errors
/// The files with its certificates or keys cannot be used.
async fn security(listener: &ListenerConfig, certificates: &CertificateExpiry) -> Result<ListenerSecurity, StartError> {
    let tls = listener.tls.clone().map(|tls| ListenerTls::open(tls, &listener.name, certificates)).transpose();
    let tls = tls.map_err(|cause| StartError::Tls { listener: listener.name.clone(), cause })?;
    if let Some(warning) = tls.as_ref().and_then(|tls| tls.check_host(&listener.advertise.host)) {
        warn!(listener = listener.name, "{warning}");
    }
    let jwks = match listener.sasl.as_ref().and_then(|sasl| sasl.tokens.clone()) {
        Some(tokens) => Some(Jwks::open(tokens).await),
        None => None,
    };
    let jwks = jwks.transpose().map_err(|cause| StartError::Jwks { listener: listener.name.clone(), cause })?;
    let sasl = listener.sasl.clone().map(|sasl| SaslPolicy {
        mechanisms: sasl.mechanisms,
        session_max: sasl.session_max,
        is_encrypted: tls.is_some(),
        allow_plain_without_tls: sasl.allow_plain_without_tls,
        jwks: jwks.map(Arc::new),
    });
    Ok(ListenerSecurity { tls: tls.map(Arc::new), sasl: sasl.map(Arc::new) })
}

/// Returns the first address of a host name.
pub(super) async fn resolve(option: &'static str, address: &HostPort) -> Result<SocketAddr, StartError> {
    let no_address = || io::Error::other("the host name has no address");
    let addresses = lookup_host((address.host.as_str(), address.port)).await;
    let first = addresses.and_then(|mut all| all.next().ok_or_else(no_address));
    first.map_err(|e| listen_error(option, address, e))
}

/// Opens the HTTP port, if there is one. Not part of the simulated network.
pub(super) async fn open_http(
    config: &Config,
    readiness: &Readiness,
    certificates: &CertificateExpiry,
) -> Result<Option<HttpServer>, StartError> {
    let Some(address) = &config.metrics_listen else { return Ok(None) };
    let listener = tokio::net::TcpListener::bind((address.host.as_str(), address.port)).await;
    let listener = listener.map_err(|e| listen_error("metrics_listen", address, e))?;
    let tls = console::open_tls(config, certificates);
    let tls = tls.map_err(|cause| StartError::Tls { listener: console::LISTENER.to_owned(), cause })?;
    if config.authorizer.mode == AuthorizerMode::Acl {
        if config.console && !config.console_login {
            warn!(%address, "without console_login, the console shows everybody all topics and groups");
        }
        if !config.metrics_login {
            warn!(%address, "without metrics_login, the metrics show everybody the names of topics and groups");
        }
    }
    Ok(Some(HttpServer::start(listener, readiness.clone(), tls)))
}

fn listen_error(option: &'static str, address: &HostPort, cause: io::Error) -> StartError {
    StartError::Listen { option, address: address.to_string(), cause }
}
