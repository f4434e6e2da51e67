//! Writes the fetched records of all mirrors as objects, and commits them in order.
//!
//! It shares no queue with producers. Nothing is retried here: after a failure, the fetcher reads its position again.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use anyhow::bail;
use futures::future::join_all;
use futures::stream::{FuturesOrdered, FuturesUnordered, StreamExt};
use milepost_base::rpc;
use milepost_records::commit::{ObjectInFlight, decode_commit_response};
use milepost_records::ingest::RELAXED_WAIT_MAX;
use milepost_records::upload::{UploadConfig, Uploader, crc32c_of_batches};
use milepost_shard::{CopiedPart, EntryOutcome, MirrorEntry, ShardEntry};
use milepost_storage::layout::{ObjectBuilder, SectionContents};
use milepost_storage::{Durable, UploadKind};
use milepost_types::{ObjectId, Partition, ShardId, StorageClass};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};
use tokio::time::{Instant, sleep_until};
use tracing::{debug, warn};

use super::assignment::CopiedTopic;
use super::findings::Findings;
use super::local_cluster::LocalCluster;
use super::records::CheckedRecords;
use super::source::text;

/// Usually the memory is the lower limit.
const OBJECTS_IN_FLIGHT_MAX: usize = 64;
/// Until the fetcher of a part that was not appended tries again.
const FAILURE_PAUSE: Duration = Duration::from_secs(1);

/// Has the store and the counters. Its queue and lanes are not used.
pub(crate) type ObjectWriter = Uploader;

/// The memory permits limit the queue.
pub(super) type Uploads = mpsc::UnboundedSender<Fetched>;

pub(super) struct Fetched {
    pub parts: Vec<Part>,
    pub memory: OwnedSemaphorePermit,
}

pub(super) struct Part {
    pub mirror: String,
    pub topic: Arc<CopiedTopic>,
    pub partition: Partition,
    pub shard: ShardId,
    /// Has the batches of `records`.
    pub entry: CopiedPart,
    pub records: CheckedRecords,
    pub skipped_records: u64,
    pub feedback: Arc<Feedback>,
}

/// For the fetcher of a partition, from its position on.
#[derive(Default)]
pub(super) struct Feedback {
    /// A part may be missing, so the later ones are useless.
    pub is_lost: AtomicBool,
    pub pause_ms: AtomicU64,
}

#[derive(Default)]
struct Buffer {
    parts: Vec<Part>,
    bytes: usize,
    memory: Vec<OwnedSemaphorePermit>,
}

/// Parts that are dropped without a result are lost.
struct Unconfirmed(Vec<Part>);

impl Drop for Unconfirmed {
    fn drop(&mut self) {
        self.0.iter().for_each(Part::lose);
    }
}

struct Upload {
    /// No pointer refers to it if no part has batches, or all are lost. It is not stored then.
    object: anyhow::Result<ObjectId>,
    parts: Unconfirmed,
    _in_flight: ObjectInFlight,
    _memory: Arc<Vec<OwnedSemaphorePermit>>,
}

impl Part {
    fn lose(&self) {
        self.feedback.pause_ms.store(FAILURE_PAUSE.as_millis() as u64, Relaxed);
        self.feedback.is_lost.store(true, Relaxed);
    }

    fn is_lost(&self) -> bool {
        self.feedback.is_lost.load(Relaxed)
    }
}

/// One for all mirrors and restores of a broker.
pub(super) struct CopyUploader {
    pub local: Arc<LocalCluster>,
    pub findings: Arc<Findings>,
    pub object_bytes: usize,
    pub copied_bytes: Arc<AtomicU64>,
}

