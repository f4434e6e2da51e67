//! The file of the audit log, written by a broker process and by an embedded broker.

use std::fs;
use std::net::SocketAddr;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::Stdio;

use kafka_protocol::messages::alter_client_quotas_request::{EntityData, EntryData, OpData};
use kafka_protocol::messages::alter_user_scram_credentials_request::ScramCredentialUpsertion;
use kafka_protocol::messages::create_acls_request::AclCreation;
use kafka_protocol::messages::*;
use milepost::broker::BrokerServer;
use milepost_security::{Operation, PatternType, PermissionType, ResourceType, ScramMechanism};
use serde_json::Value;
use tokio::net::TcpStream;
use tokio::process::Command;

use crate::configs::{BROKER_RESOURCE, SET, alter};
use crate::support::{ReservedPort, TestClient, config, start_broker_in, str_bytes, wait_until};

/// The lines with details.
fn changes(file: &Path) -> Vec<String> {
    let text = fs::read_to_string(file).unwrap();
    assert!(!text.contains(['\u{9b}', '\u{202e}']), "{text:?}");
    let lines = text.lines().map(|line| serde_json::from_str::<Value>(line).unwrap());
    let fields = |line: Value| ["operation", "resource", "reason"].map(|name| line[name].as_str().unwrap()).join(" ");
    lines.filter(|line| line["reason"].is_string()).map(fields).collect()
}

async fn add_alice(client: &mut TestClient) {
    let user = ScramCredentialUpsertion::default()
        .with_name(str_bytes("alice"))
        .with_mechanism(ScramMechanism::Sha256.code())
        .with_iterations(4096)
        .with_salt("salt".into())
        .with_salted_password("secret".into());
    let request = AlterUserScramCredentialsRequest::default().with_upsertions(vec![user]);
    let _: AlterUserScramCredentialsResponse = client.request(ApiKey::AlterUserScramCredentials, 0, &request).await;
    let acl = AclCreation::default()
        .with_resource_type(ResourceType::Group.code())
        .with_resource_name(str_bytes("a\"\nb\u{9b}\u{202e}"))
        .with_resource_pattern_type(PatternType::Prefixed.code())
        .with_principal(str_bytes("User:alice"))
        .with_host(str_bytes("*"))
        .with_operation(Operation::Read.code())
        .with_permission_type(PermissionType::Allow.code());
    let request = CreateAclsRequest::default().with_creations(vec![acl]);
    let _: CreateAclsResponse = client.request(ApiKey::CreateAcls, 3, &request).await;
    let entity = EntityData::default().with_entity_type(str_bytes("user")).with_entity_name(Some(str_bytes("alice")));
    let limit = OpData::default().with_key(str_bytes("producer_byte_rate")).with_value(1000.0);
    let entry = EntryData::default().with_entity(vec![entity]).with_ops(vec![limit]);
    let request = AlterClientQuotasRequest::default().with_entries(vec![entry]);
    let _: AlterClientQuotasResponse = client.request(ApiKey::AlterClientQuotas, 1, &request).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn lines_name_what_changes_and_go_to_a_new_file_after_sighup() {
    let dir = tempfile::tempdir().unwrap();
    let [data, file, rotated] = ["data", "audit.json", "audit.json.1"].map(|name| dir.path().join(name));
    let port = ReservedPort::new();
    let address = SocketAddr::from(([127, 0, 0, 1], port.number));
    let mut broker = Command::new(env!("CARGO_BIN_EXE_milepost"))
        .args(["serve", "--broker-id=7", "--internal-listen=127.0.0.1:0", &format!("--listen={address}")])
        .args(["--authorizer=acl", "--super-users=User:ANONYMOUS"])
        .args([format!("--data-dir={}", data.display()), format!("--audit-log={}", file.display())])
        .stderr(Stdio::null())
        .kill_on_drop(true)
        .spawn()
        .unwrap();
    wait_until("the broker to listen", async || TcpStream::connect(address).await.is_ok()).await;
    let mut client = TestClient::connect_to(address, "app").await;
    add_alice(&mut client).await;

    fs::rename(&file, &rotated).unwrap();
    Command::new("sh").args(["-c", &format!("kill -HUP {}", broker.id().unwrap())]).status().await.unwrap();
    wait_until("the new file", async || file.exists()).await;
    assert_eq!(alter(&mut client, BROKER_RESOURCE, "7", ("max.connections.per.ip", SET, "99")).await, 0);
    let request = UnregisterBrokerRequest::default().with_broker_id(7.into());
    let _: UnregisterBrokerResponse = client.request(ApiKey::UnregisterBroker, 0, &request).await;

    let of_alice = [
        "SetPassword User:alice SCRAM-SHA-256",
        "CreateAcl Group:a\"\nb\u{9b}\u{202e} Allow Read, Prefixed, for \"User:alice\" from \"*\"",
        "SetQuota Quota:user=\"alice\" producer_byte_rate=1000",
    ];
    assert_eq!(changes(&rotated), of_alice);
    let [config, removal] = changes(&file).try_into().unwrap();
    assert_eq!(config, "SetConfig Broker:7 max.connections.per.ip");
    assert!(removal.starts_with("Unregister Broker:7 "), "{removal}");
    broker.kill().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_embedded_broker_writes_the_file_or_does_not_start() {
    let dir = tempfile::tempdir().unwrap();
    let (data, file) = (dir.path().join("data"), dir.path().join("logs/audit.json"));
    let flag = format!("--audit-log={}", file.display());
    let error = BrokerServer::start(config(&data, &[&flag])).await.err().expect("the directory is missing");
    assert!(error.to_string().starts_with("audit_log "), "{error}");

    fs::create_dir(dir.path().join("logs")).unwrap();
    let (broker, _) = start_broker_in(&data, &[&flag]).await;
    TestClient::connect_as(&broker, "app").await.create_topic("orders", 1).await;
    let text = fs::read_to_string(&file).unwrap();
    let (timestamp, rest) = text.strip_prefix(r#"{"timestamp":""#).unwrap().split_once('"').unwrap();
    assert!(timestamp.ends_with('Z'), "{text}");
    let expected = concat!(
        r#","level":"INFO","principal":"User:ANONYMOUS","address":"127.0.0.1","listener":"PLAINTEXT","client_id":"app","#,
        r#""api":"CreateTopics","operation":"Create","resource":"Topic:orders","outcome":"allowed","count":1,"#,
        r#""target":"milepost::audit","broker":0}"#,
    );
    assert_eq!(rest.trim_end(), expected);
    assert_eq!(file.metadata().unwrap().permissions().mode() & 0o077, 0);
    assert_eq!(broker.stop().await, Ok(()));
}
