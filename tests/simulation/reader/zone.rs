//! A consumer that fetches each partition from its leader. At a new leader it reads from the beginning.

use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use tokio::time::sleep;

use super::{BACKOFF, BrokerReader};
use crate::cluster::SimulatedCluster;
use crate::leaders::PartitionLeaders;

pub struct ZoneReader {
    cluster: Rc<SimulatedCluster>,
    leaders: PartitionLeaders,
    readers: BTreeMap<i32, BrokerReader>,
}

impl ZoneReader {
    pub fn new(cluster: Rc<SimulatedCluster>, zone: i32) -> ZoneReader {
        let leaders = PartitionLeaders::new(cluster.setup, format!("reader,zone=az{zone}"));
        ZoneReader { cluster, leaders, readers: BTreeMap::new() }
    }

    /// Reads until production has ended.
    pub async fn tail(&mut self, pause: Duration) {
        self.cluster.wait_for_topics().await;
        while self.cluster.is_producing.get() {
            self.poll().await;
            sleep(pause).await;
        }
    }

    /// Reads the rest, and checks that no acknowledged record is missing. All producers must have ended.
    pub async fn read_to_end(&mut self) {
        let cluster = self.cluster.clone();
        for partition in 0..cluster.setup.partitions() {
            loop {
                let end = cluster.history.end_offset(partition);
                if let Some(reader) = self.readers.values_mut().find(|reader| reader.position(partition) >= end) {
                    let start = reader.start(partition);
                    break cluster.history.check_scan(
                        reader.broker,
                        partition,
                        start,
                        reader.logs.entry(partition).or_default(),
                    );
                }
                self.poll().await;
                sleep(BACKOFF).await;
            }
        }
    }

    async fn poll(&mut self) {
        self.leaders.refresh_if_due().await;
        for (broker, partitions) in self.leaders.partitions_by_broker() {
            let reader = self.readers.entry(broker).or_insert_with(|| BrokerReader::new(self.cluster.clone(), broker));
            reader.partitions = partitions;
            reader.connection = self.leaders.connect(broker).await.ok();
            if reader.connection.is_none() || reader.fetch().await.is_err() {
                self.leaders.request_refresh();
            }
        }
    }
}
