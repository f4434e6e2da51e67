//! Milepost: brokers and one S3 server, which has its own namespace.

use std::fs;
use std::path::PathBuf;
use std::process::Stdio;
use std::time::Duration;

use anyhow::{Context as _, Result, bail};
use async_trait::async_trait;

use crate::accounting::ReportedCost;
use crate::load;
use crate::process::{self, ChildProcess};
use crate::store::{self, Store, StoreRequests};
use crate::suite::SystemKind;
use crate::system::{BytesByKind, Role, System};
use crate::zone_network::{self, ZONES, Zone, ZoneNetwork, address, zone_name};

const CLIENT_PORT: u16 = 9100;
const INTERNAL_PORT: u16 = 9200;
const METRICS_PORT: u16 = 9300;

#[derive(Clone, Debug)]
pub struct MilepostConfig {
    pub brokers_per_zone: usize,
    pub puts_per_second: Option<f64>,
    pub puts_burst: Option<u32>,
    pub object_bytes: Option<u64>,
    /// Latency that the store adds to each request.
    pub store_latency: Duration,
}

pub struct Milepost {
    binary: PathBuf,
    clients: PathBuf,
    config: MilepostConfig,
    data: tempfile::TempDir,
    /// Number of brokers replaced so far. Each new one gets a new directory.
    replaced: usize,
    // Declared before the store, so that the brokers are stopped first.
    brokers: Vec<ChildProcess>,
    store: Option<Store>,
}

impl Milepost {
    pub fn new(binary: PathBuf, clients: PathBuf, config: MilepostConfig) -> Result<Milepost> {
        let data = zone_network::create_data_dir()?;
        Ok(Milepost { binary, clients, config, data, replaced: 0, brokers: Vec::new(), store: None })
    }

    fn count(&self) -> usize {
        ZONES * self.config.brokers_per_zone
    }

    fn zone_of(&self, broker: usize) -> Zone {
        broker % ZONES
    }

    fn launch(&self, network: &ZoneNetwork, broker: usize) -> Result<ChildProcess> {
        let zone = self.zone_of(broker);
        let url = self.store.as_ref().context("the store must be started before the brokers")?.url();
        let at = |port: u16, broker: usize| format!("{}:{}", address(self.zone_of(broker)), port + broker as u16);
        let seeds: Vec<String> = (0..self.count()).map(|broker| at(INTERNAL_PORT, broker)).collect();
        let name = format!("broker-{}-{}", broker + 1, self.replaced);
        let mut command = process::command(&network.zone(zone), &self.binary);
        command.args(["serve", "--broker-id", &(broker + 1).to_string(), "--zone", &zone_name(zone)]);
        command.args(["--listen", &at(CLIENT_PORT, broker), "--internal-listen", &at(INTERNAL_PORT, broker)]);
        command.args(["--seeds", &seeds.join(","), "--metrics-listen", &metrics_address(broker)]);
        command.args(["--store", &format!("s3://{}/zones?endpoint={url}&region=us-east-1", store::BUCKET)]);
        let networks: Vec<String> =
            (0..ZONES).map(|zone| format!("{}/32={}", address(zone), zone_name(zone))).collect();
        command.args(["--zone-cidrs", &networks.join(",")]);
        command.arg("--data-dir").arg(self.data.path().join(&name));
        if let Some(puts) = self.config.puts_per_second {
            command.args(["--puts-per-second", &puts.to_string()]);
        }
        if let Some(burst) = self.config.puts_burst {
            command.args(["--puts-burst", &burst.to_string()]);
        }
        if let Some(bytes) = self.config.object_bytes {
            command.args(["--object-bytes", &bytes.to_string()]);
        }
        command.env("MILEPOST_ALLOW_STORE_WITHOUT_TLS", "true");
        command.env("AWS_ACCESS_KEY_ID", store::ACCESS_KEY).env("AWS_SECRET_ACCESS_KEY", store::SECRET_KEY);
        let log = fs::File::create(self.data.path().join(format!("{name}.log")))?;
        command.stdout(log.try_clone()?).stderr(log).stdin(Stdio::null());
        ChildProcess::spawn(command)
    }

    fn metrics(&self, network: &ZoneNetwork, broker: usize) -> Result<String> {
        network.http_get(&network.zone(self.zone_of(broker)), &format!("http://{}/metrics", metrics_address(broker)))
    }

    /// The sum of a counter over all brokers and the selected samples.
    fn sum(&self, network: &ZoneNetwork, counter: &str, is_selected: fn(&Sample) -> bool) -> Result<u64> {
        let mut sum = 0;
        for broker in 0..self.count() {
            let text = self.metrics(network, broker)?;
            let samples = text.lines().filter_map(|line| Sample::parse(line, counter)).filter(is_selected);
            sum += samples.map(|sample| sample.value as u64).sum::<u64>();
        }
        Ok(sum)
    }

    async fn wait_ready(&self, network: &ZoneNetwork) -> Result<()> {
        for broker in 0..self.count() {
            let bootstrap = format!("{}:{}", address(self.zone_of(broker)), CLIENT_PORT + broker as u16);
            load::wait_brokers(&self.clients, network, self.zone_of(broker), &bootstrap, self.count()).await?;
        }
        Ok(())
    }

