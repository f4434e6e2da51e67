use std::sync::Arc;

use imbl::Vector;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use serde_bytes::{ByteBuf, Bytes};

use crate::memory::{allocation_bytes, shared_entry_bytes};
use crate::pointer::BatchPointer;
use crate::pointer_page::{PAGE_POINTERS_MAX, PointerPage, PreviousPointer};
use milepost_types::varint::MalformedBytes;
use milepost_types::{ObjectId, Offset, Timestamp};

/// The pointers of one partition, in order of their offsets and without gaps between them: those into compacted objects
/// first, then those into write-ahead objects. Extents also follow a damaged write-ahead object.
///
/// ```text
/// pages    [64 pointers] [64 pointers] [12 pointers]     encoded, about 16 B per pointer
/// newest                                            [1]  as a struct, because the next append may extend it
/// ```
/// Copies of the log share their pages. A copy takes constant time, and so does the first change after it.
#[derive(Debug, Clone, Default)]
pub struct PointerLog {
    pages: Vector<Arc<PointerPage>>,
    newest: Option<BatchPointer>,
    /// What the next pointer of the last page is encoded against. Derived from the page.
    page_end: PreviousPointer,
}

impl PartialEq for PointerLog {
    fn eq(&self, other: &PointerLog) -> bool {
        self.newest == other.newest && self.pages == other.pages
    }
}

impl Eq for PointerLog {}

impl PointerLog {
    /// `pointer.base_offset` must be the end of the log.
    pub(super) fn push(&mut self, pointer: BatchPointer) {
        if let Some(previous) = self.newest.replace(pointer) {
            self.push_to_page(&previous);
        }
    }

    fn push_to_page(&mut self, pointer: &BatchPointer) {
        if self.pages.last().is_none_or(|page| page.is_full()) {
            self.pages.push_back(Arc::new(PointerPage::new(pointer.base_offset)));
            self.page_end = PreviousPointer::before(pointer.base_offset);
        }
        let page = self.pages.back_mut().expect("pushed above");
        Arc::make_mut(page).push(&mut self.page_end, pointer);
    }

    /// Extends the last pointer by `next` if their bytes are adjacent in one object. Returns whether it did.
    pub(super) fn extend_last(&mut self, next: &BatchPointer) -> bool {
        let Some(last) = &mut self.newest else { return false };
        let is_adjacent = last.object == next.object
            && last.control.is_none()
            && last.start + last.len == next.start
            && last.last_offset + 1 == next.base_offset
            && last.leader_epoch == next.leader_epoch
            && last.append_time == next.append_time;
        if is_adjacent {
            last.last_offset = next.last_offset;
            last.len += next.len;
            last.max_timestamp = last.max_timestamp.max(next.max_timestamp);
        }
        is_adjacent
    }

    /// Removes the pointers whose records are all below `start`, up to the first one that `is_removable` rejects.
    pub(super) fn drop_below(&mut self, start: Offset, is_removable: impl Fn(&BatchPointer) -> bool) {
        let is_dropped = |pointer: &&BatchPointer| pointer.last_offset < start && is_removable(pointer);
        while let Some(page) = self.pages.front().filter(|page| page.base_offset < start) {
            let pointers: Vec<BatchPointer> = page.iter().collect();
            let dropped = pointers.iter().take_while(is_dropped).count();
            if dropped == 0 {
                return;
            }
            let remaining = pointers[dropped..].to_vec();
            let is_done = !remaining.is_empty();
            self.replace_pages(0, 1, remaining);
            if is_done {
                return;
            }
        }
        if self.newest.as_ref().is_some_and(|newest| self.pages.is_empty() && is_dropped(&newest)) {
            *self = PointerLog::default();
        }
    }

    /// Replaces the pointers with the offsets of `extent` by `extent`, whose leader epoch and largest timestamp are taken
    /// from them. Returns false, and changes nothing, if the pointers do not cover exactly these offsets or
    /// `are_replaceable` rejects them.
    pub(super) fn replace(
        &mut self,
        mut extent: BatchPointer,
        are_replaceable: impl Fn(&[BatchPointer]) -> bool,
    ) -> bool {
        let first_page = self.page_of(extent.base_offset);
        let mut end_page = self.page_of(extent.last_offset);
        let includes_newest = end_page == self.pages.len();
        end_page += usize::from(!includes_newest);
        let mut pointers = Vec::with_capacity(end_page.saturating_sub(first_page) * PAGE_POINTERS_MAX + 1);
        (first_page..end_page).for_each(|index| pointers.extend(self.pages[index].iter()));
        pointers.extend(self.newest.filter(|_| includes_newest));
        let first = pointers.iter().position(|pointer| pointer.base_offset == extent.base_offset);
        let last = pointers.iter().position(|pointer| pointer.last_offset == extent.last_offset);
        let (Some(first), Some(last)) = (first, last) else { return false };
        let Some(replaced) = pointers.get(first..=last).filter(|replaced| first <= last && are_replaceable(replaced))
        else {
            return false;
        };
        extent.leader_epoch = pointers[last].leader_epoch;
        extent.max_timestamp = replaced.iter().map(|pointer| pointer.max_timestamp).max().unwrap_or_default();
        pointers.splice(first..=last, [extent]);
        if includes_newest {
            self.newest = pointers.pop();
        }
        self.replace_pages(first_page, end_page, pointers);
        true
    }

