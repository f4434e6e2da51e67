//! Profiles of `aws sso login` and `aws login`, with the files that these commands leave.

use std::fs;

use milepost_test_support::s3::{S3Server, S3ServerOptions};
use serde_json::{Value, json};
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpListener;

use super::Shell;

const KEY: &str = "milepost";
const SECRET: &str = "milepost-secret";
const FUTURE: &str = "2100-01-01T00:00:00Z";

/// Returns the credentials of the role for the token `sso-token`.
async fn serve_portal(listener: TcpListener) {
    let role =
        json!({"accessKeyId": KEY, "secretAccessKey": SECRET, "sessionToken": "t", "expiration": 4_102_444_800_000u64});
    while let Ok((mut stream, _)) = listener.accept().await {
        let (mut lines, mut status) = (BufReader::new(&mut stream).lines(), 401);
        while let Some(line) = lines.next_line().await.unwrap().filter(|line| !line.is_empty()) {
            status = if line == "x-amz-sso_bearer_token: sso-token" { 200 } else { status };
        }
        let body = if status == 200 { json!({"roleCredentials": role}) } else { json!({}) }.to_string();
        let head = format!("HTTP/1.1 {status} -\r\nconnection: close\r\ncontent-length: {}\r\n\r\n", body.len());
        stream.write_all((head + &body).as_bytes()).await.unwrap();
    }
}

/// The store must be usable with `profile` only when the file `cache` has the token.
async fn probe_before_and_after_login(profile: &str, cache: &str, token: Value) {
    let (s3, home) = (S3Server::start(S3ServerOptions::for_tests()).await.unwrap(), tempfile::tempdir().unwrap());
    let portal = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let variables = [
        ("HOME", home.path().to_str().unwrap()),
        ("AWS_ENDPOINT_URL", &format!("http://{}", portal.local_addr().unwrap())),
        ("AWS_EC2_METADATA_DISABLED", "true"),
    ];
    let shell = Shell::new(home.path(), &variables);
    tokio::spawn(serve_portal(portal));
    let cache = home.path().join(".aws").join(cache);
    fs::create_dir_all(cache.parent().unwrap()).unwrap();
    fs::write(home.path().join(".aws/config"), profile).unwrap();
    let probe = format!("config check --probe-store --store s3://records/p?region=us-east-1&endpoint={}", s3.url());
    assert!(!shell.run(&probe, b"").await.status.success());
    fs::write(cache, token.to_string()).unwrap();
    shell.ok(&probe).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_profile_with_sso_opens_the_store() {
    let profile = "[default]\nsso_session = a\nsso_account_id = 111122223333\nsso_role_name = r\n\
                   [sso-session a]\nsso_region = us-east-1\nsso_start_url = http://127.0.0.1/start\n";
    // The SHA-1 of the session's name.
    let cache = "sso/cache/86f7e437faa5a7fce15d1ddcb9eaeaea377667b8.json";
    probe_before_and_after_login(profile, cache, json!({"accessToken": "sso-token", "expiresAt": FUTURE})).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_profile_of_aws_login_opens_the_store() {
    let credentials = json!({"accessKeyId": KEY, "secretAccessKey": SECRET, "sessionToken": "t", "accountId": "1", "expiresAt": FUTURE});
    let token = json!({"accessToken": credentials, "refreshToken": "r", "clientId": "c", "dpopKey": "k"});
    // The SHA-256 of the session's name.
    let cache = "login/cache/ca978112ca1bbdcafac231b39a23dc4da786eff8147c4e72b9807785afee48bb.json";
    probe_before_and_after_login("[default]\nlogin_session = a\n", cache, token).await;
}
