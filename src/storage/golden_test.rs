//! The exact bytes of the marker, the keys, the write-ahead object and the JSON of an inspection.

use std::time::Duration;

use bytes::Bytes;
use milepost_test_support::golden;
use milepost_types::{BrokerEpoch, BrokerId, ObjectId, ObjectKind, Partition, ShardId, StorageClass, TopicId};
use tokio::time::Instant;

use crate::inspect::{InspectedIndex, InspectedSection, Inspection};
use crate::layout::{Footer, ObjectBuilder, Seal, SectionContents};
use crate::marker::{self, ClaimResult};
use crate::{CopyState, InMemoryStore, ObjectKey, ObjectName, ObjectPaths, ObjectStore, paths};

#[tokio::test]
async fn the_marker_keeps_its_bytes() {
    let deadline = Instant::now() + Duration::from_secs(30);
    let store = InMemoryStore::new();
    let claim = marker::claim(&store, "cluster", "founder", "host:9192", deadline).await.unwrap();
    golden::check("storage/marker", &store.get(&paths::marker_key()).await.unwrap());

    let copy = InMemoryStore::new();
    copy.put_if_absent(&paths::marker_key(), Bytes::from(golden::read("storage/marker")).into()).await.unwrap();
    assert_eq!(claim, ClaimResult::Claimed(marker::read(&copy, deadline).await.unwrap()));
}

#[test]
fn keys_keep_their_text() {
    let regional =
        ObjectId { broker: BrokerId(2), epoch: BrokerEpoch(7), sequence: 42, attempt: 1, ..ObjectId::default() };
    let names = [
        ObjectName::Batches(regional),
        ObjectName::Batches(ObjectId { class: StorageClass::Zonal, ..regional }),
        ObjectName::Batches(ObjectId { kind: ObjectKind::Compacted, ..regional }),
        ObjectName::Snapshot { shard: ShardId(3), log_index: 900, unique: 0xdef, part: 2 },
    ];
    let paths = ObjectPaths::new("cluster", 5).unwrap();
    let text: String = names.iter().map(|name| format!("{}\n", paths.key(*name))).collect();
    golden::check("storage/keys", text.as_bytes());

    let stored = String::from_utf8(golden::read("storage/keys")).unwrap();
    let parsed: Vec<ObjectName> =
        stored.lines().map(|line| paths.object_name(&ObjectKey::parse(line).unwrap()).unwrap()).collect();
    assert_eq!(parsed, names);
}

#[test]
fn a_write_ahead_object_keeps_its_bytes() {
    check_write_ahead_object("storage/write_ahead_object", None);
    let seal = Seal { time_us: 1_700_000_000_000_000, stamp: 300 };
    check_write_ahead_object("storage/sealed_object", Some(seal));
}

fn check_write_ahead_object(name: &str, seal: Option<Seal>) {
    let mut builder = ObjectBuilder::with_seal(seal);
    for (shard, topic, index) in [(1, 7, 0), (1, 7, 3), (4, 2, 300)] {
        let contents = SectionContents {
            shard: ShardId(shard),
            partition: Partition { topic: TopicId::from_bytes([topic; 16]), index },
            slices: vec![Bytes::from_static(b"first"), Bytes::from_static(b"second")],
            crc32c: None,
            batch_count: 2,
            record_count: 1000,
            min_timestamp: 1_700_000_000_000,
            max_timestamp: 1_700_000_000_500,
        };
        builder.push(contents).unwrap();
    }
    let (object, sections) = builder.finish();
    golden::check(name, &object.to_bytes());

    let stored = golden::read(name);
    let footer = Footer::parse(&stored, stored.len() as u64).unwrap();
    assert_eq!((footer.sections, footer.seal), (sections, seal));
    assert!((0..stored.len()).all(|len| Footer::parse(&stored[..len], len as u64).is_err()));
}

#[test]
fn the_json_of_an_inspection_keeps_its_names() {
    let states = [CopyState::Present, CopyState::Missing, CopyState::Different, CopyState::Unavailable];
    let copies = states.iter().enumerate().map(|(zone, state)| (format!("az{zone}"), *state)).collect();
    let section = InspectedSection {
        shard: 1,
        topic_id: "topic".to_owned(),
        partition: 2,
        start: 3,
        len: 4,
        batch_count: 5,
        record_count: 6,
        min_timestamp: 7,
        max_timestamp: 8,
        crc32c: "9".to_owned(),
    };
    let inspection = Inspection {
        key: "key".to_owned(),
        len: 10,
        last_modified: 11,
        name: Some("name".to_owned()),
        copies,
        index: Some(InspectedIndex { version: 1, index_bytes: 12, sections: vec![section] }),
    };
    golden::check("storage/inspection", &serde_json::to_vec(&inspection).unwrap());
}
