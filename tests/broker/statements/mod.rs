//! States in which a statement of success would be false, or an advice harmful. docs/failures.md lists the statements.

mod background_work;
mod commands;
mod first_steps;
mod restore_risks;
mod truststores;
mod unstored;

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use milepost::broker::BrokerServer;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use crate::commands::Shell;
use crate::support::{ReservedPort, wait_until};

/// Whether the command has succeeded, and both of its outputs.
async fn run_in(dir: &Path, line: &str) -> (bool, String) {
    let output = Shell::new(dir, &[]).run(line, b"").await;
    (output.status.success(), String::from_utf8([output.stdout, output.stderr].concat()).unwrap())
}

async fn run(broker: &BrokerServer, line: &str) -> (bool, String) {
    run_in(Path::new("."), &format!("{line} --bootstrap {}", broker.address())).await
}

async fn wait_for_health(broker: &BrokerServer, text: &str) {
    let mut last = String::new();
    wait_until(text, async || {
        let (_, report) = run(broker, "health").await;
        if report != last {
            println!("{report}");
        }
        last = report;
        last.contains(text)
    })
    .await;
}

async fn get(port: &ReservedPort, path: &str) -> String {
    let mut stream = TcpStream::connect(("127.0.0.1", port.number)).await.unwrap();
    stream.write_all(format!("GET {path} HTTP/1.0\r\nHost: 127.0.0.1\r\n\r\n").as_bytes()).await.unwrap();
    let mut response = String::new();
    stream.read_to_string(&mut response).await.unwrap();
    response
}

async fn wait_for_page(port: &ReservedPort, path: &str, text: &str) {
    wait_until(&format!("{text} in {path}"), async || get(port, path).await.contains(text)).await;
}

fn write_private(file: &Path, text: &str) {
    fs::write(file, text).unwrap();
    fs::set_permissions(file, Permissions::from_mode(0o600)).unwrap();
}
