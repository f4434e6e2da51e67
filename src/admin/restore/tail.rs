//! Finds the tail of a shard: the batches in write-ahead objects that its archived state does not have.
//!
//! The batches are in the order of their seals. So none follows a batch that was sent after its acknowledgement.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, UNIX_EPOCH};

use bytes::Bytes;
use futures::{StreamExt, stream};
use milepost_base::simulated::has_mutant;
use milepost_records::upload::producer_sequence;
use milepost_shard::{BatchMetadata, ShardState, TailBatch};
use milepost_storage::StorageError;
use milepost_storage::layout::{Footer, LayoutError, Seal, Section, segment};
use milepost_types::{ByteRange, ObjectId, ObjectKind, Partition, ShardId, Stream, Timestamp};
use milepost_wire::batch::{BatchRules, validate};

use crate::restore::Restore;
use crate::restore::objects::{CONCURRENT_READS, Listing, slice};

/// Enough for the footer of 2,000 partitions.
const FOOTER_READ_BYTES: usize = 64 << 10;

#[derive(Default)]
pub(super) struct Tail {
    pub batches: BTreeMap<Partition, Vec<TailBatch>>,
    /// These may have more batches of the shard.
    pub unreadable: Vec<ObjectId>,
    /// The partitions with a held batch that was only in journals.
    pub in_lost_segments: BTreeSet<Partition>,
}

pub(super) struct TailReader<'a> {
    restore: &'a Restore<'a>,
    listing: &'a Listing,
    /// The attempts of each write-ahead object of the incarnation. They have equal bytes.
    objects: Vec<Vec<ObjectId>>,
    /// From the footers that were read. An idle shard has to consider all objects that are not settled.
    shards_of: BTreeMap<ObjectId, BTreeSet<ShardId>>,
}

/// The batches of one shard in an object, and all shards that it has batches of.
type ObjectBatches = (Vec<SectionBatches>, BTreeSet<ShardId>);

struct SectionBatches {
    seal: Option<Seal>,
    partition: Partition,
    batches: Vec<TailBatch>,
}

impl SectionBatches {
    fn parse(object: ObjectId, seal: Option<Seal>, section: &Section, bytes: Bytes) -> Option<SectionBatches> {
        let batches = parse_batches(object, seal, section.range.start, bytes)?;
        Some(SectionBatches { seal, partition: section.partition, batches })
    }
}

