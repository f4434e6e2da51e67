//! A broker process with its log in a file, on a mock of S3.

use std::fs::{self, File};
use std::net::SocketAddr;

use milepost_test_support::s3::{S3Server, S3ServerOptions};
use tempfile::TempDir;
use tokio::process::{Child, Command};

use super::Shell;
use crate::support::{ReservedPort, wait_until};

/// The secret key and the session token.
pub const AWS_SECRETS: [&str; 2] = ["milepost-secret", "session-secret"];

/// Has the id 7.
pub struct S3Broker {
    _process: Child,
    _port: ReservedPort,
    _s3: S3Server,
    pub address: SocketAddr,
    pub shell: Shell,
    pub dir: TempDir,
}

impl S3Broker {
    pub async fn start(log_filter: &str) -> S3Broker {
        let s3 = S3Server::start(S3ServerOptions::for_tests()).await.unwrap();
        let dir = tempfile::tempdir().unwrap();
        let port = ReservedPort::new();
        let address = SocketAddr::from(([127, 0, 0, 1], port.number));
        let process = Command::new(env!("CARGO_BIN_EXE_milepost"))
            .args(["serve", "--broker-id=7", "--data-dir=data", "--internal-listen=127.0.0.1:0"])
            .args([format!("--listen={address}"), format!("--log-filter={log_filter}")])
            .arg(format!("--store=s3://records/p?region=us-east-1&endpoint={}", s3.url()))
            .current_dir(dir.path())
            .env_clear()
            .envs([("AWS_ACCESS_KEY_ID", "milepost"), ("AWS_EC2_METADATA_SERVICE_ENDPOINT", s3.url().as_str())])
            .envs(["AWS_SECRET_ACCESS_KEY", "AWS_SESSION_TOKEN"].into_iter().zip(AWS_SECRETS))
            .stderr(File::create(dir.path().join("log")).unwrap())
            .kill_on_drop(true)
            .spawn()
            .unwrap();
        let shell = Shell::new(dir.path(), &[("MILEPOST_BOOTSTRAP", &address.to_string())]);
        let broker = S3Broker { _process: process, _port: port, _s3: s3, address, shell, dir };
        wait_until("the broker to start", async || broker.log().contains("accepting clients")).await;
        broker
    }

    pub fn log(&self) -> String {
        String::from_utf8_lossy(&fs::read(self.dir.path().join("log")).unwrap()).into_owned()
    }
}
