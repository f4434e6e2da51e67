//! Damage in the store never reaches a consumer, is reported, and can be repaired.

use std::collections::BTreeSet;
use std::time::Duration;

use milepost_records::fetch::{Block, LoadError, load_batches, read_index};
use milepost_records::lifecycle::{Damage, KnownAborts, RepairError, SkippedOffsets, plan_repair, rebuild};
use milepost_shard::BatchPointer;
use milepost_storage::fault::{FaultyStore, StoreFault, StoreOperation};
use milepost_storage::zonal::testing::{deadline, test_zones};
use milepost_storage::{marker, paths};
use milepost_wire::batch::{BatchHeader, records};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::*;

/// The committed batches by base offset: leader epoch, and all bytes after it.
type Consumed = BTreeMap<Offset, (LeaderEpoch, Bytes)>;

/// Interleaved transactions, all codecs and both types of timestamps.
async fn uncompacted_sample(seed: u64, format: FormatLevel) -> Log {
    let mut random = StdRng::seed_from_u64(seed);
    let mut log = Log { format, ..Log::new() };
    marker::claim(&*log.store, "cluster", "directory", "h:1", deadline()).await.unwrap();
    for round in 0..12 {
        for _ in 0..2 {
            log.produce(0, random.random_range(0..3), random.random_range(0..5), &[1_000 + round, 1_001 + round], 3);
        }
        log.run(Step::EndTransaction { producer: 1 + round % 2, commit: random.random() }).await;
        log.run(if round % 2 == 0 { Step::NewLeader } else { Step::SetLogAppendTime(random.random()) }).await;
    }
    log.run(Step::EndTransaction { producer: 1, commit: true }).await;
    log.apply(ShardEntry::FenceBrokers(vec![BrokerFence { broker: BrokerId(0), epoch: BrokerEpoch(2), sequence: 0 }]));
    log
}

/// The same, as three extents and write-ahead objects.
async fn sample(seed: u64, format: FormatLevel) -> Log {
    let mut log = uncompacted_sample(seed, format).await;
    for _ in 0..3 {
        let pointers = log.partition(0).pointers.from_write_ahead().take(7).collect();
        assert!(log.compact_pointers(pointers).await);
    }
    log
}

impl Log {
    fn stored_pointers(&self) -> Vec<BatchPointer> {
        self.partition(0).pointers.iter().filter(|pointer| pointer.control.is_none()).collect()
    }

    /// Returns false if the partition is left out.
    async fn compact_pointers(&mut self, pointers: Vec<BatchPointer>) -> bool {
        let inputs = vec![CompactionInput { slot: Slot(0), pointers }];
        let loaded = load_inputs(&*self.cache().await, &Default::default(), &self.state, inputs).await;
        let is_loaded = !loaded.is_empty();
        if is_loaded {
            self.publish(1, loaded).await;
        }
        is_loaded
    }

    async fn compact_all(&mut self) -> bool {
        let pointers = self.partition(0).pointers.iter().collect();
        self.compact_pointers(pointers).await
    }

    async fn object(&self, id: ObjectId) -> Bytes {
        self.store.get(&self.paths.key(id)).await.unwrap()
    }

    /// A copy with its own store, in which one object has other bytes or is missing.
    async fn with_object(&self, id: ObjectId, bytes: Option<Bytes>) -> Log {
        let store = Arc::new(InMemoryStore::new());
        let changed = self.paths.key(id);
        for key in milepost_storage::zonal::testing::keys(&*self.store).await {
            if let Some(bytes) = if key == changed { bytes.clone() } else { self.store.get(&key).await.ok() } {
                store.put_if_absent(&key, bytes.into()).await.unwrap();
            }
        }
        Log { store, ..self.clone() }
    }

