//! Object compaction changes no read: any log, any jobs in any order.

mod damage;
mod empty_batches;

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use milepost_cluster::cache::{Cache, CacheConfig, NoZonePeers};
use milepost_cluster::replica::{PartitionQuery, QueryKind, QueryResponse, evaluate};
use milepost_coordinator::share_partition::read::read_acquired;
use milepost_coordinator::share_partition::wire::{AcquiredPartition, AcquiredRange};
use milepost_records::fetch::timestamp_search::{ListedOffset, MAX_TIMESTAMP, TimestampSearcher, query_kind};
use milepost_records::fetch::{FetchedRecords, PartitionLocation, ReadLimits, read_records};
use milepost_records::lifecycle::{CompactionInput, LoadedInput, assemble, load_inputs};
use milepost_shard::{
    BatchMetadata, BatchTransaction, BrokerFence, CreatePartitions, EntryOutcome, ObjectAppend, PartitionBatches,
    PartitionState, ProducerSequence, ReplacePointers, ShardEntry, ShardState, TxnMarkerTarget, WriteTxnMarkers,
    invariants,
};
use milepost_storage::{InMemoryStore, ObjectPaths, ObjectStore};
use milepost_types::{
    BrokerEpoch, BrokerId, FormatLevel, LeaderEpoch, ObjectId, ObjectKind, Offset, Producer, ShardId, Slot, TopicId,
};
use milepost_wire::batch::Codec;
use milepost_wire::batch::build::{BatchOptions, NewRecord, batch};
use milepost_wire::batch::{BatchRules, validate};
use milepost_wire::protocol::ErrorCode;
use proptest::collection::vec;
use proptest::prelude::*;

const PARTITIONS: u32 = 2;
const SHARD: ShardId = ShardId(1);

#[derive(Debug, Clone)]
enum Step {
    /// Adds a batch to the open object. The producer id is that of a transactional producer, an idempotent one, or 0.
    Produce {
        slot: u32,
        producer: i64,
        codec: usize,
        timestamps: Vec<i64>,
        value_bytes: usize,
    },
    /// Commits the open object.
    Commit,
    EndTransaction {
        producer: i64,
        commit: bool,
    },
    NewLeader,
    SetLogAppendTime(bool),
    DeleteRecords {
        slot: u32,
        part: f64,
    },
}

/// These producers use transactions, the others do not.
const TRANSACTIONAL: std::ops::RangeInclusive<i64> = 1..=2;

fn step() -> impl Strategy<Value = Step> {
    // A few large batches, so that extents have several blocks.
    let value_bytes = prop_oneof![20 => 0usize..100, 1 => 100_000usize..300_000];
    let produce = (0..PARTITIONS, 0..=4i64, 0..5usize, vec(0i64..20, 1..4), value_bytes).prop_map(
        |(slot, producer, codec, timestamps, value_bytes)| {
            let timestamps = timestamps.into_iter().map(|time| 1_000 + time).collect();
            Step::Produce { slot, producer, codec, timestamps, value_bytes }
        },
    );
    prop_oneof![
        12 => produce,
        5 => Just(Step::Commit),
        2 => (TRANSACTIONAL, any::<bool>()).prop_map(|(producer, commit)| Step::EndTransaction { producer, commit }),
        1 => Just(Step::NewLeader),
        1 => any::<bool>().prop_map(Step::SetLogAppendTime),
        1 => (0..PARTITIONS, 0.0..0.5).prop_map(|(slot, part)| Step::DeleteRecords { slot, part }),
    ]
}

/// The place of the first pointer among those of the partition, and the number of pointers.
type RandomRange = (f64, f64);

#[derive(Clone)]
struct Log {
    format: FormatLevel,
    state: ShardState,
    term: u64,
    clock: i64,
    revision: u64,
    store: Arc<InMemoryStore>,
    paths: ObjectPaths,
    /// The batches of the open object by slot.
    open: BTreeMap<u32, Vec<(Bytes, BatchMetadata)>>,
    sequence: u64,
    compacted: u64,
    /// The next sequence of each producer and slot.
    producer_sequences: BTreeMap<(i64, u32), i32>,
    transactions: BTreeMap<i64, u64>,
}

