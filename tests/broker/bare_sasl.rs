//! Version 0 of SaslHandshake, after which the messages of a mechanism have no header.

use std::{fs, io};

use kafka_protocol::messages::{ApiKey, SaslHandshakeRequest, SaslHandshakeResponse};
use milepost::broker::BrokerServer;
use milepost_security::{ScramClient, ScramMechanism};
use milepost_wire::protocol::ErrorCode;
use tempfile::{NamedTempFile, TempDir};

use crate::support::{TestClient, config, str_bytes};

async fn start() -> (BrokerServer, TempDir) {
    let (dir, users) = (tempfile::tempdir().unwrap(), NamedTempFile::new().unwrap());
    fs::write(&users, "\u{feff}# Users\r\nscram-sha-256=[name=a,password=b]\r\n").unwrap();
    let flags = [
        "--listeners=SASL_PLAINTEXT://127.0.0.1:0",
        "--sasl-enabled-mechanisms=PLAIN,SCRAM-SHA-256",
        "--allow-plain-without-tls=true",
        "--connections-max-reauth=1h",
        "--authorizer=acl",
        "--super-users=User:a",
        &format!("--initial-credentials-file={}", users.path().display()),
    ];
    (BrokerServer::start(config(dir.path(), &flags)).await.unwrap(), dir)
}

async fn handshake(client: &mut TestClient, mechanism: &'static str) -> i16 {
    let request = SaslHandshakeRequest::default().with_mechanism(str_bytes(mechanism));
    client.request::<SaslHandshakeResponse>(ApiKey::SaslHandshake, 0, &request).await.error_code
}

async fn connect(broker: &BrokerServer, mechanism: &'static str) -> TestClient {
    let mut client = TestClient::connect(broker).await;
    assert_eq!(handshake(&mut client, mechanism).await, 0);
    client
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_client_logs_in_and_continues_with_ordinary_requests() -> io::Result<()> {
    let (broker, _dir) = start().await;
    let mut client = connect(&broker, "SCRAM-SHA-256").await;
    let scram = ScramClient::new(ScramMechanism::Sha256, "a");
    let challenge = client.exchange_frames(&scram.first_message()).await?;
    let proof = scram.prove("b", &challenge).unwrap();
    assert!(proof.is_confirmed_by(&client.exchange_frames(&proof.message).await?));
    client.create_topic("scram", 1).await;

    let mut client = connect(&broker, "PLAIN").await;
    // Shorter than the header of any request.
    assert!(client.exchange_frames(b"\0a\0b").await?.is_empty());
    assert_eq!(handshake(&mut client, "PLAIN").await, ErrorCode::IllegalSaslState.code());
    client.create_topic("plain", 1).await;
    broker.shut_down().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn anything_but_the_password_closes_the_connection() {
    let (broker, _dir) = start().await;
    let metadata_request = [0, 3, 0, 0, 0, 0, 0, 1, 0, 0, 0, 0, 0, 0];
    for message in [&b"\0a\0wrong"[..], b"", &metadata_request, &vec![b'a'; 600_000]] {
        assert!(connect(&broker, "PLAIN").await.exchange_frames(message).await.is_err());
    }
    broker.shut_down().await;
}
