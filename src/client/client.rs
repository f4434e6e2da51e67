//! The open connections and the throttle time of each broker.

use std::collections::BTreeMap;
use std::io;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::sync::Semaphore;
use tokio::time::{Instant, sleep_until, timeout};

use crate::connection::Connection;
use crate::{Call, ClientError, Connector, Login};

/// For each broker.
const IDLE_CONNECTIONS_MAX: usize = 8;
/// A broker that needs a longer pause throttles the next request again.
const THROTTLE_TIME_MAX: Duration = Duration::from_secs(300);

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

    async fn take_connection(&self, host: &str, port: u16) -> Result<Connection, ClientError> {
        while let Some(mut connection) = self.with_broker(host, port, |broker| broker.idle.pop()) {
            if connection.is_usable() {
                return Ok(connection);
            }
        }
        let opening = Connection::open(&self.config, self.response_memory.clone(), host, port);
        let too_late = |_| ClientError::Unreachable(io::Error::new(io::ErrorKind::TimedOut, "no connection in time"));
        timeout(self.config.connect_timeout, opening).await.map_err(too_late)?
    }

    fn with_broker<T>(&self, host: &str, port: u16, access: impl FnOnce(&mut Broker) -> T) -> T {
        access(self.brokers.lock().expect("no holder panics").entry((host.to_owned(), port)).or_default())
    }
}
