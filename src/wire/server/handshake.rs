use std::io;
use std::net::IpAddr;
use std::num::NonZero;
use std::sync::{Arc, Mutex};
use std::thread::available_parallelism;
use std::time::Duration;

use milepost_base::runtime::net::TcpStream;
use milepost_base::tls::{ListenerTls, with_advice};
use milepost_security::Principal;
use rustls::server::Acceptor;
use rustls::{InvalidMessage, ServerConfig};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::time::{Instant, sleep_until, timeout};
use tokio_rustls::LazyConfigAcceptor;
use tokio_rustls::server::TlsStream;

use crate::server::address_queues::AddressQueues;
use crate::server::{ClientConnection, ConnectionError};

const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(30);

/// They take a fifth of the time of all cores with an RSA certificate, and less with ECDSA.
const STARTS_PER_SECOND_AND_CORE: u32 = 500;

/// One address delays the handshakes of others by at most this many, which take 20 ms.
const ADDRESS_STARTS_PER_CORE: usize = 10;

/// Starts TLS handshakes at a limited rate, so that connected clients are still served while many others connect.
pub(super) struct Handshakes {
    interval: Duration,
    next_start: Mutex<Instant>,
    queues: AddressQueues,
}

impl Handshakes {
    pub(super) fn new() -> Handshakes {
        let cores = available_parallelism().map_or(1, NonZero::get);
        let interval = Duration::from_secs(1) / (STARTS_PER_SECOND_AND_CORE * cores as u32);
        let queues = AddressQueues::new(ADDRESS_STARTS_PER_CORE * cores);
        Handshakes { interval, next_start: Mutex::new(Instant::now()), queues }
    }

    /// Encrypts a new connection, and sets the principal of a client that does not authenticate with SASL.
    pub(super) async fn accept(
        &self,
        tls: &ListenerTls,
        client: &ClientConnection,
        socket: TcpStream,
    ) -> Result<TlsStream<TcpStream>, ConnectionError> {
        let stream = timeout(HANDSHAKE_TIMEOUT, self.encrypt(tls.config(), client.address.ip(), socket)).await;
        let stream = stream.map_err(|_| ConnectionError::Handshake("it takes too long".into()))?;
        let stream = stream.map_err(handshake_error)?;
        if client.sasl().is_none() {
            let certificates = stream.get_ref().1.peer_certificates().unwrap_or_default();
            let principal = certificates.first().map_or_else(|| Ok(Principal::anonymous()), |own| tls.principal(own));
            client.set_principal(principal.map_err(|reason| ConnectionError::Handshake(reason.into()))?);
        }
        Ok(stream)
    }

    /// The response to the first message takes most of the CPU time. So a handshake starts when this message is
    /// complete. Otherwise many clients could connect first, and then send their messages at the same moment.
    async fn encrypt<S: AsyncRead + AsyncWrite + Unpin>(
        &self,
        config: Arc<ServerConfig>,
        address: IpAddr,
        socket: S,
    ) -> io::Result<TlsStream<S>> {
        let handshake = LazyConfigAcceptor::new(Acceptor::default(), socket).await?;
        self.wait_for_start(address).await;
        handshake.into_stream(config).await
    }

    async fn wait_for_start(&self, address: IpAddr) {
        let _place = self.queues.enter(address).await;
        let start = self.reserve_start();
        // A timer takes up to a millisecond more.
        if start > Instant::now() {
            sleep_until(start).await;
        }
    }

    /// Returns when the next handshake may start.
    fn reserve_start(&self) -> Instant {
        let mut next = self.next_start.lock().expect("no holder panics");
        let start = (*next).max(Instant::now());
        *next = start + self.interval;
        start
    }
}

