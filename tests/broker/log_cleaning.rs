//! Log cleaning and retention at their limits: full key maps, unusual batches, extents of release 0.1.0.

use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use kafka_protocol::messages::{ApiKey, FetchResponse};
use milepost::broker::BrokerServer;
use milepost_base::rpc;
use milepost_cluster::replica::LocalShard;
use milepost_shard::{
    BatchPointer, BrokerFence, CleaningProgress, CompleteCleaning, Extent, PartitionState, ReplacePointers, ShardEntry,
};
use milepost_storage::{self as storage, InMemoryStore, ObjectStore};
use milepost_types::{ByteRange, ObjectId, ObjectKind, Offset, varint};
use milepost_wire::batch::build::{BatchOptions, NewRecord, batch, write_crc};
use milepost_wire::batch::{Codec, HEADER_BYTES, StoredBatch};
use tempfile::TempDir;
use tokio::time::Instant;

use crate::configs::{SET, TOPIC_RESOURCE, alter};
use crate::metrics::read_gauge;
use crate::support::share_member::{ACCEPT, ShareTestMember, set_group_config, topic_id};
use crate::support::transactional_client::{BROKER_ARGS, TransactionalClient};
use crate::support::{
    ReservedPort, T0, TEST_TIMEOUT, TOPIC, TRANSACTION_KEY, TestClient, TestTopic, call_shard, start_broker_with_store,
    wait_until,
};

/// Compaction within seconds, and a map of three keys.
const QUICK: &[&str] = &["--compaction-delay-max=1s", "--cleaner-map-bytes=96B"];
const COMPACT: (&str, &str) = ("cleanup.policy", "compact");
const ALWAYS_DUE: (&str, &str) = ("min.cleanable.dirty.ratio", "0");
const NEVER_DUE: (&str, &str) = ("min.cleanable.dirty.ratio", "1");

/// A broker with one partition.
struct Log {
    broker: BrokerServer,
    client: TestClient,
    topic: TestTopic,
    store: Arc<InMemoryStore>,
    dir: TempDir,
}

impl Log {
    async fn start(flags: &[&str], configs: &[(&'static str, &'static str)]) -> Log {
        let (store, dir) = (Arc::new(InMemoryStore::new()), tempfile::tempdir().unwrap());
        let broker = start_broker_with_store(store.clone(), dir.path(), &[BROKER_ARGS, flags].concat()).await.unwrap();
        let mut client = TestClient::connect(&broker).await;
        let topic = TestTopic::create(&mut client, 1, configs).await;
        Log { broker, client, topic, store, dir }
    }

    /// Restarts the broker with [`QUICK`]. All records that were waiting for compaction become one extent.
    async fn restart(self) -> Log {
        self.broker.shut_down().await;
        let flags = [BROKER_ARGS, QUICK].concat();
        let broker = start_broker_with_store(self.store.clone(), self.dir.path(), &flags).await.unwrap();
        let mut log = Log { client: TestClient::connect(&broker).await, broker, ..self };
        wait_until("the shard", async || log.topic.list_offsets(&mut log.client, -1).await.error_code == 0).await;
        log.wait_for_compaction().await;
        log
    }

    fn shard(&self) -> Arc<LocalShard> {
        let id = self.broker.cluster().view().topic_by_name(TOPIC).unwrap().placement[0];
        self.broker.shards().all().into_iter().find(|shard| shard.id == id).unwrap()
    }

    fn partition(&self) -> Arc<PartitionState> {
        let topic = self.broker.cluster().view().topic_by_name(TOPIC).unwrap().id;
        self.shard().replica().read(|state| state.partitions().find(|p| p.id.topic == topic).unwrap().clone())
    }

    async fn set(&mut self, (name, value): (&'static str, &'static str)) {
        assert_eq!(alter(&mut self.client, TOPIC_RESOURCE, TOPIC, (name, SET, value)).await, 0);
    }

