//! The binary encoding of batch pointers, and immutable pages of them.
//!
//! Each pointer is encoded as the difference from the previous one, in about 16 bytes. Brokers use the same encoding
//! between each other.

use bytes::BufMut;

use crate::pointer::{BatchPointer, CONTROL_BATCH_BYTES, TxnEndMarker};
use milepost_types::varint::{self, MalformedBytes, VarintReader};
use milepost_types::{BrokerEpoch, BrokerId, LeaderEpoch, ObjectId, ObjectKind, Offset, Timestamp};

/// The number of pointers in a full page.
pub(super) const PAGE_POINTERS_MAX: usize = 64;

/// The shortest encoding of a pointer: flags, offsets, timestamp, sequence, start and length.
const POINTER_BYTES_MIN: usize = 5;

// Flags of a pointer.
const HAS_APPEND_TIME: u8 = 1;
const IS_END_MARKER: u8 = 2;
const IS_COMMIT: u8 = 4;
/// The pointer does not begin where the previous one ends.
const HAS_GAP: u8 = 8;
const HAS_NEW_LEADER_EPOCH: u8 = 16;
/// Broker, broker epoch, attempt, class or kind of the object differ from the previous one.
const HAS_NEW_WRITER: u8 = 32;
/// The object is a compacted one. Its level follows.
const HAS_LEVEL: u8 = 64;

/// The values that the next pointer is encoded against.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(super) struct PreviousPointer {
    end: Offset,
    leader_epoch: LeaderEpoch,
    max_timestamp: Timestamp,
    object: ObjectId,
}

impl PreviousPointer {
    /// For the first pointer of a page that begins at `base_offset`.
    pub(super) fn before(base_offset: Offset) -> PreviousPointer {
        PreviousPointer { end: base_offset, ..PreviousPointer::default() }
    }

    fn advance(&mut self, pointer: &BatchPointer) {
        // A transaction marker is in no object.
        let object = if pointer.control.is_some() { self.object } else { pointer.object };
        *self = PreviousPointer {
            end: Offset(pointer.last_offset.0.wrapping_add(1)),
            leader_epoch: pointer.leader_epoch,
            max_timestamp: pointer.max_timestamp,
            object,
        };
    }

    /// Appends `pointer` to `out`. Differences wrap, so every pair of values can be encoded.
    pub(super) fn put_next(&mut self, out: &mut impl BufMut, pointer: &BatchPointer) {
        let (broker, epoch, sequence, attempt) = pointer.object.to_packed();
        let (previous_broker, previous_epoch, previous_sequence, previous_attempt) = self.object.to_packed();
        let writer = (broker, epoch, attempt);
        let is_new_writer = pointer.control.is_none() && writer != (previous_broker, previous_epoch, previous_attempt);
        let flags = [
            (HAS_APPEND_TIME, pointer.append_time.is_some()),
            (IS_END_MARKER, pointer.control.is_some()),
            (IS_COMMIT, pointer.control.is_some_and(|marker| marker.commit)),
            (HAS_GAP, pointer.base_offset != self.end),
            (HAS_NEW_LEADER_EPOCH, pointer.leader_epoch != self.leader_epoch),
            (HAS_NEW_WRITER, is_new_writer),
            (HAS_LEVEL, pointer.level != 0),
        ];
        let flags = flags.into_iter().filter(|(_, set)| *set).fold(0, |all, (flag, _)| all | flag);
        out.put_u8(flags);
        if flags & HAS_GAP != 0 {
            varint::put_signed(out, pointer.base_offset.0.wrapping_sub(self.end.0));
        }
        varint::put(out, pointer.last_offset.0.wrapping_sub(pointer.base_offset.0) as u64);
        if flags & HAS_NEW_LEADER_EPOCH != 0 {
            varint::put_signed(out, i64::from(pointer.leader_epoch) - i64::from(self.leader_epoch));
        }
        varint::put_signed(out, pointer.max_timestamp.wrapping_sub(self.max_timestamp));
        if let Some(append_time) = pointer.append_time {
            varint::put_signed(out, append_time.wrapping_sub(pointer.max_timestamp));
        }
        if let Some(marker) = pointer.control {
            varint::put_signed(out, marker.producer_id);
            varint::put_signed(out, marker.producer_epoch.into());
            varint::put_signed(out, marker.coordinator_epoch.into());
        } else {
            if is_new_writer {
                varint::put_signed(out, i64::from(broker) - i64::from(previous_broker));
                varint::put_signed(out, epoch.0.wrapping_sub(previous_epoch.0) as i64);
                varint::put(out, attempt.into());
            }
            varint::put_signed(out, sequence.wrapping_sub(previous_sequence) as i64);
            varint::put(out, pointer.start);
            varint::put(out, pointer.len);
        }
        if flags & HAS_LEVEL != 0 {
            out.put_u8(pointer.level);
        }
        self.advance(pointer);
    }

