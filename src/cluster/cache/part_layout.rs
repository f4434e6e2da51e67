use std::ops::Range;

use milepost_types::ByteRange;

/// How objects are split into parts: a head, then chunks.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PartLayout {
    pub head_bytes: u64,
    pub chunk_bytes: u64,
}

pub const DEFAULT_LAYOUT: PartLayout = PartLayout { head_bytes: 8 << 20, chunk_bytes: 4 << 20 };

impl PartLayout {
    pub fn new(head_bytes: u64, chunk_bytes: u64) -> PartLayout {
        assert!(head_bytes > 0 && chunk_bytes > 0, "parts must not be empty");
        PartLayout { head_bytes, chunk_bytes }
    }

    pub fn part_bytes_max(&self) -> u64 {
        self.head_bytes.max(self.chunk_bytes)
    }

    /// Returns the numbers of the parts that overlap a non-empty range.
    pub fn parts(&self, range: ByteRange) -> Range<u64> {
        self.part_with_byte(range.start)..self.part_with_byte(range.end() - 1) + 1
    }

    pub fn range(&self, part: u64) -> ByteRange {
        match part.checked_sub(1) {
            None => ByteRange::new(0, self.head_bytes),
            Some(chunk) => {
                ByteRange::new(self.head_bytes.saturating_add(chunk.saturating_mul(self.chunk_bytes)), self.chunk_bytes)
            }
        }
    }

    /// Returns the part that contains the whole range; `None` if there is none, or if the range is empty.
    pub fn part_containing(&self, range: ByteRange) -> Option<u64> {
        let part = self.part_with_byte(range.start);
        (range.len > 0 && self.range(part).contains(&range)).then_some(part)
    }

    fn part_with_byte(&self, byte: u64) -> u64 {
        byte.checked_sub(self.head_bytes).map_or(0, |after_head| after_head / self.chunk_bytes + 1)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn the_parts_of_a_range_cover_it(head in 1u64..50, chunk in 1u64..50, start in 0u64..500, len in 1u64..500) {
            let layout = PartLayout::new(head, chunk);
            let parts = layout.parts(ByteRange::new(start, len));
            let first = layout.range(parts.start);
            let last = layout.range(parts.end - 1);
            prop_assert!(first.start <= start && start < first.end());
            prop_assert!(last.start < start + len && start + len <= last.end());
            for part in parts.start..parts.end - 1 {
                prop_assert_eq!(layout.range(part).end(), layout.range(part + 1).start);
                prop_assert_eq!(layout.part_containing(layout.range(part)), Some(part));
            }
            let is_in_one_part = parts.end - parts.start == 1;
            prop_assert_eq!(layout.part_containing(ByteRange::new(start, len)), is_in_one_part.then_some(parts.start));
        }

        #[test]
        fn arbitrary_ranges_do_not_overflow(start: u64, len in 1..=u64::MAX) {
            let layout = PartLayout::new(8 << 20, 4 << 20);
            for part in [layout.parts(ByteRange::new(start, len)).start, layout.parts(ByteRange::new(start, len)).end] {
                layout.range(part);
            }
            layout.part_containing(ByteRange::new(start, len));
        }
    }
}
