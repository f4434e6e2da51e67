//! Clients that have to authenticate with SASL.

use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant, SystemTime};

use bytes::Bytes;
use milepost_security::{Credentials, SaslMechanism, ScramChange, ScramCredential, ScramMechanism, ScramStore};
use tokio::io::AsyncWriteExt;

use super::*;

const SESSION_MAX: Duration = Duration::from_millis(50);

fn sasl() -> ListenerSecurity {
    let policy = SaslPolicy {
        mechanisms: vec![SaslMechanism::Plain],
        session_max: Some(SESSION_MAX),
        is_encrypted: false,
        allow_plain_without_tls: true,
        jwks: None,
    };
    ListenerSecurity { tls: None, sasl: Some(Arc::new(policy)) }
}

/// An ApiVersions request, which needs no authentication.
fn api_versions(correlation_id: i32, body: &[u8]) -> Bytes {
    frame(18, 0, correlation_id, body)
}

/// Authenticates each client with its first request.
struct AuthenticatingRouter;

#[async_trait]
impl Router for AuthenticatingRouter {
    fn support(&self, api_key: i16, version: i16) -> ApiSupport {
        codec_support(api_key, version)
    }

    async fn start(&self, client: &Arc<ClientConnection>, _: KafkaRequest) -> ResponseFuture {
        client.set_principal(Principal::user("alice"));
        Box::pin(std::future::ready(RequestOutcome::Response(BufList::new())))
    }
}

#[tokio::test]
async fn an_address_has_a_tenth_of_the_connections_before_it_has_authenticated() {
    let limits = ServerLimits { connections_max: 20, ..ServerLimits::default() };
    let running = TestServer::with_security(AuthenticatingRouter, limits, sasl()).await;
    let mut first = running.client().await;
    let _second = running.client().await;
    assert!(closed(&mut running.client().await).await);
    first.write_all(&api_versions(1, b"")).await.unwrap();
    assert_eq!(read_response(&mut first).await.0, 1);
    let mut third = running.client().await;
    third.write_all(&api_versions(2, b"")).await.unwrap();
    assert_eq!(read_response(&mut third).await.0, 2);
}

#[tokio::test]
async fn a_client_with_another_address_displaces_the_oldest_connection_that_has_not_authenticated() {
    let limits = ServerLimits { connections_max: 20, ..ServerLimits::default() };
    let running = TestServer::with_security(AuthenticatingRouter, limits, sasl()).await;
    let mut oldest = running.client_from(1).await;
    let second = running.client_from(1).await;
    let other = running.client_from(2).await;
    assert!(closed(&mut oldest).await);
    for (round, mut client) in (0..).zip([second, other]) {
        client.write_all(&api_versions(round, b"")).await.unwrap();
        assert_eq!(read_response(&mut client).await.0, round);
    }
}

#[tokio::test]
async fn requests_before_authentication_share_little_memory() {
    let limits = ServerLimits { memory_bytes_max: 512 << 10, ..ServerLimits::default() };
    let (calls, mut called) = mpsc::unbounded_channel();
    let running = TestServer::with_security(TestRouter(calls), limits, sasl()).await;
    let mut clients = Vec::new();
    for round in 0..3 {
        let mut client = running.client().await;
        // Each of them takes 12 KB of 32 KB.
        client.write_all(&api_versions(round, &[0; 3_000])).await.unwrap();
        clients.push(client);
    }
    let first = called.recv().await.unwrap();
    // A dropped call would close its connection, and the third request might not have to wait.
    let _second = called.recv().await.unwrap();
    running.until(|metrics| metrics.memory_waits.load(Relaxed) == 1).await;
    first.respond(b"");
    called.recv().await.unwrap();
}

/// Authenticates a client with its first request, and throttles it until its session has expired.
struct ThrottlingRouter(ScramStore);

#[async_trait]
impl Router for ThrottlingRouter {
    fn support(&self, api_key: i16, version: i16) -> ApiSupport {
        codec_support(api_key, version)
    }

    async fn start(&self, client: &Arc<ClientConnection>, _: KafkaRequest) -> ResponseFuture {
        let mut session = client.sasl().unwrap().lock_session().await;
        let now = Instant::now();
        session.handshake("PLAIN", now).unwrap();
        let credentials = Credentials { users: &self.0, tokens: None, time: SystemTime::now() };
        session.authenticate(b"\0alice\0secret", credentials, now).unwrap();
        Box::pin(std::future::ready(RequestOutcome::Throttled(Some(BufList::new()), SESSION_MAX * 2)))
    }
}

#[tokio::test]
async fn a_session_that_expires_while_its_client_is_throttled_allows_no_further_request() {
    let mechanism = ScramMechanism::Sha256;
    let credential = ScramCredential::from_password(mechanism, b"secret", b"salt".to_vec(), 4096);
    let mut users = ScramStore::default();
    users.alter(vec![ScramChange { user: "alice".to_owned(), mechanism, credential: Some(credential) }], None);
    let running = TestServer::with_security(ThrottlingRouter(users), ServerLimits::default(), sasl()).await;
    let mut client = running.client().await;
    client.write_all(&api_versions(1, b"")).await.unwrap();
    assert_eq!(read_response(&mut client).await.0, 1);
    client.write_all(&metadata(2)).await.unwrap();
    assert!(closed(&mut client).await);
}
