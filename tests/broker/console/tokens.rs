//! Logins with the tokens of a listener, and behind a trusted proxy.

use std::fs;
use std::os::unix::fs::PermissionsExt;

use milepost::broker::BrokerServer;
use tokio::net::TcpStream;

use super::{Http, listen_flag};
use crate::commands::Shell;
use crate::support::{ReservedPort, wait_until};
use crate::tokens::Issuer;

async fn start(issuer: &Issuer, port: &ReservedPort, settings: &str) -> BrokerServer {
    let file = tempfile::NamedTempFile::new().unwrap();
    fs::write(&file, format!("console_login=true\nmetrics_login=true\nallow_login_without_tls=true\n{settings}"))
        .unwrap();
    let (listen, config) = (listen_flag(port), format!("--config={}", file.path().display()));
    BrokerServer::start(issuer.config(&[listen.as_str(), config.as_str()])).await.unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn without_the_setting_a_token_opens_nothing() {
    let (issuer, port) = (Issuer::new(), ReservedPort::new());
    let broker = start(&issuer, &port, "").await;
    let (http, token) = (Http::plain(&port), issuer.token(600));
    for path in ["/users", "/api/v1/users", "/metrics"] {
        assert_eq!(http.with(&format!("Authorization: Bearer {token}")).get(path).await.status, 401, "{path}");
    }
    assert_eq!(http.post("/login", &format!("token={token}")).await.status, 401);
    broker.shut_down().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_token_of_a_listener_logs_in_until_it_expires_and_acls_apply() {
    let (issuer, port) = (Issuer::new(), ReservedPort::new());
    let broker = start(&issuer, &port, "console_token_listener = 'sasl_plaintext'").await;
    let http = Http::plain(&port);
    for (token, status) in [
        (issuer.token(600), 200),
        (issuer.token_of("bob", 600), 403),
        (issuer.token(-1), 401),
        (Issuer::new().token(600), 401),
        ("no token".to_owned(), 401),
    ] {
        for path in ["/users", "/api/v1/users", "/metrics"] {
            let response = http.with(&format!("Authorization: Bearer {token}")).get(path).await;
            assert!(response.status == status && !response.body.contains("Log out"), "{path}: {response:?}");
        }
        let login = http.post("/login", &format!("token={token}")).await;
        assert!(login.header("set-cookie").is_none() == (status == 401) && !login.body.contains(&token));
    }
    let login = http.post("/login", &format!("token=+{}%0A", issuer.token(10))).await;
    let alice = http.with(&format!("Cookie: {}", login.header("set-cookie").unwrap().split(';').next().unwrap()));
    let proxied = alice.with("Authorization: Bearer of-another-service");
    proxied.json("users").await;
    assert!(proxied.get("/users").await.body.contains("Log out"));
    wait_until("the end of the login", async || alice.get("/users").await.status == 401).await;
    broker.shut_down().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn behind_a_trusted_proxy_failed_logins_limit_only_their_client() {
    let (dir, port) = (tempfile::tempdir().unwrap(), ReservedPort::new());
    fs::write(dir.path().join("users"), "SCRAM-SHA-256=[name=alice,password=alice-secret]").unwrap();
    fs::set_permissions(dir.path().join("users"), fs::Permissions::from_mode(0o600)).unwrap();
    let (shell, http) = (Shell::new(dir.path(), &[]), Http::plain(&port));
    let flags = "--listen=127.0.0.1:0 --internal-listen=127.0.0.1:0 --initial-credentials-file=users \
                 --audit-log=audit.json --console-login=true --metrics-login=true --allow-login-without-tls=true \
                 --console-trusted-proxies=127.0.0.1";
    let _broker = shell.spawn(&format!("serve {flags} {}", listen_flag(&port)));
    wait_until("the port", async || TcpStream::connect(("127.0.0.1", port.number)).await.is_ok()).await;
    let wrong = http.with("X-Forwarded-For: 192.0.2.2, 192.0.2.1").basic("alice:wrong");
    wait_until("the limit", async || wrong.get("/api/v1/topics").await.status == 429).await;
    let other = http.with("X-Forwarded-For: 192.0.2.2");
    other.logged_in("alice").await.json("topics").await;
    assert_eq!(other.basic("alice:alice-secret").get("/metrics").await.status, 200);
    let log = fs::read_to_string(dir.path().join("audit.json")).unwrap();
    for (address, outcome) in [("192.0.2.1", "failed"), ("192.0.2.2", "allowed")] {
        assert!(log.lines().any(|line| line.contains(address) && line.contains(outcome)), "{log}");
    }
}
