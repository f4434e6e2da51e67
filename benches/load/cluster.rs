//! A real cluster as child processes: one S3 server, and brokers in different zones. Dropping the value kills all
//! processes.

use std::io::{BufRead, BufReader, Write};
use std::net::TcpListener;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use kafka_protocol::messages::MetadataRequest;
use milepost_test_support::{s3, usage};

use crate::tls::{self, ClusterTls, TlsPlan};
use crate::wire::BrokerAddress;

pub const BROKERS: usize = 3;
/// Small, so that a measurement can begin when the caches are full. Until then each object takes new memory of the
/// system, which costs more CPU time than later.
pub const CACHE_BYTES: u64 = 128 << 20;
const READY_MAX: Duration = Duration::from_secs(60);
const ACCESS_KEY: &str = "milepost";
const SECRET_KEY: &str = "milepost-secret";
const BUCKET: &str = "milepost";

/// Options that differ between the clusters of a run.
#[derive(Clone, Copy)]
pub struct ClusterPlan<'a> {
    /// Path of each broker's binary.
    pub binaries: [&'a str; BROKERS],
    /// A broker with this binary starts first. Older releases cannot join a cluster that a newer one has created.
    pub creator: Option<&'a str>,
    /// Latency that the S3 server adds to every request.
    pub latency: Duration,
    /// Memory that the S3 server prepares for objects before it starts. It takes more if necessary.
    pub store_bytes: u64,
    /// Limit per broker; `None` for the default.
    pub puts_per_second: Option<u32>,
    pub tls: TlsPlan,
    /// More arguments of the brokers.
    pub arguments: &'a [&'a str],
}

impl ClusterPlan<'_> {
    /// Default settings, and a store without latency.
    pub fn new(binary: &str) -> ClusterPlan<'_> {
        ClusterPlan {
            binaries: [binary; BROKERS],
            creator: None,
            latency: Duration::ZERO,
            store_bytes: 0,
            puts_per_second: None,
            tls: TlsPlan::NONE,
            arguments: &[],
        }
    }
}

pub struct BenchCluster {
    pub brokers: Vec<BrokerProcess>,
    /// `None` if the objects are in a local directory.
    store: Option<OwnedProcess>,
    /// The address of the S3 server, unless it uses TLS.
    store_address: Option<String>,
    _data: tempfile::TempDir,
}

pub struct BrokerProcess {
    pub address: BrokerAddress,
    process: OwnedProcess,
}

/// Killed when dropped.
struct OwnedProcess(Child);

