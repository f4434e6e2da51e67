//! The open connections and the throttle time of each broker.

use std::collections::BTreeMap;
use std::io;
use std::ops::Range;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::sync::Semaphore;
use tokio::time::{Instant, sleep_until, timeout, timeout_at};

use crate::connection::Connection;
use crate::{Call, ClientError, Connector, Login};

/// For each broker.
const IDLE_CONNECTIONS_MAX: usize = 8;
/// A broker that needs a longer pause throttles the next request again.
const THROTTLE_TIME_MAX: Duration = Duration::from_secs(300);
/// After a broker has refused a login because of their rate, which it counts by the second.
const LOGIN_PAUSE: Range<Duration> = Duration::from_secs(1)..Duration::from_secs(2);

#[non_exhaustive]
pub struct ClientConfig {
    pub client_id: String,
    pub connector: Box<dyn Connector>,
    pub tls: Option<Arc<rustls::ClientConfig>>,
    pub login: Option<Login>,
    /// Includes TLS and SASL.
    pub connect_timeout: Duration,
    pub response_timeout: Duration,
    /// For the frames of all responses together. A frame counts until the caller has dropped all its strings and
    /// records; further responses wait. The structs that are decoded from it do not count.
    pub response_bytes_max: u32,
}

impl ClientConfig {
    pub fn new(client_id: &str, connector: impl Connector + 'static) -> ClientConfig {
        ClientConfig {
            client_id: client_id.to_owned(),
            connector: Box::new(connector),
            tls: None,
            login: None,
            connect_timeout: Duration::from_secs(10),
            response_timeout: Duration::from_secs(30),
            response_bytes_max: 256 << 20,
        }
    }
}

pub struct Client {
    config: Arc<ClientConfig>,
    response_memory: Arc<Semaphore>,
    brokers: Mutex<BTreeMap<(String, u16), Broker>>,
}

#[derive(Default)]
struct Broker {
    idle: Vec<Connection>,
    throttled_until: Option<Instant>,
    /// Locked during a login.
    login_refusal: Arc<tokio::sync::Mutex<Option<Refusal>>>,
}

struct Refusal {
    reason: String,
    retry_at: Instant,
}

impl Client {
    pub fn new(config: ClientConfig) -> Client {
        let response_memory = Arc::new(Semaphore::new(config.response_bytes_max as usize));
        Client { config: Arc::new(config), response_memory, brokers: Mutex::default() }
    }

    pub fn config(&self) -> &ClientConfig {
        &self.config
    }

    /// Sends a request once. It must be one that has a response, so not Produce with `acks=0`.
    ///
    /// # Errors
    /// There is no valid response. The error codes in a response are left to the caller.
    pub async fn send<R: Call>(&self, host: &str, port: u16, request: &R) -> Result<R::Response, ClientError> {
        if let Some(until) = self.with_broker(host, port, |broker| broker.throttled_until) {
            sleep_until(until).await;
        }
        // After an error or a cancellation the connection is dropped, with the response that may still arrive.
        let mut connection = self.take_connection(host, port).await?;
        let version = connection.version::<R>()?;
        let response = timeout(self.config.response_timeout, connection.exchange(version, request)).await;
        let response = response.map_err(|_| ClientError::TimedOut)??;
        let pause = Duration::from_millis(R::throttle_time_ms(&response).max(0) as u64).min(THROTTLE_TIME_MAX);
        self.with_broker(host, port, |broker| {
            let now = Instant::now();
            broker.throttled_until = broker.throttled_until.max(Some(now + pause)).filter(|until| *until > now);
            if broker.idle.len() < IDLE_CONNECTIONS_MAX {
                broker.idle.push(connection);
            }
        });
        Ok(response)
    }

    /// Logins at a broker happen one at a time, so a burst of requests mostly reuses the first connections.
    async fn take_connection(&self, host: &str, port: u16) -> Result<Connection, ClientError> {
        if let Some(connection) = self.take_idle(host, port) {
            return Ok(connection);
        }
        let deadline = Instant::now() + self.config.connect_timeout;
        let too_late = |_| ClientError::Unreachable(io::Error::new(io::ErrorKind::TimedOut, "no connection in time"));
        let open = async || {
            let opening = Connection::open(&self.config, self.response_memory.clone(), host, port);
            timeout_at(deadline, opening).await.map_err(too_late)?
        };
        if self.config.login.is_none() {
            return open().await;
        }
        // The lock is fair, and each holder ends by its own deadline, which is earlier.
        let mut refusal = self.with_broker(host, port, |broker| broker.login_refusal.clone()).lock_owned().await;
        loop {
            if let Some(connection) = self.take_idle(host, port) {
                return Ok(connection);
            }
            match refusal.as_ref().filter(|refusal| Instant::now() < refusal.retry_at) {
                Some(Refusal { retry_at, .. }) if *retry_at < deadline => sleep_until(*retry_at).await,
                Some(Refusal { reason, .. }) => return Err(ClientError::TooManyLogins(reason.clone())),
                None => match open().await {
                    Err(ClientError::TooManyLogins(reason)) => {
                        *refusal = Some(Refusal { reason, retry_at: Instant::now() + rand::random_range(LOGIN_PAUSE) });
                    }
                    result => return result,
                },
            }
        }
    }

    fn take_idle(&self, host: &str, port: u16) -> Option<Connection> {
        let mut idle = std::iter::from_fn(|| self.with_broker(host, port, |broker| broker.idle.pop()));
        idle.find_map(|mut connection| connection.is_usable().then_some(connection))
    }

    fn with_broker<T>(&self, host: &str, port: u16, access: impl FnOnce(&mut Broker) -> T) -> T {
        access(self.brokers.lock().expect("no holder panics").entry((host.to_owned(), port)).or_default())
    }
}
