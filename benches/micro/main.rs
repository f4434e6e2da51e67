//! Microbenchmarks of `batch`, `protocol`, `metadata`, `shard`, ACLs, log cleaning and the object layout, each with an
//! estimate for comparison.
//!
//! `cargo bench --bench micro`. The estimates assume that memory is copied at 10 GB/s and checksummed at 40 GB/s, that
//! an allocation takes 50 ns and a step through a small tree 20 ns.

mod acl;
mod metadata;
mod samples;
mod timing;

use bytes::Bytes;
use milepost_records::lifecycle::log_cleaner::{
    CleaningPlan, KeyMapping, KeyOffsetMap, MAP_BYTES_DEFAULT, PassOptions, StoredRange,
};
use milepost_shard::entry::encode_append_entry;
use milepost_shard::{ObjectAppend, ShardState};
use milepost_storage::layout::ObjectBuilder;
use milepost_types::{LeaderEpoch, Offset, Producer};
use milepost_wire::batch::{BatchRules, BufList, Codec, NO_PRODUCER, patch, validate};
use milepost_wire::protocol::{fetch, produce};

use crate::timing::bench;

#[cfg(feature = "jemalloc")]
#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

const NOW: i64 = 1_790_000_000_000;
const PRODUCER: Producer = Producer { id: 4000, epoch: 0 };

fn main() {
    println!("| benchmark | fastest | median | estimate |");
    println!("|---|---|---|---|");
    bench_batches();
    bench_log_cleaner();
    bench_requests();
    acl::bench_acls();
    bench_shard_entries();
    bench_objects();
    bench_snapshots();
    metadata::bench_metadata();
}

fn bench_batches() {
    let rules = BatchRules::default();
    for (name, codec, estimate) in [
        ("batch: validate 64 KB, 63 records", Codec::None, "1.6 µs of CRC + 63 lengths at 3 ns: 2 µs"),
        ("batch: validate 64 KB, lz4", Codec::Lz4, "only the CRC of the compressed bytes: < 1 µs"),
    ] {
        let batch = samples::batch(1024, 63, NO_PRODUCER, codec);
        bench(name, estimate, || batch.clone(), |batch| validate(batch, &rules).expect("valid batch"));
    }
    let batch = samples::batch(1024, 63, NO_PRODUCER, Codec::None);
    bench("batch: patch 64 KB", "header copied, records shared: 0.2 µs", BufList::new, |mut out| {
        patch::append_patched(&batch, Offset(77), LeaderEpoch(5), None, &mut out).expect("valid batch");
        out
    });
    bench("batch: patch 64 KB, LogAppendTime", "the same and 1.6 µs of CRC: 2 µs", BufList::new, |mut out| {
        patch::append_patched(&batch, Offset(77), LeaderEpoch(5), Some(NOW), &mut out).expect("valid batch");
        out
    });
}

fn bench_log_cleaner() {
    let options = PassOptions { now: NOW, delete_retention_ms: 0, inflated_bytes_max: 1 << 20 };
    for (codec, estimate) in [
        (Codec::None, "27 µs of CRC + 1000 × (hash 30 ns, memory access 100 ns): 160 µs"),
        (Codec::Lz4, "the same and 1 MB decompressed at 2 GB/s: 660 µs"),
    ] {
        let (bytes, next_offset) = samples::keyed_log(1000, codec);
        let range = StoredRange { bytes: &bytes, first_offset: Offset(0), next_offset, aborted: &[] };
        let plan = CleaningPlan { first_dirty: Offset(0), end: next_offset, dirty_ratio: 1.0 };
        let new_mapping = || {
            let map = KeyOffsetMap::for_plan(&plan, MAP_BYTES_DEFAULT, [1; 16]);
            KeyMapping::new(&plan, options, map)
        };
        let add_range = |mut mapping: KeyMapping| {
            mapping.add(&range).expect("valid range");
            mapping
        };
        bench(&format!("log cleaner: read 1000 keys of 1 MB, {codec:?}"), estimate, new_mapping, add_range);
        let new_filter = || add_range(new_mapping()).into_filter();
        bench(&format!("log cleaner: filter 1 MB, {codec:?}"), estimate, new_filter, |mut filter| {
            let mut out = BufList::new();
            filter.filter(&range, &mut out).expect("valid range");
            out
        });
    }
}

fn bench_requests() {
    let body = samples::produce_body(100, 16 << 10);
    bench(
        "protocol: decode Produce, 100 × 16 KB",
        "100 × 50 ns, nothing copied: 5 µs",
        || body.clone(),
        |body| produce::decode(9, body, &produce::ProduceLimits::default()).expect("valid request"),
    );
    let batch = samples::batch(1024, 16, NO_PRODUCER, Codec::None);
    bench(
        "protocol: encode Fetch, 100 × 16 KB",
        "100 × (2 buffers at 100 ns): 20 µs",
        || samples::fetch_response(100, &batch),
        |response| fetch::encode(12, response).expect("valid response").into_chunks(),
    );
}

fn bench_shard_entries() {
    let append = samples::append(2, 1, 100, 1, PRODUCER, 0);
    let encoded = append.encode();
    println!(
        "| shard: size of an append, 100 partitions | {} B | {:.1} B each | 20 B each |",
        encoded.len(),
        encoded.len() as f64 / 100.0
    );
    bench("shard: encode an append, 100 partitions", "100 × 8 varints at 3 ns: 2.5 µs", || (), |()| append.encode());
    bench(
        "shard: decode an append, 100 partitions",
        "the same and 100 allocations: 7 µs",
        || encoded.clone(),
        |encoded| ObjectAppend::decode(&encoded).expect("valid append"),
    );
    let mut sequence = 0;
    let mut state = samples::empty_state(10_000);
    bench(
        "shard: apply an append, 100 partitions",
        "decode 7 µs, 100 × (2 trees at 100 ns + pointer at 50 ns): 30 µs",
        || {
            sequence += 1;
            let append = samples::append(2, sequence, 100, 1, PRODUCER, sequence as i32 - 1);
            encode_append_entry(NOW, &append.encode())
        },
        |entry| state.apply(1, &entry).expect("valid entry"),
    );
}

fn bench_objects() {
    let contents = samples::section_contents(100, 40 << 10);
    bench(
        "object: build 4 MB, 100 partitions",
        "CRC 100 µs",
        || contents.clone(),
        |contents| {
            let mut builder = ObjectBuilder::new();
            contents.into_iter().for_each(|section| builder.push(section).expect("sections are in order"));
            builder.finish()
        },
    );
}

fn bench_snapshots() {
    let state = samples::filled_state(10_000, 10);
    let snapshot = state.to_snapshot();
    println!(
        "| shard: size of a snapshot, 10,000 partitions × 10 pointers | {} KB | | 50 B a pointer: 5 MB |",
        snapshot.len() / 1000
    );
    bench("shard: encode this snapshot", "100 k pointers at 200 ns: 20 ms", || (), |()| state.to_snapshot());
    bench(
        "shard: decode this snapshot",
        "twice the time of encoding: 40 ms",
        || snapshot.clone(),
        |snapshot: Bytes| ShardState::from_snapshot(&snapshot).expect("valid snapshot"),
    );
    bench("shard: clone this state", "10 k × 30 ns: 0.3 ms", || (), |()| state.clone());
}
