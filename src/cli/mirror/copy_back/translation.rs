//! The offsets that local records get at the source. There they follow each other, without markers and gaps. Pure.

use std::collections::{BTreeMap, BTreeSet};

use milepost_types::Offset;

pub(super) struct Translation {
    /// The end of the mirrored records. Up to here, offsets are equal.
    base: Offset,
    /// Of the next record at the source.
    pub next: Offset,
    /// Committed offsets after the last record so far.
    pending: BTreeSet<Offset>,
    translated: BTreeMap<Offset, Offset>,
    pub has_equal_offsets: bool,
}

impl Translation {
    /// Only the `committed` offsets can be translated later.
    pub fn new(base: Offset, committed: BTreeSet<Offset>) -> Translation {
        Translation { base, next: base, pending: committed, translated: BTreeMap::new(), has_equal_offsets: true }
    }

    /// Call with the local offset of each record, in their order.
    pub fn add(&mut self, local: Offset) {
        while let Some(committed) = self.pending.first().copied().filter(|committed| *committed <= local) {
            self.pending.remove(&committed);
            self.translated.insert(committed, self.next);
        }
        self.has_equal_offsets &= local == self.next;
        self.next += 1;
    }

    pub fn record_count(&self) -> u64 {
        (self.next - self.base) as u64
    }

    /// The offset from which a consumer gets the same records. Call after the last record.
    pub fn at_source(&self, committed: Offset) -> Offset {
        if committed <= self.base { committed } else { self.translated.get(&committed).copied().unwrap_or(self.next) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_group_continues_with_the_same_record_after_markers_and_gaps() {
        let mut translation = Translation::new(Offset(10), (8..22).map(Offset).collect());
        [11, 12, 15, 18].into_iter().for_each(|offset| translation.add(Offset(offset)));
        let found: Vec<i64> = (8..22).map(|offset| translation.at_source(Offset(offset)).0).collect();
        assert_eq!(found, [8, 9, 10, 10, 11, 12, 12, 12, 13, 13, 13, 14, 14, 14]);
        assert_eq!((translation.record_count(), translation.has_equal_offsets), (4, false));
    }
}