impl CopyUploader {
    pub(super) async fn upload(&self, writer: Arc<ObjectWriter>, mut fetched: mpsc::UnboundedReceiver<Fetched>) {
        let permits = Arc::new(Semaphore::new(Semaphore::MAX_PERMITS));
        let (mut buffer, mut due) = (Buffer::default(), Instant::now());
        let (mut uploads, mut commit) = (FuturesOrdered::new(), FuturesUnordered::new());
        loop {
            let has_room = uploads.len() < OBJECTS_IN_FLIGHT_MAX;
            tokio::select! {
                biased;
                Some(()) = commit.next() => {}
                Some(upload) = uploads.next(), if commit.is_empty() => commit.extend(Result::ok(upload).map(|of| self.commit(&writer, of))),
                () = sleep_until(due), if !buffer.parts.is_empty() && has_room => {
                    let Buffer { parts, memory, .. } = std::mem::take(&mut buffer);
                    let memory = Arc::new(memory);
                    for (class, parts) in group_by(parts, |part| part.topic.class) {
                        let in_flight = writer.settled.begin(permits.clone().try_acquire_owned().expect("no limit"));
                        uploads.push_back(tokio::spawn(store(writer.clone(), class, parts, in_flight, memory.clone())));
                    }
                }
                next = fetched.recv(), if buffer.bytes < self.object_bytes => {
                    let Some(Fetched { parts, memory }) = next else { return };
                    if buffer.parts.is_empty() {
                        due = Instant::now() + RELAXED_WAIT_MAX;
                    }
                    buffer.bytes += parts.iter().map(|part| part.records.bytes.len()).sum::<usize>();
                    buffer.parts.extend(parts);
                    buffer.memory.push(memory);
                    if buffer.bytes >= self.object_bytes {
                        due = Instant::now();
                    }
                }
            }
        }
    }

    async fn commit(&self, writer: &ObjectWriter, mut upload: Upload) {
        let parts = std::mem::take(&mut upload.parts.0);
        let commits = group_by(parts, |part| part.shard).into_iter().map(|(shard, parts)| {
            let object = &upload.object;
            async move {
                let result = match object {
                    Ok(object) => self.commit_parts(writer, *object, shard, &parts).await.map_err(|e| text(&e)),
                    Err(e) => Err(format!("an object was not stored: {}", text(e))),
                };
                parts.iter().filter(|_| result.is_err()).for_each(Part::lose);
                for part in parts.chunk_by(|a, b| a.mirror == b.mirror).map(|of_mirror| &of_mirror[0]) {
                    self.findings.set_problem(&part.mirror, None, &format!("shard {shard}"), result.clone().err());
                }
            }
        });
        join_all(commits).await;
    }

    async fn commit_parts(
        &self,
        writer: &ObjectWriter,
        object: ObjectId,
        shard: ShardId,
        parts: &[Part],
    ) -> anyhow::Result<()> {
        let entries = parts.iter().map(|part| part.entry.clone()).collect();
        let entry = ShardEntry::Mirror(MirrorEntry::Append { object, parts: entries });
        let response = self.local.call_leader(shard, rpc::PROPOSE_SHARD_ENTRY, &entry.encode()).await?;
        let (throttle_time, results) = match decode_commit_response(&response)? {
            (throttle_time, EntryOutcome::PartitionResults(results)) if results.len() == parts.len() => {
                (throttle_time, results)
            }
            _ => bail!("local shard {shard} has fenced this broker"),
        };
        for (part, result) in parts.iter().zip(results) {
            if let Err(rejection) = result {
                debug!(partition = ?part.partition, ?rejection, "copied batches rejected");
                part.lose();
                continue;
            }
            let bytes = part.entry.batches.iter().map(|batch| u64::from(batch.len)).sum();
            self.copied_bytes.fetch_add(bytes, Relaxed);
            writer.served_bytes.add_produced(shard, bytes);
            part.feedback.pause_ms.fetch_max(throttle_time.as_millis() as u64, Relaxed);
            if part.skipped_records > 0 {
                let (topic, partition, records) = (&part.topic.name, part.partition.index, part.skipped_records);
                warn!(
                    mirror = part.mirror,
                    topic, partition, records, "the source deleted records before they were copied"
                );
                self.findings.add_skipped(&part.mirror, part.partition.topic, records);
            }
        }
        Ok(())
    }
}

