//! The console over HTTP and HTTPS. tests/console has the tests in a browser.

mod login;
mod mirrors;
mod newest;
mod permissions;
mod records;
mod recovery;
mod tokens;

use std::path::Path;
use std::sync::Arc;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use milepost::broker::BrokerServer;
use milepost_base::tls::read_certificates;
use rustls::{ClientConfig, RootCertStore};
use serde_json::Value;
use tempfile::TempDir;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::timeout;
use tokio_rustls::TlsConnector;

use crate::commands::{Shell, log_in, start_secured};
use crate::support::{ReservedPort, TEST_TIMEOUT, TestCluster, wait_until};

/// Sends each request on a new connection.
#[derive(Clone)]
struct Http {
    port: u16,
    tls: Option<TlsConnector>,
    headers: String,
}

#[derive(Debug)]
struct Response {
    status: u16,
    head: String,
    body: String,
}

impl Response {
    fn header(&self, name: &str) -> Option<&str> {
        self.head.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(": "))
    }
}

impl Http {
    fn plain(port: &ReservedPort) -> Http {
        Http { port: port.number, tls: None, headers: "Host: localhost\r\n".to_owned() }
    }

    fn trusting(self, ca: &Path) -> Http {
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(read_certificates(ca).unwrap());
        #[expect(deprecated, reason = "the provider of the broker")]
        let config = ClientConfig::builder().with_root_certificates(roots).with_no_client_auth();
        Http { tls: Some(Arc::new(config).into()), ..self }
    }

    fn with(&self, header: &str) -> Http {
        Http { headers: format!("{}{header}\r\n", self.headers), ..self.clone() }
    }

    fn basic(&self, credentials: &str) -> Http {
        self.with(&format!("Authorization: Basic {}", STANDARD.encode(credentials)))
    }

    async fn logged_in(&self, user: &str) -> Http {
        let response = self.post("/login", &format!("user={user}&password={user}-secret")).await;
        let cookie = response.header("set-cookie").unwrap().split(';').next().unwrap();
        self.with(&format!("Cookie: unrelated=é; {cookie}"))
    }

    /// Retries while the brokers collect a report.
    async fn get(&self, path: &str) -> Response {
        let mut last = None;
        wait_until(path, async || last.insert(self.send("GET", path, "").await).status != 503).await;
        last.unwrap()
    }

    async fn json(&self, path: &str) -> Value {
        let response = self.get(&format!("/api/v1/{path}")).await;
        assert_eq!(response.status, 200, "{path}: {response:?}");
        serde_json::from_str(&response.body).unwrap()
    }

    async fn post(&self, path: &str, form: &str) -> Response {
        self.send("POST", path, form).await
    }

    async fn send(&self, method: &str, path: &str, body: &str) -> Response {
        let request =
            format!("{method} {path} HTTP/1.0\r\n{}Content-Length: {}\r\n\r\n{body}", self.headers, body.len());
        let socket = TcpStream::connect(("127.0.0.1", self.port)).await.unwrap();
        socket.set_nodelay(true).unwrap();
        match &self.tls {
            Some(tls) => exchange(tls.connect("127.0.0.1".try_into().unwrap(), socket).await.unwrap(), &request).await,
            None => exchange(socket, &request).await,
        }
    }
}

async fn exchange(mut stream: impl AsyncRead + AsyncWrite + Unpin, request: &str) -> Response {
    stream.write_all(request.as_bytes()).await.unwrap();
    stream.flush().await.unwrap();
    let mut text = String::new();
    timeout(TEST_TIMEOUT, stream.read_to_string(&mut text)).await.unwrap().unwrap();
    let (head, body) = text.split_once("\r\n\r\n").unwrap();
    Response { status: head.split(' ').nth(1).unwrap().parse().unwrap(), head: head.to_owned(), body: body.to_owned() }
}

fn listen_flag(port: &ReservedPort) -> String {
    format!("--metrics-listen=127.0.0.1:{}", port.number)
}

/// A broker with ACLs, the users `admin` and `alice`, and a console with TLS.
struct Secured {
    broker: BrokerServer,
    admin: Shell,
    http: Http,
    https: Http,
    _resources: (TestCluster, TempDir, ReservedPort),
}

impl Secured {
    async fn start(flags: &[&str]) -> Secured {
        let (cluster, dir, port) = (TestCluster::new(1), tempfile::tempdir().unwrap(), ReservedPort::new());
        let (listen, keystore) =
            (listen_flag(&port), format!("--console-keystore={}/keystore-0.pem", dir.path().display()));
        let flags = [flags, &[listen.as_str(), keystore.as_str()]].concat();
        let broker = start_secured(&cluster, dir.path(), 0, &flags).await;
        let admin = log_in(dir.path(), &broker, "admin");
        admin.feed("users create alice --password-file -", "alice-secret").await;
        let (http, https) = (Http::plain(&port), Http::plain(&port).trusting(&dir.path().join("ca.pem")));
        Secured { broker, admin, http, https, _resources: (cluster, dir, port) }
    }
}