    /// Replaces pages by new ones with these pointers. A neighbouring page that fits into the last or first new one is
    /// merged with it, so that pages stay filled.
    fn replace_pages(&mut self, mut first: usize, mut end: usize, mut pointers: Vec<BatchPointer>) {
        let fits = |page: Option<&Arc<PointerPage>>, pointers: &[BatchPointer]| {
            page.is_some_and(|page| usize::from(page.count) + pointers.len() % PAGE_POINTERS_MAX <= PAGE_POINTERS_MAX)
        };
        if !pointers.is_empty() && first > 0 && fits(self.pages.get(first - 1), &pointers) {
            first -= 1;
            pointers.splice(..0, self.pages[first].iter());
        }
        if !pointers.is_empty() && fits(self.pages.get(end), &pointers) {
            pointers.extend(self.pages[end].iter());
            end += 1;
        }
        let later_pages = self.pages.split_off(end);
        self.pages.truncate(first);
        let mut page_end = None;
        for pointers in pointers.chunks(PAGE_POINTERS_MAX) {
            let (page, previous) = PointerPage::of(pointers);
            self.pages.push_back(Arc::new(page));
            page_end = Some(previous);
        }
        if later_pages.is_empty() {
            let page_end = page_end.or_else(|| self.pages.last().map(|page| page.end()));
            self.page_end = page_end.unwrap_or_default();
        }
        self.pages.append(later_pages);
    }

    /// Index of the page with `offset`; the number of pages if it is after all of them.
    fn page_of(&self, offset: Offset) -> usize {
        let (mut first, mut end) = (0, self.pages.len());
        while first < end {
            let middle = first.midpoint(end);
            if self.pages[middle].last_offset < offset { first = middle + 1 } else { end = middle }
        }
        first
    }

    /// Bytes in the object store that the pointers refer to.
    pub fn stored_bytes(&self) -> u64 {
        let in_pages = self.pages.iter().fold(0, |sum: u64, page| sum.saturating_add(page.stored_bytes));
        in_pages.saturating_add(self.newest.map_or(0, |newest| newest.stored_bytes()))
    }

    pub fn len(&self) -> usize {
        self.pages.iter().map(|page| usize::from(page.count)).sum::<usize>() + usize::from(self.newest.is_some())
    }

    pub(super) fn memory(&self) -> usize {
        self.pages
            .iter()
            .map(|page| shared_entry_bytes::<(), PointerPage>() + allocation_bytes(page.encoded().2.len()))
            .sum()
    }

    pub fn is_empty(&self) -> bool {
        self.newest.is_none()
    }