    /// Reads like a consumer with `read_committed` that checks no CRC. Also returns whether it has reached the end.
    async fn consume(&self, cache: &Cache) -> (Consumed, bool) {
        let (mut consumed, mut offset) = (Consumed::new(), Offset(0));
        let location = PartitionLocation { partition: self.partition(0).id, shard: SHARD };
        let limits = ReadLimits { bytes_max: usize::MAX, allow_large_first_batch: true, reports_missing: false };
        while offset < self.partition(0).high_watermark {
            let response = self.query(0, true, QueryKind::Fetch { offset, bytes_max: usize::MAX });
            let QueryResponse::Fetched(fetched) = response else { panic!("not a response to a fetch") };
            let Ok(read) = read_records(cache, &location, &fetched, offset, limits, &false.into()).await else {
                return (consumed, false);
            };
            let mut rest = Bytes::from(read.batches.to_vec());
            assert!(!rest.is_empty(), "the consumer is stuck at {offset}");
            let (mut upcoming, mut aborting) = (read.aborted.iter().peekable(), BTreeSet::new());
            while let Ok(header) = BatchHeader::peek(&rest) {
                let bytes = rest.split_to(header.total_len);
                offset = header.base_offset + i64::from(header.last_offset_delta) + 1;
                while let Some(txn) = upcoming.next_if(|txn| txn.first_offset < offset) {
                    aborting.insert(txn.producer_id);
                }
                if header.attributes.is_control() {
                    let marker = records::iter(&bytes, 100).unwrap().next().unwrap().unwrap();
                    if marker.key.unwrap()[3] == 0 {
                        aborting.remove(&header.producer.id);
                    }
                } else if header.count > 0 && !aborting.contains(&header.producer.id) {
                    consumed.insert(header.base_offset, (header.leader_epoch, bytes.slice(16..)));
                }
            }
        }
        (consumed, true)
    }

    async fn search(&self, cache: &Arc<Cache>, timestamp: i64) -> Result<ListedOffset, ErrorCode> {
        let response = self.query(0, false, query_kind(timestamp).unwrap());
        TimestampSearcher::new(cache.clone()).find_offset(timestamp, response).await
    }

    /// Repairs all pointers. Checks that consumers and compaction continue, and that exactly the reported offsets are
    /// lost. Returns their number.
    async fn repair(&mut self, before: &Consumed) -> i64 {
        let cache = self.cache().await;
        let mut lost = Vec::new();
        for pointer in self.stored_pointers() {
            let key = self.paths.key(pointer.object);
            if let Some(plan) = plan_repair(&cache, &*self.store, &key, self.partition(0), pointer).await.unwrap() {
                lost.extend(plan.damage.lost);
                self.publish(1, vec![plan.replacement.unwrap()]).await;
            }
        }
        let (after, is_complete) = self.consume(&cache).await;
        let kept =
            before.iter().filter(|(offset, _)| !lost.iter().any(|(first, last)| (first..=last).contains(offset)));
        let without_epoch = |(offset, (_, bytes)): (&Offset, &(LeaderEpoch, Bytes))| (*offset, bytes.clone());
        assert!(is_complete && kept.map(without_epoch).eq(after.iter().map(without_epoch)), "lost: {lost:?}");
        assert!(self.compact_all().await);
        assert!(self.consume(&cache).await == (after, true));
        lost.iter().map(|(first, last)| *last - *first + 1).sum()
    }
}

fn flip(bytes: &Bytes, position: usize, bit: u8) -> Bytes {
    let mut bytes = bytes.to_vec();
    bytes[position] ^= 1 << bit;
    bytes.into()
}

/// The position of a byte in its batch; `None` in the index.
fn position_in_batch(pointer: &BatchPointer, object: &[u8], position: usize) -> Option<usize> {
    let mut start = read_index(pointer, &object[pointer.start as usize..]).unwrap().blocks[0].pointer().start as usize;
    loop {
        let len = BatchHeader::peek(&object[start..]).unwrap().total_len;
        if position < start + len {
            return position.checked_sub(start);
        }
        start += len;
    }
}

