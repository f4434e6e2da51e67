//! A producer with a transactional id. It records the end of each transaction as far as a client can know it:
//!
//! ```text
//! committed   the commit was acknowledged
//! aborted     commit was never called
//! refused     the first commit was definitely refused: the producer was fenced, or there is no such transaction
//! unknown     commit was called without a result, even if the transaction was aborted later
//! ```

use std::sync::atomic::Ordering;
use std::sync::{Arc, mpsc};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::Result;
use rdkafka::consumer::ConsumerGroupMetadata;
use rdkafka::error::{KafkaError, RDKafkaError, RDKafkaErrorCode as Code};
use rdkafka::producer::Producer as _;
use rdkafka::topic_partition_list::TopicPartitionList;

use crate::event::{End, EventKind, Process};
use crate::sender::Sender;
use crate::workload::Workload;

const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a call is repeated if its error is retriable.
const TRY_TIME_MAX: Duration = Duration::from_secs(60);
/// Less than the transaction timeout: later offsets would be useless.
const OFFSETS_TIME_MAX: Duration = Duration::from_secs(10);
/// Delay before a client is opened again with an id that was refused.
const REFUSED_PAUSE: Duration = Duration::from_millis(200);
/// The coordinator aborts longer transactions. The client fails its records no later than that.
const TRANSACTION_TIMEOUT_MS: &str = "15000";

/// The state of the client after a call.
pub enum After {
    Committed,
    Aborted,
    /// Only a new client can continue.
    GiveUp(String),
}

pub struct Producer {
    pub sender: Sender,
    workload: Arc<Workload>,
    id: String,
}

impl Producer {
    /// Opens the only client with this id. `None` if the id was refused, or if the workload has stopped.
    pub fn open(workload: &Arc<Workload>, process: Process, zone: &str, id: &str) -> Result<Option<Producer>> {
        let settings = [
            ("transactional.id", id),
            ("transaction.timeout.ms", TRANSACTION_TIMEOUT_MS),
            ("message.timeout.ms", TRANSACTION_TIMEOUT_MS),
        ];
        let sender = Sender::open(workload, process, zone, &settings)?;
        loop {
            match sender.producer.init_transactions(REQUEST_TIMEOUT) {
                Ok(()) => {
                    let (workload, id) = (workload.clone(), id.to_owned());
                    return Ok(Some(Producer { sender, workload, id }));
                }
                Err(KafkaError::Transaction(error))
                    if error.is_retriable() && !workload.stop.load(Ordering::Relaxed) => {}
                Err(error) => {
                    sender.close(Some(error.to_string()));
                    thread::sleep(REFUSED_PAUSE);
                    return Ok(None);
                }
            }
        }
    }

    /// The op that identifies the transaction.
    pub fn begin(&mut self) -> Result<u64, String> {
        let txn = self.workload.recorder.invoke(self.sender.process, EventKind::Begin { id: self.id.clone() });
        self.sender.begin();
        match self.sender.producer.begin_transaction() {
            Ok(()) => Ok(txn),
            Err(error) => {
                self.record_end(txn, End::Aborted, 0, Some(error.to_string()));
                Err(error.to_string())
            }
        }
    }

    /// Adds offsets to the transaction. If they cannot be sent, the transaction has failed. The call runs in a separate
    /// thread, because it may never return: librdkafka 2.12 may wait for a connection to the coordinator that it has
    /// already closed, because the coordinator was down and missing in Metadata. Such a client is abandoned together
    /// with its thread.
    pub fn send_offsets(
        &self,
        txn: u64,
        offsets: TopicPartitionList,
        group: Arc<ConsumerGroupMetadata>,
    ) -> Result<(), After> {
        let producer = self.sender.producer.clone();
        let (result_sender, result_receiver) = mpsc::sync_channel(1);
        thread::spawn(move || {
            let call = || producer.send_offsets_to_transaction(&offsets, &group, REQUEST_TIMEOUT);
            // After the time limit the receiver no longer exists.
            let _ = result_sender.send(retried(OFFSETS_TIME_MAX, call).1);
        });
        match result_receiver.recv_timeout(OFFSETS_TIME_MAX + 2 * REQUEST_TIMEOUT) {
            Ok(result) => result.map_err(|error| self.abort(txn, Some(error.to_string()))),
            Err(_) => {
                let reason = "the client did not return from sending offsets";
                self.record_end(txn, End::Aborted, 0, Some(reason.to_owned()));
                Err(After::GiveUp(reason.to_owned()))
            }
        }
    }

