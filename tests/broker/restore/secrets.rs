//! Users and hidden configs in the log archive, with and without a key.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;

use bytes::Bytes;
use kafka_protocol::messages::alter_user_scram_credentials_request::ScramCredentialUpsertion;
use kafka_protocol::messages::{AlterUserScramCredentialsRequest, AlterUserScramCredentialsResponse, ApiKey};
use milepost_cluster::metadata::ConfigResourceId::AllBrokers;
use milepost_security::{ScramCredential, ScramMechanism};
use milepost_storage::ObjectStore;

use super::harness::{Broker, Bucket, accept_loss, execute};
use crate::support::str_bytes;

const PASSWORD: &str = "the password";
const SALT: &[u8] = b"the salt";

/// The file has a key for each digit.
fn with_keys(bucket: &Bucket, digits: &str) -> Bucket {
    let file = bucket.dir.path().join(format!("keys-{digits}"));
    fs::write(&file, digits.chars().map(|digit| digit.to_string().repeat(64) + "\n").collect::<String>()).unwrap();
    fs::set_permissions(&file, Permissions::from_mode(0o600)).unwrap();
    bucket.with_flags(&[&format!("--archive-key-file={}", file.display())])
}

async fn create_with_secrets(bucket: &Bucket) -> Broker {
    let mut broker = bucket.create("").await;
    broker.set_broker_config("plugin.password", PASSWORD).await;
    let user = ScramCredentialUpsertion::default()
        .with_name(str_bytes("alice"))
        .with_mechanism(ScramMechanism::Sha256.code())
        .with_iterations(4096)
        .with_salt(Bytes::from_static(SALT))
        .with_salted_password(Bytes::from_static(PASSWORD.as_bytes()));
    let request = AlterUserScramCredentialsRequest::default().with_upsertions(vec![user]);
    let response: AlterUserScramCredentialsResponse =
        broker.client.request(ApiKey::AlterUserScramCredentials, 0, &request).await;
    assert_eq!(response.results[0].error_code, 0);
    broker.archive().await;
    broker
}

async fn expect_no_secret(bucket: &Bucket) {
    let credential = ScramCredential::new(ScramMechanism::Sha256, PASSWORD.as_bytes(), SALT.to_vec(), 4096);
    expect_absent(bucket, &[b"alice", PASSWORD.as_bytes(), SALT, &credential.stored_key, &credential.server_key]).await;
}

async fn expect_absent(bucket: &Bucket, secrets: &[&[u8]]) {
    for key in bucket.keys("").await {
        let bytes = bucket.store.get(&key).await.unwrap();
        assert!(!secrets.iter().any(|secret| bytes.windows(secret.len()).any(|window| window == *secret)), "{key}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn secrets_are_encrypted_and_need_their_key() {
    let broker = create_with_secrets(&with_keys(&Bucket::new(), "a")).await;
    let before = broker.server.cluster().view();
    let bucket = broker.crash().await;
    for wrong in [with_keys(&bucket, "b"), bucket.with_flags(&[])] {
        wrong.expect_refusal(execute(), "no key in archive_key_file").await;
        assert_eq!(wrong.copy().await.run(accept_loss()).await.unwrap().users, 0);
    }
    let broker = with_keys(&bucket, "ba").restore().await;
    let after = broker.server.cluster().view();
    assert_eq!(after.scram_credentials(), before.scram_credentials());
    assert_eq!(after.configs(&AllBrokers), before.configs(&AllBrokers));
    expect_no_secret(&broker.crash().await).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn without_a_key_users_are_restored_but_no_password_is_in_the_bucket() {
    let broker = create_with_secrets(&Bucket::new()).await;
    let before = broker.server.cluster().view();
    let bucket = broker.crash().await;
    let report = bucket.verify().await;
    assert!(report.users == 1 && report.warnings.iter().all(|warning| !warning.contains("users")), "{report}");
    assert!(report.warnings.iter().any(|warning| warning.contains("broker configs")), "{report}");
    let broker = bucket.restore().await;
    assert_eq!(broker.server.cluster().view().scram_credentials(), before.scram_credentials());
    let bucket = broker.crash().await;
    assert_eq!(bucket.verify().await.users, 1, "the restored cluster archives them too");
    expect_absent(&bucket, &[PASSWORD.as_bytes()]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_key_that_is_set_later_restores_and_then_encrypts_the_users() {
    let bucket = with_keys(&create_with_secrets(&Bucket::new()).await.crash().await, "a");
    let bucket = bucket.restore().await.crash().await;
    assert_eq!(bucket.verify().await.users, 1);
    bucket.with_flags(&[]).expect_refusal(execute(), "no key in archive_key_file").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_old_key_is_not_needed_after_a_round_with_a_new_one() {
    let bucket = with_keys(&Bucket::new(), "a");
    let mut config = create_with_secrets(&bucket).await.stop().await;
    config.archive_key_file = with_keys(&bucket, "ba").config().archive_key_file;
    let broker = bucket.start_with(config).await;
    broker.archive().await;
    let bucket = broker.crash().await;
    assert_eq!(with_keys(&bucket, "b").verify().await.users, 1);
    bucket.expect_refusal(execute(), "no key in archive_key_file").await;
}
