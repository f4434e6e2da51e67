use std::sync::Arc;

use milepost_base::config::{Config, ServeArgs};
use milepost_cluster::archive::{ArchiveBucket, ArchiveKeys, ArchiveWriter, Segment, ShardLog};
use milepost_cluster::metadata::{Checkpoint, Incarnation};
use milepost_shard::{CreatePartitions, ShardEntry};
use milepost_storage::{InMemoryStore, ObjectPaths};

use super::*;
use crate::restore::RestoreOptions;

const SHARD: ShardId = ShardId(1);
const FIRST: SegmentId = SegmentId { term: 1, time: 10, number: 1 };
const SECOND: SegmentId = SegmentId { term: 2, time: 20, number: 2 };

async fn bucket() -> ArchiveWriter {
    ArchiveBucket::new(Arc::new(InMemoryStore::new()), &ObjectPaths::new("c", 1).unwrap(), Incarnation::FIRST)
        .fence()
        .await
        .unwrap()
}

/// Creates a partition. Its slot shows the order of the entries.
fn entry(index: u64) -> ArchivedEntry {
    let create = CreatePartitions { partitions: vec![index as i32], ..CreatePartitions::default() };
    ArchivedEntry { index, term: 1, payload: ShardEntry::CreatePartitions(create).encode().to_vec() }
}

fn state(indexes: &[u64]) -> ShardState {
    let mut state = ShardState::default();
    for index in indexes {
        state.apply(1, &entry(*index).payload).unwrap();
    }
    state
}

/// Stores [`FIRST`] or a successor of it.
async fn put(bucket: &ArchiveWriter, id: SegmentId, indexes: &[u64], checkpoint: Option<Checkpoint>) {
    let mut log = ShardLog { index: *indexes.last().unwrap(), entries_from: Some(FIRST), ..ShardLog::default() };
    if let Some(checkpoint) = checkpoint {
        log.set_checkpoint(checkpoint);
    }
    let previous = if id == FIRST { SegmentId::default() } else { FIRST };
    let manifest = Manifest { id, previous, shards: [(SHARD, log)].into(), ..Manifest::default() };
    let entries = BTreeMap::from([(SHARD, indexes.iter().copied().map(entry).collect())]);
    bucket.put_segment(&Segment { manifest, entries }).await.unwrap();
}

async fn load_newest(bucket: ArchiveWriter) -> ShardState {
    let args = ServeArgs::from_flags(["--data-dir=unused"]).unwrap();
    let restore = Restore {
        paths: bucket.paths.clone(),
        next: bucket.next(),
        bucket: ArchiveBucket::clone(&bucket),
        creator: String::new(),
        cluster_id: "c".into(),
        keys: ArchiveKeys::default(),
        config: &Config::load_from(args, []).unwrap(),
        options: &RestoreOptions::default(),
        progress: &|_| {},
    };
    let segments = restore.segments().await.unwrap();
    let mut point = restore.load_point(*segments.last().unwrap(), &segments).await.unwrap();
    restore.load_shard(&mut point, SHARD).await.unwrap()
}

#[tokio::test]
async fn any_checkpoint_plus_its_entries_has_the_digest_of_the_later_state() {
    let indexes = [1, 2, 3, 4, 5];
    for index in 0..=indexes.len() {
        let (bucket, mut checkpoint) = (bucket().await, Checkpoint::new(index as u64, FIRST));
        for part in state(&indexes[..index]).to_snapshot().chunks(50) {
            bucket.extend_checkpoint(SHARD, &mut checkpoint, part).await.unwrap();
        }
        put(&bucket, FIRST, &indexes[..3], None).await;
        put(&bucket, SECOND, &indexes[3..], Some(checkpoint)).await;
        assert_eq!(load_newest(bucket).await.digest(), state(&indexes).digest(), "checkpoint at {index}");
    }
}

#[tokio::test]
async fn a_later_segment_of_a_former_controller_is_ignored() {
    let bucket = bucket().await;
    put(&bucket, FIRST, &[1], None).await;
    put(&bucket, SECOND, &[2], None).await;
    put(&bucket, SegmentId { term: 1, time: 30, number: 2 }, &[2, 3], None).await;
    assert_eq!(load_newest(bucket).await.digest(), state(&[1, 2]).digest());
}
