//! An idempotent producer that sends runs of new values and records the result of each.

use std::collections::HashMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use anyhow::Result;
use rdkafka::ClientContext;
use rdkafka::error::{KafkaError, RDKafkaErrorCode};
use rdkafka::message::{Header, Message as _, OwnedHeaders};
use rdkafka::producer::{BaseProducer, BaseRecord, DeliveryResult, Producer as _, ProducerContext, PurgeConfig};
use rdkafka_cases::client;

use crate::event::{EventKind, Isolation, Key, Outcome, Process, SendStatus, Value, value};
use crate::outcome;
use crate::record::{HEADER_NAME, Stamp};
use crate::workload::Workload;

/// The transaction in which values are sent, and the values that they copy.
#[derive(Clone, Copy)]
pub struct Within {
    pub txn: u64,
    pub copy_of: Option<(Key, Value)>,
}

/// An op with pending results.
struct Pending {
    key: Key,
    first: Value,
    statuses: Vec<Option<(SendStatus, Option<String>)>>,
    remaining: u64,
}

/// Receives delivery reports, in the thread that polls the producer.
pub struct DeliveryTracker {
    process: Process,
    workload: Arc<Workload>,
    is_transactional: bool,
    pending: Mutex<HashMap<u64, Pending>>,
    /// The offset after the last acknowledged record of each key since the transaction began.
    undecided: Mutex<HashMap<Key, i64>>,
    /// Number of records with another result since the transaction began.
    undelivered: AtomicU64,
}

/// Identifies a record: its op and its index in it.
type Place = Box<(u64, usize)>;

impl ClientContext for DeliveryTracker {}

impl ProducerContext for DeliveryTracker {
    type DeliveryOpaque = Place;

    fn delivery(&self, result: &DeliveryResult<'_>, place: Place) {
        let key = match result {
            Ok(message) => self.workload.key_of(message.topic(), message.partition()),
            Err((_, message)) => self.workload.key_of(message.topic(), message.partition()),
        };
        let (status, error) = outcome::of(result);
        if let (Some(key), SendStatus::At(offset)) = (key, status) {
            // A restore may drop the records of an open transaction, so scans must not wait for them.
            if self.is_transactional {
                let mut undecided = self.undecided.lock().expect("no holder panics");
                let next = undecided.entry(key).or_default();
                *next = (*next).max(offset + 1);
            } else {
                self.workload.acknowledged(Isolation::Uncommitted, key, offset + 1);
                self.workload.acknowledged(Isolation::Committed, key, offset + 1);
            }
        }
        self.record_result(*place, status, error);
    }
}

impl DeliveryTracker {
    fn record_result(&self, (op, index): (u64, usize), status: SendStatus, error: Option<String>) {
        if !matches!(status, SendStatus::At(_) | SendStatus::Somewhere) {
            self.undelivered.fetch_add(1, Ordering::Relaxed);
        }
        let mut all = self.pending.lock().expect("no holder panics");
        let Some(pending) = all.get_mut(&op) else {
            return;
        };
        pending.statuses[index] = Some((status, error));
        pending.remaining -= 1;
        if pending.remaining == 0 {
            let pending = all.remove(&op).expect("it was there");
            drop(all);
            self.record_outcomes(op, pending);
        }
    }

    fn record_outcomes(&self, op: u64, pending: Pending) {
        let no_result = || (SendStatus::Unknown, Some("no delivery report".to_owned()));
        let mut outcomes: Vec<Outcome> = Vec::new();
        for (value, status) in (pending.first..).zip(pending.statuses) {
            let (status, error) = status.unwrap_or_else(no_result);
            match outcomes.last_mut() {
                Some(last) if last.error == error && continues(last.status, last.count, status) => last.count += 1,
                _ => outcomes.push(Outcome { value, count: 1, status, error }),
            }
        }
        self.workload.recorder.write(self.process, op, EventKind::Sent { key: pending.key, outcomes });
    }

    /// The client was closed: all pending records have an unknown result.
    fn give_up(&self) {
        let unfinished = std::mem::take(&mut *self.pending.lock().expect("no holder panics"));
        unfinished.into_iter().for_each(|(op, pending)| self.record_outcomes(op, pending));
    }
}

fn continues(before: SendStatus, count: u64, status: SendStatus) -> bool {
    match (before, status) {
        (SendStatus::At(first), SendStatus::At(offset)) => first + count as i64 == offset,
        (before, status) => before == status,
    }
}