    #[inline]
    pub(super) fn read_next(&mut self, r: &mut VarintReader) -> Result<BatchPointer, MalformedBytes> {
        let flags = r.byte()?;
        let has = |flag: u8| flags & flag != 0;
        let gap = if has(HAS_GAP) { r.signed()? } else { 0 };
        let base_offset = Offset(self.end.0.wrapping_add(gap));
        let last_offset = Offset(base_offset.0.wrapping_add(r.u64()? as i64));
        let leader_epoch = if has(HAS_NEW_LEADER_EPOCH) {
            add_difference(self.leader_epoch.0, r.signed()?)?
        } else {
            self.leader_epoch.0
        };
        let max_timestamp = self.max_timestamp.wrapping_add(r.signed()?);
        let append_time = if has(HAS_APPEND_TIME) { Some(max_timestamp.wrapping_add(r.signed()?)) } else { None };
        let mut pointer = BatchPointer {
            base_offset,
            last_offset,
            leader_epoch: LeaderEpoch(leader_epoch),
            object: ObjectId::default(),
            start: 0,
            len: CONTROL_BATCH_BYTES.into(),
            max_timestamp,
            append_time,
            control: None,
            level: 0,
        };
        if has(IS_END_MARKER) {
            pointer.control = Some(read_marker(r, has(IS_COMMIT))?);
        } else {
            pointer.object = self.read_object(r, has(HAS_NEW_WRITER))?;
            pointer.start = r.u64()?;
            pointer.len = r.u64()?;
        }
        if has(HAS_LEVEL) {
            pointer.level = r.byte()?;
        }
        let is_compacted = pointer.object.kind == ObjectKind::Compacted;
        if flags & 0x80 != 0 || has(IS_COMMIT) && !has(IS_END_MARKER) || is_compacted != (pointer.level != 0) {
            return Err(MalformedBytes);
        }
        self.advance(&pointer);
        Ok(pointer)
    }

    #[inline]
    fn read_object(&self, r: &mut VarintReader, is_new_writer: bool) -> Result<ObjectId, MalformedBytes> {
        let (mut broker, mut epoch, sequence, mut attempt) = self.object.to_packed();
        if is_new_writer {
            broker = BrokerId(add_difference(broker.0, r.signed()?)?);
            epoch = BrokerEpoch(epoch.0.wrapping_add(r.signed()? as u64));
            attempt = r.int()?;
        }
        Ok(ObjectId::from_packed((broker, epoch, sequence.wrapping_add(r.signed()? as u64), attempt)))
    }
}

fn add_difference(old: i32, difference: i64) -> Result<i32, MalformedBytes> {
    i64::from(old).checked_add(difference).and_then(|new| i32::try_from(new).ok()).ok_or(MalformedBytes)
}

fn read_marker(r: &mut VarintReader, commit: bool) -> Result<TxnEndMarker, MalformedBytes> {
    let producer_id = r.signed()?;
    let producer_epoch = r.signed_int::<i16>()?;
    let coordinator_epoch = LeaderEpoch(r.signed_int()?);
    Ok(TxnEndMarker { producer_id, producer_epoch, commit, coordinator_epoch })
}

/// Encodes any pointers: their number, then each as the difference from the one before.
pub fn put_pointers<'a>(out: &mut impl BufMut, pointers: impl ExactSizeIterator<Item = &'a BatchPointer>) {
    varint::put(out, pointers.len() as u64);
    let mut previous = PreviousPointer::default();
    pointers.for_each(|pointer| previous.put_next(out, pointer));
}

/// # Errors
/// The bytes are not from [`put_pointers`]. The pointers themselves may still have any values.
pub fn read_pointers(r: &mut VarintReader) -> Result<Vec<BatchPointer>, MalformedBytes> {
    let count = r.count(POINTER_BYTES_MIN)?;
    let mut previous = PreviousPointer::default();
    (0..count).map(|_| previous.read_next(r)).collect()
}

/// At most [`PAGE_POINTERS_MAX`] consecutive pointers of a partition. Copies of the state share full pages.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct PointerPage {
    pub base_offset: Offset,
    pub last_offset: Offset,
    /// Largest record timestamp in the page.
    pub max_timestamp: Timestamp,
    /// Sum of the pointers' [`BatchPointer::stored_bytes`].
    pub stored_bytes: u64,
    pub count: u8,
    /// Pointers into write-ahead objects.
    pub write_ahead_count: u8,
    pub write_ahead_bytes: u64,
    encoded: Vec<u8>,
}