impl Log {
    fn new() -> Log {
        let mut log = Log {
            format: FormatLevel::LATEST,
            state: ShardState::default(),
            term: 1,
            clock: 5_000,
            revision: 0,
            store: Arc::new(InMemoryStore::new()),
            paths: ObjectPaths::new("cluster", 1).unwrap(),
            open: BTreeMap::new(),
            sequence: 0,
            compacted: 0,
            producer_sequences: BTreeMap::new(),
            transactions: BTreeMap::new(),
        };
        let create = CreatePartitions { partitions: (0..PARTITIONS as i32).collect(), ..CreatePartitions::default() };
        log.apply(ShardEntry::CreatePartitions(create));
        log
    }

    fn apply(&mut self, entry: ShardEntry) -> Option<EntryOutcome> {
        self.state.apply(self.term, &entry.encode()).unwrap().outcome
    }

    async fn run(&mut self, step: Step) {
        match step {
            Step::Produce { slot, producer, codec, timestamps, value_bytes } => {
                self.produce(slot, producer, codec, &timestamps, value_bytes);
            }
            Step::Commit => self.commit().await,
            Step::EndTransaction { producer, commit } => {
                self.commit().await;
                self.clock += 1;
                let number = self.transactions.entry(producer).or_insert(1);
                let marker = WriteTxnMarkers {
                    append_time: self.clock,
                    producer: Producer { id: producer, epoch: 0 },
                    txn_no: *number,
                    commit,
                    coordinator_epoch: LeaderEpoch(1),
                    targets: (0..PARTITIONS)
                        .map(|slot| TxnMarkerTarget { slot: Slot(slot), has_groups: false })
                        .collect(),
                };
                *number += 1;
                self.apply(ShardEntry::WriteTxnMarkers(marker));
            }
            Step::NewLeader => self.term += 1,
            Step::SetLogAppendTime(log_append_time) => {
                self.revision += 1;
                let (topic, revision) = (TopicId::default(), self.revision);
                self.apply(ShardEntry::SetTimestampType { topic, log_append_time, revision });
            }
            Step::DeleteRecords { slot, part } => {
                let high_watermark = self.partition(slot).high_watermark.0;
                let log_start = Offset((high_watermark as f64 * part) as i64);
                self.apply(ShardEntry::AdvanceLogStart { log_start_offsets: vec![(Slot(slot), log_start)] });
            }
        }
    }

    fn partition(&self, slot: u32) -> &PartitionState {
        self.state.partition_in_slot(Slot(slot)).unwrap()
    }

    fn produce(&mut self, slot: u32, producer: i64, codec: usize, timestamps: &[i64], value_bytes: usize) {
        let value = vec![slot as u8 + timestamps.len() as u8; value_bytes];
        let records: Vec<NewRecord> = timestamps.iter().map(|time| NewRecord::value(&value, *time)).collect();
        let codec = [Codec::None, Codec::Gzip, Codec::Snappy, Codec::Lz4, Codec::Zstd][codec];
        let mut options = BatchOptions { codec, ..BatchOptions::default() };
        let mut sequence = None;
        if producer > 0 {
            let next = self.producer_sequences.entry((producer, slot)).or_default();
            let is_transactional = TRANSACTIONAL.contains(&producer);
            let number = *self.transactions.entry(producer).or_insert(1);
            let producer = Producer { id: producer, epoch: 0 };
            let transaction = is_transactional.then_some(BatchTransaction { number, bumps_epoch: false });
            sequence = Some(ProducerSequence { producer, base_sequence: *next, transaction });
            options = BatchOptions { producer, base_sequence: *next, transactional: is_transactional, ..options };
            *next += timestamps.len() as i32;
        }
        let bytes = batch(&records, &options);
        let valid = validate(bytes.clone(), &BatchRules { message_bytes_max: usize::MAX, ..BatchRules::default() });
        let max_timestamp = valid.unwrap()[0].max_timestamp();
        let (len, offset_count) = (bytes.len() as u32, timestamps.len() as u32);
        let metadata = BatchMetadata { len, offset_count, max_timestamp, sequence };
        self.open.entry(slot).or_default().push((bytes, metadata));
    }

