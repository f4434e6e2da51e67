//! Divides the requests for each object among the topics that wrote or read it.

use std::collections::BTreeMap;
use std::sync::Mutex;

use milepost_shard::BatchPointer;
use milepost_storage::{FetchedContent, RequestsByObject, StoreOperation};
use milepost_types::{ObjectId, StorageClass, TopicId};

use crate::cost::TopicUsage;
use crate::cost::accounts::{Charges, NO_TOPIC, Weights};

/// The most accesses that are recorded in one second: 12 MB. Later ones have no part in the division.
const ACCESSES_MAX: usize = 200_000;

/// Requests wait this many seconds for an access to their object. A prefetch ends before its reader begins.
const WAIT_TICKS_MAX: u32 = 3;

/// The contents of a segment are kept for this many seconds after its last chunk, because its PUT comes later.
const SEGMENT_TICKS_MAX: u32 = 15;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Direction {
    Write,
    Read,
}

#[derive(Debug)]
pub(super) struct Access {
    direction: Direction,
    object: ObjectId,
    topic: TopicId,
    bytes: u64,
}

/// The bytes of topics that this broker has written to objects and read from them. Record an access after its requests
/// have ended.
#[derive(Debug, Default)]
pub struct ObjectAccess(Mutex<Vec<Access>>);

impl ObjectAccess {
    /// Also for an object that could not be stored.
    pub fn add_written(&self, object: ObjectId, topics: impl IntoIterator<Item = (TopicId, u64)>) {
        self.add(topics.into_iter().map(|(topic, bytes)| Access { direction: Direction::Write, object, topic, bytes }));
    }

    /// `bytes` were read from these pointers, starting with the first one.
    pub fn add_read(&self, topic: TopicId, pointers: &[BatchPointer], bytes: u64) {
        let mut left = bytes;
        self.add(pointers.iter().filter(|pointer| pointer.stored_bytes() > 0).map_while(|pointer| {
            let bytes = pointer.len.min(left);
            left -= bytes;
            (bytes > 0).then_some(Access { direction: Direction::Read, object: pointer.object, topic, bytes })
        }));
    }

    fn add(&self, accesses: impl Iterator<Item = Access>) {
        let mut all = self.0.lock().expect("no holder panics");
        let room = ACCESSES_MAX - all.len();
        all.extend(accesses.take(room));
    }

    pub(super) fn take(&self) -> Vec<Access> {
        std::mem::take(&mut self.0.lock().expect("no holder panics"))
    }
}

/// A hedged PUT writes the same object under the next attempt.
fn without_attempt(object: ObjectId) -> ObjectId {
    ObjectId { attempt: 0, ..object }
}

#[derive(Debug, Default)]
struct ObjectRequests {
    usage: TopicUsage,
    waited_ticks: u32,
    /// The bytes of each topic in the object. Empty unless it was fetched whole.
    contents: Weights,
}

/// The bytes of each topic that this broker has written to a segment of the journal.
#[derive(Debug, Default)]
struct SegmentContents {
    weights: Weights,
    idle_ticks: u32,
}

/// Requests that have ended, but are not charged yet.
#[derive(Debug, Default)]
pub(super) struct PendingRequests {
    by_object: BTreeMap<(Direction, ObjectId), ObjectRequests>,
    without_object: TopicUsage,
    segments: BTreeMap<ObjectId, SegmentContents>,
    journal_weights: Weights,
}

impl PendingRequests {
    /// Adds the requests of one bucket.
    pub fn add(&mut self, class: StorageClass, requests: RequestsByObject) {
        for ((object, operation), count) in requests {
            // A HEAD of such an object finds out whether a PUT has succeeded.
            let direction = if operation == StoreOperation::Get { Direction::Read } else { Direction::Write };
            let usage = match object {
                Some(object) => &mut self.by_object.entry((direction, without_attempt(object))).or_default().usage,
                None => &mut self.without_object,
            };
            let usage = usage.store_mut(class);
            match operation {
                StoreOperation::Put | StoreOperation::List => {
                    usage.puts += count.requests as f64;
                    usage.uploaded_bytes += count.bytes as f64;
                }
                StoreOperation::Get | StoreOperation::Head => {
                    usage.gets += count.requests as f64;
                    usage.retrieved_bytes += count.bytes as f64;
                }
                StoreOperation::Delete => {}
            }
        }
    }

    pub fn add_contents(&mut self, contents: Vec<FetchedContent>) {
        for (object, topic, bytes) in contents {
            let requests = self.by_object.entry((Direction::Read, without_attempt(object))).or_default();
            *requests.contents.entry(topic).or_default() += bytes as f64;
        }
    }

    /// The bytes of each topic in the last second with writes to the journal. Empty if that is long ago.
    pub fn journal_weights(&self) -> &Weights {
        &self.journal_weights
    }

    fn add_chunks(&mut self, accesses: &[Access]) {
        self.segments.retain(|_, segment| {
            segment.idle_ticks += 1;
            segment.idle_ticks <= SEGMENT_TICKS_MAX
        });
        let mut written = Weights::new();
        for access in accesses.iter().filter(|a| a.direction == Direction::Write && a.object.is_segment()) {
            let segment = self.segments.entry(without_attempt(access.object)).or_default();
            segment.idle_ticks = 0;
            for weights in [&mut segment.weights, &mut written] {
                *weights.entry(access.topic).or_default() += access.bytes as f64;
            }
        }
        if !written.is_empty() || self.segments.is_empty() {
            self.journal_weights = written;
        }
    }

