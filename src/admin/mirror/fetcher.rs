//! Fetches partitions from one leader of the source, and passes their records to the uploader without waiting for commits.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use anyhow::{Context, anyhow};
use kafka_protocol::ResponseError;
use kafka_protocol::messages::FetchRequest;
use kafka_protocol::messages::fetch_request::{FetchPartition, FetchTopic};
use kafka_protocol::messages::fetch_response::PartitionData;
use milepost_base::config::HostPort;
use milepost_base::kafka_client::requests::PartitionAtLeader;
use milepost_base::runtime::now_ms;
use milepost_client::BrokerError;
use milepost_records::fetch::PartitionLocation;
use milepost_records::fetch::timestamp_search::{EARLIEST, LATEST};
use milepost_shard::{COPIED_OFFSET_MAX, CopiedBatch, CopiedPart};
use milepost_types::{LeaderEpoch, Offset, Partition, Slot, Timestamp, TopicId};
use tokio::sync::watch;
use tokio::time::{Instant, sleep, sleep_until};

use super::assignment::{AssignedPartition, Assignment, FetchContext};
use super::divergence::{CopyEnd, RESTORE_EPOCHS};
use super::local_offsets::LocalOffsets;
use super::records::{self, CheckedRecords, Continuation, Refusal};
use super::source::{check, text};
use super::uploader::{Feedback, Fetched, Part};

const FETCH_BYTES_MAX: usize = 4 << 20;
/// The source waits this long for a quarter of a full response.
const FETCH_WAIT_MS: i32 = 500;
const RETRY_PAUSE: Duration = Duration::from_millis(500);
/// Partitions without a backlog come first in a request, except in one of this many. The source returns a batch above the
/// limit only for the first partition with records.
const FAIR_FETCH_INTERVAL: u64 = 4;

pub(super) struct Fetcher {
    context: Arc<FetchContext>,
    assignment: watch::Receiver<Assignment>,
    leader: HostPort,
    bytes_per_second: Option<f64>,
    cursors: BTreeMap<Partition, Cursor>,
    fetch_count: u64,
}

struct Cursor {
    assigned: AssignedPartition,
    /// `None` until it is read from the shard.
    position: Option<Position>,
    paused_until: Instant,
    has_backlog: bool,
    has_problem: bool,
    /// The number of the last fetch that returned records, or after which none were left.
    served: u64,
}

/// The state of a copy after all parts that were passed to the uploader.
struct Position {
    offsets: LocalOffsets,
    /// Above the end of the copy if the source's log starts there.
    fetch_offset: Offset,
    /// The leader epoch of the source in which it had the end of the copy.
    confirmed_in: Option<LeaderEpoch>,
    slot: Slot,
    feedback: Arc<Feedback>,
}

impl Fetcher {
    pub fn new(context: Arc<FetchContext>, mut assignment: watch::Receiver<Assignment>) -> Fetcher {
        assignment.mark_changed();
        let leader = assignment.borrow().leader.clone();
        Fetcher { context, assignment, leader, bytes_per_second: None, cursors: BTreeMap::new(), fetch_count: 0 }
    }

    pub async fn run(mut self) {
        while let Ok(has_changed) = self.assignment.has_changed() {
            if has_changed {
                self.take_assignment();
            }
            self.locate().await;
            let result = self.fetch().await;
            if result.is_err() {
                self.context.needs_metadata.store(true, Relaxed);
                sleep(RETRY_PAUSE).await;
            }
            self.report_connection(result.as_ref().err().map(text));
        }
        self.report_connection(None);
        self.cursors.keys().for_each(|partition| self.report(*partition, None));
    }

    fn take_assignment(&mut self) {
        let Assignment { leader, partitions, bytes_per_second } = self.assignment.borrow_and_update().clone();
        self.cursors.keys().filter(|id| !partitions.contains_key(id)).for_each(|id| self.report(*id, None));
        let mut previous = std::mem::take(&mut self.cursors);
        for (id, assigned) in partitions {
            let cursor = match previous.remove(&id).filter(|of| of.assigned.topic.revision == assigned.topic.revision) {
                Some(cursor) => Cursor { assigned, ..cursor },
                None => {
                    let paused_until = Instant::now();
                    Cursor { assigned, position: None, paused_until, has_backlog: false, has_problem: false, served: 0 }
                }
            };
            self.cursors.insert(id, cursor);
        }
        (self.leader, self.bytes_per_second) = (leader, bytes_per_second);
    }