/// Changes one bit at a time. Returns how many of them were in indexes.
async fn change_bits(seed: u64, format: FormatLevel, changes: usize) -> usize {
    let log = sample(seed, format).await;
    let intact = log.cache().await;
    let ((before, _), shared) = (log.consume(&intact).await, log.read_as_share_group(&intact, 0).await);
    let mut random = StdRng::seed_from_u64(seed);
    let ranges = log.stored_pointers().into_iter();
    let bytes: Vec<_> = ranges.flat_map(|p| (p.start..p.start + p.len).map(move |byte| (p, byte as usize))).collect();
    let mut in_indexes = 0;
    for _ in 0..changes {
        let (pointer, position) = bytes[random.random_range(0..bytes.len())];
        let object = log.object(pointer.object).await;
        let in_batch = position_in_batch(&pointer, &object, position);
        // These have no checksum.
        if format.is_first() && pointer.level > 0 && matches!(in_batch, None | Some(12..16)) {
            continue;
        }
        in_indexes += usize::from(in_batch.is_none());
        let case = format!("seed {seed}, byte {position} of {pointer:?}");
        let mut damaged =
            log.with_object(pointer.object, Some(flip(&object, position, random.random_range(0..8)))).await;
        let cache = damaged.cache().await;
        let (consumed, is_complete) = damaged.consume(&cache).await;
        assert!(consumed.iter().eq(before.iter().take(consumed.len())), "{case}");
        let is_unused = pointer.level == 0 && matches!(in_batch, Some(0..8 | 12..16));
        assert_eq!(is_complete, is_unused, "{case}");
        assert!(cache.damaged().objects().into_iter().eq((!is_unused).then_some(pointer.object)), "{case}");
        assert!(shared.starts_with(&damaged.read_as_share_group(&cache, 0).await), "{case}");
        let found = damaged.search(&cache, pointer.max_timestamp).await;
        assert!(found.is_err() || found == log.search(&intact, pointer.max_timestamp).await, "{case}");
        // The pointers must keep naming the damaged object, so that it can be restored.
        if random.random() {
            assert_eq!(damaged.compact_all().await, is_unused, "{case}");
        }
        let lost = damaged.repair(&before).await;
        match in_batch {
            None | Some(0..8 | 12..16) => assert_eq!(lost, 0, "{case}"),
            Some(8..12) => assert!(lost > 0, "{case}"),
            Some(_) => assert!((1..=2).contains(&lost), "only one batch is lost: {case}"),
        }
    }
    in_indexes
}

#[tokio::test]
async fn none_of_a_thousand_changed_bits_reaches_a_consumer() {
    let mut in_indexes = 0;
    for seed in 0..10 {
        in_indexes += change_bits(seed, FormatLevel::SECOND, 100).await;
    }
    assert!(in_indexes >= 10, "{in_indexes}");
}

#[tokio::test]
async fn changed_records_and_offsets_are_also_found_at_the_first_format_level() {
    change_bits(10, FormatLevel::FIRST, 200).await;
}

#[tokio::test]
async fn every_changed_bit_of_an_index_is_found() {
    let log = sample(0, FormatLevel::SECOND).await;
    for extent in &log.stored_pointers()[..3] {
        let object = log.object(extent.object).await;
        for position in (0..).take_while(|position| position_in_batch(extent, &object, *position).is_none()) {
            assert!((0..8).all(|bit| read_index(extent, &flip(&object, position, bit)).is_err()), "{position}");
        }
    }
}

#[tokio::test]
async fn an_offset_that_moves_into_a_gap_is_found_only_from_the_second_format_level_on() {
    for format in [FormatLevel::FIRST, FormatLevel::SECOND] {
        let mut log = Log { format, ..Log::new() };
        marker::claim(&*log.store, "cluster", "directory", "h:1", deadline()).await.unwrap();
        for _ in 0..3 {
            log.produce(0, 0, 0, &[1_000], 3);
            log.commit().await;
        }
        log.apply(ShardEntry::FenceBrokers(vec![BrokerFence {
            broker: BrokerId(0),
            epoch: BrokerEpoch(2),
            sequence: 0,
        }]));
        let inputs = vec![CompactionInput { slot: Slot(0), pointers: log.stored_pointers() }];
        let mut loaded = load_inputs(&*log.cache().await, &Default::default(), &log.state, inputs).await;
        loaded[0].blocks.remove(1);
        log.publish(1, loaded).await;
        let (before, _) = log.consume(&*log.cache().await).await;
        let extent = log.stored_pointers()[0];
        let object = log.object(extent.object).await;
        let offset_end = (0..).find(|position| position_in_batch(&extent, &object, *position) == Some(7)).unwrap();
        let mut damaged = log.with_object(extent.object, Some(flip(&object, offset_end, 0))).await;
        assert_eq!(damaged.consume(&*damaged.cache().await).await.1, format.is_first());
        if !format.is_first() {
            assert!(!damaged.compact_all().await);
            assert_eq!(damaged.repair(&before).await, 3, "any offset of the block may be the wrong one");
        }
    }
}

