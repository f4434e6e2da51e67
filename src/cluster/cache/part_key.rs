use std::io::{Read, Write};

use bytes::BufMut;
use milepost_storage::ObjectName;
use milepost_types::varint::{self, MalformedBytes, VarintReader};
use milepost_types::{BrokerEpoch, BrokerId, ByteRange, ObjectId, ShardId};

/// The longest encoded key: a type byte and five numbers of up to ten bytes, rounded up.
const PACKED_BYTES_MAX: usize = 64;

/// Blocks have numbers from here on, so that they differ from parts.
const FIRST_BLOCK: u64 = 1 << 63;
/// The same for pages.
const FIRST_PAGE: u64 = 1 << 62;
/// The same for ranges of segments. Start and length take 30 bits each.
const FIRST_RANGE: u64 = 1 << 61;

/// Identifies one part or page of one object, in memory and on disk, or one block in memory.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(super) struct PartKey {
    pub name: ObjectName,
    pub part: u64,
}

const BATCHES: u8 = 0;
const SNAPSHOT: u8 = 1;

pub(super) fn encode_object_name(out: &mut impl BufMut, name: &ObjectName) {
    match name {
        ObjectName::Batches(object) => {
            let (broker, epoch, sequence, attempt) = object.to_packed();
            out.put_u8(BATCHES);
            varint::put_signed(out, broker.into());
            varint::put(out, epoch.0);
            varint::put(out, sequence);
            varint::put(out, attempt.into());
        }
        ObjectName::Snapshot { shard, log_index, unique, part } => {
            out.put_u8(SNAPSHOT);
            varint::put(out, (*shard).into());
            varint::put(out, *log_index);
            varint::put(out, *unique);
            varint::put(out, (*part).into());
        }
    }
}

pub(super) fn decode_object_name(r: &mut VarintReader) -> Result<ObjectName, MalformedBytes> {
    Ok(match r.byte()? {
        BATCHES => {
            let broker = BrokerId(r.signed_int::<i32>()?);
            ObjectName::Batches(ObjectId::from_packed((broker, BrokerEpoch(r.u64()?), r.u64()?, r.int()?)))
        }
        SNAPSHOT => {
            ObjectName::Snapshot { shard: ShardId(r.int()?), log_index: r.u64()?, unique: r.u64()?, part: r.int()? }
        }
        _ => return Err(MalformedBytes),
    })
}

impl PartKey {
    pub fn of_block(name: ObjectName, block: u64) -> PartKey {
        PartKey { name, part: FIRST_BLOCK | block }
    }

    pub fn of_page(name: ObjectName, page: u64) -> PartKey {
        PartKey { name, part: FIRST_PAGE | page }
    }

    pub fn of_range(name: ObjectName, range: ByteRange) -> PartKey {
        PartKey { name, part: FIRST_RANGE | range.start << 30 | range.len }
    }

    pub fn is_block(&self) -> bool {
        self.part >= FIRST_BLOCK
    }

    fn packed(&self) -> Vec<u8> {
        let mut packed = Vec::with_capacity(PACKED_BYTES_MAX);
        encode_object_name(&mut packed, &self.name);
        varint::put(&mut packed, self.part);
        packed
    }
}

/// Format on disk: a length byte, then the encoded name and part number.
impl foyer::Code for PartKey {
    fn encode(&self, writer: &mut impl Write) -> foyer::Result<()> {
        let packed = self.packed();
        writer.write_all(&[packed.len() as u8]).map_err(foyer::Error::io_error)?;
        writer.write_all(&packed).map_err(foyer::Error::io_error)
    }

    fn decode(reader: &mut impl Read) -> foyer::Result<Self> {
        let malformed = |_| foyer::Error::new(foyer::ErrorKind::Parse, "malformed part key");
        let mut len = [0; 1];
        let mut packed = [0; PACKED_BYTES_MAX];
        reader.read_exact(&mut len).map_err(foyer::Error::io_error)?;
        let packed = packed.get_mut(..len[0].into()).ok_or(MalformedBytes).map_err(malformed)?;
        reader.read_exact(packed).map_err(foyer::Error::io_error)?;
        let mut r = VarintReader::new(packed);
        let name = decode_object_name(&mut r).map_err(malformed)?;
        let part = r.u64().map_err(malformed)?;
        r.finish().map_err(malformed)?;
        Ok(PartKey { name, part })
    }

    fn estimated_size(&self) -> usize {
        1 + self.packed().len()
    }
}

#[cfg(test)]
mod tests {
    use foyer::Code;
    use milepost_types::{ATTEMPT_MAX, StorageClass};

    use super::*;

    #[test]
    fn encoded_keys_can_be_decoded() {
        let object = ObjectId {
            broker: BrokerId(i32::MIN),
            epoch: BrokerEpoch(u64::MAX),
            sequence: u64::MAX,
            attempt: ATTEMPT_MAX,
            class: StorageClass::Zonal,
            ..ObjectId::default()
        };
        let names = [
            ObjectName::Batches(object),
            ObjectName::Snapshot { shard: ShardId(0), log_index: 7, unique: u64::MAX, part: u32::MAX },
        ];
        for (name, part) in names.into_iter().zip([u64::MAX, 0]) {
            let key = PartKey { name, part };
            let mut written = Vec::new();
            key.encode(&mut written).unwrap();
            assert_eq!(written.len(), key.estimated_size());
            assert_eq!(PartKey::decode(&mut &written[..]).unwrap(), key);
            for cut in 0..written.len() {
                assert!(PartKey::decode(&mut &written[..cut]).is_err());
            }
        }
        assert!(PartKey::decode(&mut &[255; 300][..]).is_err());
    }
}
