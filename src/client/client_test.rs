//! The client against a broker in memory, in paused time.

use std::collections::VecDeque;
use std::io;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use futures::future::{BoxFuture, join_all};
use kafka_protocol::messages::api_versions_response::ApiVersion;
use kafka_protocol::messages::*;
use kafka_protocol::protocol::{Decodable, Encodable, StrBytes, decode_request_header_from_buffer};
use milepost_security::SaslMechanism;
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream};
use tokio::time::{Instant, sleep, timeout};

use crate::{Client, ClientConfig, ClientError, Connector, Login, Stream};

const SECOND: Duration = Duration::from_secs(1);

/// Records connections, logins and requests. The key of a FindCoordinator request selects its behaviour, and is
/// returned as the host. It closes connections that are idle for a minute.
#[derive(Clone, Default)]
struct MockBroker {
    events: Arc<Mutex<Vec<String>>>,
    /// For the next logins. An empty one accepts the login.
    login_errors: Arc<Mutex<VecDeque<&'static str>>>,
}

impl Connector for MockBroker {
    fn connect<'a>(&'a self, _: &'a str, _: u16) -> BoxFuture<'a, io::Result<Box<dyn Stream>>> {
        let (near, far) = tokio::io::duplex(4096);
        self.record("connect".to_owned());
        tokio::spawn(self.clone().serve(far));
        Box::pin(async { Ok(Box::new(near) as Box<dyn Stream>) })
    }
}

impl MockBroker {
    fn record(&self, event: String) {
        self.events.lock().unwrap().push(event);
    }

    fn events(&self) -> String {
        self.events.lock().unwrap().join(", ")
    }

    async fn serve(self, mut stream: DuplexStream) -> io::Result<()> {
        loop {
            let mut frame = vec![0; timeout(60 * SECOND, stream.read_u32()).await?? as usize];
            stream.read_exact(&mut frame).await?;
            let Some(response) = self.respond(frame.into()).await else { return Ok(()) };
            stream.write_u32(response.len() as u32).await?;
            stream.write_all(&response).await?;
        }
    }

    async fn respond(&self, mut frame: Bytes) -> Option<BytesMut> {
        let header = decode_request_header_from_buffer(&mut frame).unwrap();
        let version = header.request_api_version;
        let mut out = BytesMut::from(&header.correlation_id.to_be_bytes()[..]);
        let encoded = match ApiKey::try_from(header.request_api_key).unwrap() {
            ApiKey::ApiVersions => {
                let api = |key| ApiVersion::default().with_api_key(key as i16).with_max_version(2);
                let apis = [ApiKey::FindCoordinator, ApiKey::Fetch].map(api);
                ApiVersionsResponse::default().with_api_keys(apis.into()).encode(&mut out, version)
            }
            ApiKey::SaslHandshake => SaslHandshakeResponse::default().encode(&mut out, version),
            ApiKey::SaslAuthenticate => {
                let message = SaslAuthenticateRequest::decode(&mut frame, version).unwrap().auth_bytes;
                self.record(format!("login{}", String::from_utf8_lossy(&message).replace('\0', " ")));
                let error = self.login_errors.lock().unwrap().pop_front().filter(|error| !error.is_empty());
                SaslAuthenticateResponse::default()
                    .with_error_code(if error.is_some() { 58 } else { 0 })
                    .with_error_message(error.map(StrBytes::from_static_str))
                    .with_session_lifetime_ms(10_000)
                    .encode(&mut out, version)
            }
            _ => {
                let key = FindCoordinatorRequest::decode(&mut frame, version).unwrap().key;
                self.record(format!("{} v{version}", key.as_str()));
                let mut response = FindCoordinatorResponse::default();
                match key.as_str() {
                    "close" => return None,
                    "truncate" => return Some(out),
                    "confuse" => out[0] ^= 1,
                    "delay" => sleep(40 * SECOND).await,
                    "slow" => sleep(SECOND / 2).await,
                    "throttle" => response.throttle_time_ms = 45_000,
                    _ => {}
                }
                response.with_host(key).encode(&mut out, version)
            }
        };
        encoded.unwrap();
        Some(out)
    }
}

fn start(configure: impl FnOnce(&mut ClientConfig)) -> (Client, MockBroker) {
    let broker = MockBroker::default();
    let mut config = ClientConfig::new("test", broker.clone());
    configure(&mut config);
    (Client::new(config), broker)
}

async fn send(client: &Client, key: &str) -> Result<StrBytes, ClientError> {
    let request = FindCoordinatorRequest::default().with_key(StrBytes::from_string(key.to_owned()));
    Ok(client.send("broker", 1, &request).await?.host)
}