impl PointerPage {
    pub fn new(base_offset: Offset) -> PointerPage {
        PointerPage {
            base_offset,
            last_offset: base_offset - 1,
            max_timestamp: Timestamp::MIN,
            stored_bytes: 0,
            count: 0,
            write_ahead_count: 0,
            write_ahead_bytes: 0,
            encoded: Vec::new(),
        }
    }

    /// A page of at least one pointer, and the state that the next one is encoded against.
    pub fn of(pointers: &[BatchPointer]) -> (PointerPage, PreviousPointer) {
        const USUAL_POINTER_BYTES_MAX: usize = 24;
        let mut page = PointerPage::new(pointers[0].base_offset);
        let mut previous = PreviousPointer::before(page.base_offset);
        page.encoded.reserve(pointers.len() * USUAL_POINTER_BYTES_MAX);
        for pointer in pointers {
            previous.put_next(&mut page.encoded, pointer);
            page.count(pointer);
        }
        page.encoded.shrink_to_fit();
        (page, previous)
    }

    /// # Errors
    /// A page with this pointer could not be decoded.
    pub fn check(pointer: BatchPointer) -> Result<(), MalformedBytes> {
        let mut encoded = Vec::new();
        PreviousPointer::default().put_next(&mut encoded, &pointer);
        PreviousPointer::default().read_next(&mut VarintReader::new(&encoded)).map(drop)
    }

    pub fn is_full(&self) -> bool {
        usize::from(self.count) == PAGE_POINTERS_MAX
    }

    /// Appends a pointer. `previous` must be the state after the last pointer of this page.
    pub fn push(&mut self, previous: &mut PreviousPointer, pointer: &BatchPointer) {
        // Growing in small steps wastes less memory than doubling: most partitions have few pointers.
        const GROWTH_BYTES: usize = 48;
        if self.encoded.capacity() - self.encoded.len() < GROWTH_BYTES {
            self.encoded.reserve_exact(2 * GROWTH_BYTES);
        }
        previous.put_next(&mut self.encoded, pointer);
        self.count(pointer);
        if self.is_full() {
            self.encoded.shrink_to_fit();
        }
    }

    fn count(&mut self, pointer: &BatchPointer) {
        self.last_offset = pointer.last_offset;
        self.max_timestamp = self.max_timestamp.max(pointer.max_timestamp);
        self.stored_bytes = self.stored_bytes.saturating_add(pointer.stored_bytes());
        self.count += 1;
        if pointer.level == 0 {
            self.write_ahead_count += 1;
            self.write_ahead_bytes = self.write_ahead_bytes.saturating_add(pointer.stored_bytes());
        }
    }

    /// Decodes the pointers one by one.
    pub fn iter(&self) -> PageIter<'_> {
        let previous = PreviousPointer::before(self.base_offset);
        PageIter { previous, encoded: VarintReader::new(&self.encoded), remaining: self.count }
    }

    /// The state that the next pointer of this page is encoded against.
    pub fn end(&self) -> PreviousPointer {
        let mut pointers = self.iter();
        pointers.by_ref().for_each(drop);
        pointers.previous
    }

    /// The persistent form: first offset, number of pointers, encoded pointers.
    pub fn encoded(&self) -> (Offset, u8, &[u8]) {
        (self.base_offset, self.count, &self.encoded)
    }

    /// # Errors
    /// The bytes are damaged: pointers are malformed or not contiguous.
    pub fn from_encoded(base_offset: Offset, count: u8, encoded: Vec<u8>) -> Result<PointerPage, MalformedBytes> {
        let mut page = PointerPage { count, encoded, ..PointerPage::new(base_offset) };
        if !(1..=PAGE_POINTERS_MAX).contains(&usize::from(count)) {
            return Err(MalformedBytes);
        }
        let mut previous = PreviousPointer::before(base_offset);
        let mut r = VarintReader::new(&page.encoded);
        let pointers = (0..count).map(|_| previous.read_next(&mut r)).collect::<Result<Vec<_>, _>>()?;
        r.finish()?;
        page.count = 0;
        let mut next = Some(base_offset);
        for pointer in &pointers {
            if Some(pointer.base_offset) != next || pointer.last_offset < pointer.base_offset {
                return Err(MalformedBytes);
            }
            next = pointer.last_offset.0.checked_add(1).map(Offset);
            page.count(pointer);
        }
        Ok(page)
    }
}

pub(super) struct PageIter<'a> {
    previous: PreviousPointer,
    encoded: VarintReader<'a>,
    remaining: u8,
}

impl Iterator for PageIter<'_> {
    type Item = BatchPointer;

    fn next(&mut self) -> Option<BatchPointer> {
        self.remaining = self.remaining.checked_sub(1)?;
        Some(self.previous.read_next(&mut self.encoded).expect("pages are checked when they are read from a snapshot"))
    }

    fn size_hint(&self) -> (usize, Option<usize>) {
        (self.remaining.into(), Some(self.remaining.into()))
    }
}