    async fn produce(&mut self, record: NewRecord<'_>, codec: Codec) {
        let batch = batch(&[record], &BatchOptions { codec, ..BatchOptions::default() });
        assert_eq!(self.topic.produce_batches(&mut self.client, 9, &[batch]).await.error_code, 0);
    }

    /// One batch for each word.
    async fn write(&mut self, keys: &str, timestamp: i64) {
        for key in keys.split(' ') {
            self.produce(NewRecord::new(key.as_bytes(), b"value", timestamp), Codec::None).await;
        }
    }

    /// In an empty log, the offsets 5 and 6 are aborted, and have the key of offset 4. Their marker is at 12.
    async fn write_aborted_transaction(&mut self) {
        self.write("a b c d key", T0).await;
        assert_eq!(self.client.find_coordinator(TRANSACTION_KEY, "x").await.0, 0);
        let producer = self.client.init(5, "x", None).await.unwrap();
        self.client.produce(12, "x", producer, 0).await.unwrap();
        self.write("e f g h i", T0).await;
        self.client.end(5, "x", producer, false).await.unwrap();
        self.client.wait_for_completion("x").await;
        self.write("last", T0).await;
    }

    async fn wait_for_compaction(&self) {
        wait_until("object compaction", async || self.partition().pointers.write_ahead_totals().0 == 0).await;
    }

    async fn wait_for_cleaning(&self, end: i64) {
        wait_until("log cleaning", async || self.partition().cleaning.first_dirty >= Offset(end)).await;
    }

    async fn fetch(&mut self) -> Bytes {
        self.topic.fetch_partition(&mut self.client, 12, 0, 1 << 20).await.records.unwrap()
    }

    /// The offsets of all stored records with this key, including aborted ones.
    async fn offsets_of(&mut self, key: &str) -> Vec<i64> {
        let (mut rest, mut offsets) = (self.fetch().await, Vec::new());
        while !rest.is_empty() {
            let records = StoredBatch::split_from(&mut rest).unwrap().records(1 << 20).unwrap();
            let of_key = records.iter().flatten().filter(|record| record.key == Some(key.as_bytes()));
            offsets.extend(of_key.map(|record| record.offset.0));
        }
        offsets
    }

    /// The first offsets of the transactions that a consumer is told to skip.
    async fn aborted(&mut self) -> Vec<i64> {
        let request = self.topic.fetch_request(12, 0, 1 << 20, 0).with_isolation_level(1);
        let response: FetchResponse = self.client.request(ApiKey::Fetch, 12, &request).await;
        response.responses[0].partitions[0].aborted_transactions.iter().flatten().map(|txn| txn.first_offset).collect()
    }

    fn term(&self) -> u64 {
        self.shard().group.leadership().borrow().term
    }

    async fn propose(&self, entry: ShardEntry) {
        call_shard(&self.broker, rpc::PROPOSE_SHARD_ENTRY, self.shard().id, &entry.encode()).await;
    }

    async fn set_progress(&self, first_dirty: i64, next_delete_horizon: Option<i64>) {
        let progress = CleaningProgress { first_dirty: Offset(first_dirty), next_delete_horizon };
        let (term, slot) = (self.term(), self.partition().slot);
        self.propose(ShardEntry::CompleteCleaning(CompleteCleaning { term, slot, progress })).await;
    }

    fn pointers(&self) -> Vec<BatchPointer> {
        self.partition().pointers.iter().collect()
    }