    /// Charges the requests for the accessed objects. An object that is not accessed in time was fetched for other brokers
    /// of the zone: its GETs are divided by its contents. Other requests without an access, such as late zonal copies, are
    /// divided by all accesses in the same direction.
    ///
    /// Returns the topics of the written objects, with a weight of 1 for each object.
    pub fn charge(&mut self, accesses: Vec<Access>, charges: &mut Charges) -> Weights {
        charges.of(NO_TOPIC).add(&std::mem::take(&mut self.without_object));
        self.add_chunks(&accesses);
        let mut of_objects: BTreeMap<(Direction, ObjectId), Weights> = BTreeMap::new();
        let mut of_all: [Weights; 2] = Default::default();
        for Access { direction, object, topic, bytes } in accesses {
            let of_object = of_objects.entry((direction, without_attempt(object))).or_default();
            for weights in [of_object, &mut of_all[direction as usize]] {
                *weights.entry(topic).or_default() += bytes as f64;
            }
        }
        let mut unmatched = [TopicUsage::default(); 2];
        self.by_object.retain(|key, ObjectRequests { usage, waited_ticks, contents }| {
            *waited_ticks += 1;
            let segment = self.segments.get(&key.1).filter(|_| key.0 == Direction::Write);
            match segment.map(|segment| &segment.weights).or(of_objects.get(key)) {
                Some(weights) => charges.divide(usage, weights),
                None if *waited_ticks <= WAIT_TICKS_MAX => return true,
                None if contents.is_empty() => unmatched[key.0 as usize].add(usage),
                None => charges.divide(usage, contents),
            }
            false
        });
        unmatched.iter().zip(&of_all).for_each(|(usage, weights)| charges.divide(usage, weights));
        let mut written = Weights::new();
        for (_, weights) in of_objects.iter().filter(|((direction, _), _)| *direction == Direction::Write) {
            let bytes = weights.values().sum::<f64>().max(1.0);
            weights.iter().for_each(|(topic, weight)| *written.entry(*topic).or_default() += weight / bytes);
        }
        written
    }
}

#[cfg(test)]
mod tests {
    use milepost_storage::RequestCount;

    use super::*;

    fn object(sequence: u64, attempt: u16) -> ObjectId {
        ObjectId { sequence, attempt, ..ObjectId::default() }
    }

    #[test]
    fn the_put_of_a_segment_and_the_traffic_of_the_journal_belong_to_the_topics_of_its_chunks() {
        let [a, b, direct] = [1, 2, 3].map(|byte| TopicId::from_bytes([byte; 16]));
        let segment = object(1, 8192);
        let (mut pending, access, mut charges) = <(PendingRequests, ObjectAccess, Charges)>::default();
        for chunk in [Some((a, 300)), Some((b, 100)), None] {
            access.add_written(segment, chunk);
            access.add_written(object(2, 1), [(direct, 5000)]);
            pending.charge(access.take(), &mut charges);
        }
        assert_eq!(*pending.journal_weights(), [(b, 100.0)].into());
        let put = ((Some(segment), StoreOperation::Put), RequestCount { requests: 1, bytes: 0 });
        pending.add(StorageClass::Regional, [put].into());
        (0..SEGMENT_TICKS_MAX).for_each(|_| drop(pending.charge(Vec::new(), &mut charges)));
        assert_eq!([a, b, direct, NO_TOPIC].map(|topic| charges.of(topic).regional.puts), [0.75, 0.25, 0.0, 0.0]);
        assert!(pending.segments.is_empty() && pending.journal_weights().is_empty());
    }

    #[test]
    fn requests_are_divided_by_the_accesses_to_their_own_object() {
        let [a, b] = [1, 2].map(|byte| TopicId::from_bytes([byte; 16]));
        let count = |requests| RequestCount { requests, bytes: 0 };
        let mut pending = PendingRequests::default();
        let requests = [
            ((Some(object(1, 1)), StoreOperation::Put), count(3)),
            ((Some(object(1, 2)), StoreOperation::Put), count(1)),
            ((Some(object(2, 1)), StoreOperation::Get), count(2)),
            ((Some(object(3, 1)), StoreOperation::Get), count(5)),
            ((None, StoreOperation::List), count(7)),
        ];
        pending.add(StorageClass::Regional, requests.into());
        let access = ObjectAccess::default();
        let read = |object, topic, bytes| {
            access.add([Access { direction: Direction::Read, object, topic, bytes }].into_iter())
        };
        let mut charges = Charges::default();
        let mut tick = || {
            pending.charge(access.take(), &mut charges);
            [a, b, NO_TOPIC].map(|topic| (charges.of(topic).regional.puts, charges.of(topic).regional.gets))
        };
        access.add_written(object(1, 1), [(a, 300), (b, 100)]);
        // From the cache, so it costs nothing.
        read(object(1, 1), a, 1 << 30);
        assert_eq!(tick(), [(3.0, 0.0), (1.0, 0.0), (7.0, 0.0)]);
        read(object(2, 1), b, 1);
        assert_eq!(tick(), [(3.0, 0.0), (1.0, 2.0), (7.0, 0.0)]);
        tick();
        assert_eq!(tick(), [(3.0, 0.0), (1.0, 2.0), (7.0, 5.0)], "no topic has read the third object");
    }
}
