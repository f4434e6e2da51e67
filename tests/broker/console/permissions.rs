//! Authorization of each console route.

use serde_json::json;

use super::{Http, Secured, listen_flag};
use crate::configs::{BROKER_RESOURCE, SET, alter};
use crate::support::{ReservedPort, start_broker_in, wait_until};

/// All routes with data: those of the API's description, and their pages.
async fn routes(client: &Http) -> Vec<String> {
    let description = client.get("/api/v1/openapi.yaml").await.body;
    let names: Vec<_> = description.lines().filter_map(|line| line.strip_prefix("  /")?.strip_suffix(':')).collect();
    let pages =
        names.iter().filter(|name| !name.contains('.')).map(|name| format!("/{}", name.replace("overview", "")));
    let routes: Vec<_> = names.iter().map(|name| format!("/api/v1/{name}")).chain(pages).collect();
    assert_eq!(routes.len(), 32);
    routes
}

fn is_one_of(route: &str, names: &str) -> bool {
    names.split(' ').any(|name| route.rsplit('/').next() == Some(name))
}

fn about(route: &str, name: &str) -> String {
    format!("{route}?name={name}&partition=0&offset=0")
}

/// The topics and groups `mine` and `foreign`. Each group lags by two records in each topic.
async fn start(flags: &[&str]) -> Secured {
    let secured = Secured::start(flags).await;
    let admin = &secured.admin;
    admin.ok("acls create --user alice --operation read --topic mine --group mine").await;
    for name in ["mine", "foreign"] {
        admin.ok(&format!("topics create {name} --config retention.ms=86400000")).await;
        admin.feed(&format!("write {name} --timestamp 1h"), &format!("{name}-0\n{name}-1\n")).await;
    }
    for group in ["mine", "foreign"] {
        admin.ok(&format!("groups reset {group} --topic mine --topic foreign --to-earliest --execute")).await;
    }
    secured
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_route_needs_a_login_and_shows_only_the_resources_of_its_user() {
    let secured = start(&["--console-login=true", "--metrics-login=true"]).await;
    let Secured { http, https, .. } = &secured;
    let (admin, alice) = (https.logged_in("admin").await, https.logged_in("alice").await);
    wait_until("the event of the topic", async || admin.get("/").await.body.contains("foreign")).await;
    let routes = routes(https).await;
    for route in routes.iter().map(String::as_str).chain(["/metrics", "/metrics/cluster"]) {
        let path = about(route, "mine");
        // First, so that the shared reports have everything.
        let all = admin.get(&path).await;
        assert_eq!(all.status, 200, "{route}: {all:?}");
        assert_eq!(https.get(&path).await.status, 401, "{route}");
        assert_eq!(http.basic("admin:admin-secret").get(&path).await.status, 403, "{route}");
        let own = alice.get(&path).await;
        let (is_list, is_named) = (is_one_of(route, "topics topics.csv groups"), is_one_of(route, "topic group"));
        assert!(!(is_list || is_named) || all.body.contains("foreign"), "{route}: {all:?}");
        if is_list || is_named || route.contains("record") {
            assert!(own.status == 200 && own.body.contains("mine"), "{route}: {own:?}");
        } else {
            assert_eq!(own.status, if route == "/" { 303 } else { 403 }, "{route}");
        }
        assert!(
            !["foreign", "__consumer", "retention.ms"].iter().any(|text| own.body.contains(text)),
            "{route}: {own:?}"
        );
        if !is_list && route != "/" {
            let (foreign, missing) =
                (alice.get(&about(route, "foreign")).await, alice.get(&about(route, "missing")).await);
            assert_eq!((foreign.status, foreign.body.replace("foreign", "missing")), (403, missing.body), "{route}");
        }
    }
    let script = https.basic("alice:alice-secret");
    let (all, own) = (admin.json("group?name=mine").await, script.json("group?name=mine").await);
    assert_eq!(
        [&all["history"][0]["lag"], &own["summary"]["lag"], &own["history"]],
        [&json!(4), &json!(2), &json!([])]
    );
    let cursor = admin.json("records?name=foreign&order=newest").await["tail"].as_str().unwrap().to_owned();
    for (name, status) in [("foreign", 403), ("mine", 410)] {
        assert_eq!(script.get(&format!("/api/v1/records?name={name}&order=newest&from={cursor}")).await.status, status);
    }
    let page = alice.get("/group?name=mine").await.body;
    assert!(page.contains("milepost groups reset mine") && !page.contains("groups delete"), "{page}");
    assert_eq!(script.json("groups").await["paging"]["rows"], 1);
    assert_eq!(script.get("/api/v1/configs").await.status, 403);

    // New ACLs apply to an existing login. Those for the cluster show no further topics.
    secured.admin.ok("acls create --user alice --operation describe,describe-configs --cluster --topic mine").await;
    for route in &routes {
        let own = alice.get(&about(route, "mine")).await;
        assert!(own.status == 200 && !own.body.contains("foreign"), "{route}: {own:?}");
    }
    assert!(script.get("/metrics/cluster").await.body.contains("foreign"));
    secured.admin.ok("acls create --user alice --operation write --topic foreign").await;
    for route in routes.iter().filter(|route| route.contains("record")) {
        assert_eq!(alice.get(&about(route, "foreign")).await.status, 403, "{route}");
    }
    secured.broker.shut_down().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_secured_cluster_without_login_shows_no_records_configs_users_or_acls() {
    let secured = start(&[]).await;
    for route in routes(&secured.https).await {
        let expected = if is_one_of(&route, "records record record.bin configs users acls") { 403 } else { 200 };
        assert_eq!(secured.https.get(&about(&route, "mine")).await.status, expected, "{route}");
    }
    secured.broker.shut_down().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn users_and_acls_are_listed_without_secrets() {
    let secured = Secured::start(&["--console-login=true"]).await;
    secured.admin.ok("acls create --user <b> --operation read --prefixed --group <b>").await;
    let admin = secured.https.logged_in("admin").await;
    let expected = json!([{ "user": "admin", "mechanisms": ["SCRAM-SHA-512"], "super_user": true }]);
    assert_eq!(admin.json("users?search=ADM").await["users"], expected);
    let expected = json!([{
        "principal": "User:<b>", "host": "*", "permission": "Allow", "operation": "Read",
        "resource_type": "Group", "pattern_type": "Prefixed", "resource_name": "<b>",
    }]);
    assert_eq!(admin.json("acls").await["acls"], expected);
    assert!(admin.get("/acls").await.body.contains("User:&lt;b&gt;"));
    secured.broker.shut_down().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn configs_are_listed_without_secrets() {
    let (dir, port) = (tempfile::tempdir().unwrap(), ReservedPort::new());
    let (broker, mut client) = start_broker_in(dir.path(), &[&listen_flag(&port), "--num-partitions=7"]).await;
    for change in [("max.connections.per.ip", SET, "99"), ("plugin.access.key", SET, "secret")] {
        assert_eq!(alter(&mut client, BROKER_RESOURCE, "", change).await, 0);
    }
    for (name, value, source) in [
        ("max.connections.per.ip", "99", "cluster"),
        ("plugin.access.key", "***", "cluster"),
        ("num_partitions", "7", "flag"),
    ] {
        let expected = json!([{ "name": name, "value": value, "source": source, "brokers": [] }]);
        assert_eq!(Http::plain(&port).json(&format!("configs?search={name}")).await["configs"], expected);
    }
    broker.shut_down().await;
}