    /// The pointers in order, beginning with the first one into a write-ahead object.
    pub fn from_write_ahead(&self) -> impl Iterator<Item = BatchPointer> + '_ {
        let pages = self.pages.iter().skip_while(|page| page.write_ahead_count == 0);
        pages.flat_map(|page| page.iter()).chain(self.newest).skip_while(|pointer| pointer.level != 0)
    }

    /// The number of pointers into write-ahead objects, and the bytes there. Takes little time, because pages know theirs.
    pub fn write_ahead_totals(&self) -> (usize, u64) {
        let newest = self.newest.filter(|newest| newest.level == 0);
        let totals = (usize::from(newest.is_some()), newest.map_or(0, |newest| newest.stored_bytes()));
        self.pages.iter().fold(totals, |(count, bytes), page| {
            (count + usize::from(page.write_ahead_count), bytes.saturating_add(page.write_ahead_bytes))
        })
    }

    pub fn first(&self) -> Option<BatchPointer> {
        self.iter().next()
    }

    pub fn last(&self) -> Option<&BatchPointer> {
        self.newest.as_ref()
    }

    pub fn iter(&self) -> impl Iterator<Item = BatchPointer> + '_ {
        self.pages.iter().flat_map(|page| page.iter()).chain(self.newest)
    }

    /// The pointers in reverse order.
    pub fn newest_first(&self) -> impl Iterator<Item = BatchPointer> + '_ {
        let pages = self.pages.iter().rev().map(|page| page.iter().collect::<Vec<_>>());
        self.newest.into_iter().chain(pages.flat_map(|pointers| pointers.into_iter().rev()))
    }

    /// The pointers in order, beginning with the one that contains `offset`.
    pub fn from_offset(&self, offset: Offset) -> impl Iterator<Item = BatchPointer> + '_ {
        let pages = (self.page_of(offset)..self.pages.len()).map(|position| &self.pages[position]);
        pages.flat_map(|page| page.iter()).chain(self.newest).skip_while(move |p| p.last_offset < offset)
    }

    /// The pointers that may contain a record with a timestamp ≥ `target`.
    pub fn from_timestamp(&self, target: Timestamp) -> impl Iterator<Item = BatchPointer> + '_ {
        let pages = self.pages.iter().filter(move |page| page.max_timestamp >= target);
        pages.flat_map(|page| page.iter()).chain(self.newest).filter(move |p| p.max_timestamp >= target)
    }

    /// The first pointer with the largest timestamp among those that begin at `start` or later.
    pub fn find_max_timestamp(&self, start: Offset) -> Option<BatchPointer> {
        let first_page = self.page_of(start);
        let pages = self.pages.iter().skip(first_page);
        let first = pages.clone().take(1).flat_map(|page| page.iter()).filter(|p| p.base_offset >= start);
        let max_of_later = pages.clone().skip(1).map(|page| page.max_timestamp).max();
        let later = pages.skip(1).find(|page| Some(page.max_timestamp) == max_of_later);
        let later = later.into_iter().flat_map(|page| page.iter());
        let candidates = first.chain(later).chain(self.newest.filter(|newest| newest.base_offset >= start));
        candidates.reduce(|best, next| if next.max_timestamp > best.max_timestamp { next } else { best })
    }

    /// The pointer that contains byte `start` of `object`, if it is among the last `POINTERS_SEARCHED_MAX` pointers.
    pub fn find_object(&self, object: ObjectId, start: u64) -> Option<BatchPointer> {
        const POINTERS_SEARCHED_MAX: usize = 4096;
        let is_match = |p: &BatchPointer| p.object == object && p.start <= start && start < p.byte_range().end();
        self.newest_first().take(POINTERS_SEARCHED_MAX).find(is_match)
    }
}

impl Serialize for PointerLog {
    fn serialize<S: Serializer>(&self, s: S) -> Result<S::Ok, S::Error> {
        let pages = self.pages.iter().map(|page| {
            let (base_offset, count, encoded) = page.encoded();
            (base_offset, count, Bytes::new(encoded))
        });
        (pages.collect::<Vec<_>>(), &self.newest).serialize(s)
    }
}

impl<'de> Deserialize<'de> for PointerLog {
    fn deserialize<D: Deserializer<'de>>(d: D) -> Result<PointerLog, D::Error> {
        let (pages, newest): (Vec<(Offset, u8, ByteBuf)>, Option<BatchPointer>) = Deserialize::deserialize(d)?;
        let pages = pages.into_iter().map(|(base_offset, count, encoded)| {
            PointerPage::from_encoded(base_offset, count, encoded.into_vec()).map(Arc::new)
        });
        let pages = pages.collect::<Result<Vector<_>, MalformedBytes>>().map_err(serde::de::Error::custom)?;
        if let Some(newest) = newest {
            // It moves into a page with the next append.
            PointerPage::check(newest).map_err(serde::de::Error::custom)?;
        }
        let mut next = pages.front().map(|page| page.base_offset);
        for (base_offset, last_offset) in
            pages.iter().map(|p| (p.base_offset, p.last_offset)).chain(newest.map(|p| (p.base_offset, p.last_offset)))
        {
            if next.is_some_and(|next| next != base_offset) || last_offset == Offset::MAX {
                return Err(serde::de::Error::custom("the pointers are not contiguous"));
            }
            next = Some(last_offset + 1);
        }
        if newest.is_none() && !pages.is_empty() {
            return Err(serde::de::Error::custom("the newest pointer is missing"));
        }
        Ok(PointerLog { page_end: pages.last().map(|page| page.end()).unwrap_or_default(), pages, newest })
    }
}

#[cfg(test)]
#[path = "pointer_log_test.rs"]
mod tests;