impl<'a> TailReader<'a> {
    /// For objects without a seal, it keeps the order of each broker, and merges brokers by the time of the store. With `until`, it reads only the objects
    /// that an archive without lag had at this time.
    pub fn new(restore: &'a Restore<'a>, listing: &'a Listing, until: Option<Timestamp>) -> TailReader<'a> {
        let incarnation = restore.bucket.incarnation;
        let epochs = incarnation.first_epoch()..incarnation.next().restore_epoch();
        let ids = listing.keys().copied().filter(|id| id.kind == ObjectKind::WriteAhead && epochs.contains(&id.epoch));
        // A mirror copies its tail again.
        let ids = ids.filter(|id| !id.has_copies());
        let mut objects = Vec::new();
        for of_broker in ids.collect::<Vec<_>>().chunk_by(|a, b| a.broker == b.broker) {
            let first_time =
                |attempts: &[ObjectId]| attempts.iter().map(|id| listing[id].time).min().unwrap_or(UNIX_EPOCH);
            let by_sequence = of_broker.chunk_by(|a, b| (a.epoch, a.sequence) == (b.epoch, b.sequence));
            let mut timed: Vec<_> = by_sequence.map(|attempts| (first_time(attempts), attempts)).collect();
            // A segment may be stored long after it was written, which must not delay the later objects.
            for next in (1..timed.len()).rev() {
                if timed[next - 1].1[0].is_segment() {
                    timed[next - 1].0 = timed[next - 1].0.min(timed[next].0);
                }
            }
            let mut time = UNIX_EPOCH;
            for (stored, attempts) in timed {
                time = time.max(stored);
                objects.push((time, attempts.to_vec()));
            }
        }
        let usual_lag = restore.usual_lag();
        let until = until.map(|time| UNIX_EPOCH + Duration::from_millis(time.max(0) as u64));
        objects.retain(|(time, _)| until.is_none_or(|until| *time + usual_lag < until));
        objects.sort();
        let objects = objects.into_iter().map(|(_, attempts)| attempts).collect();
        TailReader { restore, listing, objects, shards_of: BTreeMap::new() }
    }

    pub async fn read(&mut self, shard: ShardId, state: &ShardState) -> Result<Tail, StorageError> {
        let (restore, listing) = (self.restore, self.listing);
        let mut tail = Tail::default();
        for (partition, object, range) in held_batches(state) {
            match restore.read_intact(object, range, |bytes| parse_batches(object, None, range.start, bytes)).await? {
                Some(batches) => tail.batches.entry(partition).or_default().extend(batches),
                None if state.may_be_in_journal(object) && !listing.contains_key(&object) => {
                    _ = tail.in_lost_segments.insert(partition)
                }
                None => tail.unreadable.push(object),
            }
        }
        let last_commit = |id: ObjectId| if id.is_segment() { id.chunk(Stream::CHUNKS_MAX - 1) } else { id };
        let may_have_batches =
            |id| state.may_append(last_commit(id)) && self.shards_of.get(&id).is_none_or(|all| all.contains(&shard));
        let candidates: Vec<Vec<ObjectId>> =
            self.objects.iter().filter(|ids| may_have_batches(ids[0])).cloned().collect();
        let mut left = candidates.len();
        let reads = stream::iter(candidates).map(|attempts| async move {
            for &id in &attempts {
                let len = listing[&id].len;
                let batches = if id.is_segment() {
                    restore
                        .read_intact(id, ByteRange::new(0, len), |bytes| parse_segment(id, &bytes, shard, state))
                        .await?
                } else {
                    read_object(restore, id, len, shard).await?
                };
                if let Some(batches) = batches {
                    return Ok((attempts[0], Some(batches)));
                }
            }
            Ok::<_, StorageError>((attempts[0], None))
        });
        let mut reads = reads.buffered(2 * CONCURRENT_READS);
        let mut sections = Vec::new();
        while let Some(read) = reads.next().await {
            left -= 1;
            (restore.progress)(format!("reading the tail: {left} objects left in shard {shard}"));
            match read? {
                (id, Some((of_object, shards))) => {
                    self.shards_of.insert(id, shards);
                    sections.extend(of_object);
                }
                (id, None) => tail.unreadable.push(id),
            }
        }
        // Objects without a seal are older, because the format level only rises.
        sections.sort_by_key(|section| section.seal.filter(|_| !has_mutant("listing_order")).map(|seal| seal.time_us));
        for SectionBatches { partition, batches, .. } in sections {
            tail.batches.entry(partition).or_default().extend(batches);
        }
        Ok(tail)
    }
}

fn held_batches(state: &ShardState) -> Vec<(Partition, ObjectId, ByteRange)> {
    let held = state.partitions().flat_map(|partition| {
        let held = partition.producers().flat_map(|(_, producer)| &producer.held_batches);
        held.map(|held| (partition.id, held.object_id().stored(), ByteRange::new(held.start, held.len.into())))
    });
    held.collect()
}

async fn read_footer(restore: &Restore<'_>, id: ObjectId, len: u64) -> Result<Option<Footer>, StorageError> {
    let mut bytes = milepost_base::simulated::limit("footer read bytes", FOOTER_READ_BYTES, 1..=100) as u64;
    loop {
        let parse = |end: Bytes| match Footer::parse(&end, len) {
            Err(LayoutError::TailTooShort { tail_bytes }) => Some(Err(tail_bytes)),
            footer => footer.ok().map(Ok),
        };
        match restore.read_intact(id, (len.saturating_sub(bytes)..len).into(), parse).await?.transpose() {
            Ok(footer) => return Ok(footer),
            Err(needed) => bytes = needed,
        }
    }
}

async fn read_object(
    restore: &Restore<'_>,
    id: ObjectId,
    len: u64,
    shard: ShardId,
) -> Result<Option<ObjectBatches>, StorageError> {
    let Some(Footer { mut sections, seal, .. }) = read_footer(restore, id, len).await? else { return Ok(None) };
    let shards = sections.iter().map(|section| section.shard).collect();
    sections.retain(|section| section.shard == shard);
    let (Some(first), Some(last)) = (sections.first(), sections.last()) else { return Ok(Some((Vec::new(), shards))) };
    let range = ByteRange::from(first.range.start..last.range.end());
    let parse = |bytes: Bytes| {
        sections.iter().map(|of| SectionBatches::parse(id, seal, of, slice(&bytes, range.start, of.range))).collect()
    };
    Ok(restore.read_intact(id, range, parse).await?.map(|batches| (batches, shards)))
}

/// The state may have the first chunks already.
fn parse_segment(id: ObjectId, bytes: &Bytes, shard: ShardId, state: &ShardState) -> Option<ObjectBatches> {
    let chunks = segment::chunks(bytes).ok()?;
    let new = (0..).zip(&chunks).filter(|(number, _)| state.may_append(id.chunk(*number)));
    let sections = new.flat_map(|(_, chunk)| chunk.sections.iter().map(|section| (chunk.seal, section)));
    let of_shard = sections.filter(|(_, section)| section.shard == shard);
    let batches = of_shard.map(|(seal, of)| SectionBatches::parse(id, seal, of, slice(bytes, 0, of.range)));
    let shards = chunks.iter().flat_map(|chunk| &chunk.sections).map(|section| section.shard).collect();
    Some((batches.collect::<Option<_>>()?, shards))
}

fn parse_batches(object: ObjectId, seal: Option<Seal>, mut end: u64, bytes: Bytes) -> Option<Vec<TailBatch>> {
    let batches = validate(bytes, &BatchRules { message_bytes_max: usize::MAX, ..BatchRules::default() }).ok()?;
    let batches = batches.iter().map(|batch| {
        let (header, start) = (batch.header(), end);
        end += batch.bytes().len() as u64;
        let metadata = BatchMetadata {
            len: batch.bytes().len() as u32,
            offset_count: batch.count() as u32,
            max_timestamp: batch.max_timestamp(),
            sequence: producer_sequence(batch),
        };
        let is_transactional = header.attributes.is_transactional();
        TailBatch { object, start, metadata, crc: header.crc, is_transactional, stamp: seal.map(|seal| seal.stamp) }
    });
    Some(batches.collect())
}