/// One client from opening to closing.
pub struct Sender {
    pub process: Process,
    pub producer: Arc<BaseProducer<DeliveryTracker>>,
    sequences: HashMap<Key, u64>,
}

impl Sender {
    pub fn open(workload: &Arc<Workload>, process: Process, zone: &str, settings: &[(&str, &str)]) -> Result<Sender> {
        let mut config = client::producer_config(workload.bootstrap(), &workload.client_id(zone));
        config.set("acks", "all");
        for (name, value) in settings {
            config.set(*name, *value);
        }
        let tracker = DeliveryTracker {
            process,
            workload: workload.clone(),
            is_transactional: config.get("transactional.id").is_some(),
            pending: Mutex::default(),
            undecided: Mutex::default(),
            undelivered: AtomicU64::new(0),
        };
        Ok(Sender { process, producer: Arc::new(config.create_with_context(tracker)?), sequences: HashMap::new() })
    }

    /// Sends `count` new values.
    pub fn send(&mut self, key: Key, count: u64, within: Option<Within>) {
        let workload = self.producer.context().workload.clone();
        let (topic, partition) = workload.place_of(key);
        let sequence = self.sequences.entry(key).or_default();
        let first = value(self.process, *sequence);
        *sequence += count;
        let (txn, copy_of) = (within.map(|within| within.txn), within.and_then(|within| within.copy_of));
        let op = workload.recorder.invoke(self.process, EventKind::Send { key, value: first, count, txn, copy_of });
        let statuses = (0..count).map(|_| None).collect();
        let pending = Pending { key, first, statuses, remaining: count };
        self.producer.context().pending.lock().expect("no holder panics").insert(op, pending);
        for index in 0..count as usize {
            let stamp =
                Stamp { run: workload.recorder.run, process: self.process, op, key, value: first + index as u64 };
            self.send_record(&topic, partition, &stamp, index, workload.value_bytes);
        }
        self.producer.poll(Duration::ZERO);
    }

    fn send_record(&self, topic: &str, partition: i32, stamp: &Stamp, index: usize, value_bytes: usize) {
        let (key, payload) = (stamp.value.to_be_bytes(), stamp.payload(value_bytes));
        let headers = OwnedHeaders::new().insert(Header { key: HEADER_NAME, value: Some(&key) });
        let mut record = BaseRecord::with_opaque_to(topic, Box::new((stamp.op, index)))
            .partition(partition)
            .key(&key[..])
            .payload(&payload[..])
            .timestamp(stamp.timestamp())
            .headers(headers);
        loop {
            match self.producer.send(record) {
                Ok(()) => return,
                Err((KafkaError::MessageProduction(RDKafkaErrorCode::QueueFull), back)) => {
                    record = back;
                    self.wait_for_results();
                }
                // The client did not accept the record, so it is definitely not in the log.
                Err((error, back)) => {
                    return self.producer.context().record_result(
                        *back.delivery_opaque,
                        SendStatus::Refused,
                        Some(error.to_string()),
                    );
                }
            }
        }
    }

    /// Handles the results of the next few milliseconds. rdkafka would spin during the last millisecond of a longer poll.
    pub fn wait_for_results(&self) {
        std::thread::sleep(Duration::from_millis(5));
        self.producer.poll(Duration::from_micros(100));
    }

    pub fn remaining(&self) -> u64 {
        let pending = self.producer.context().pending.lock().expect("no holder panics");
        pending.values().map(|pending| pending.remaining).sum()
    }

    // Reports from now on belong to another transaction.
    pub fn begin(&self) {
        self.producer.context().undecided.lock().expect("no holder panics").clear();
        self.producer.context().undelivered.store(0, Ordering::Relaxed);
    }

    pub fn has_undelivered(&self) -> bool {
        self.producer.context().undelivered.load(Ordering::Relaxed) > 0
    }

    /// All records acknowledged since the beginning are committed.
    pub fn committed(&self) {
        let tracker = self.producer.context();
        for (key, next) in tracker.undecided.lock().expect("no holder panics").drain() {
            tracker.workload.acknowledged(Isolation::Uncommitted, key, next);
            tracker.workload.acknowledged(Isolation::Committed, key, next);
        }
    }

    /// Closes the client. Records without a result are recorded as unknown.
    pub fn close(self, error: Option<String>) {
        self.producer.purge(PurgeConfig::default().queue().inflight());
        let _ = self.producer.flush(Duration::from_secs(1));
        let tracker = self.producer.context();
        tracker.give_up();
        let recorder = &tracker.workload.recorder;
        recorder.write(self.process, recorder.op(), EventKind::Closed { error });
    }
}