    /// Replaces the pointers by an extent with these batches, whose index has no aborted transactions.
    async fn replace(&self, pointers: &[BatchPointer], batches: &[u8]) {
        let (first, mut index) = (pointers[0], BytesMut::new());
        for number in [0, (pointers.last().unwrap().last_offset - first.base_offset) as u64, batches.len() as u64] {
            varint::put(&mut index, number);
        }
        varint::put_signed(&mut index, T0);
        let bytes = Bytes::from([&(index.len() as u32).to_le_bytes()[..], &index, batches].concat());
        let extents = vec![Extent::replacing(self.partition().slot, pointers, ByteRange::new(0, bytes.len() as u64))];
        let object = ObjectId { sequence: 1000 + first.object.sequence, kind: ObjectKind::Compacted, ..first.object };
        let paths = storage::marker::read(&*self.store, Instant::now() + TEST_TIMEOUT).await.unwrap().paths().unwrap();
        self.store.put_if_absent(&paths.key(object), bytes.into()).await.unwrap();
        self.propose(ShardEntry::ReplacePointers(ReplacePointers { term: self.term(), object, level: 1, extents }))
            .await;
        assert!(!self.pointers().contains(&first));
    }

    /// Does what a pass of release 0.1.0 did.
    async fn drop_aborted_transactions(&mut self, first_dirty: i64) {
        let batches = self.fetch().await;
        self.replace(&self.pointers(), &batches).await;
        assert_eq!(self.offsets_of("key").await, [4, 5, 6]);
        self.set_progress(first_dirty, None).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_aborted_transaction_after_a_full_key_map_stays_aborted() {
    // Only the first pass is due.
    let mut log = Log::start(&[], &[COMPACT, ("min.cleanable.dirty.ratio", "0.99")]).await;
    log.write("a", T0).await;
    log.write_aborted_transaction().await;
    let mut log = log.restart().await;
    log.wait_for_cleaning(4).await;
    assert_eq!(log.offsets_of("a").await, [1]);
    assert_eq!(log.aborted().await, [6]);
    log.broker.shut_down().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_aborted_value_replaces_no_committed_one_however_often_the_key_map_is_full() {
    let mut log = Log::start(&[], &[COMPACT, ALWAYS_DUE]).await;
    log.write_aborted_transaction().await;
    let mut log = log.restart().await;
    log.wait_for_cleaning(7).await;
    assert_eq!(log.offsets_of("key").await, [4]);
    log.wait_for_cleaning(13).await;
    log.broker.shut_down().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_extent_without_its_aborted_transactions_is_repaired_in_an_idle_partition() {
    let mut log = Log::start(QUICK, &[COMPACT, NEVER_DUE]).await;
    log.write_aborted_transaction().await;
    log.wait_for_compaction().await;
    log.drop_aborted_transactions(3).await;
    wait_until("the repair", async || log.offsets_of("key").await == [4]).await;
    log.broker.shut_down().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_extent_of_an_unfinished_pass_is_repaired_before_the_next_pass() {
    let mut log = Log::start(QUICK, &[COMPACT, NEVER_DUE]).await;
    log.write_aborted_transaction().await;
    log.wait_for_compaction().await;
    log.drop_aborted_transactions(0).await;
    log.set(ALWAYS_DUE).await;
    log.wait_for_cleaning(7).await;
    assert_eq!(log.offsets_of("key").await, [4]);
    log.wait_for_cleaning(13).await;
    log.broker.shut_down().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_tombstone_removes_a_value_that_exceeds_a_lowered_limit() {
    let mut log = Log::start(QUICK, &[COMPACT, ALWAYS_DUE]).await;
    log.produce(NewRecord::new(b"a", &[0; 2000], T0), Codec::Zstd).await;
    log.set(("max.decompressed.message.bytes", "1000")).await;
    log.produce(NewRecord { value: None, ..NewRecord::new(b"a", b"", T0) }, Codec::None).await;
    log.write("last", T0).await;
    log.wait_for_cleaning(2).await;
    assert_eq!(log.offsets_of("a").await, [1]);
    log.broker.shut_down().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_largest_timestamp_is_that_of_a_remaining_record() {
    let mut log = Log::start(QUICK, &[COMPACT, ALWAYS_DUE]).await;
    log.write("a", T0 + 9000).await;
    log.wait_for_compaction().await;
    log.write("a", T0 + 1).await;
    log.write("b", T0 + 2).await;
    log.wait_for_cleaning(2).await;
    assert_eq!(log.topic.offset_for_timestamp(&mut log.client, -3).await, (2, T0 + 2));
    log.broker.shut_down().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_lookup_by_append_time_finds_no_cleaned_record() {
    let mut log = Log::start(QUICK, &[COMPACT, ALWAYS_DUE, ("message.timestamp.type", "LogAppendTime")]).await;
    log.write("a", T0).await;
    log.wait_for_compaction().await;
    log.write("a b", T0).await;
    log.wait_for_cleaning(2).await;
    assert_eq!(log.topic.offset_for_timestamp(&mut log.client, 0).await.0, 1);
    log.broker.shut_down().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn cleaning_does_not_join_extents_that_expire_at_very_different_times() {
    let hundred_years = ("retention.ms", "3155760000000");
    let mut log = Log::start(QUICK, &[("cleanup.policy", "compact,delete"), hundred_years, NEVER_DUE]).await;
    for (keys, timestamp) in [("a", 1), ("a a b", T0)] {
        log.write(keys, timestamp).await;
        log.wait_for_compaction().await;
    }
    log.set(ALWAYS_DUE).await;
    log.wait_for_cleaning(3).await;
    assert_eq!(log.partition().pointers.first().unwrap().max_timestamp, 1);
    log.broker.shut_down().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn records_without_timestamps_expire() {
    let mut log = Log::start(QUICK, &[("retention.ms", "3000")]).await;
    let started = Instant::now();
    log.write("a b", -1).await;
    wait_until("retention", async || log.partition().log_start_offset == Offset(2)).await;
    assert!(started.elapsed().as_millis() >= 3000);
    log.broker.shut_down().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_extent_larger_than_a_segment_expires_in_parts() {
    let mut log = Log::start(&[], &[("segment.bytes", "1048576"), ("retention.ms", "4000")]).await;
    // The short retention time only makes the checks frequent.
    let future = std::time::UNIX_EPOCH.elapsed().unwrap().as_millis() as i64 + 1_000_000;
    for _ in 0..20 {
        log.produce(NewRecord::value(&vec![0; 500_000], future), Codec::None).await;
    }
    let mut log = log.restart().await;
    log.set(("retention.bytes", "2097152")).await;
    wait_until("retention", async || log.partition().log_start_offset > Offset(0)).await;
    assert_eq!(log.partition().log_start_offset, Offset(15));
    log.broker.shut_down().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_maximum_compaction_lag_shortens_the_delay_of_object_compaction() {
    let mut log = Log::start(&[], &[COMPACT, ("max.compaction.lag.ms", "1000")]).await;
    log.write("a a b", T0).await;
    log.wait_for_cleaning(2).await;
    assert_eq!(log.offsets_of("a").await, [1]);
    log.broker.shut_down().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_aborted_transaction_within_the_minimum_lag_stays_aborted_after_a_pass_for_a_delete_horizon() {
    let mut log = Log::start(&[], &[COMPACT, ("min.compaction.lag.ms", "3155760000000")]).await;
    log.produce(NewRecord { value: None, ..NewRecord::new(b"deleted", b"", T0) }, Codec::None).await;
    log.write_aborted_transaction().await;
    let mut log = log.restart().await;
    let extent = log.pointers()[0];
    assert!(extent.last_offset > Offset(6));
    log.set_progress(3, Some(1)).await;
    wait_until("the pass", async || log.partition().cleaning.next_delete_horizon > Some(1)).await;
    assert_ne!(log.pointers()[0], extent);
    assert_eq!(log.partition().cleaning.first_dirty, Offset(3));
    assert_eq!(log.aborted().await, [6]);
    log.broker.shut_down().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_pass_without_progress_counts_as_failed_and_is_repeated_only_after_a_pause() {
    let port = ReservedPort::new();
    let listen = format!("--metrics-listen=127.0.0.1:{}", port.number);
    let name = r#"milepost_lifecycle_jobs_total{kind="cleaning",result="failed"}"#;
    let failed = async || read_gauge(([127, 0, 0, 1], port.number).into(), name).await as u64;
    let mut log = Log::start(&[QUICK, &[listen.as_str()]].concat(), &[COMPACT, NEVER_DUE]).await;
    log.write("a", T0).await;
    let first = log.fetch().await;
    log.write("b c", T0).await;
    log.wait_for_compaction().await;
    // Offset 1 stays dirty, because no batch follows it.
    log.replace(&log.pointers(), &first).await;
    let started = Instant::now();
    log.set(ALWAYS_DUE).await;
    wait_until("a failed pass", async || failed().await > 0).await;
    for _ in 0..2 {
        log.write("d", T0).await;
        log.wait_for_compaction().await;
    }
    let after = (failed().await, log.partition().cleaning.first_dirty);
    assert!(after == (1, Offset(1)) || started.elapsed().as_secs() >= 20, "{after:?}");
    log.broker.shut_down().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_consumer_continues_after_more_empty_extents_than_one_fetch_skips() {
    const EMPTY: usize = 40;
    let mut log = Log::start(&[], &[("retention.ms", "-1")]).await;
    log.write(&["a"; EMPTY + 1].join(" "), T0).await;
    let pointers = log.pointers();
    let ObjectId { broker, epoch, sequence, .. } = pointers[EMPTY].object;
    log.propose(ShardEntry::FenceBrokers(vec![BrokerFence { broker, epoch, sequence }])).await;
    // A record count of 0, and as many bytes as one query covers.
    let mut empty = batch(&[NewRecord::value(&vec![0; 1 << 20], T0)], &BatchOptions::default()).to_vec();
    empty[HEADER_BYTES - 4..].fill(0);
    write_crc(&mut empty);
    for pointer in &pointers[..EMPTY] {
        empty[..8].copy_from_slice(&pointer.base_offset.0.to_be_bytes());
        log.replace(&[*pointer], &empty).await;
    }
    let (mut offset, mut counts) = (0, Vec::new());
    while offset <= EMPTY as i64 && counts.len() < 4 {
        let mut records = log.topic.fetch_partition(&mut log.client, 12, offset, 1).await.records.unwrap();
        let first = StoredBatch::split_from(&mut records).unwrap();
        counts.push(first.header().count);
        offset = first.last_offset().0 + 1;
    }
    assert!(matches!(counts[..], [0, .., 1]), "{counts:?}");
    log.broker.shut_down().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn share_groups_pass_the_offsets_of_removed_batches() {
    for takes_whole_batches in [true, false] {
        let mut log = Log::start(&[], &[COMPACT, ALWAYS_DUE]).await;
        log.write("a", T0).await;
        // More offsets than a share group can have in flight.
        let replaced = batch(&vec![NewRecord::new(b"b", b"value", T0); 5000], &BatchOptions::default());
        assert_eq!(log.topic.produce_batches(&mut log.client, 9, &[replaced]).await.error_code, 0);
        log.write("b c", T0).await;
        let mut log = log.restart().await;
        log.wait_for_cleaning(5002).await;
        assert_eq!(log.offsets_of("b").await, [5001]);

        set_group_config(&mut log.client, "share.auto.offset.reset", "earliest").await;
        let mut member = ShareTestMember::new(&log.broker, "m", topic_id(&mut log.client).await).await;
        member.takes_whole_batches = takes_whole_batches;
        for (first, last) in [(0, 0), (5001, 5002)] {
            assert_eq!(member.acquire(500, 10_000).await, [(first, last, 1)]);
            assert_eq!(member.acknowledge(first, last, &[ACCEPT]).await, 0);
        }
        let slot = log.partition().slot;
        let start = log.shard().replica().read(|state| state.share_partitions().get(slot, "g").unwrap().start_offset);
        assert_eq!(start, Offset(5003));
        log.broker.shut_down().await;
    }
}