/// Keeps the order, and leaves out lost parts.
fn group_by<K: Ord>(parts: Vec<Part>, key: impl Fn(&Part) -> K) -> BTreeMap<K, Vec<Part>> {
    let mut groups: BTreeMap<K, Vec<Part>> = BTreeMap::new();
    parts.into_iter().filter(|part| !part.is_lost()).for_each(|part| groups.entry(key(&part)).or_default().push(part));
    groups
}

async fn store(
    writer: Arc<ObjectWriter>,
    class: StorageClass,
    parts: Vec<Part>,
    in_flight: ObjectInFlight,
    memory: Arc<Vec<OwnedSemaphorePermit>>,
) -> Upload {
    let UploadConfig { broker, epoch, .. } = writer.config;
    let (sequence, attempt) = (in_flight.sequence, ObjectId::COPIES_ATTEMPT);
    let id = ObjectId { broker, epoch, sequence, attempt, class, ..ObjectId::default() };
    let mut parts = Unconfirmed(parts);
    let object = put(&writer, id, &mut parts.0).await;
    Upload { object, parts, _in_flight: in_flight, _memory: memory }
}

/// Sets the position of each part in the object.
async fn put(writer: &ObjectWriter, id: ObjectId, parts: &mut [Part]) -> anyhow::Result<ObjectId> {
    parts.sort_by_key(|part| (part.shard, part.partition));
    let mut builder = ObjectBuilder::new();
    for of_partition in parts.chunk_by_mut(|a, b| a.partition == b.partition) {
        let mut start = builder.bytes();
        for part in of_partition.iter_mut() {
            part.entry.start = start;
            start += part.records.bytes.len() as u64;
        }
        if start > builder.bytes() {
            builder.push(section(of_partition))?;
        }
    }
    if builder.is_empty() {
        return Ok(id);
    }
    let (bytes, sections) = builder.finish();
    // Directory buckets need one buffer.
    let bytes = if id.class == StorageClass::Zonal { bytes.into_joined() } else { bytes };
    let ObjectWriter { store, paths, hedger, .. } = writer;
    let turn = UploadKind::Mirrored.window(&**store).enter(bytes.len());
    turn.wait().await;
    if parts.iter().all(Part::is_lost) {
        return Ok(id);
    }
    let deadline = Instant::now() + writer.config.put_timeout + turn.patience();
    let stored = Durable::put_hedged(&**store, paths, id, bytes.clone(), deadline, hedger, Some(&turn)).await;
    writer.object_access.add_written(id, sections.iter().map(|section| (section.partition.topic, section.range.len)));
    let stored = stored.inspect_err(|_| _ = writer.counters.failed.fetch_add(1, Relaxed))?;
    writer.counters.objects.fetch_add(1, Relaxed);
    writer.counters.object_bytes.fetch_add(stored.len(), Relaxed);
    writer.cache.insert(*stored.id(), bytes);
    Ok(stored.into())
}

/// Takes the records of a partition's parts.
fn section(parts: &mut [Part]) -> SectionContents {
    let records: Vec<CheckedRecords> = parts.iter_mut().map(|part| std::mem::take(&mut part.records)).collect();
    let records = records.iter().filter(|records| !records.bytes.is_empty());
    let prefixes: Vec<_> = records.clone().flat_map(|records| records.prefixes.iter().copied()).collect();
    let batches = parts.iter().flat_map(|part| &part.entry.batches);
    SectionContents {
        shard: parts[0].shard,
        partition: parts[0].partition,
        slices: records.clone().map(|records| records.bytes.clone()).collect(),
        crc32c: crc32c_of_batches(&prefixes),
        batch_count: prefixes.len() as u32,
        record_count: records.clone().fold(0, |sum, records| sum.saturating_add(records.record_count)),
        min_timestamp: records.map(|records| records.min_timestamp).min().unwrap_or(-1),
        max_timestamp: batches.map(|batch| batch.max_timestamp).max().unwrap_or(-1),
    }
}
