use std::collections::{BTreeMap, HashMap};

use bytes::BytesMut;
use foldhash::fast::FixedState;
use milepost_types::varint::{self, MalformedBytes, VarintReader};
use milepost_types::{BrokerEpoch, BrokerId, ObjectId};

/// The objects of one epoch of a broker with the same attempt, class and kind.
type Writer = (BrokerId, BrokerEpoch, u16);

/// A set of objects, as ranges of consecutive sequences. A shard references most objects of a period or none, so a few
/// bytes describe many objects.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ReferencedObjects {
    /// First and last sequence of each range, ascending.
    ranges: BTreeMap<Writer, Vec<(u64, u64)>>,
}

impl ReferencedObjects {
    pub fn contains(&self, object: &ObjectId) -> bool {
        let (broker, epoch, sequence, attempt) = object.to_packed();
        self.contains_range((broker, epoch, attempt), (sequence, sequence))
    }

    fn contains_range(&self, writer: Writer, (from, to): (u64, u64)) -> bool {
        let Some(ranges) = self.ranges.get(&writer) else { return false };
        let next = ranges.partition_point(|(_, last)| *last < to);
        ranges.get(next).is_some_and(|(first, _)| *first <= from)
    }

    /// The objects that `other` does not contain.
    pub fn without(&self, other: &ReferencedObjects) -> impl Iterator<Item = ObjectId> {
        self.ranges.iter().flat_map(move |(&(broker, epoch, attempt), ranges)| {
            let incomplete =
                ranges.iter().filter(move |range| !other.contains_range((broker, epoch, attempt), **range));
            let sequences = incomplete.flat_map(|(first, last)| *first..=*last);
            let objects = sequences.map(move |sequence| ObjectId::from_packed((broker, epoch, sequence, attempt)));
            objects.filter(move |object| !other.contains(object))
        })
    }

    /// The brokers that have written the objects, with repetitions.
    pub fn brokers(&self) -> impl Iterator<Item = BrokerId> {
        self.ranges.keys().map(|(broker, ..)| *broker)
    }

    /// Adds the objects of another shard.
    pub fn merge(&mut self, other: ReferencedObjects) {
        for (writer, ranges) in other.ranges {
            let merged = self.ranges.entry(writer).or_default();
            merged.extend(ranges);
            // Takes linear time for two sorted runs.
            merged.sort();
            merged.dedup_by(|next, previous| {
                let is_adjacent = next.0 <= previous.1.saturating_add(1);
                if is_adjacent {
                    previous.1 = previous.1.max(next.1);
                }
                is_adjacent
            });
        }
    }

    pub fn put(&self, out: &mut BytesMut) {
        varint::put(out, self.ranges.len() as u64);
        for ((broker, epoch, attempt), ranges) in &self.ranges {
            varint::put_signed(out, (*broker).into());
            varint::put(out, epoch.0);
            varint::put(out, (*attempt).into());
            varint::put(out, ranges.len() as u64);
            let mut end = 0;
            for (first, last) in ranges {
                varint::put(out, first - end);
                varint::put(out, last - first);
                end = *last;
            }
        }
    }

    /// # Errors
    /// The bytes are malformed. A wrong set would delete objects, so ranges out of order are rejected too.
    pub fn read(r: &mut VarintReader) -> Result<ReferencedObjects, MalformedBytes> {
        let mut ranges = BTreeMap::new();
        for _ in 0..r.count(4)? {
            let writer = (BrokerId(r.signed_int()?), BrokerEpoch(r.u64()?), r.int()?);
            let count = r.count(2)?;
            let mut end = 0u64;
            let read_range = |_| {
                let first = end.checked_add(r.u64()?).ok_or(MalformedBytes)?;
                end = first.checked_add(r.u64()?).ok_or(MalformedBytes)?;
                Ok((first, end))
            };
            let of_writer = (0..count).map(read_range).collect::<Result<Vec<_>, MalformedBytes>>()?;
            if !of_writer.is_sorted_by(|a, b| a.1 < b.0) || ranges.insert(writer, of_writer).is_some() {
                return Err(MalformedBytes);
            }
        }
        Ok(ReferencedObjects { ranges })
    }
}

/// Collects objects in any order and with repetitions. It has a bit for each, because there may be tens of millions.
#[derive(Default)]
pub(super) struct ObjectBitmap(HashMap<(Writer, u64), u64, FixedState>);

impl ObjectBitmap {
    pub fn insert(&mut self, object: ObjectId) {
        let (broker, epoch, sequence, attempt) = object.to_packed();
        *self.0.entry(((broker, epoch, attempt), sequence / 64)).or_default() |= 1 << (sequence % 64);
    }

    pub fn into_ranges(self) -> ReferencedObjects {
        let mut referenced = ReferencedObjects::default();
        let mut words = Vec::from_iter(self.0);
        words.sort_unstable();
        for ((writer, word), bits) in words {
            let ranges = referenced.ranges.entry(writer).or_default();
            for sequence in (0..64).filter(|bit| bits >> bit & 1 == 1).map(|bit| word * 64 + bit) {
                match ranges.last_mut() {
                    Some((_, last)) if sequence == *last + 1 => *last = sequence,
                    _ => ranges.push((sequence, sequence)),
                }
            }
        }
        referenced
    }
}

impl FromIterator<ObjectId> for ReferencedObjects {
    fn from_iter<I: IntoIterator<Item = ObjectId>>(objects: I) -> Self {
        let mut bitmap = ObjectBitmap::default();
        objects.into_iter().for_each(|object| bitmap.insert(object));
        bitmap.into_ranges()
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use milepost_types::ObjectKind;
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;

    fn object() -> impl Strategy<Value = ObjectId> {
        (-1i32..2, 0u64..2, prop_oneof![0u64..10, 55u64..75, u64::MAX - 2..=u64::MAX], 0u16..2, any::<bool>()).prop_map(
            |(broker, epoch, sequence, attempt, is_compacted)| ObjectId {
                broker: BrokerId(broker),
                epoch: BrokerEpoch(epoch),
                sequence,
                attempt,
                kind: if is_compacted { ObjectKind::Compacted } else { ObjectKind::WriteAhead },
                ..ObjectId::default()
            },
        )
    }

    proptest! {
        #[test]
        fn behaves_like_a_set(first in vec(object(), 0..60), second in vec(object(), 0..60), others in vec(object(), 50)) {
            let all: BTreeSet<ObjectId> = first.iter().chain(&second).copied().collect();
            let mut referenced: ReferencedObjects = first.into_iter().collect();
            referenced.merge(second.into_iter().collect());
            prop_assert!(all.iter().chain(&others).all(|object| referenced.contains(object) == all.contains(object)));
            let difference: BTreeSet<ObjectId> = referenced.without(&others.iter().copied().collect()).collect();
            prop_assert_eq!(difference, &all - &BTreeSet::from_iter(others));
            prop_assert_eq!(&all.into_iter().collect::<ReferencedObjects>(), &referenced);
            let mut encoded = BytesMut::new();
            referenced.put(&mut encoded);
            prop_assert_eq!(ReferencedObjects::read(&mut VarintReader::new(&encoded)), Ok(referenced));
        }

        #[test]
        fn damaged_bytes_never_panic(bytes in vec(any::<u8>(), 0..40)) {
            let _ = ReferencedObjects::read(&mut VarintReader::new(&bytes));
        }
    }
}