impl Drop for OwnedProcess {
    fn drop(&mut self) {
        // The data is temporary, so an orderly shutdown is not necessary.
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

impl Drop for BenchCluster {
    /// Stops instrumented brokers with SIGTERM. After SIGKILL, no profile would be written.
    fn drop(&mut self) {
        if std::env::var_os("LLVM_PROFILE_FILE").is_none() {
            return;
        }
        let pids = self.brokers.iter().map(|broker| broker.pid().to_string());
        Command::new("kill").args(pids).status().expect("kill is installed");
        for broker in &mut self.brokers {
            broker.process.0.wait().expect("the broker is a child process");
        }
    }
}

impl BenchCluster {
    pub async fn start(plan: ClusterPlan<'_>) -> Result<BenchCluster> {
        let data = tempfile::tempdir()?;
        let tls = ClusterTls::create(plan.tls, plan.binaries[0], BROKERS, data.path())?;
        let connector = tls.connector()?;
        let (store, url) = start_store(&plan, tls.store_keystore())?;
        // For the caches of the brokers and the buffers of sockets.
        touch_memory(plan.store_bytes.min(3 * BROKERS as u64 * CACHE_BYTES));
        let addresses = free_addresses(2 * BROKERS)?;
        let (clients, internal) = addresses.split_at(BROKERS);
        let store_url = format!("s3://{BUCKET}/load?endpoint={url}&region=us-east-1");
        let mut brokers = Vec::with_capacity(BROKERS);
        let creator = plan.binaries.iter().position(|binary| Some(*binary) == plan.creator);
        for (n, address) in clients.iter().enumerate().cycle().skip(creator.unwrap_or(0)).take(BROKERS) {
            let mut command = Command::new(plan.binaries[n]);
            command.args(["serve", "--broker-id", &(n + 1).to_string(), "--zone", &format!("az{}", n + 1)]);
            command.args(["--internal-listen", &internal[n], "--seeds", &internal.join(",")]);
            command.args(["--cache-bytes", &CACHE_BYTES.to_string()]);
            command.args(["--store", &store_url, "--log-filter", "error", "--data-dir"]);
            command.arg(data.path().join(format!("broker-{}", n + 1)));
            if let Some(puts) = plan.puts_per_second {
                command.args(["--puts-per-second", &puts.to_string(), "--puts-burst", &puts.to_string()]);
            }
            command.args(plan.arguments);
            tls.configure_broker(&mut command, n + 1, address);
            command.env("AWS_ACCESS_KEY_ID", ACCESS_KEY).env("AWS_SECRET_ACCESS_KEY", SECRET_KEY);
            command.stdout(Stdio::null());
            let process = OwnedProcess(command.spawn().context("starting a broker")?);
            let address = BrokerAddress { socket: address.clone(), tls: connector.clone(), send_buffer_bytes: None };
            brokers.push(BrokerProcess { address, process });
            if creator == Some(n) {
                wait_ready(&brokers).await?;
            }
        }
        brokers.rotate_right(creator.unwrap_or(0));
        let store_address = url.strip_prefix("http://").map(str::to_owned);
        let cluster = BenchCluster { brokers, store: Some(store), store_address, _data: data };
        wait_ready(&cluster.brokers).await?;
        Ok(cluster)
    }

    /// One broker with default options, which keeps its objects in a local directory.
    pub async fn start_local(binary: &str) -> Result<BenchCluster> {
        let data = tempfile::tempdir()?;
        let addresses = free_addresses(2)?;
        let mut command = Command::new(binary);
        command.args(["serve", "--listen", &addresses[0], "--internal-listen", &addresses[1]]);
        command.args(["--log-filter", "error", "--data-dir"]).arg(data.path()).stdout(Stdio::null());
        let process = OwnedProcess(command.spawn().context("starting a broker")?);
        let address = BrokerAddress { socket: addresses[0].clone(), tls: None, send_buffer_bytes: None };
        let brokers = vec![BrokerProcess { address, process }];
        let cluster = BenchCluster { brokers, store: None, store_address: None, _data: data };
        wait_ready(&cluster.brokers).await?;
        Ok(cluster)
    }

    pub fn broker_cpu(&self) -> Result<Duration> {
        self.brokers.iter().map(BrokerProcess::cpu).sum()
    }

    pub fn store_cpu(&self) -> Result<Duration> {
        self.store.as_ref().map_or(Ok(Duration::ZERO), |store| usage::cpu(store.0.id()))
    }

    /// The bytes that the S3 server has received; 0 if it uses TLS, or if there is none.
    pub fn uploaded_bytes(&self) -> Result<u64> {
        let Some(address) = &self.store_address else { return Ok(0) };
        let mut stream = std::net::TcpStream::connect(address)?;
        stream.write_all(b"GET /_milepost/stats HTTP/1.0\r\n\r\n")?;
        let response = std::io::read_to_string(stream)?;
        let (_, body) = response.split_once("\r\n\r\n").context("the response has no end of header")?;
        serde_json::from_str::<serde_json::Value>(body)?["bytes_in"].as_u64().context("no statistics")
    }
}

impl BrokerProcess {
    pub fn pid(&self) -> u32 {
        self.process.0.id()
    }

    pub fn cpu(&self) -> Result<Duration> {
        usage::cpu(self.pid())
    }

    async fn visible_brokers(&self) -> Result<usize> {
        let mut connection = self.address.connect("ready").await?;
        let request = MetadataRequest::default().with_topics(Some(Vec::new()));
        let metadata = tokio::time::timeout(Duration::from_secs(2), connection.call(9, &request)).await??;
        Ok(metadata.brokers.len())
    }
}

/// Starts this program again as an S3 server, which prints its URL. With a keystore, it uses HTTPS.
fn start_store(plan: &ClusterPlan<'_>, keystore: Option<&Path>) -> Result<(OwnedProcess, String)> {
    let mut command = Command::new(std::env::current_exe()?);
    command.args([STORE_COMMAND, &plan.latency.as_millis().to_string(), &plan.store_bytes.to_string()]);
    command.args(keystore).stdout(Stdio::piped());
    // The allocator of glibc then never returns memory to the system.
    command.env("MALLOC_MMAP_MAX_", "0").env("MALLOC_TRIM_THRESHOLD_", u64::MAX.to_string());
    let mut process = OwnedProcess(command.spawn().context("starting the S3 server")?);
    let mut url = String::new();
    BufReader::new(process.0.stdout.take().context("the S3 server has no output")?).read_line(&mut url)?;
    ensure!(url.starts_with("http"), "the S3 server did not start");
    Ok((process, url.trim().to_owned()))
}

pub const STORE_COMMAND: &str = "s3-server";

/// Runs in the child process.
pub async fn serve_store(latency_ms: &str, store_bytes: &str, keystore: Option<&Path>) -> Result<()> {
    touch_memory(store_bytes.parse()?);
    let latency = Duration::from_millis(latency_ms.parse()?);
    let options = s3::S3ServerOptions {
        listen: ([127, 0, 0, 1], 0).into(),
        access_key: ACCESS_KEY.into(),
        secret_key: SECRET_KEY.into(),
        bucket: BUCKET.into(),
        put_latency: latency,
        put_bytes_per_second: None,
        get_latency: latency,
    };
    let server = match keystore {
        Some(keystore) => s3::S3Server::start_with_tls(options, tls::acceptor(keystore)?).await?,
        None => s3::S3Server::start(options).await?,
    };
    println!("{}", server.url());
    server.run().await;
    Ok(())
}

/// In a virtual machine, the first use of a page can cost more than all other work on its bytes. The host may take back pages
/// that stay free.
pub fn touch_memory(bytes: u64) {
    drop(std::hint::black_box(vec![1u8; bytes as usize]));
}

/// All ports are bound until all are chosen, so that none is returned twice.
fn free_addresses(count: usize) -> Result<Vec<String>> {
    let listeners: Vec<TcpListener> = (0..count).map(|_| TcpListener::bind("127.0.0.1:0")).collect::<Result<_, _>>()?;
    Ok(listeners
        .iter()
        .map(|listener| Ok(listener.local_addr()?.to_string()))
        .collect::<Result<_, std::io::Error>>()?)
}

/// Waits until the metadata of every broker contains all brokers.
async fn wait_ready(brokers: &[BrokerProcess]) -> Result<()> {
    let started = Instant::now();
    for broker in brokers {
        while broker.visible_brokers().await.unwrap_or(0) < brokers.len() {
            ensure!(started.elapsed() < READY_MAX, "{} is not ready after {READY_MAX:?}", broker.address);
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    }
    Ok(())
}
