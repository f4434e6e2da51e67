use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::sync::Arc;
use std::time::Duration;

use anyhow::bail;
use bytes::Bytes;
use futures::{StreamExt, stream};
use milepost_cluster::metadata::RootState;
use milepost_records::fetch::{split_batches, split_extent};
use milepost_shard::{BatchPointer, CONTROL_BATCH_BYTES, PartitionState, ShardState, invariants};
use milepost_storage::{self as storage, CopyState, ObjectKey, ObjectPaths, ObjectStore};
use milepost_types::{BrokerId, ObjectId, Offset, Partition, ShardId, with_causes};
use milepost_wire::batch::{BatchHeader, BatchRules, check_crc, offset_gap, validate};
use tokio::time::{Instant, sleep};

/// Only this many faults are printed; all are counted.
const FAULTS_PRINTED_MAX: usize = 100;

/// Pointers are collected and sorted by object in passes of about this many, to limit the memory.
const PASS_POINTERS: u64 = 500_000;
/// Maximum number of objects that are read concurrently and held in memory.
const READS_MAX: usize = 8;
/// By this time after a state was read, its segments should be in the bucket.
const UPLOAD_TIME: Duration = Duration::from_secs(10);

/// Collects faults. Pointers that another replica also has are checked once. Apart from the state of the current
/// replica, only that of one other replica of the same shard is in memory.
pub(super) struct AuditChecker {
    store: Arc<dyn ObjectStore>,
    paths: ObjectPaths,
    /// Print every object with a missing copy.
    print_copies: bool,
    /// Number of objects by number of copies, if each zone has its own bucket.
    copies: BTreeMap<usize, u64>,
    /// Objects that are included in `copies`.
    counted: HashSet<ObjectId>,
    /// The replica with the latest state of those that were checked in the current shard.
    reference: Option<(ShardId, ShardState)>,
    uploaded_by: Instant,
    faults: Vec<String>,
    /// Brokers that did not respond. Their replicas are not checked.
    unreachable: BTreeSet<BrokerId>,
    partitions: u64,
    pointers: u64,
    records: u64,
    bytes: u64,
    objects: u64,
    held_batches: u64,
}

struct LoadedObject {
    /// By zone. Empty if the object is regional, or its copies were counted before.
    copies: BTreeMap<String, CopyState>,
    bytes: Result<Bytes, String>,
}

impl AuditChecker {
    pub fn new(store: Arc<dyn ObjectStore>, paths: ObjectPaths, print_copies: bool) -> Self {
        AuditChecker {
            store,
            paths,
            print_copies,
            copies: BTreeMap::new(),
            counted: HashSet::new(),
            reference: None,
            uploaded_by: Instant::now(),
            faults: Vec::new(),
            unreachable: BTreeSet::new(),
            partitions: 0,
            pointers: 0,
            records: 0,
            bytes: 0,
            objects: 0,
            held_batches: 0,
        }
    }

    pub fn report_fault(&mut self, message: String) {
        if self.faults.len() < FAULTS_PRINTED_MAX {
            eprintln!("fault: {message}");
        }
        self.faults.push(message);
    }

    pub fn report_unreachable(&mut self, broker: BrokerId, reason: &anyhow::Error) {
        self.unreachable.insert(broker);
        self.report_fault(format!("broker {broker} is unreachable: {}", with_causes(reason.as_ref())));
    }

    pub fn is_unreachable(&self, broker: BrokerId) -> bool {
        self.unreachable.contains(&broker)
    }

    /// Checks one replica of a shard. The replicas of a shard must be checked one after another.
    pub async fn check_replica(&mut self, shard: ShardId, broker: BrokerId, state: ShardState, root: &RootState) {
        self.uploaded_by = Instant::now() + UPLOAD_TIME;
        if !invariants::hold(&state) {
            self.report_fault(format!("shard {shard} at broker {broker}: the state violates an invariant"));
        }
        let reference = self.reference.take().filter(|(of_shard, _)| *of_shard == shard).map(|(_, state)| state);
        let mut new_pointers = 0;
        for partition in state.partitions() {
            let topic = root.topic(partition.id.topic);
            let is_placed_here = topic.and_then(|t| t.placement.get(partition.id.index as usize)) == Some(&shard);
            if topic.is_some() && !is_placed_here {
                self.report_fault(format!(
                    "shard {shard} contains {:?}, which the metadata places elsewhere",
                    partition.id
                ));
            }
            new_pointers += self.compare_partition(shard, partition, reference.as_ref());
        }
        let passes = new_pointers.div_ceil(PASS_POINTERS);
        for pass in 0..passes {
            self.check_new_pointers(shard, &state, reference.as_ref(), |object| object.sequence % passes == pass).await;
        }
        let end = |state: &ShardState| state.partitions().map(|p| p.high_watermark.0).sum::<i64>();
        let latest = reference.filter(|reference| end(reference) > end(&state)).unwrap_or(state);
        self.reference = Some((shard, latest));
    }