    pub fn commit(&self, txn: u64) -> After {
        // With a missing record the client must not commit.
        if let Err(error) = self.sender.producer.flush(TRY_TIME_MAX) {
            return self.abort(txn, Some(error.to_string()));
        }
        if self.sender.has_undelivered() {
            return self.abort(txn, None);
        }
        self.workload.recorder.write(self.sender.process, txn, EventKind::Committing);
        let (attempts, result) = retried(TRY_TIME_MAX, || self.sender.producer.commit_transaction(REQUEST_TIMEOUT));
        let Err(error) = result else {
            self.sender.committed();
            self.record_end(txn, End::Committed, attempts, None);
            return After::Committed;
        };
        let (end, after) = match &error {
            KafkaError::Transaction(refusal) if attempts == 1 && is_definite(refusal) => {
                (End::Refused, After::GiveUp(error.to_string()))
            }
            KafkaError::Transaction(refusal) if refusal.txn_requires_abort() => (End::Unknown, self.try_abort()),
            _ => (End::Unknown, After::GiveUp(error.to_string())),
        };
        self.record_end(txn, end, attempts, Some(error.to_string()));
        after
    }

    pub fn abort(&self, txn: u64, reason: Option<String>) -> After {
        let after = self.try_abort();
        self.record_end(txn, End::Aborted, 0, reason);
        after
    }

    /// Leaves the transaction open; the client will be dropped.
    pub fn leave(&self, txn: u64) {
        self.record_end(txn, End::Aborted, 0, None);
    }

    /// The call discards queued records and waits for those in flight. Only a poll delivers their reports, so the call
    /// runs in another thread.
    fn try_abort(&self) -> After {
        let producer = self.sender.producer.clone();
        let (result_sender, result_receiver) = mpsc::sync_channel(1);
        thread::spawn(move || {
            let call = || producer.abort_transaction(REQUEST_TIMEOUT);
            // After the time limit the receiver no longer exists.
            let _ = result_sender.send(retried(TRY_TIME_MAX, call).1);
        });
        let began = Instant::now();
        while began.elapsed() < TRY_TIME_MAX + 2 * REQUEST_TIMEOUT {
            self.sender.wait_for_results();
            match result_receiver.try_recv() {
                Ok(Ok(())) => return After::Aborted,
                Ok(Err(error)) => return After::GiveUp(error.to_string()),
                Err(_) => {}
            }
        }
        After::GiveUp("the client did not return from aborting".to_owned())
    }

    fn record_end(&self, txn: u64, end: End, attempts: u32, error: Option<String>) {
        self.workload.recorder.write(self.sender.process, txn, EventKind::Ended { end, attempts, error });
    }
}

/// The result of the last of several calls.
fn retried(time_max: Duration, call: impl Fn() -> Result<(), KafkaError>) -> (u32, Result<(), KafkaError>) {
    let (began, mut attempts) = (Instant::now(), 1);
    loop {
        match call() {
            Err(KafkaError::Transaction(error)) if error.is_retriable() && began.elapsed() < time_max => attempts += 1,
            result => return (attempts, result),
        }
    }
}

/// Whether the coordinator returned that it will never commit this transaction.
fn is_definite(error: &RDKafkaError) -> bool {
    matches!(
        error.code(),
        Code::Fenced
            | Code::ProducerFenced
            | Code::InvalidProducerEpoch
            | Code::InvalidTransactionalState
            | Code::InvalidProducerIdMapping
            | Code::TransactionalIdAuthorizationFailed
    )
}
