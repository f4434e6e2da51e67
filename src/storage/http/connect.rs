//! Opens connections: name lookup, TCP, proxy and TLS.

use std::error::Error;
use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use futures::future::BoxFuture;
use hyper::Uri;
use hyper_rustls::{HttpsConnector, MaybeHttpsStream};
use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::client::legacy::connect::dns::Name;
use hyper_util::client::legacy::connect::proxy::Tunnel;
use hyper_util::client::proxy::matcher::Matcher;
use hyper_util::rt::TokioIo;
use milepost_base::tls::{intact_cas, system_cas};
use milepost_types::with_causes;
use rand::seq::SliceRandom;
use rustls::{CertificateError, ClientConfig, RootCertStore};
use tokio::net::{TcpStream, lookup_host};
use tokio::time::timeout;
use tower_service::Service;

use crate::http::Observed;

/// Includes the name lookup, the proxy and the TLS handshake.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(4);
/// hyper divides it among the addresses of one IP version.
const TCP_TIMEOUT: Duration = Duration::from_secs(2);
/// With more, the time for each would be less than a round trip to a distant region.
const ADDRESSES_MAX: usize = 3;

type BoxError = Box<dyn Error + Send + Sync>;
type Connection = MaybeHttpsStream<TokioIo<TcpStream>>;

pub struct ConnectOptions {
    /// Only for https. Plain HTTP goes to servers nearby, such as the metadata server of a cloud.
    pub proxies: Option<Matcher>,
    /// CAs in addition to those of the system or of `SSL_CERT_FILE`.
    pub ca_file: Option<PathBuf>,
    /// A connection is closed if the server accepts none of its unsent bytes for this time. Otherwise it would keep the body
    /// of a cancelled request in memory, because hyper waits until it can write again.
    pub stall_timeout: Duration,
    pub resolver: Resolver,
}

impl ConnectOptions {
    pub fn new(uses_proxy: bool) -> ConnectOptions {
        ConnectOptions {
            proxies: uses_proxy.then(Matcher::from_env),
            ca_file: None,
            stall_timeout: Duration::from_secs(10),
            resolver: Resolver(|name| Box::pin(resolve(name))),
        }
    }

    pub(super) fn load_cas(&self, observed: &Observed) -> RootCertStore {
        let mut cas = RootCertStore::empty();
        cas.add_parsable_certificates(system_cas(|problem| observed.warn(problem)));
        if let Some(file) = &self.ca_file {
            cas.add_parsable_certificates(intact_cas(file, |problem| {
                observed.warn(format!("AWS_CA_BUNDLE {problem}"))
            }));
        }
        cas
    }
}

#[derive(Clone)]
pub struct Connector {
    tcp: HttpConnector<Resolver>,
    tls: Arc<ClientConfig>,
    proxies: Option<Arc<Matcher>>,
}

impl Connector {
    pub fn new(options: ConnectOptions, cas: RootCertStore) -> Connector {
        let tls = ClientConfig::builder_with_provider(Arc::new(milepost_base::tls::crypto_provider()));
        let tls = tls.with_safe_default_protocol_versions().expect("ring supports them");
        let tls = Arc::new(tls.with_root_certificates(cas).with_no_client_auth());
        let mut tcp = HttpConnector::new_with_resolver(options.resolver);
        tcp.enforce_http(false);
        tcp.set_nodelay(true);
        tcp.set_connect_timeout(Some(TCP_TIMEOUT));
        #[cfg(target_os = "linux")]
        tcp.set_tcp_user_timeout(Some(options.stall_timeout));
        Connector { tcp, tls, proxies: options.proxies.map(Arc::new) }
    }

    async fn connect(self, uri: Uri) -> Result<Connection, BoxError> {
        let proxies = self.proxies.filter(|_| uri.scheme_str() == Some("https"));
        let mut route = uri.authority().map(ToString::to_string).unwrap_or_default();
        let connecting = match proxies.and_then(|proxies| proxies.intercept(&uri)) {
            None => HttpsConnector::from((self.tcp, self.tls)).call(uri),
            Some(proxy) if proxy.uri().scheme_str() == Some("http") => {
                route += &format!(" through the proxy {}", proxy.uri());
                let tunnel = Tunnel::new(proxy.uri().clone(), self.tcp);
                let tunnel = proxy.basic_auth().cloned().into_iter().fold(tunnel, Tunnel::with_auth);
                HttpsConnector::from((tunnel, self.tls)).call(uri)
            }
            Some(_) => return Err("HTTPS_PROXY must be an http:// URL".into()),
        };
        let error: BoxError = match timeout(CONNECT_TIMEOUT, connecting).await {
            Ok(Ok(connection)) => return Ok(reset_on_close(connection)),
            Ok(Err(error)) => error,
            Err(_) => format!("no connection within {CONNECT_TIMEOUT:?}").into(),
        };
        let cause = with_causes(&*error);
        let advice = if is_unknown_issuer(&*error) {
            "add its CA to SSL_CERT_FILE"
        } else {
            "check the address and the network"
        };
        Err(format!("{route}: {cause}: {advice}").into())
    }
}

fn is_unknown_issuer(error: &(dyn Error + 'static)) -> bool {
    // The `source` of an `io::Error` skips the error that it wraps.
    match error.downcast_ref::<io::Error>().and_then(io::Error::get_ref) {
        Some(inner) => is_unknown_issuer(inner),
        None => {
            matches!(error.downcast_ref(), Some(rustls::Error::InvalidCertificate(CertificateError::UnknownIssuer)))
        }
    }
}

/// After a normal close, the kernel would still send the megabytes of a cancelled PUT that it has accepted. On a saturated link, they
/// would compete with the retry.
fn reset_on_close(connection: Connection) -> Connection {
    let socket = match &connection {
        MaybeHttpsStream::Http(tcp) => tcp.inner(),
        MaybeHttpsStream::Https(tls) => tls.inner().get_ref().0.inner().inner(),
    };
    // Fails only if the connection has ended already.
    let _ = socket.set_zero_linger();
    connection
}

impl Service<Uri> for Connector {
    type Response = Connection;
    type Error = BoxError;
    type Future = BoxFuture<'static, Result<Connection, BoxError>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), BoxError>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, uri: Uri) -> Self::Future {
        Box::pin(self.clone().connect(uri))
    }
}

type Addresses = std::vec::IntoIter<SocketAddr>;

/// Returns the addresses to try, in this order.
#[derive(Clone)]
pub struct Resolver(fn(Name) -> BoxFuture<'static, io::Result<Addresses>>);

impl Service<Name> for Resolver {
    type Response = Addresses;
    type Error = io::Error;
    type Future = BoxFuture<'static, io::Result<Addresses>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, name: Name) -> Self::Future {
        self.0(name)
    }
}

async fn resolve(name: Name) -> io::Result<Addresses> {
    Ok(choose(lookup_host((name.as_str(), 0)).await?.collect()).into_iter())
}

/// Random addresses, which spreads the load. The IP version that the system prefers stays first.
fn choose(mut addresses: Vec<SocketAddr>) -> Vec<SocketAddr> {
    let prefers_v6 = addresses.first().is_some_and(SocketAddr::is_ipv6);
    addresses.shuffle(&mut rand::rng());
    let of_version = |is_v6| addresses.iter().filter(move |address| address.is_ipv6() == is_v6).take(ADDRESSES_MAX);
    of_version(prefers_v6).chain(of_version(!prefers_v6)).copied().collect()
}

#[cfg(test)]
#[path = "connect_test.rs"]
mod tests;