    /// Applies the feedback of the uploader, and reads missing positions.
    async fn locate(&mut self) {
        let now = Instant::now();
        for cursor in self.cursors.values_mut() {
            let Some(Position { feedback, .. }) = &cursor.position else { continue };
            let pause = Duration::from_millis(feedback.pause_ms.swap(0, Relaxed));
            cursor.paused_until = cursor.paused_until.max(now + pause);
            cursor.position.take_if(|position| position.feedback.is_lost.load(Relaxed));
        }
        let missing = self.cursors.iter().filter(|(_, cursor)| cursor.position.is_none() && cursor.paused_until <= now);
        let missing: Vec<_> = missing.map(|(id, of)| (*id, of.assigned.shard, of.assigned.topic.epoch_base)).collect();
        let found = self.context.copying.logs.local_offsets(missing.iter().copied()).await;
        for ((id, shard, _), offsets) in missing.into_iter().zip(found) {
            let slots = &self.context.slots;
            let position = async {
                let (offsets, slot) = (offsets?, slots.resolve(shard, id).await?);
                anyhow::Ok(Position {
                    offsets,
                    fetch_offset: offsets.end,
                    confirmed_in: None,
                    slot,
                    feedback: Arc::default(),
                })
            };
            match position.await {
                Ok(position) => self.cursor_mut(id).position = Some(position),
                // Each attempt delays the other partitions.
                Err(e) => self.pause(id, &e, 10 * RETRY_PAUSE),
            }
        }
    }

    async fn fetch(&mut self) -> anyhow::Result<()> {
        let context = self.context.clone();
        let next_fetch = *context.next_fetch.lock().expect("no holder panics");
        if next_fetch > Instant::now() {
            // In steps, so that a new rate or assignment takes effect.
            sleep_until(next_fetch.min(Instant::now() + RETRY_PAUSE)).await;
            return Ok(());
        }
        let bytes_max = FETCH_BYTES_MAX.min(context.copying.memory_bytes / 4);
        let bytes_max = self.bytes_per_second.map_or(bytes_max, |rate| bytes_max.min(rate as usize).max(1));
        let memory = context.copying.memory.clone().acquire_many_owned(bytes_max as u32).await;
        let mut memory = memory.expect("it is never closed");
        let (request, mut requested) = self.request(bytes_max as i32);
        if requested.is_empty() {
            drop(memory);
            sleep(RETRY_PAUSE).await;
            return Ok(());
        }
        let response = context.source.send(&self.leader, &request).await?;
        check(response.error_code, "Read")?;
        let mut returned = BTreeMap::new();
        for topic in response.responses {
            let with_id =
                |data: PartitionData| Some((requested.remove(&(topic.topic_id.into(), data.partition_index))?, data));
            returned.extend(topic.partitions.into_iter().filter_map(with_id));
        }
        let parts = self.accept_response(returned).await;
        let bytes: usize = parts.iter().map(|part| part.records.bytes.len()).sum();
        if let Some(rate) = self.bytes_per_second {
            let mut next_fetch = context.next_fetch.lock().expect("no holder panics");
            *next_fetch = Instant::now().max(*next_fetch) + Duration::from_secs_f64(bytes as f64 / rate.max(1.0));
        }
        if !parts.is_empty() {
            drop(memory.split(bytes_max.saturating_sub(bytes)));
            // Fails when the broker stops.
            let _ = context.uploads.send(Fetched { parts, memory });
        }
        Ok(())
    }

    /// Also returns the requested partitions, by their ids at the source.
    fn request(&mut self, bytes_max: i32) -> (FetchRequest, HashMap<(TopicId, i32), Partition>) {
        self.fetch_count += 1;
        let (now, is_fair) = (Instant::now(), self.fetch_count.is_multiple_of(FAIR_FETCH_INTERVAL));
        let ready = self.cursors.iter().filter(|(_, cursor)| cursor.paused_until <= now);
        let mut ready: Vec<_> =
            ready.filter_map(|(id, cursor)| Some((*id, cursor, cursor.position.as_ref()?))).collect();
        ready.sort_by_key(|(_, cursor, _)| (cursor.has_backlog && !is_fair, cursor.served));
        let topics = ready.chunk_by(|a, b| a.0.topic == b.0.topic).map(|of_topic| {
            let partitions = of_topic.iter().map(|(id, cursor, position)| {
                FetchPartition::default()
                    .with_partition(id.index)
                    .with_current_leader_epoch(cursor.assigned.leader_epoch.0)
                    .with_fetch_offset(position.fetch_offset.0)
                    .with_partition_max_bytes(bytes_max)
            });
            let source_id = of_topic[0].1.assigned.topic.source_id;
            FetchTopic::default().with_topic_id(source_id.into()).with_partitions(partitions.collect())
        });
        let request = FetchRequest::default().with_max_wait_ms(FETCH_WAIT_MS).with_min_bytes(bytes_max / 4 + 1);
        let request = request.with_max_bytes(bytes_max).with_topics(topics.collect());
        (request, ready.iter().map(|(id, cursor, _)| ((cursor.assigned.topic.source_id, id.index), *id)).collect())
    }

