//! A producer of the compacted topic, with one request in flight.

use std::time::Duration;

use milepost_base::runtime::now_ms;
use milepost_wire::batch::build::NewRecord;
use tokio::time::sleep;

use super::TOPIC;
use super::model::{KeyedRecord, Outcome, RecordId, TransactionId};
use crate::cluster::{SimulatedCluster, TOPIC_PARTITIONS};
use crate::session::{NeedsInit, Protocol, Session};
use crate::trace;

/// Keys that are written at a time. One is replaced every [`KEY_SECONDS`], so that later records do not hide a loss.
const KEYS: u64 = 8;
const KEY_SECONDS: u64 = 2;

pub struct KeyedProducer<'a> {
    cluster: &'a SimulatedCluster,
    session: Session<'a>,
}

impl KeyedProducer<'_> {
    /// Runs until production has ended. Leaves no transaction open.
    pub async fn run(cluster: &SimulatedCluster, protocol: Protocol) {
        cluster.wait_for_topics().await;
        let mut producer = KeyedProducer { cluster, session: Session::new(cluster, format!("{protocol:?}"), protocol) };
        while producer.init_and_produce().await.is_err() {}
    }

    async fn init_and_produce(&mut self) -> Result<(), NeedsInit> {
        self.session.init().await?;
        while self.cluster.is_producing.get() {
            let transaction = self.cluster.compacted.borrow_mut().begin();
            if self.session.is_transactional() {
                self.run_transaction(transaction).await?;
            } else {
                self.set_outcome(transaction, Outcome::Unknown);
                self.produce(transaction).await?;
                self.set_outcome(transaction, Outcome::Committed);
            }
            sleep(Duration::from_millis(rand::random_range(1..400))).await;
        }
        Ok(())
    }

    async fn run_transaction(&mut self, transaction: TransactionId) -> Result<(), NeedsInit> {
        for _ in 0..rand::random_range(1..=3) {
            self.produce(transaction).await?;
        }
        // The application crashes.
        if rand::random_bool(0.05) {
            return Err(NeedsInit);
        }
        let commits = rand::random_bool(0.6);
        if commits {
            self.set_outcome(transaction, Outcome::Unknown);
        }
        self.session.end_transaction(commits).await?;
        if commits {
            self.set_outcome(transaction, Outcome::Committed);
        }
        // Without a new epoch, no broker can tell a late EndTxn from that of the next transaction.
        if self.session.has_lost_request { Err(NeedsInit) } else { Ok(()) }
    }

    /// Writes a batch to a random partition.
    async fn produce(&mut self, transaction: TransactionId) -> Result<(), NeedsInit> {
        let partition = rand::random_range(0..TOPIC_PARTITIONS);
        let records: Vec<KeyedRecord> = (0..rand::random_range(1..=4)).map(|_| random_record(partition)).collect();
        let add = |record: &KeyedRecord| self.cluster.compacted.borrow_mut().add(transaction, record.clone());
        let ids: Vec<RecordId> = records.iter().map(add).collect();
        let base_offset = self.send(partition, &ids, &records).await?;
        for (id, offset) in ids.into_iter().zip(base_offset..) {
            if let Err(violation) = self.cluster.compacted.borrow_mut().set_offset(id, offset) {
                self.cluster.history.report_violation(violation);
            }
        }
        Ok(())
    }

    async fn send(&mut self, partition: i32, ids: &[RecordId], records: &[KeyedRecord]) -> Result<i64, NeedsInit> {
        let ids: Vec<String> = ids.iter().map(|id| id.0.to_string()).collect();
        let headers: Vec<_> = ids.iter().map(|id| [(id.as_bytes(), None)]).collect();
        let records = records.iter().zip(&headers).map(|(record, headers)| NewRecord {
            key: Some(record.key.as_bytes()),
            value: record.value.as_deref().map(str::as_bytes),
            timestamp: record.timestamp,
            headers,
        });
        self.session.produce((TOPIC, partition), &records.collect::<Vec<_>>()).await
    }

    fn set_outcome(&self, transaction: TransactionId, outcome: Outcome) {
        self.cluster.compacted.borrow_mut().set_outcome(transaction, outcome);
    }
}

fn random_record(partition: i32) -> KeyedRecord {
    let key = format!("k{}", trace::now().as_secs() / KEY_SECONDS + rand::random_range(0..KEYS));
    let value = rand::random_bool(0.75).then(|| rand::random::<u32>().to_string());
    KeyedRecord { partition, key, value, timestamp: now_ms() }
}