    async fn commit(&mut self) {
        let mut object_bytes = Vec::new();
        let mut parts = Vec::new();
        for (slot, batches) in std::mem::take(&mut self.open) {
            let start = object_bytes.len() as u64;
            batches.iter().for_each(|(bytes, _)| object_bytes.extend_from_slice(bytes));
            let batches = batches.into_iter().map(|(_, metadata)| metadata).collect();
            parts.push(PartitionBatches { slot: Slot(slot), start, batches });
        }
        if parts.is_empty() {
            return;
        }
        self.sequence += 1;
        self.clock += 1;
        let object = ObjectId { epoch: BrokerEpoch(1), sequence: self.sequence, attempt: 1, ..ObjectId::default() };
        self.store.put_if_absent(&self.paths.key(object), Bytes::from(object_bytes).into()).await.unwrap();
        let append = ObjectAppend { object, previous_sequence: self.sequence - 1, parts };
        self.apply(ShardEntry::Append { append_time: self.clock, append });
    }

    async fn cache(&self) -> Arc<Cache> {
        let config = CacheConfig::default();
        Arc::new(Cache::open(self.store.clone(), self.paths.clone(), Arc::new(NoZonePeers), config).await.unwrap())
    }

    /// Compacts one range of each partition.
    async fn compact(&mut self, ranges: &[RandomRange]) {
        let mut inputs = Vec::new();
        let mut level = 0;
        for (slot, (first, count)) in (0..).zip(ranges) {
            let partition = self.partition(slot);
            let pointers: Vec<_> = partition.stable_pointers(partition.log_start_offset).collect();
            let first = (pointers.len() as f64 * first) as usize;
            let count = 1 + ((pointers.len() - first) as f64 * count) as usize;
            let pointers: Vec<_> = pointers.into_iter().skip(first).take(count).collect();
            level = pointers.iter().map(|pointer| pointer.level).max().unwrap_or(0).max(level);
            if !pointers.is_empty() {
                inputs.push(CompactionInput { slot: Slot(slot), pointers });
            }
        }
        if inputs.is_empty() {
            return;
        }
        let loaded = load_inputs(&*self.cache().await, &Default::default(), &self.state, inputs).await;
        self.publish(level + 1, loaded).await;
    }

    async fn publish(&mut self, level: u8, loaded: Vec<LoadedInput>) {
        let (bytes, extents) = assemble(SHARD, loaded, self.format).unwrap();
        self.compacted += 1;
        let kind = ObjectKind::Compacted;
        let object =
            ObjectId { epoch: BrokerEpoch(1), sequence: self.compacted, attempt: 1, kind, ..ObjectId::default() };
        self.store.put_if_absent(&self.paths.key(object), bytes).await.unwrap();
        let replaced = EntryOutcome::PointersReplaced(vec![true; extents.len()]);
        let extents = extents.into_iter().map(|(extent, _)| extent).collect();
        let entry = ReplacePointers { term: self.term, object, level, extents };
        assert_eq!(self.apply(ShardEntry::ReplacePointers(entry)), Some(replaced));
        assert!(invariants::hold(&self.state));
        let restored = ShardState::from_snapshot(&self.state.to_snapshot()).unwrap();
        assert_eq!(restored, self.state);
    }

    fn query(&self, slot: u32, read_committed: bool, kind: QueryKind) -> QueryResponse {
        let partition = self.partition(slot);
        let query = PartitionQuery { partition: partition.id, client_epoch: LeaderEpoch(-1), read_committed, kind };
        evaluate(partition, self.term, &query).unwrap()
    }

    /// Everything that clients can read.
    async fn read_all(&self) -> Vec<PartitionReads> {
        let cache = self.cache().await;
        let searcher = TimestampSearcher::new(cache.clone());
        let mut reads = Vec::new();
        for slot in 0..PARTITIONS {
            for read_committed in [false, true] {
                let partition = self.partition(slot);
                let mut fetched = Vec::new();
                for offset in partition.log_start_offset.0..partition.high_watermark.0 {
                    for bytes_max in [1, usize::MAX] {
                        fetched.push(self.fetch(&cache, slot, read_committed, Offset(offset), bytes_max).await);
                    }
                }
                let mut listed = Vec::new();
                for timestamp in (1_000..1_021).chain([5_000, 5_010, MAX_TIMESTAMP]) {
                    let response = self.query(slot, read_committed, query_kind(timestamp).unwrap());
                    listed.push(searcher.find_offset(timestamp, response).await);
                }
                let shared = self.read_as_share_group(&cache, slot).await;
                reads.push(PartitionReads { fetched, listed, shared });
            }
        }
        reads
    }