    async fn accept_response(&mut self, returned: BTreeMap<Partition, PartitionData>) -> Vec<Part> {
        let (mut parts, mut out_of_range, mut unconfirmed) = (Vec::new(), Vec::new(), BTreeMap::new());
        let mut stale_after = BTreeMap::new();
        for (id, data) in returned {
            if data.error_code == ResponseError::OffsetOutOfRange.code() {
                out_of_range.push(id);
                continue;
            }
            let log_start = Offset(data.log_start_offset).clamp(Offset(0), COPIED_OFFSET_MAX);
            let last_epoch = self.position(id).offsets.last_epoch;
            let has_new_epoch = |first: &CopiedBatch| last_epoch.is_some_and(|last| first.leader_epoch != last);
            // A new leader may lack the end of the copy, also if it returns no records.
            let is_new_leader = self.position(id).confirmed_in != Some(self.cursors[&id].assigned.leader_epoch);
            let checked = match self.check_records(id, &data).await {
                Ok(records) => self.refuse_stale(id, records, log_start, &mut stale_after).await,
                Err(e) => Err(e),
            };
            match checked {
                Ok(records)
                    if is_new_leader
                        || records.begins_with_gap
                        || records.batches.first().is_some_and(has_new_epoch) =>
                {
                    unconfirmed.insert(id, Some((records, log_start, data.high_watermark)));
                }
                Ok(records) => parts.extend(self.accept(id, records, log_start, data.high_watermark)),
                Err(e) => match e.downcast_ref() {
                    None | Some(Refusal::Damaged(_)) => self.pause(id, &e, RETRY_PAUSE),
                    Some(refusal) => self.fail(id, &refusal.to_string()).await,
                },
            }
        }
        unconfirmed.extend(self.skip_deleted(out_of_range, &mut parts).await.into_iter().map(|id| (id, None)));
        let follows_restore = |id: Partition, records: &CheckedRecords| {
            let epochs = records.batches.first().zip(self.position(id).offsets.last_epoch);
            records.begins_with_gap
                || epochs.is_some_and(|(next, last)| next.leader_epoch.0.saturating_sub(last.0) >= RESTORE_EPOCHS)
        };
        let ids = unconfirmed.iter().map(|(&id, of)| (id, of.as_ref().is_some_and(|of| follows_restore(id, &of.0))));
        for id in self.confirm(ids.collect()).await {
            self.position_mut(id).confirmed_in = Some(self.cursors[&id].assigned.leader_epoch);
            match unconfirmed.remove(&id).flatten() {
                Some((records, log_start, end)) => parts.extend(self.accept(id, records, log_start, end)),
                // The high watermark of a new leader may be lower for a moment.
                None => self.pause(id, &anyhow!("the source's log ends before the copy"), RETRY_PAUSE),
            }
        }
        parts
    }

    async fn check_records(&self, id: Partition, data: &PartitionData) -> anyhow::Result<CheckedRecords> {
        check(data.error_code, "Read")?;
        let (topic, offsets) = (&self.cursors[&id].assigned.topic, self.position(id).offsets);
        // Otherwise no earlier record is left that a missing tombstone or marker could concern.
        let has_records = offsets.log_start.max(Offset(data.log_start_offset)) < offsets.end;
        let is_stale = has_records && topic.stale_at.is_some_and(|time| time < now_ms());
        let copy = Continuation { offset: offsets.end, epoch_base: topic.epoch_base, is_stale };
        records::check_without_blocking(data.records.clone().unwrap_or_default(), copy).await
    }

