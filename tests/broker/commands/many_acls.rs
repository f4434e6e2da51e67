//! Requests with thousands of items. Each test has one thread, so a handler that does not yield stops everything.

use std::time::{Duration, Instant};

use kafka_protocol::messages::delete_acls_request::DeleteAclsFilter;
use kafka_protocol::messages::{ApiKey, DeleteAclsRequest, DeleteAclsResponse};

use super::Shell;
use crate::support::{start_broker_in, str_bytes};

const FLAGS: &[&str] = &["--authorizer=acl", "--super-users=User:ANONYMOUS"];
/// In a filter.
const ANY: i8 = 1;

/// 5,000 for each user.
async fn create_acls(shell: &Shell, users: &str) {
    let topics: Vec<String> = (0..5000).map(|topic| format!("t{topic}")).collect();
    shell.ok(&format!("acls create {users} --operation read --topic {}", topics.join(","))).await;
}

#[tokio::test]
async fn more_acls_are_created_and_deleted_than_a_request_may_have() {
    let dir = tempfile::tempdir().unwrap();
    let (broker, _) = start_broker_in(dir.path(), FLAGS).await;
    let shell = Shell::new(dir.path(), &[("MILEPOST_BOOTSTRAP", &broker.address().to_string())]);
    create_acls(&shell, "--user a --user b --user c --user d").await;
    shell.ok("acls delete --user b --execute").await;
    let principals = shell.listed("acls list", "principal").await;
    assert!(principals.len() == 15_000 && principals.iter().all(|principal| principal != "User:b"));
    shell.ok("acls delete --user a --user c --user d --execute").await;
    assert!(shell.listed("acls list", "principal").await.is_empty());
    broker.shut_down().await;
}

#[tokio::test]
async fn other_tasks_run_between_the_filters_of_a_request() {
    let dir = tempfile::tempdir().unwrap();
    let (broker, mut client) = start_broker_in(dir.path(), FLAGS).await;
    create_acls(&Shell::new(dir.path(), &[("MILEPOST_BOOTSTRAP", &broker.address().to_string())]), "--user a").await;
    let reads_all = DeleteAclsFilter::default()
        .with_resource_type_filter(ANY)
        .with_resource_name_filter(None)
        .with_pattern_type_filter(ANY)
        .with_principal_filter(None)
        .with_host_filter(Some(str_bytes("::1")))
        .with_operation(ANY)
        .with_permission_type(ANY);
    let request = DeleteAclsRequest::default().with_filters(vec![reads_all; 3000]);
    let started = Instant::now();
    let mut deleting = Box::pin(client.request::<DeleteAclsResponse>(ApiKey::DeleteAcls, 3, &request));
    let mut pause_max = Duration::ZERO;
    let response = loop {
        let polled = Instant::now();
        let result = tokio::time::timeout(Duration::from_millis(1), &mut deleting).await;
        pause_max = pause_max.max(polled.elapsed());
        if let Ok(response) = result {
            break response;
        }
    };
    assert!(response.filter_results.iter().all(|result| result.error_code == 0));
    assert!(pause_max < started.elapsed() / 2, "{pause_max:?} of {:?}", started.elapsed());
    broker.shut_down().await;
}