fn handshake_error(error: io::Error) -> ConnectionError {
    match error.get_ref().and_then(|error| error.downcast_ref::<rustls::Error>()) {
        Some(rustls::Error::InvalidMessage(InvalidMessage::InvalidContentType)) => ConnectionError::Handshake(
            "the client does not use TLS, or sends a PROXY header but is not in proxy_protocol_from".into(),
        ),
        Some(error) => ConnectionError::Handshake(with_advice(error).into()),
        None => ConnectionError::Io(error),
    }
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use futures::FutureExt;
    use futures::future::{join, join_all};
    use rcgen::{CertificateParams, KeyPair};
    use rustls::pki_types::ServerName;
    use rustls::{ClientConfig, RootCertStore};
    use tokio::io::duplex;
    use tokio::time::sleep;
    use tokio_rustls::TlsConnector;

    use super::*;

    const ONE: IpAddr = IpAddr::V4(Ipv4Addr::new(10, 0, 0, 1));
    const OTHER: IpAddr = IpAddr::V4(Ipv4Addr::new(10, 0, 0, 2));

    fn handshakes(interval: Duration) -> Handshakes {
        Handshakes { interval, next_start: Mutex::new(Instant::now()), queues: AddressQueues::new(10) }
    }

    /// For a server with a new certificate, and for its clients.
    fn configs() -> (Arc<ServerConfig>, Arc<ClientConfig>) {
        let provider = Arc::new(milepost_base::tls::crypto_provider());
        let key = KeyPair::generate().unwrap();
        let certificate = CertificateParams::new(["localhost".to_owned()]).unwrap().self_signed(&key).unwrap();
        let mut roots = RootCertStore::empty();
        roots.add(certificate.der().clone()).unwrap();
        let client = ClientConfig::builder_with_provider(provider.clone()).with_safe_default_protocol_versions();
        let client = client.unwrap().with_root_certificates(roots).with_no_client_auth();
        let server = ServerConfig::builder_with_provider(provider).with_safe_default_protocol_versions();
        let server = server.unwrap().with_no_client_auth().with_single_cert(vec![certificate.into()], key.into());
        (Arc::new(server.unwrap()), Arc::new(client))
    }

    #[tokio::test(start_paused = true)]
    async fn clients_that_connected_earlier_do_not_start_their_handshakes_together() {
        let (server, client) = configs();
        let connector = TlsConnector::from(client);
        let handshakes = handshakes(Duration::from_secs(1));
        let began = Instant::now();
        let connections = (0..3).map(async |_| {
            let (client_socket, server_socket) = duplex(1 << 16);
            let connect = async {
                sleep(Duration::from_secs(10)).await;
                connector.connect(ServerName::try_from("localhost").unwrap(), client_socket).await.unwrap()
            };
            let (_client, accepted) = join(connect, handshakes.encrypt(server.clone(), ONE, server_socket)).await;
            accepted.unwrap();
            began.elapsed().as_secs()
        });
        let mut seconds = join_all(connections).await;
        seconds.sort_unstable();
        assert_eq!(seconds, [10, 11, 12]);
    }

    #[tokio::test(start_paused = true)]
    async fn connections_of_one_address_hardly_delay_others() {
        let handshakes = handshakes(Duration::from_millis(1));
        let mut crowd: Vec<_> = (0..1000).map(|_| Box::pin(handshakes.wait_for_start(ONE))).collect();
        let started = crowd.iter_mut().filter_map(|waiting| waiting.as_mut().now_or_never()).count();
        assert_eq!(started, 1);
        let began = Instant::now();
        handshakes.wait_for_start(OTHER).await;
        assert!(began.elapsed() < Duration::from_millis(20), "{:?}", began.elapsed());
    }

    #[tokio::test(start_paused = true)]
    async fn idle_time_is_not_saved_up_for_more_handshakes_later() {
        let interval = Duration::from_millis(1);
        let handshakes = handshakes(interval);
        tokio::time::advance(Duration::from_secs(60)).await;
        let now = Instant::now();
        assert_eq!([(); 3].map(|()| handshakes.reserve_start()), [now, now + interval, now + interval * 2]);
    }
}