    /// After a pause or an outage, the configs of the copy may be outdated. So cleaned records are also checked with those of the
    /// source. `stale_after` has the limits that were read for this response.
    async fn refuse_stale(
        &self,
        id: Partition,
        records: CheckedRecords,
        log_start: Offset,
        stale_after: &mut BTreeMap<TopicId, Option<Timestamp>>,
    ) -> anyhow::Result<CheckedRecords> {
        let offsets = self.position(id).offsets;
        let has_records = offsets.log_start.max(log_start) < offsets.end;
        let Some(offset) = records.cleaned_from.filter(|_| has_records) else { return Ok(records) };
        let after_ms = match stale_after.get(&id.topic).copied() {
            Some(after_ms) => after_ms,
            None => self.context.source.stale_after_ms(&self.cursors[&id].assigned.topic.name).await?,
        };
        stale_after.insert(id.topic, after_ms);
        let caught_up_at =
            self.context.copying.local.cluster.view().mirror_topic(id.topic).map(|copy| copy.caught_up_at);
        let is_stale = caught_up_at.zip(after_ms).is_some_and(|(time, ms)| time.saturating_add(ms) < now_ms());
        if is_stale { Err(Refusal::Stale(offset).into()) } else { Ok(records) }
    }

    /// Continues at the source's log start. Returns the partitions whose copies end after it.
    async fn skip_deleted(&mut self, ids: Vec<Partition>, parts: &mut Vec<Part>) -> Vec<Partition> {
        if ids.is_empty() {
            return ids;
        }
        let partitions: Vec<_> = ids.iter().map(|id| self.source_partition(*id)).collect();
        let list = |timestamp| self.context.source.list_offsets(&self.leader, &partitions, timestamp);
        let (starts, ends) = (list(EARLIEST).await, list(LATEST).await);
        let mut ahead = Vec::new();
        for (position, id) in ids.into_iter().enumerate() {
            let [start, end] = [&starts, &ends].map(|all| all.as_ref().and_then(|all| all[position].as_ref().copied()));
            match start.and_then(|start| Ok((start, end?))) {
                Ok((start, _)) if start <= self.position(id).offsets.end => ahead.push(id),
                Ok((start, end)) => {
                    let position = self.position_mut(id);
                    // The shard drops the whole copy, so it cannot diverge.
                    (position.fetch_offset, position.offsets.last_epoch) = (start, None);
                    // Otherwise the first batch may begin before the log start.
                    if start == end {
                        parts.push(self.take_part(id, CheckedRecords::default(), start));
                    }
                }
                Err(e) => self.pause(id, e, RETRY_PAUSE),
            }
        }
        ahead
    }

    /// Takes partitions with their [`CopyEnd::follows_restore`]. Returns those that have not diverged, and fails the topics of
    /// the others.
    async fn confirm(&mut self, partitions: BTreeMap<Partition, bool>) -> Vec<Partition> {
        let (ids, mut confirmed): (Vec<_>, Vec<_>) =
            partitions.keys().copied().partition(|id| self.position(*id).offsets.last_epoch.is_some());
        let ends = ids.iter().filter_map(|&id| {
            let (offsets, AssignedPartition { topic, shard, .. }) =
                (self.position(id).offsets, &self.cursors[&id].assigned);
            Some(CopyEnd {
                partition: self.source_partition(id),
                source_id: topic.source_id,
                local: PartitionLocation { partition: id, shard: *shard },
                is_compacted: topic.stale_at.is_some(),
                is_empty: offsets.log_start >= offsets.end,
                follows_restore: partitions[&id],
                offset: offsets.end,
                epoch: offsets.last_epoch?,
            })
        });
        let ends: Vec<CopyEnd> = ends.collect();
        let results = self.context.copying.logs.find_divergence(&self.context.source, &self.leader, &ends).await;
        for (position, id) in ids.into_iter().enumerate() {
            match results.as_ref().and_then(|results| results[position].as_ref()) {
                Ok(None) => confirmed.push(id),
                Ok(Some(reason)) => self.fail(id, reason).await,
                Err(e) => self.pause(id, e, RETRY_PAUSE),
            }
        }
        confirmed
    }

    fn accept(&mut self, id: Partition, records: CheckedRecords, log_start: Offset, source_end: i64) -> Option<Part> {
        let offsets = self.position(id).offsets;
        let has_records = !records.batches.is_empty();
        let log_start = if has_records { log_start } else { log_start.min(offsets.end) };
        let part = (has_records || log_start > offsets.log_start).then(|| self.take_part(id, records, log_start));
        let (has_backlog, fetch_count) = (self.position(id).fetch_offset.0 < source_end, self.fetch_count);
        let cursor = self.cursor_mut(id);
        cursor.has_backlog = has_backlog;
        if has_records || !has_backlog {
            cursor.served = fetch_count;
        }
        if std::mem::take(&mut cursor.has_problem) {
            self.report(id, None);
        }
        part
    }

