//! A producer whose transactions write to several shards, and commit their own number as a group offset. After each
//! InitProducerId, that offset decides an unconfirmed commit. The records have to agree with it.

use kafka_protocol::messages::offset_fetch_request::OffsetFetchRequestTopic;
use kafka_protocol::messages::txn_offset_commit_request::{
    TxnOffsetCommitRequestPartition, TxnOffsetCommitRequestTopic,
};
use kafka_protocol::messages::{AddOffsetsToTxnRequest, OffsetFetchRequest, TxnOffsetCommitRequest};
use kafka_protocol::protocol::StrBytes;
use milepost_base::runtime::now_ms;
use milepost_wire::batch::build::NewRecord;

use super::{PLAIN_TOPIC, Run};
use crate::session::{NeedsInit, Protocol, Session, Target};
use crate::trace;

pub struct TransactionalProducer<'a> {
    run: &'a Run,
    session: Session<'a>,
    /// Counts the records. A transaction has the number of its last one.
    number: i64,
    /// The number of the last committed transaction.
    committed: i64,
    /// The values of the last transaction, if its commit was requested and not confirmed.
    unconfirmed: Vec<String>,
}

impl TransactionalProducer<'_> {
    pub async fn run(run: &Run, protocol: Protocol) {
        let session = Session::new(&run.cluster, format!("atomic{protocol:?}"), protocol);
        let mut producer = TransactionalProducer { run, session, number: 0, committed: -1, unconfirmed: Vec::new() };
        while producer.init_and_produce().await.is_err() {}
    }

    async fn init_and_produce(&mut self) -> Result<(), NeedsInit> {
        self.session.init().await?;
        self.check_group_offset().await?;
        while self.run.cluster.is_producing.get() {
            self.run_transaction().await?;
            self.run.pause().await;
        }
        self.check_group_offset().await
    }

    async fn check_group_offset(&mut self) -> Result<(), NeedsInit> {
        let offset = fetch_group_offset(&mut self.session, PLAIN_TOPIC).await?;
        if offset == self.number && !self.unconfirmed.is_empty() {
            self.confirm();
        }
        self.unconfirmed.clear();
        if offset != self.committed {
            self.run.report(format!("R6: group {} has offset {offset}, not {}", self.session.name, self.committed));
        }
        Ok(())
    }

    async fn run_transaction(&mut self) -> Result<(), NeedsInit> {
        let mut values = Vec::new();
        for _ in 0..rand::random_range(1..=3) {
            values.push(self.produce().await?);
        }
        self.send_group_offset().await?;
        let commits = rand::random_bool(0.8);
        if commits {
            self.unconfirmed = values;
        }
        let requested_at = trace::now();
        self.session.end_transaction(commits).await?;
        if commits {
            self.confirm();
            self.run.history.borrow_mut().commit_requested_at = requested_at;
        }
        // Without a new epoch, no broker can tell a late EndTxn from that of the next transaction.
        if self.session.has_lost_request { Err(NeedsInit) } else { Ok(()) }
    }

    fn confirm(&mut self) {
        tracing::debug!(values = ?self.unconfirmed, "commit confirmed");
        self.committed = self.number;
        self.run.count("transactions committed by clients", 1);
        self.run.history.borrow_mut().transactional.extend(self.unconfirmed.drain(..).map(|value| (value, true)));
    }

    async fn produce(&mut self) -> Result<String, NeedsInit> {
        let cluster = &self.run.cluster;
        self.number += 1;
        let value = format!("{}.{}", self.session.name, self.number);
        self.run.history.borrow_mut().transactional.insert(value.clone(), false);
        // Partition 0 has no transactions, so its gaps have no reserve that could hide a wrong length.
        let partition = rand::random_range(1..cluster.setup.partitions());
        let records = [NewRecord::value(value.as_bytes(), now_ms())];
        let offset = self.session.produce(cluster.setup.topic_partition(partition), &records).await?;
        cluster.history.record_ack(partition, &value, Some(offset));
        Ok(value)
    }

    async fn send_group_offset(&mut self) -> Result<(), NeedsInit> {
        let session = &mut self.session;
        if session.protocol == Protocol::TransactionsV1 {
            let request = AddOffsetsToTxnRequest::default()
                .with_transactional_id(session.transactional_id())
                .with_producer_id(session.producer.id.into())
                .with_producer_epoch(session.producer.epoch)
                .with_group_id(session.name.clone().into());
            session.send(Target::Coordinator, 3, &request, |response| response.error_code).await?;
        }
        let topic = TxnOffsetCommitRequestTopic::default()
            .with_name(StrBytes::from_static_str(PLAIN_TOPIC).into())
            .with_partitions(vec![TxnOffsetCommitRequestPartition::default().with_committed_offset(self.number)]);
        let request = TxnOffsetCommitRequest::default()
            .with_transactional_id(session.transactional_id())
            .with_producer_id(session.producer.id.into())
            .with_producer_epoch(session.producer.epoch)
            .with_group_id(session.name.clone().into())
            .with_topics(vec![topic]);
        let version = if session.protocol == Protocol::TransactionsV2 { 5 } else { 3 };
        let sent = session.send(Target::GroupCoordinator, version, &request, |r| r.topics[0].partitions[0].error_code);
        sent.await.map(drop)
    }
}

/// The stable offset of the session's group in the first partition of a topic, or -1.
pub async fn fetch_group_offset(session: &mut Session<'_>, topic: &'static str) -> Result<i64, NeedsInit> {
    let topic = OffsetFetchRequestTopic::default()
        .with_name(StrBytes::from_static_str(topic).into())
        .with_partition_indexes(vec![0]);
    let request = OffsetFetchRequest::default()
        .with_group_id(session.name.clone().into())
        .with_topics(Some(vec![topic]))
        .with_require_stable(true);
    let sent = session.send(Target::GroupCoordinator, 7, &request, |response| match response.error_code {
        0 => response.topics[0].partitions[0].error_code,
        code => code,
    });
    Ok(sent.await?.topics[0].partitions[0].committed_offset)
}
