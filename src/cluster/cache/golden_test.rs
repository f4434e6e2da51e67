//! The exact bytes of the disk tier's keys and of the request between brokers of a zone.

use bytes::Bytes;
use foyer::Code;
use milepost_storage::{ChunkedBytes, ObjectName};
use milepost_test_support::golden;
use milepost_types::{BrokerEpoch, BrokerId, ByteRange, ObjectId, ObjectKind, ShardId, StorageClass};

use crate::cache::PartReadRequest;
use crate::cache::checked::{CachedBytes, CheckedRanges};
use crate::cache::part_key::PartKey;

const ZONAL: ObjectId = ObjectId {
    broker: BrokerId(-2),
    epoch: BrokerEpoch(700),
    sequence: 42,
    attempt: 1,
    class: StorageClass::Zonal,
    kind: ObjectKind::WriteAhead,
};

#[test]
fn keys_of_the_disk_tier_keep_their_bytes() {
    let names = [
        ObjectName::Batches(ZONAL),
        ObjectName::Batches(ObjectId { class: StorageClass::Regional, ..ZONAL }),
        ObjectName::Batches(ObjectId { class: StorageClass::Regional, kind: ObjectKind::Compacted, ..ZONAL }),
        ObjectName::Snapshot { shard: ShardId(4), log_index: 900, unique: 0xabc, part: 2 },
    ];
    let keys = names.map(|name| PartKey { name, part: 5 });
    let mut bytes = Vec::new();
    keys.iter().for_each(|key| key.encode(&mut bytes).unwrap());
    golden::check("cache/part_keys", &bytes);

    let stored = golden::read("cache/part_keys");
    let mut rest = &stored[..];
    for key in keys {
        assert_eq!(PartKey::decode(&mut rest).unwrap(), key);
    }
    assert!(rest.is_empty());
}

#[test]
fn parts_of_the_disk_tier_keep_their_bytes() {
    let chunks: ChunkedBytes = ["ab", "cde"].map(Bytes::from).into_iter().collect();
    let part = CachedBytes { bytes: chunks, checked: CheckedRanges::All };
    let mut bytes = Vec::new();
    part.encode(&mut bytes).unwrap();
    assert_eq!(bytes, b"\x05\0\0\0\0\0\0\0abcde");
    assert_eq!(bytes.len(), part.estimated_size());
    assert_eq!(CachedBytes::decode(&mut &bytes[..]).unwrap().bytes, "abcde");
}

#[test]
fn a_request_for_a_part_keeps_its_bytes() {
    let request =
        PartReadRequest { name: ObjectName::Batches(ZONAL), range: ByteRange::new(8 << 20, 4 << 20), catch_up: true };
    golden::check("cache/read_request", &request.encode());
    assert_eq!(PartReadRequest::decode(&golden::read("cache/read_request")), Ok(request));
}
