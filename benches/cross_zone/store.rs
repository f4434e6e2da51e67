//! An S3 server in the store's namespace, with the number of requests from each zone.

use std::net::Ipv4Addr;
use std::time::Duration;

use anyhow::{Context as _, Result};
use milepost_test_support::s3;

use crate::process::{self, ChildProcess};
use crate::zone_network::{STORE_ADDRESS, ZONES, ZoneNetwork};

/// Makes this program run as the server.
pub const COMMAND: &str = "s3-server";
pub const ACCESS_KEY: &str = "milepost";
pub const SECRET_KEY: &str = "milepost-secret";
pub const BUCKET: &str = "milepost";
const PORT: u16 = 9000;

pub struct Store {
    _process: ChildProcess,
    url: String,
}

/// Requests from one zone since the start of the server.
#[derive(Clone, Copy, Debug, Default)]
pub struct StoreRequests {
    pub puts: u64,
    pub gets: u64,
    /// Without hedged requests and background work. Only the brokers know it.
    pub consumer_gets: u64,
    pub heads: u64,
    pub lists: u64,
    pub bytes_in: u64,
    pub bytes_out: u64,
}

impl Store {
    pub fn start(network: &ZoneNetwork, latency: Duration) -> Result<Store> {
        let mut command = process::command(&network.store(), std::env::current_exe()?);
        command.args([COMMAND, &latency.as_millis().to_string()]);
        let (process, url) = process::start_and_read_address(command).context("starting the S3 server")?;
        Ok(Store { _process: process, url })
    }

    pub fn url(&self) -> &str {
        &self.url
    }

    /// Indexed by zone.
    pub fn requests(&self, network: &ZoneNetwork) -> Result<Vec<StoreRequests>> {
        let stats = network.http_get(&network.store(), &format!("{}/_milepost/stats", self.url))?;
        let stats: serde_json::Value = serde_json::from_str(&stats)?;
        let of = |zone: usize| {
            let caller = &stats["callers"][ZoneNetwork::store_side_address(zone)];
            let count = |value: &serde_json::Value| value.as_u64().unwrap_or(0);
            StoreRequests {
                puts: count(&caller["requests"]["put"]),
                gets: count(&caller["requests"]["get"]),
                consumer_gets: 0,
                heads: count(&caller["requests"]["head"]),
                lists: count(&caller["requests"]["list"]),
                bytes_in: count(&caller["bytes_in"]),
                bytes_out: count(&caller["bytes_out"]),
            }
        };
        Ok((0..ZONES).map(of).collect())
    }
}

impl StoreRequests {
    pub fn since(self, before: StoreRequests) -> StoreRequests {
        StoreRequests {
            puts: self.puts - before.puts,
            gets: self.gets - before.gets,
            consumer_gets: self.consumer_gets.saturating_sub(before.consumer_gets),
            heads: self.heads - before.heads,
            lists: self.lists - before.lists,
            bytes_in: self.bytes_in - before.bytes_in,
            bytes_out: self.bytes_out - before.bytes_out,
        }
    }
}

/// Runs in the child process.
pub async fn serve(latency_ms: &str) -> Result<()> {
    let latency = Duration::from_millis(latency_ms.parse()?);
    let address: Ipv4Addr = STORE_ADDRESS.parse()?;
    let server = s3::S3Server::start(s3::S3ServerOptions {
        listen: (address, PORT).into(),
        access_key: ACCESS_KEY.into(),
        secret_key: SECRET_KEY.into(),
        bucket: BUCKET.into(),
        put_latency: latency,
        put_bytes_per_second: None,
        get_latency: latency,
    })
    .await?;
    println!("{}", server.url());
    server.run().await;
    Ok(())
}
