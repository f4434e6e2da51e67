//! The credentials of users are only on the disks of brokers. A new cluster gets its first ones from a file.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use bytes::Bytes;
use kafka_protocol::messages::alter_user_scram_credentials_request::ScramCredentialUpsertion;
use kafka_protocol::messages::{AlterUserScramCredentialsRequest, AlterUserScramCredentialsResponse, ApiKey};
use milepost::broker::{BrokerServer, StartError};
use milepost_base::config::RaftLogConfig;
use milepost_base::rpc::{self, RpcResponse};
use milepost_cluster::metadata::JoinError;
use milepost_security::{ScramCredential, ScramMechanism};
use milepost_types::ROOT_SHARD;

use crate::support::{TestClient, TestCluster, call_shard, config, shut_down_all, str_bytes};

const SALTED_PASSWORD: &[u8] = b"the salted password";
const SALT: &[u8] = b"the salt";

/// Starts a broker that keeps few log entries after a snapshot, and has a key for the log archive.
async fn start(cluster: &TestCluster, broker: usize) -> BrokerServer {
    let key_file = cluster.data_dir(broker).with_extension("key");
    fs::write(&key_file, "ab".repeat(32)).unwrap();
    fs::set_permissions(&key_file, std::os::unix::fs::PermissionsExt::from_mode(0o600)).unwrap();
    let mut flags = cluster.flags(broker, &format!("z{broker}"), &[0]);
    flags.push(format!("--archive-key-file={}", key_file.display()));
    let mut config = config(&cluster.data_dir(broker), &flags);
    config.raft_log = Some(RaftLogConfig { snapshot_entries: 20_000, kept_entries: 5, caught_up_entries: 5 });
    BrokerServer::start(config).await.unwrap()
}

fn contains(bytes: &[u8], secrets: &[&[u8]]) -> bool {
    secrets.iter().any(|secret| bytes.windows(secret.len()).any(|window| window == *secret))
}

/// Whether a file in this directory contains one of the secrets.
fn dir_contains(dir: &Path, secrets: &[&[u8]]) -> bool {
    fs::read_dir(dir).unwrap().any(|entry| {
        let path = entry.unwrap().path();
        if path.is_dir() { dir_contains(&path, secrets) } else { contains(&fs::read(&path).unwrap(), secrets) }
    })
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_broker_gets_credentials_that_neither_the_store_nor_readers_get() {
    let cluster = TestCluster::new(4);
    let mut brokers = Vec::new();
    for broker in 0..3 {
        brokers.push(start(&cluster, broker).await);
    }
    let mechanism = ScramMechanism::Sha256;
    let user = ScramCredentialUpsertion::default()
        .with_name(str_bytes("alice"))
        .with_mechanism(mechanism.code())
        .with_iterations(4096)
        .with_salt(Bytes::from_static(SALT))
        .with_salted_password(Bytes::from_static(SALTED_PASSWORD));
    let request = AlterUserScramCredentialsRequest::default().with_upsertions(vec![user]);
    let mut client = TestClient::connect(&brokers[0]).await;
    let response: AlterUserScramCredentialsResponse =
        client.request(ApiKey::AlterUserScramCredentials, 0, &request).await;
    assert_eq!(response.results[0].error_code, 0);
    for broker in &brokers {
        broker.cluster().root().snapshot_now().await.unwrap();
    }

    brokers.push(start(&cluster, 3).await);
    let credential = ScramCredential::new(mechanism, SALTED_PASSWORD, SALT.to_vec(), 4096);
    assert_eq!(brokers[3].cluster().view().scram_credentials().get("alice", mechanism), Some(&credential));
    let traffic = brokers[3].cluster().node().traffic();
    let has_snapshot = traffic.iter().any(|line| rpc::kind_name(line.kind) == "snapshot_part");
    assert!(has_snapshot, "it got the credentials from the log");

    let secrets: [&[u8]; 4] = [SALTED_PASSWORD, SALT, &credential.stored_key, &credential.server_key];
    for broker in &brokers {
        let response = call_shard(broker, rpc::REPLICA_SNAPSHOT, ROOT_SHARD, &[]).await;
        let RpcResponse::Done(state) = response else { panic!("{response:?}") };
        assert!(contains(&state, &[b"z1"]) && !contains(&state, &secrets));
    }
    shut_down_all(brokers).await;
    assert!(dir_contains(&cluster.data_dir(3), &secrets));
    assert!(!dir_contains(&cluster.data_dir(0).with_file_name("store"), &secrets));
}

async fn start_with_users(cluster: &TestCluster, broker: usize, file: &Path) -> Result<BrokerServer, StartError> {
    let mut flags = cluster.flags(broker, "z", &[0]);
    flags.push(format!("--initial-credentials-file={}", file.display()));
    BrokerServer::start(config(&cluster.data_dir(broker), &flags)).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_the_broker_that_creates_the_cluster_reads_the_initial_credentials() {
    let cluster = TestCluster::new(2);
    let dir = tempfile::tempdir().unwrap();
    let [alice, bob] = ["alice", "bob"].map(|user| {
        let file = dir.path().join(user);
        fs::write(&file, format!("SCRAM-SHA-256=[name={user},password=secret]")).unwrap();
        fs::set_permissions(&file, Permissions::from_mode(0o644)).unwrap();
        file
    });
    let refused = start_with_users(&cluster, 0, &alice).await.err().expect("other users can read the passwords");
    assert!(matches!(refused, StartError::Join(JoinError::InitialCredentials(_))), "{refused}");

    fs::set_permissions(&alice, Permissions::from_mode(0o600)).unwrap();
    start_with_users(&cluster, 0, &alice).await.unwrap().shut_down().await;
    fs::remove_file(&alice).unwrap();
    let first = start_with_users(&cluster, 0, &alice).await.unwrap();
    let second = start_with_users(&cluster, 1, &bob).await.unwrap();
    for broker in [&first, &second] {
        let view = broker.cluster().view();
        assert_eq!(view.scram_credentials().users().collect::<Vec<_>>(), ["alice"]);
        assert!(view.scram_credentials().has_secret());
    }
    shut_down_all(vec![second, first]).await;
}