    /// Moves the position behind the records.
    fn take_part(&mut self, id: Partition, mut records: CheckedRecords, log_start_offset: Offset) -> Part {
        let AssignedPartition { topic, shard, .. } = self.cursors[&id].assigned.clone();
        let first_offset = self.context.first_offsets.of(id);
        let Position { offsets, fetch_offset, slot, feedback, .. } = self.position_mut(id);
        let (batches, expected_offset) = (std::mem::take(&mut records.batches), offsets.end);
        let first = batches.first().map_or(log_start_offset, |batch| batch.base_offset.min(log_start_offset));
        offsets.end = batches.last().map_or(first.max(expected_offset), |batch| batch.last_offset + 1);
        offsets.log_start = log_start_offset.min(offsets.end);
        let epochs = batches.iter().map(|batch| batch.leader_epoch).filter(|epoch| epoch.0 >= 0);
        offsets.last_epoch = offsets.last_epoch.max(epochs.max());
        *fetch_offset = offsets.end.max(*fetch_offset);
        let wanted = if expected_offset > Offset(0) { Some(expected_offset) } else { first_offset };
        let skipped_records = wanted.map_or(0, |wanted| (first - wanted).max(0) as u64);
        let entry =
            CopiedPart { slot: *slot, revision: topic.revision, expected_offset, log_start_offset, start: 0, batches };
        let feedback = feedback.clone();
        Part {
            mirror: self.context.source.name.clone(),
            topic,
            partition: id,
            shard,
            entry,
            records,
            skipped_records,
            feedback,
        }
    }

    async fn fail(&mut self, id: Partition, reason: &str) {
        let (reason, revision) =
            (format!("partition {}: {reason}", id.index), self.cursors[&id].assigned.topic.revision);
        let result = self.context.copying.local.fail_topic(id.topic, revision, &reason).await;
        self.cursor_mut(id).paused_until = Instant::now() + 4 * RETRY_PAUSE;
        if let Err(e) = result.context(reason) {
            self.pause(id, &e, RETRY_PAUSE);
        }
    }

    fn pause(&mut self, id: Partition, error: &anyhow::Error, time: Duration) {
        // Elections at the source are normal. The controller reports a partition that stays without a leader.
        let is_leader_change = error.downcast_ref::<BrokerError>().is_some_and(|e| {
            use ResponseError::{FencedLeaderEpoch, NotLeaderOrFollower, UnknownLeaderEpoch};
            matches!(e.code, NotLeaderOrFollower | FencedLeaderEpoch | UnknownLeaderEpoch)
        });
        let cursor = self.cursor_mut(id);
        (cursor.paused_until, cursor.has_problem) = (Instant::now() + time, true);
        if is_leader_change {
            self.context.needs_metadata.store(true, Relaxed);
        } else {
            self.report(id, Some(text(error)));
        }
    }

    fn report(&self, id: Partition, problem: Option<String>) {
        let problem = problem.map(|problem| format!("partition {}: {problem}", id.index));
        let FetchContext { copying, source, .. } = &*self.context;
        copying.findings.set_problem(&source.name, Some(id.topic), &id.index.to_string(), problem);
    }

    fn report_connection(&self, problem: Option<String>) {
        let FetchContext { copying, source, .. } = &*self.context;
        copying.findings.set_problem(&source.name, None, &self.leader.to_string(), problem);
    }

    fn source_partition(&self, id: Partition) -> PartitionAtLeader<'_> {
        let AssignedPartition { topic, leader_epoch, .. } = &self.cursors[&id].assigned;
        PartitionAtLeader { topic: &topic.name, index: id.index, leader_epoch: *leader_epoch }
    }

    fn cursor_mut(&mut self, id: Partition) -> &mut Cursor {
        self.cursors.get_mut(&id).expect("an assigned partition")
    }

    fn position(&self, id: Partition) -> &Position {
        self.cursors[&id].position.as_ref().expect("a requested partition")
    }

    fn position_mut(&mut self, id: Partition) -> &mut Position {
        self.cursor_mut(id).position.as_mut().expect("a requested partition")
    }
}
