//! `config check`, `audit`, `repair`, and the advice for a data directory that cannot be used.

use std::fs;

use kafka_protocol::messages::MetadataRequest;
use milepost::broker::BrokerServer;

use super::{run, run_in};
use crate::journal::harness::{Brokers, JOURNAL, SEGMENT};
use crate::strict_topics::call;
use crate::support::{TestCluster, config, start_broker, wait_until};

#[tokio::test]
async fn the_check_warns_of_each_protection_that_is_not_there() {
    let dir = tempfile::tempdir().unwrap();
    let sasl = "listeners='SASL_SSL://127.0.0.1:1'\nsasl_enabled_mechanisms='PLAIN'\nssl_keystore_location='k'\n";
    let certificates = "ssl_client_auth='required'\nssl_truststore_location='t'";
    let cases: [(&str, &[&str]); 17] = [
        ("console_login=false\nssl_client_auth='none'", &[]),
        (&format!("{sasl}{certificates}"), &["ssl_truststore_location", "ssl_client_auth"]),
        (&format!("{sasl}[listener_name.sasl_ssl]\n{certificates}"), &[]),
        (&format!("{sasl}[listener_name.sasl_ssl]\nssl_keystore_location='own'"), &["ssl_keystore_location"]),
        (&format!("{sasl}sasl_oauthbearer_expected_issuer='a'"), &["sasl_oauthbearer_expected_issuer"]),
        (
            "ssl_keystore_location='k'\nconnections_max_reauth='1h'",
            &["ssl_keystore_location", "connections_max_reauth"],
        ),
        ("[listener_name.plaintext]\nssl_client_auth='required'", &["listener_name.plaintext.ssl_client_auth"]),
        ("listener_security_protocol_map='PLAINTEXT:SSL'", &["listener_security_protocol_map"]),
        ("super_users='User:a'", &["super_users"]),
        ("super_users='User:a'\nauthorizer='acl'", &[]),
        ("internal_tls_ca='ca'\nconsole_keystore='k'", &["internal_tls_ca", "console_keystore"]),
        ("store='s3://m--use1-az1--x-s3'", &["store"]),
        ("zone='a'\nstore='a=s3://a--z1--x-s3,b=s3://b--z1--x-s3,c=s3://c--z3--x-s3'", &["store"]),
        ("zone='a'\nstore='a=s3://a--z1--x-s3,b=s3://b--z2--x-s3,c=s3://c--z3--x-s3'", &[]),
        ("auto_restore=true\ndefault_replication_factor=1", &["default_replication_factor", "auto_restore"]),
        ("cache_disk_dir='.'\ncache_disk_bytes='1GiB'", &["cache_disk_dir"]),
        ("journal_dir='file/journal'", &["journal_dir"]),
    ];
    for (file, expected) in cases {
        fs::write(dir.path().join("file"), file).unwrap();
        let (_, output) = run_in(dir.path(), "config check --config file").await;
        let warned = output.lines().filter_map(|line| line.strip_prefix("warning: ")?.split(':').next());
        assert_eq!(Vec::from_iter(warned), expected, "{file}: {output}");
    }
    assert!(run_in(dir.path(), "config check").await.1.contains("the store was not tested"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_audit_fails_if_it_has_read_no_replica_of_a_shard() {
    let cluster = TestCluster::new(2);
    let mut brokers = cluster.start_all(&[0]).await;
    for name in ["a", "b"] {
        assert!(run(&brokers[0], &format!("topics create {name} --replication-factor 1")).await.0);
    }
    brokers.remove(1).shut_down().await;
    let broker = brokers.remove(0);
    wait_until("one listed broker", async || call(&broker, 12, MetadataRequest::default()).await.brokers.len() == 1)
        .await;
    let (is_clean, output) = run(&broker, "audit").await;
    assert!(!is_clean && output.contains("no replica was checked"), "{output}");
    broker.shut_down().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_repair_reports_what_it_has_not_done() {
    let (broker, _client, _dir) = start_broker().await;
    let (has_succeeded, output) = run(&broker, "repair").await;
    assert!(has_succeeded && output.contains("only objects that brokers have reported were read"), "{output}");
    let (has_succeeded, output) = run(&broker, "repair --topic missing --accept-loss --json").await;
    assert!(!has_succeeded && output.contains("\"repaired\": false"), "{output}");
    broker.shut_down().await;
}

#[tokio::test]
async fn the_advice_for_a_damaged_data_directory_keeps_the_last_copy_of_records() {
    let mut brokers = Brokers::start(JOURNAL, &[]).await;
    // The backup never uploads its copy.
    let mut puts = brokers.hold_puts(SEGMENT);
    brokers.write(0, "a").await;
    brokers.kill(0);
    puts.remove(0);
    let dir = brokers.configs[0].data_dir.clone();
    fs::write(dir.join("node.json"), "{").unwrap();
    let advice = BrokerServer::start(config(&dir, &[""; 0])).await.err().unwrap().to_string();
    assert!(advice.contains("except `objects` and `journal`"), "{advice}");
    assert!(!run_in(&dir, "config check --data-dir .").await.0);

    let aside = tempfile::tempdir().unwrap();
    for name in fs::read_dir(&dir).unwrap().map(|entry| entry.unwrap().file_name()).filter(|name| name != "journal") {
        fs::rename(dir.join(&name), aside.path().join(name)).unwrap();
    }
    brokers.launch(&[0]).await;
    wait_until("the upload", async || !brokers.keys(SEGMENT).await.is_empty()).await;
    brokers.expect(0, "a").await;
}