    async fn fetch(
        &self,
        cache: &Cache,
        slot: u32,
        read_committed: bool,
        offset: Offset,
        bytes_max: usize,
    ) -> RecordsAndAborted {
        let QueryResponse::Fetched(fetched) = self.query(slot, read_committed, QueryKind::Fetch { offset, bytes_max })
        else {
            panic!("not a response to a fetch")
        };
        let location = PartitionLocation { partition: self.partition(slot).id, shard: SHARD };
        let limits = ReadLimits { bytes_max, allow_large_first_batch: true, reports_missing: false };
        let FetchedRecords { batches, aborted, .. } =
            read_records(cache, &location, &fetched, offset, limits, &false.into()).await.unwrap();
        // With one batch, the response may contain aborted transactions that begin after it.
        let is_needed = |first_offset: Offset| read_committed && (bytes_max > 1 || first_offset <= offset);
        let aborted = aborted.iter().filter(|txn| is_needed(txn.first_offset));
        (batches.to_vec(), aborted.map(|txn| (txn.producer_id, txn.first_offset.0)).collect())
    }

    async fn read_as_share_group(&self, cache: &Cache, slot: u32) -> Vec<u8> {
        let partition = self.partition(slot);
        let (first_offset, end) = (partition.log_start_offset, partition.last_stable_offset());
        if first_offset == end {
            return Vec::new();
        }
        let acquired = AcquiredPartition {
            ranges: vec![AcquiredRange { first_offset, last_offset: end - 1, delivery_count: 1 }],
            pointers: partition.stable_pointers(first_offset).collect(),
            aborted: Some(partition.transactions.aborted_between(first_offset, end)),
            ..AcquiredPartition::empty(partition.id)
        };
        read_acquired(cache, &acquired, usize::MAX, true).await.records.to_vec()
    }
}

/// Record bytes, and (producer id, first offset) of the aborted transactions that a consumer needs for them.
type RecordsAndAborted = (Vec<u8>, Vec<(i64, i64)>);

#[derive(Debug, PartialEq, Eq)]
struct PartitionReads {
    fetched: Vec<RecordsAndAborted>,
    listed: Vec<Result<ListedOffset, ErrorCode>>,
    shared: Vec<u8>,
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 48, ..ProptestConfig::default() })]
    #[test]
    fn compaction_changes_no_read(
        steps in vec(step(), 1..60),
        jobs in vec(vec((0.0..1.0, 0.0..1.0), PARTITIONS as usize), 1..8),
    ) {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        runtime.block_on(async {
            let mut log = Log::new();
            for step in steps {
                log.run(step).await;
            }
            log.commit().await;
            let fence = BrokerFence { broker: BrokerId(0), epoch: BrokerEpoch(2), sequence: 0 };
            log.apply(ShardEntry::FenceBrokers(vec![fence]));
            let before = log.read_all().await;
            for (ranges, level) in jobs.into_iter().zip([1, 2].into_iter().cycle()) {
                log.format = FormatLevel(level);
                log.compact(&ranges).await;
            }
            let after = log.read_all().await;
            prop_assert!(before == after, "{}", first_difference(&before, &after));
            Ok(())
        })?;
    }
}

/// Without the record bytes, which are too long to be printed.
fn first_difference(before: &[PartitionReads], after: &[PartitionReads]) -> String {
    for (number, (before, after)) in before.iter().zip(after).enumerate() {
        if let Some(index) = before.fetched.iter().zip(&after.fetched).position(|(a, b)| a != b) {
            let [a, b] = [before, after].map(|reads| {
                let (bytes, aborted) = &reads.fetched[index];
                (bytes.len(), aborted)
            });
            return format!("partition {}, read {index}: {a:?}, then {b:?}", number / 2);
        }
        if let Some(index) = before.listed.iter().zip(&after.listed).position(|(a, b)| a != b) {
            let [a, b] = [before, after].map(|reads| reads.listed[index]);
            return format!("partition {}, timestamp {index}: {a:?}, then {b:?}", number / 2);
        }
    }
    "share groups".into()
}