#[tokio::test]
async fn transactions_keep_their_outcomes_when_objects_are_missing_or_truncated() {
    for seed in 0..8 {
        let log = sample(seed, FormatLevel::SECOND).await;
        let (before, _) = log.consume(&*log.cache().await).await;
        for pair in log.stored_pointers().windows(2).take(4) {
            let [pointer, next] = [pair[0], pair[1]];
            let object = log.object(pointer.object).await;
            let half = object.slice(..(pointer.start + pointer.len / 2) as usize);
            let without_index = [&half, &object].map(|bytes| Some(flip(bytes, 5, 0)));
            for bytes in [None, Some(half)].into_iter().chain(without_index.into_iter().filter(|_| pointer.level > 0)) {
                let mut damaged = log.with_object(pointer.object, bytes).await;
                let cache = damaged.cache().await;
                assert!(!damaged.consume(&cache).await.1 && cache.damaged().objects().contains(&pointer.object));
                assert!(!damaged.compact_all().await, "the object may return");
                damaged.with_object(next.object, None).await.repair(&before).await;
                damaged.repair(&before).await;
            }
        }
    }
}

#[tokio::test]
async fn extents_may_follow_skipped_pointers_and_aborted_records_stay_hidden() {
    for seed in 0..8 {
        let mut log = uncompacted_sample(seed, FormatLevel::SECOND).await;
        let before = log.consume(&*log.cache().await).await;
        let waiting: Vec<_> = log.partition(0).pointers.from_write_ahead().collect();
        let last_marker = waiting.iter().rposition(|pointer| pointer.control.is_some()).unwrap();
        let input =
            CompactionInput { slot: Slot(0), pointers: waiting[..=last_marker.min(4 + seed as usize)].to_vec() };
        let mut skipped = SkippedOffsets::default();
        skipped.skip(&input);
        let next = skipped.next_extent(log.partition(0)).unwrap();
        let (kept, later): (Vec<_>, Vec<_>) = waiting.into_iter().partition(|pointer| pointer.base_offset < next);
        assert!(kept.last().unwrap().control.is_none(), "markers are left to the next extent");
        for pointers in [later, kept] {
            assert!(log.compact_pointers(pointers).await);
            assert!(log.consume(&*log.cache().await).await == before, "seed {seed}");
        }
    }
}

async fn cache_of(store: impl ObjectStore + 'static, log: &Log) -> Cache {
    Cache::open(Arc::new(store), log.paths.clone(), Arc::new(NoZonePeers), CacheConfig::default()).await.unwrap()
}

#[tokio::test(start_paused = true)]
async fn an_error_of_the_store_is_no_damage() {
    let log = sample(0, FormatLevel::SECOND).await;
    let pointer = log.stored_pointers()[0];
    let key = log.paths.key(pointer.object);
    for fault in [StoreFault::Refused, StoreFault::Retryable, StoreFault::Hang] {
        let store = FaultyStore::new(log.store.clone(), 1);
        store.inject_at_rate(StoreOperation::Get, 1.0, fault);
        let cache = cache_of(store, &log).await;
        assert!(!log.consume(&cache).await.1 && cache.damaged().objects().is_empty());
        let plan = plan_repair(&cache, &*log.store, &key, log.partition(0), pointer).await;
        assert!(matches!(plan, Err(RepairError::Read(_))));
    }
    // Like a directory that is not mounted.
    log.store.delete(&[key.clone(), paths::marker_key()]).await.unwrap();
    let plan = plan_repair(&*log.cache().await, &*log.store, &key, log.partition(0), pointer).await;
    assert!(matches!(plan, Err(RepairError::Marker(_))));
    marker::claim(&*log.store, "other", "directory", "h:1", deadline()).await.unwrap();
    let plan = plan_repair(&*log.cache().await, &*log.store, &key, log.partition(0), pointer).await;
    assert!(matches!(plan, Err(RepairError::Marker(_))));
}