    /// Returns the number of pointers that the reference does not have. The same offset must have the same pointer in
    /// all replicas.
    fn compare_partition(&mut self, shard: ShardId, partition: &PartitionState, reference: Option<&ShardState>) -> u64 {
        let reference = reference.and_then(|state| state.partition_in_slot(partition.slot));
        let mut new = 0;
        for pointer in partition.pointers.iter() {
            match find_pointer(reference, pointer.base_offset) {
                None => new += 1,
                // A replica that is slightly behind may have a shorter pointer.
                Some(other) if other.object == pointer.object && other.start == pointer.start => {}
                // Or it has not applied the result of a compaction job yet. Cleaning and erasure keep the level.
                Some(other) if other.level > 0 || pointer.level > 0 => new += 1,
                Some(other) => self
                    .report_fault(format!("shard {shard} {:?}: replicas differ: {other:?}, {pointer:?}", partition.id)),
            }
        }
        self.partitions += u64::from(new > 0 && reference.is_none_or(|reference| reference.pointers.is_empty()));
        self.pointers += new;
        self.held_batches += partition.producers().map(|(_, p)| p.held_batches.len() as u64).sum::<u64>();
        new
    }

    /// Checks the pointers into the selected objects that the reference does not have.
    async fn check_new_pointers(
        &mut self,
        shard: ShardId,
        state: &ShardState,
        reference: Option<&ShardState>,
        is_selected: impl Fn(&ObjectId) -> bool,
    ) {
        let mut pointers: Vec<(Partition, BatchPointer)> = Vec::new();
        for partition in state.partitions() {
            let reference = reference.and_then(|state| state.partition_in_slot(partition.slot));
            let is_new = |p: &BatchPointer| is_selected(&p.object) && find_pointer(reference, p.base_offset).is_none();
            pointers.extend(partition.pointers.iter().filter(is_new).map(|pointer| (partition.id, pointer)));
        }
        pointers.sort_by_key(|(_, pointer)| (pointer.object, pointer.start));
        for (partition, marker) in pointers.extract_if(.., |(_, pointer)| pointer.control.is_some()) {
            if marker.base_offset != marker.last_offset || marker.len != u64::from(CONTROL_BATCH_BYTES) {
                self.report_pointer(shard, partition, &marker, "a transaction marker must have one offset");
            }
        }
        let by_object: Vec<_> = pointers.chunk_by(|(_, a), (_, b)| a.object == b.object).collect();
        let is_zonal = self.store.class_router().is_some();
        let ids: Vec<ObjectId> = by_object.iter().map(|pointers| pointers[0].1.object).collect();
        let wanted: Vec<(ObjectId, bool)> =
            ids.into_iter().map(|id| (id, is_zonal && self.counted.insert(id))).collect();
        let (store, paths, uploaded_by) = (self.store.clone(), self.paths.clone(), self.uploaded_by);
        let load = move |(id, counts_copies): (ObjectId, bool)| {
            load_object(store.clone(), paths.key(id), id.is_segment().then_some(uploaded_by), counts_copies)
        };
        let mut objects = stream::iter(wanted).map(load).buffered(READS_MAX);
        for pointers in by_object {
            let LoadedObject { copies, bytes } = objects.next().await.expect("each object is read");
            self.objects += 1;
            self.count_copies(&self.paths.key(pointers[0].1.object), &copies);
            for (partition, pointer) in pointers {
                if let Err(reason) = bytes.clone().and_then(|object| self.check_pointer(pointer, &object)) {
                    self.report_pointer(shard, *partition, pointer, &reason);
                }
            }
        }
    }

    fn report_pointer(&mut self, shard: ShardId, partition: Partition, pointer: &BatchPointer, reason: &str) {
        let BatchPointer { base_offset, last_offset, .. } = pointer;
        self.report_fault(format!("shard {shard} {partition:?} offsets {base_offset}..={last_offset}: {reason}"));
    }

