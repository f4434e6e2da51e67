use milepost_types::{BrokerEpoch, BrokerId};
use proptest::prelude::*;

use super::*;

const ID: ObjectId = ObjectId {
    broker: BrokerId(2),
    epoch: BrokerEpoch(7),
    sequence: 42,
    attempt: 1,
    class: StorageClass::Regional,
    kind: ObjectKind::WriteAhead,
};

fn paths() -> ObjectPaths {
    ObjectPaths::new("MkU3OEVBNTcwNTJENDM2Qg", 1).unwrap()
}

fn any_name() -> impl Strategy<Value = ObjectName> {
    prop_oneof![
        (any::<i32>(), any::<u64>(), any::<u64>(), 0..=ATTEMPT_MAX, 0..3).prop_map(
            |(broker, epoch, sequence, attempt, kind)| {
                let class = if kind == 0 { StorageClass::Zonal } else { StorageClass::Regional };
                let kind = if kind == 1 { ObjectKind::Compacted } else { ObjectKind::WriteAhead };
                ObjectName::Batches(ObjectId {
                    broker: BrokerId(broker),
                    epoch: BrokerEpoch(epoch),
                    sequence,
                    attempt,
                    class,
                    kind,
                })
            }
        ),
        (any::<u32>().prop_map(ShardId), any::<u64>(), any::<u64>(), any::<u32>())
            .prop_map(|(shard, log_index, unique, part)| ObjectName::Snapshot { shard, log_index, unique, part }),
    ]
}

proptest! {
    #[test]
    fn every_name_can_be_parsed_from_its_key(name in any_name(), cluster in "[A-Za-z0-9_-]{1,64}", incarnation: u32) {
        let paths = ObjectPaths::new(&cluster, incarnation).unwrap();
        let key = paths.key(name);
        prop_assert_eq!(ObjectKey::parse(key.as_str()).unwrap(), key.clone());
        prop_assert_eq!(paths.object_name(&key), Some(name));
        prop_assert_eq!(parse_key(&key), Some((cluster, incarnation, name)));
    }

    #[test]
    fn arbitrary_keys_never_panic(text in "\\PC{0,80}") {
        if let Ok(key) = ObjectKey::parse(&text) {
            prop_assert_eq!(paths().object_name(&key), None);
            parse_key(&key);
        }
    }
}

#[test]
fn keys_are_formatted_as_documented() {
    let key = paths().key(ID);
    assert_eq!(key.as_str(), "MkU3OEVBNTcwNTJENDM2Qg-1/wal/6e/2-7/42.1");
    let zonal = paths().key(ObjectId { class: StorageClass::Zonal, ..ID });
    assert_eq!(zonal.as_str(), "MkU3OEVBNTcwNTJENDM2Qg-1/zonal/6e/2-7/42.1");
    assert_eq!(storage_class_of_key(&key), StorageClass::Regional);
    assert_eq!(storage_class_of_key(&zonal), StorageClass::Zonal);
    let snapshot = paths().key(ObjectName::Snapshot { shard: ShardId(3), log_index: 900, unique: 0xabc, part: 12 });
    assert_eq!(snapshot.as_str(), "MkU3OEVBNTcwNTJENDM2Qg-1/snap/3/900-0000000000000abc.12");
    let data = paths().key(ObjectId { kind: ObjectKind::Compacted, ..ID });
    assert_eq!(data.as_str(), "MkU3OEVBNTcwNTJENDM2Qg-1/data/6e/2-7/42.1");
    assert_eq!(marker_key().as_str(), "milepost.json");
}

#[test]
fn other_spellings_of_a_key_are_refused() {
    let spellings = [
        "wal/00/2-7/42.1",
        "wal/6e/02-7/42.1",
        "wal/6e/2-7/42.01",
        "wal/6e/+2-7/42.1",
        "wal/6e/2-7/42.1/x",
        "zonal/6e/2-7/42.32769",
    ];
    for spelling in spellings {
        let key = ObjectKey::parse(&format!("MkU3OEVBNTcwNTJENDM2Qg-1/{spelling}")).unwrap();
        assert_eq!(paths().object_name(&key), None, "{spelling}");
    }
}

#[test]
fn keys_of_other_clusters_and_incarnations_are_refused() {
    for (cluster, incarnation) in [("MkU3OEVBNTcwNTJENDM2Qg", 2), ("MkU3OEVBNTcwNTJENDM2Qg", 11), ("other", 1)] {
        assert_eq!(paths().object_name(&ObjectPaths::new(cluster, incarnation).unwrap().key(ID)), None);
    }
}

#[test]
fn keys_outside_the_root_are_refused() {
    for text in ["", "/a", "a/", "a//b", "..", "a/../b", "./a", ".incoming/x", "a\nb", &"x".repeat(201)] {
        assert!(matches!(ObjectKey::parse(text), Err(StorageError::Refused { .. })), "{text:?}");
    }
}
