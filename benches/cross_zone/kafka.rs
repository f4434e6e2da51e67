//! Apache Kafka: three brokers that are also KRaft controllers, with replication factor 3 and at least two in-sync
//! replicas. With follower fetching, consumers read from the replica in their rack.
//!
//! Producers and consumers use separate listeners, so that their traffic can be distinguished by port.
//! `tests/clients/kafka_cluster.sh` configures and starts the brokers.

use std::fs;
use std::path::PathBuf;
use std::process::{Command, Stdio};

use anyhow::{Context as _, Result, ensure};
use async_trait::async_trait;

use crate::load;
use crate::process::{self, ChildProcess};
use crate::sockets;
use crate::store::StoreRequests;
use crate::suite::SystemKind;
use crate::system::{BytesByKind, Role, System};
use crate::zone_network::{self, ZONES, Zone, ZoneNetwork, address};

const PRODUCE_PORT: u16 = 9092;
const FETCH_PORT: u16 = 9093;
const REPLICATION_PORT: u16 = 9094;
const CONTROLLER_PORT: u16 = 9095;
const KINDS: [(u16, &str); 4] = [
    (PRODUCE_PORT, "produce"),
    (FETCH_PORT, "fetch"),
    (REPLICATION_PORT, "replication"),
    (CONTROLLER_PORT, "controller"),
];
const KAFKA_CLUSTER: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/clients/kafka_cluster.sh");
const LISTENER_PROPERTIES: &str = "inter.broker.listener.name=REPLICATION
listener.security.protocol.map=PLAINTEXT:PLAINTEXT,FETCH:PLAINTEXT,REPLICATION:PLAINTEXT,CONTROLLER:PLAINTEXT";
const FOLLOWER_FETCHING: &str = "replica.selector.class=org.apache.kafka.common.replica.RackAwareReplicaSelector";

pub struct Kafka {
    clients: PathBuf,
    follower_fetching: bool,
    data: tempfile::TempDir,
    brokers: Vec<ChildProcess>,
}

impl Kafka {
    pub fn new(clients: PathBuf, follower_fetching: bool) -> Result<Kafka> {
        let download = Command::new("bash").args(["-c", ". \"$0\" && cluster_build >&2", KAFKA_CLUSTER]).status()?;
        ensure!(download.success(), "Kafka could not be downloaded");
        let data = zone_network::create_data_dir()?;
        Ok(Kafka { clients, follower_fetching, data, brokers: Vec::new() })
    }

    /// Runs a function of [`KAFKA_CLUSTER`] for the broker of the zone.
    fn run(&self, function: &str, network: &ZoneNetwork, zone: Zone) -> Result<ChildProcess> {
        let variables: String = (0..ZONES).map(broker_variables).collect();
        let script = format!(". \"$0\"; {variables}{function} {}", zone + 1);
        let selector = if self.follower_fetching { FOLLOWER_FETCHING } else { "" };
        let mut command = process::command(&network.zone(zone), "bash");
        command.args(["-c", &script, KAFKA_CLUSTER]).stdin(Stdio::null());
        command.env("CLUSTER_DIR", self.data.path()).env("CLUSTER_BROKERS", ZONES.to_string());
        command.env("KAFKA_PROPERTIES", format!("{LISTENER_PROPERTIES}\n{selector}"));
        command.env("KAFKA_HEAP", "1g").env("KAFKA_LOG_LEVEL", "WARN");
        ChildProcess::spawn(command)
    }

    async fn wait_ready(&self, network: &ZoneNetwork) -> Result<()> {
        for zone in 0..ZONES {
            load::wait_brokers(&self.clients, network, zone, &self.bootstrap(zone, Role::Producer), ZONES).await?;
        }
        Ok(())
    }
}

#[async_trait(?Send)]
impl System for Kafka {
    fn name(&self) -> String {
        if self.follower_fetching { SystemKind::KafkaFollowerFetching } else { SystemKind::Kafka }.name().to_owned()
    }

    async fn start(&mut self, network: &ZoneNetwork) -> Result<()> {
        let formats = (0..ZONES).map(|zone| self.run("kafka_format", network, zone));
        for format in formats.collect::<Result<Vec<_>>>()? {
            format.finish().await.context("formatting the storage")?;
        }
        for zone in 0..ZONES {
            self.brokers.push(self.run("kafka_serve", network, zone)?);
        }
        self.wait_ready(network).await
    }

    fn bootstrap(&self, zone: Zone, role: Role) -> String {
        let port = if role == Role::Producer { PRODUCE_PORT } else { FETCH_PORT };
        format!("{}:{port}", address(zone))
    }

    fn pids(&self) -> Vec<u32> {
        self.brokers.iter().map(ChildProcess::pid).collect()
    }

    fn bytes_by_kind(&self, network: &ZoneNetwork) -> Result<BytesByKind> {
        sockets::sent_by_port(network, &KINDS)
    }

    fn store_requests(&self, _: &ZoneNetwork) -> Result<Vec<StoreRequests>> {
        Ok(Vec::new())
    }

    async fn replace_broker(&mut self, network: &ZoneNetwork, zone: Zone) -> Result<()> {
        // The old broker must exit first, because the new one uses the same addresses.
        drop(self.brokers.remove(zone));
        fs::remove_dir_all(self.data.path().join(format!("broker-{}", zone + 1)))?;
        self.run("kafka_format", network, zone)?.finish().await.context("formatting the storage")?;
        let fresh = self.run("kafka_serve", network, zone)?;
        self.brokers.insert(zone, fresh);
        Ok(())
    }
}

/// The addresses of a broker, as assignments of the shell.
fn broker_variables(zone: Zone) -> String {
    let number = zone + 1;
    let host = address(zone);
    format!(
        "CLUSTER_KAFKA[{number}]={host}:{PRODUCE_PORT} CLUSTER_INTERNAL[{number}]={host}:{CONTROLLER_PORT} \
         CLUSTER_LISTENERS[{number}]=,FETCH://{host}:{FETCH_PORT},REPLICATION://{host}:{REPLICATION_PORT}; "
    )
}