    fn check_pointer(&mut self, pointer: &BatchPointer, object: &Bytes) -> Result<(), String> {
        let start = pointer.start as usize;
        let end = pointer.byte_range().end() as usize;
        if end > object.len() {
            return Err(format!("bytes {start}..{end} are outside of the object, which has {}", object.len()));
        }
        self.bytes += pointer.len;
        if pointer.has_final_headers() {
            self.records += check_extent(pointer, &object.slice(start..end))?;
            return Ok(());
        }
        let is_gap = BatchHeader::peek(&object[start..end]).is_ok_and(|header| header.is_offset_gap());
        if is_gap && object[start..end] == offset_gap(pointer.last_offset - pointer.base_offset + 1).concat() {
            return Ok(());
        }
        let rules = BatchRules { message_bytes_max: usize::MAX, ..BatchRules::default() };
        let batches = validate(object.slice(start..end), &rules).map_err(|e| e.to_string())?;
        let offsets: i64 = batches.iter().map(|b| i64::from(b.header().last_offset_delta) + 1).sum();
        if offsets != pointer.last_offset - pointer.base_offset + 1 {
            return Err(format!("its batches have {offsets} offsets"));
        }
        let newest = batches.iter().map(|b| b.max_timestamp()).max();
        if pointer.append_time.is_none() && newest != Some(pointer.max_timestamp) {
            return Err(format!("its largest timestamp is {newest:?}, not {}", pointer.max_timestamp));
        }
        self.records += batches.iter().map(|b| b.count() as u64).sum::<u64>();
        Ok(())
    }

    fn count_copies(&mut self, key: &ObjectKey, copies: &BTreeMap<String, CopyState>) {
        if copies.is_empty() {
            return;
        }
        let present = copies.values().filter(|copy| **copy == CopyState::Present).count();
        *self.copies.entry(present).or_default() += 1;
        if self.print_copies && present < copies.len() {
            println!("{key}: {copies:?}");
        }
        for (zone, _) in copies.iter().filter(|(_, copy)| **copy == CopyState::Different) {
            self.report_fault(format!("{key}: the copy in {zone} differs from the others"));
        }
    }

    pub fn finish(self) -> anyhow::Result<()> {
        if !self.copies.is_empty() {
            let counts = self.copies.iter().rev().map(|(copies, objects)| format!("{copies} of {objects} objects"));
            println!("copies: {}", counts.collect::<Vec<_>>().join(", "));
        }
        println!(
            "{} partitions with records, {} pointers, {} objects, {} records, {} bytes, {} held batches: {} faults",
            self.partitions,
            self.pointers,
            self.objects,
            self.records,
            self.bytes,
            self.held_batches,
            self.faults.len()
        );
        match self.faults.first() {
            None => Ok(()),
            Some(first) => bail!("{} faults, the first: {first}", self.faults.len()),
        }
    }
}

/// `uploaded_by` is set for a journal segment, which may still be on its way.
async fn load_object(
    store: Arc<dyn ObjectStore>,
    key: ObjectKey,
    uploaded_by: Option<Instant>,
    counts_copies: bool,
) -> LoadedObject {
    let copies = if counts_copies { storage::copy_states(&*store, &key).await } else { BTreeMap::new() };
    while uploaded_by.is_some_and(|time| Instant::now() < time) && store.head(&key).await.is_err() {
        sleep(UPLOAD_TIME / 50).await;
    }
    LoadedObject { copies, bytes: read_object(&*store, &key, uploaded_by.is_some()).await }
}

/// Checks all batches of an extent, or of a pointer of a mirror. Their offsets may have gaps. Returns the number of records.
fn check_extent(extent: &BatchPointer, bytes: &Bytes) -> Result<u64, String> {
    let mut next_offset = extent.base_offset;
    let mut records = 0;
    for (block, bytes) in split_extent(extent, bytes).map_err(|_| "the index of the extent is corrupt")? {
        for batch in split_batches(&block, bytes.into()) {
            let batch = batch.map_err(|e| e.to_string())?;
            check_crc(&batch.header, &batch.bytes).map_err(|e| e.to_string())?;
            if batch.base_offset < next_offset || batch.last_offset() > block.pointer().last_offset {
                return Err(format!("a batch has the offsets {}..={}", batch.base_offset, batch.last_offset()));
            }
            next_offset = batch.last_offset() + 1;
            records += batch.header.count as u64;
        }
    }
    Ok(records)
}

/// The pointer that begins at `base_offset`.
fn find_pointer(partition: Option<&Arc<PartitionState>>, base_offset: Offset) -> Option<BatchPointer> {
    partition?.pointers.from_offset(base_offset).next().filter(|pointer| pointer.base_offset == base_offset)
}

/// Returns the whole object after checking its sections against its index.
async fn read_object(store: &dyn ObjectStore, key: &ObjectKey, is_segment: bool) -> Result<Bytes, String> {
    let bytes = store.get(key).await.map_err(|e| e.to_string())?;
    if is_segment {
        return storage::layout::segment::chunks(&bytes).map(|_| bytes).map_err(|e| e.to_string());
    }
    let footer = storage::layout::Footer::parse(&bytes, bytes.len() as u64).map_err(|e| e.to_string())?;
    for section in &footer.sections {
        let start = section.range.start as usize;
        let end = section.range.end() as usize;
        let body = bytes.get(start..end).ok_or_else(|| format!("section {section:?} is outside of the object"))?;
        if storage::crc32c(body) != section.crc32c {
            return Err(format!("section {section:?} has a wrong checksum"));
        }
    }
    Ok(bytes)
}
