//! The bytes of segments, keys and requests. Each value is also the seed of a fuzz test of its decoder.

use milepost_storage::ObjectPaths;
use milepost_test_support::fuzz::{AllocationLimit, Fuzzer};
use milepost_test_support::golden;
use milepost_types::{NodeId, ShardId};
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::commit_list::Commit;
use super::source::{CheckpointRequest, EntriesRequest, NewEntries};
use super::{ArchiveObject, ArchiveStatus, ArchivedEntry, Maintenance, Manifest, Segment, ShardLog, encode};
use crate::metadata::{ArchivePhase, Checkpoint, RoundId, SegmentId};

const SHARD: ShardId = ShardId(2);
const CHECKPOINT: Checkpoint = Checkpoint { index: 300, started: id(4), unique: 0xabc, parts: 2, bytes: 70_000 };

const fn id(number: u64) -> SegmentId {
    SegmentId { term: 3, time: 1_700_000_000_000, number }
}

fn commit() -> Commit {
    Commit { producer_id: 70_000, txn_no: 5, shards: [ShardId(1), SHARD].into() }
}

fn entries() -> Vec<ArchivedEntry> {
    vec![ArchivedEntry { index: 301, term: 6, payload: vec![1, 200] }]
}

fn check<T: Serialize + DeserializeOwned>(name: &str, value: T) {
    let name = format!("archive/{name}");
    golden::check(&name, &encode(&value));
    let stored = golden::read(&name);
    assert_eq!(encode(&rmp_serde::from_slice::<T>(&stored).unwrap()), stored);
    let mut fuzz = Fuzzer::new(8);
    let decode = |bytes: bytes::Bytes| drop(rmp_serde::from_slice::<T>(&bytes));
    fuzz.run(&name, &[stored], AllocationLimit { base: 4 << 20, factor: 64 }, |_| {}, decode);
    fuzz.finish(&name);
}

#[test]
fn a_segment_keeps_its_bytes() {
    let log = ShardLog { index: 301, term: 6, checkpoint: Some(CHECKPOINT), entries_from: Some(id(7)), entry_bytes: 2 };
    let manifest = Manifest {
        id: id(9),
        previous: id(8),
        horizon: id(5),
        phase: ArchivePhase::Restorable,
        store: "s3://bucket".into(),
        root_voters: [NodeId(1), NodeId(300)].into(),
        key_id: Some(77),
        omits_secrets: true,
        commits: [commit()].into(),
        shards: [(ShardId(1), ShardLog::default()), (SHARD, log)].into(),
        behind_since: None,
    };
    let behind = Manifest { behind_since: Some([(SHARD, id(9).time - 5000)].into()), ..manifest.clone() };
    check("segment_level_5", Segment { manifest: behind, entries: [(SHARD, entries())].into() });
    check("segment", Segment { manifest, entries: [(SHARD, entries())].into() });
}

#[test]
fn requests_and_responses_keep_their_bytes() {
    check("round_request", Maintenance { horizon: id(5), damaged: Some(id(9)) });
    check("round_response", RoundId { term: 3, number: 300 });
    check("prepared_commits_request", SHARD);
    check("prepared_commits_response", vec![commit()]);
    check("entries_request", EntriesRequest { shard: SHARD, after: 300, bytes_max: 70_000, is_linearizable: true });
    check("entries_response", Some(NewEntries { entries: entries(), index: 302, term: 7, has_more: true }));
    check("checkpoint_request", CheckpointRequest { shard: SHARD, index_min: 300, started: id(4) });
    check("checkpoint_response", CHECKPOINT);
    let status = ArchiveStatus { absent: [SHARD].into(), error: Some("full".into()), ..ArchiveStatus::default() };
    golden::check("archive/status_response", &rmp_serde::to_vec_named(&status).unwrap());
}

#[test]
fn keys_keep_their_spelling() {
    let paths = ObjectPaths::new("my-cluster", 1).unwrap().of_incarnation(2);
    let mut keys = vec![paths.fence_key(), paths.restored_key(), paths.founder_key()];
    let part = ArchiveObject::part(SHARD, &CHECKPOINT, 1);
    for object in [ArchiveObject::Segment(id(9)), part, ArchiveObject::Cycle(300), ArchiveObject::LostNode(NodeId(4))] {
        assert_eq!(ArchiveObject::parse(&object.to_string()), Some(object));
        keys.push(paths.archive_key(object));
    }
    golden::check("archive/keys", Vec::from_iter(keys.iter().map(|key| key.as_str())).join("\n").as_bytes());
    for name in ["log/03-1-9", "log/3.1.9", "log/3-1-9.tmp", "gc/+1", "state/2/3-1-4.abc.1"] {
        assert_eq!(ArchiveObject::parse(name), None, "{name}");
    }
}