#[tokio::test(start_paused = true)]
async fn requests_have_a_common_version_and_share_a_connection_until_the_broker_closes_it() {
    let (client, broker) = start(|_| ());
    for (pause, key) in [(0, "a"), (59, "b"), (61, "c")] {
        sleep(pause * SECOND).await;
        assert_eq!(send(&client, key).await.unwrap().as_str(), key);
    }
    let fetched = client.send("broker", 1, &FetchRequest::default()).await;
    assert!(matches!(fetched, Err(ClientError::Unsupported("FetchRequest"))));
    assert_eq!(broker.events(), "connect, a v2, b v2, connect, c v2");
}

#[tokio::test(start_paused = true)]
async fn the_client_logs_in_with_the_current_secret_before_the_session_ends() {
    let logins = AtomicUsize::new(0);
    let login = Login::new(SaslMechanism::Plain, "alice", move || Ok(logins.fetch_add(1, Relaxed).to_string()));
    let (client, broker) = start(|config| config.login = Some(login));
    for (pause, key) in [(0, "a"), (7, "b"), (2, "c")] {
        sleep(pause * SECOND).await;
        send(&client, key).await.unwrap();
    }
    assert_eq!(broker.events(), "connect, login alice 0, a v2, b v2, connect, login alice 1, c v2");
}

const TOO_MANY: &str = "[4f1c]: Too many connects";

fn start_with_login_errors(errors: &[&'static str]) -> (Client, MockBroker) {
    let login = Login::new(SaslMechanism::Plain, "a", || Ok("b".to_owned()));
    let (client, broker) = start(|config| config.login = Some(login));
    broker.login_errors.lock().unwrap().extend(errors);
    (client, broker)
}

#[tokio::test(start_paused = true)]
async fn requests_share_the_working_connections_while_a_broker_limits_logins() {
    let (client, broker) = start_with_login_errors(&[&["", ""], &[TOO_MANY; 100][..]].concat());
    let results = join_all((0..8).map(|_| send(&client, "slow"))).await;
    assert!(results.iter().all(Result::is_ok), "{results:?}");
    assert!(broker.events().matches("login").count() <= 2 + 3, "{}", broker.events());
}

#[tokio::test(start_paused = true)]
async fn only_a_login_above_the_rate_is_repeated_after_a_pause_and_until_the_timeout() {
    let (client, broker) = start_with_login_errors(&["Access denied", TOO_MANY]);
    let started = Instant::now();
    assert!(matches!(send(&client, "a").await, Err(ClientError::Authentication(_))));
    assert_eq!(started.elapsed().as_secs(), 0);
    send(&client, "a").await.unwrap();
    assert!((SECOND..=2 * SECOND).contains(&started.elapsed()));
    assert_eq!(broker.events().matches("login").count(), 3);

    let (client, broker) = start_with_login_errors(&[TOO_MANY; 100]);
    let started = Instant::now();
    let results = join_all((0..8).map(|_| send(&client, "a"))).await;
    assert!(results.iter().all(|result| matches!(result, Err(ClientError::TooManyLogins(_)))), "{results:?}");
    assert!((8 * SECOND..=10 * SECOND).contains(&started.elapsed()));
    assert!((5..=10).contains(&broker.events().matches("login").count()));
}

#[tokio::test(start_paused = true)]
async fn a_throttle_time_delays_only_the_next_request_to_that_broker() {
    let (client, _) = start(|_| ());
    let started = Instant::now();
    send(&client, "throttle").await.unwrap();
    client.send("other", 1, &FindCoordinatorRequest::default()).await.unwrap();
    assert_eq!(started.elapsed().as_secs(), 0);
    for _ in 0..2 {
        send(&client, "a").await.unwrap();
        assert_eq!(started.elapsed().as_secs(), 45);
    }
}

#[tokio::test(start_paused = true)]
async fn a_failed_or_cancelled_request_is_not_repeated_and_does_not_affect_the_next() {
    let (client, broker) = start(|_| ());
    assert!(matches!(send(&client, "close").await, Err(ClientError::Disconnected(_))));
    assert!(matches!(send(&client, "delay").await, Err(ClientError::TimedOut)));
    assert_eq!(broker.events(), "connect, close v2, connect, delay v2");
    assert!(matches!(send(&client, "truncate").await, Err(ClientError::Malformed(_))));
    assert!(matches!(send(&client, "confuse").await, Err(ClientError::Malformed(_))));
    assert!(timeout(SECOND, send(&client, "delay")).await.is_err());
    assert_eq!(send(&client, "a").await.unwrap().as_str(), "a");
}

#[tokio::test(start_paused = true)]
async fn a_response_waits_for_the_memory_of_earlier_ones() {
    let (client, _) = start(|config| config.response_bytes_max = 1000);
    assert!(matches!(send(&client, &"a".repeat(1000)).await, Err(ClientError::TooLarge { max: 1000, .. })));
    let large = "a".repeat(600);
    let first = send(&client, &large).await.unwrap();
    let mut second = Box::pin(send(&client, &large));
    assert!(timeout(SECOND, &mut second).await.is_err());
    drop(first);
    assert_eq!(second.await.unwrap().as_str(), large);
}