#[tokio::test]
async fn copies_with_different_damage_are_not_compacted_but_repaired_without_loss() {
    let mut log = Log::new();
    (0..2).for_each(|_| log.produce(0, 0, 0, &[1_000], 100));
    log.commit().await;
    let pointer = log.stored_pointers()[0];
    let (key, object, zones) = (log.paths.key(pointer.object), log.object(pointer.object).await, test_zones());
    marker::claim(&zones.router(), "cluster", "directory", "h:1", deadline()).await.unwrap();
    let cache = cache_of(zones.router(), &log).await;
    for (bucket, position) in zones.memories.iter().zip([100, 100, 300]) {
        bucket.put_if_absent(&key, flip(&object, position, 0).into()).await.unwrap();
        let inputs = vec![CompactionInput { slot: Slot(0), pointers: vec![pointer] }];
        assert!(load_inputs(&cache, &Default::default(), &log.state, inputs).await.is_empty());
    }
    let plan = plan_repair(&cache, &zones.router(), &key, log.partition(0), pointer).await.unwrap().unwrap();
    assert_eq!((plan.damage.lost.len(), plan.replacement.unwrap().blocks.len()), (0, 2));
}

#[tokio::test(start_paused = true)]
async fn damaged_bytes_are_read_again_from_every_bucket() {
    let mut log = Log::new();
    log.produce(0, 0, 0, &[1_000], 5_000);
    log.commit().await;
    let pointer = log.stored_pointers()[0];
    let (block, key, object) =
        (Block::of_batches(pointer), log.paths.key(pointer.object), log.object(pointer.object).await);
    let zones = test_zones();
    let cache = cache_of(zones.router(), &log).await;
    let load = async || load_batches(&cache, &block).await.map(|bytes| bytes == object);
    zones.memories[0].put_if_absent(&key, flip(&object, 100, 0).into()).await.unwrap();
    zones.inject_fault(2, &StoreFault::Refused);
    assert_eq!(load().await, Err(LoadError::Refused));
    let gets = cache.metrics().gets.get();
    assert_eq!((load().await, cache.metrics().gets.get()), (Err(LoadError::Refused), gets));
    zones.buckets[2].clear_faults();
    tokio::time::advance(Duration::from_secs(1)).await;
    assert_eq!(load().await, Err(LoadError::Corrupt));
    let gets = cache.metrics().gets.get();
    assert_eq!((load().await, cache.metrics().gets.get()), (Err(LoadError::Corrupt), gets));

    zones.memories[2].put_if_absent(&key, object.clone().into()).await.unwrap();
    tokio::time::advance(Duration::from_secs(1)).await;
    assert_eq!(load().await, Ok(true));
    assert!(cache.damaged().objects().is_empty());
    zones.clear_bucket(0).await;
    assert_eq!((load().await, cache.damaged().recovered_reads.get()), (Ok(true), 1), "the damaged part was evicted");
    let cached = cache.get_checked(pointer.object, pointer.byte_range(), |_| panic!("checked twice")).await;
    assert!(cached.unwrap().is_some());
}

#[test]
fn records_are_given_up_only_when_no_rollback_is_possible() {
    let without_loss = Damage { lost: Vec::new(), key: String::new(), is_missing: true };
    without_loss.check_format(FormatLevel::FIRST).unwrap();
    let damage = Damage { lost: vec![(Offset(1), Offset(2))], ..without_loss };
    damage.check_format(FormatLevel::SECOND).unwrap();
    assert!(damage.check_format(FormatLevel::FIRST).unwrap_err().to_string().contains("`milepost finalize-upgrade`"));
}