    /// The controller rehearses a restore 30 s after its start, and then every six hours. In a run of seconds, those GETs would count
    /// as if it did so all the time.
    async fn wait_for_rehearsal(&self, network: &ZoneNetwork) -> Result<()> {
        for _ in 0..90 {
            if self.sum(network, "milepost_archive_rehearsal_timestamp_seconds", |_| true)? > 0 {
                return Ok(());
            }
            tokio::time::sleep(Duration::from_secs(1)).await;
        }
        bail!("the controller has not rehearsed a restore")
    }
}

#[async_trait(?Send)]
impl System for Milepost {
    fn name(&self) -> String {
        SystemKind::Milepost.name().to_owned()
    }

    async fn start(&mut self, network: &ZoneNetwork) -> Result<()> {
        self.store = Some(Store::start(network, self.config.store_latency)?);
        for broker in 0..self.count() {
            self.brokers.push(self.launch(network, broker)?);
        }
        self.wait_ready(network).await?;
        self.wait_for_rehearsal(network).await
    }

    fn bootstrap(&self, zone: Zone, _: Role) -> String {
        let here = (0..self.count()).filter(|broker| self.zone_of(*broker) == zone);
        let hosts: Vec<String> = here.map(|b| format!("{}:{}", address(zone), CLIENT_PORT + b as u16)).collect();
        hosts.join(",")
    }

    fn pids(&self) -> Vec<u32> {
        self.brokers.iter().map(ChildProcess::pid).collect()
    }

    fn bytes_by_kind(&self, network: &ZoneNetwork) -> Result<BytesByKind> {
        let mut bytes = BytesByKind::new();
        for broker in 0..self.count() {
            let zone = self.zone_of(broker);
            for line in self.metrics(network, broker)?.lines() {
                let Some(sample) = Sample::parse(line, "milepost_peer_bytes_sent_total") else { continue };
                if sample.label("zone") != Some(&zone_name(zone)) {
                    let kind = sample.label("kind").unwrap_or("unknown").to_owned();
                    *bytes.entry(kind).or_default() += sample.value as u64;
                }
            }
        }
        Ok(bytes)
    }

    fn batches(&self, network: &ZoneNetwork) -> Result<Option<u64>> {
        self.sum(network, "milepost_upload_batches_total", |_| true).map(Some)
    }

    fn get_hedges(&self, network: &ZoneNetwork) -> Result<u64> {
        self.sum(network, "milepost_hedged_requests_total", |sample| {
            sample.label("operation") == Some("get") && sample.label("result") != Some("over_budget")
        })
    }

    fn store_requests(&self, network: &ZoneNetwork) -> Result<Vec<StoreRequests>> {
        let Some(store) = &self.store else { return Ok(Vec::new()) };
        let mut requests = store.requests(network)?;
        for broker in 0..self.count() {
            let text = self.metrics(network, broker)?;
            let reads = text.lines().filter_map(|line| Sample::parse(line, "milepost_store_reads_total"));
            let of_consumers = reads.filter(|sample| sample.label("reader") != Some("background"));
            requests[self.zone_of(broker)].consumer_gets += of_consumers.map(|sample| sample.value as u64).sum::<u64>();
        }
        Ok(requests)
    }

    fn cancelled_requests(&self, network: &ZoneNetwork) -> Result<u64> {
        self.sum(network, "milepost_store_requests_total", |sample| sample.label("result") == Some("cancelled"))
    }

    fn has_cost_accounting(&self) -> bool {
        true
    }

    fn reported_cost(&self, network: &ZoneNetwork) -> Result<ReportedCost> {
        let mut cost = ReportedCost::new();
        for broker in 0..self.count() {
            let text = self.metrics(network, broker)?;
            for sample in text.lines().filter_map(|line| Sample::parse(line, "milepost_cost_dollars_total")) {
                let label = |name| sample.label(name).unwrap_or_default().to_owned();
                *cost.entry(label("kind")).or_default().entry(label("topic")).or_default() += sample.value;
            }
        }
        Ok(cost)
    }

    async fn replace_broker(&mut self, network: &ZoneNetwork, zone: Zone) -> Result<()> {
        self.replaced += 1;
        // The old broker must exit first, because the new one uses the same addresses.
        drop(self.brokers.remove(zone));
        let fresh = self.launch(network, zone)?;
        self.brokers.insert(zone, fresh);
        Ok(())
    }
}

fn metrics_address(broker: usize) -> String {
    format!("127.0.0.1:{}", METRICS_PORT + broker as u16)
}

/// One line of the Prometheus text format.
struct Sample<'a> {
    labels: &'a str,
    value: f64,
}

impl<'a> Sample<'a> {
    fn parse(line: &'a str, name: &str) -> Option<Sample<'a>> {
        let (labels, value) = line.strip_prefix(name)?.rsplit_once(' ')?;
        let labels = labels.trim_start_matches('{').trim_end_matches('}');
        Some(Sample { labels, value: value.trim().parse().ok()? })
    }

    /// Our label values contain no commas.
    fn label(&self, name: &str) -> Option<&'a str> {
        let mut pairs = self.labels.split(',').filter_map(|pair| pair.split_once('='));
        pairs.find(|(key, _)| *key == name).map(|(_, value)| value.trim_matches('"'))
    }
}