/// An extent of four batches of the same length, its index, and these batches.
async fn four_batches(format: FormatLevel, timestamp: i64) -> (BatchPointer, Bytes, Vec<Bytes>) {
    let mut log = Log { format, ..Log::new() };
    (0..4).for_each(|number| log.produce(0, 0, 0, &[timestamp + number], 3));
    log.commit().await;
    let len = log.stored_pointers().iter().map(|pointer| pointer.len as usize).sum::<usize>();
    log.apply(ShardEntry::FenceBrokers(vec![BrokerFence { broker: BrokerId(0), epoch: BrokerEpoch(2), sequence: 0 }]));
    assert!(log.compact_all().await);
    let extent = log.stored_pointers()[0];
    let mut index = log.object(extent.object).await.slice(..extent.len as usize);
    let batches = index.split_off(index.len() - len);
    (extent, index, batches.chunks(len / 4).map(Bytes::copy_from_slice).collect())
}

fn lost_offsets(extent: BatchPointer, index: &[u8], batches: &[Bytes]) -> Vec<(Offset, Offset)> {
    let copy = Bytes::from([index, &batches.concat()[..]].concat());
    let extent = BatchPointer { len: copy.len() as u64, ..extent };
    rebuild(&extent, &[copy], KnownAborts { aborted: Vec::new(), has_later_ones: true }).lost
}

#[tokio::test]
async fn swapped_batches_and_those_of_another_block_are_not_recovered() {
    for format in [FormatLevel::FIRST, FormatLevel::SECOND] {
        let (extent, index, mut batches) = four_batches(format, 1_000).await;
        assert!(lost_offsets(extent, &index, &batches).is_empty());
        batches.swap(1, 2);
        assert_eq!(lost_offsets(extent, &index, &batches), [(Offset(0), Offset(3))]);
        let (_, _, others) = four_batches(format, 2_000).await;
        assert_eq!(lost_offsets(extent, &index, &others).is_empty(), format.is_first(), "only a checksum differs");
    }
}

#[tokio::test]
async fn batches_in_the_value_of_a_damaged_batch_are_not_recovered() {
    let (extent, _, batches) = four_batches(FormatLevel::SECOND, 1_000).await;
    let mut outer = batch(&[NewRecord::value(&batches[..2].concat(), 0)], &BatchOptions::default()).to_vec();
    outer[..milepost_wire::batch::HEADER_BYTES].fill(0);
    assert_eq!(lost_offsets(extent, &outer, &batches[2..]), [(Offset(0), Offset(1))]);
}

#[tokio::test]
async fn batches_between_a_damaged_index_and_a_damaged_length_are_recovered() {
    let (extent, index, mut batches) = four_batches(FormatLevel::SECOND, 1_000).await;
    batches[2] = flip(&batches[2], 9, 0);
    assert_eq!(lost_offsets(extent, &flip(&index, 5, 0), &batches), [(Offset(2), Offset(3))]);
}

#[tokio::test(start_paused = true)]
async fn a_job_whose_reads_are_refused_logs_the_cause_once_and_reports_no_damage() {
    let log = sample(1, FormatLevel::LATEST).await;
    let store = FaultyStore::new(log.store.clone(), 1);
    store.inject_at_rate(StoreOperation::Get, 1.0, StoreFault::Refused);
    let cache = cache_of(store, &log).await;
    let file = tempfile::NamedTempFile::new().unwrap();
    let _logging =
        tracing::subscriber::set_default(tracing_subscriber::fmt().with_writer(file.reopen().unwrap()).finish());
    let inputs = vec![CompactionInput { slot: Slot(0), pointers: log.stored_pointers() }];
    assert!(load_inputs(&cache, &Default::default(), &log.state, inputs).await.is_empty());
    let lines = std::fs::read_to_string(file.path()).unwrap();
    assert_eq!(["get: refused", "left out"].map(|text| lines.matches(text).count()), [1, 1], "{lines}");
    assert!(cache.damaged().objects().is_empty());
}
