//! The gaps that restores have left in one key. Without a restore, all offsets are outside of gaps.
//!
//! ```text
//! offset          0 1 2 3 4 5 6 7
//! old cluster     a b c d              c and d are the tail
//! new cluster     a b [ gap ] c d
//! ```

use crate::check::overlay::{Axis, Piece, intersect, subtract};
use crate::event::{Key, Run};
use crate::restore::Restore;

/// Sorted segments of offsets.
#[derive(Default)]
pub struct Gaps(Vec<Piece>);

impl Gaps {
    pub fn of<'a>(key: Key, restores: impl IntoIterator<Item = &'a Restore>) -> Gaps {
        let ranges = restores.into_iter().filter_map(|restore| restore.gaps.get(&key));
        Gaps(ranges.map(|range| Piece { at: range.start, end: range.end, shift: 0 }).collect())
    }

    pub fn offset_count(&self) -> u64 {
        self.0.iter().map(Piece::len).sum()
    }

    /// The gaps that the log had when `offset` was assigned.
    pub fn below(&self, offset: i64) -> &[Piece] {
        &self.0[..self.0.partition_point(|gap| gap.end <= offset)]
    }

    pub fn inside(&self, runs: &[Run]) -> Vec<Run> {
        cut(runs, |run| intersect(run, &self.0))
    }

    pub fn outside(&self, runs: &[Run]) -> Vec<Run> {
        if self.0.is_empty() { runs.to_vec() } else { cut(runs, |run| subtract(run, &self.0)) }
    }

    /// The parts of `runs` in the log of each incarnation.
    pub fn logs(&self, runs: &[Run]) -> Vec<Vec<Run>> {
        let old = self.0.iter().map(|gap| {
            let offsets = subtract(&[Piece { at: 0, ..*gap }], self.below(gap.at));
            cut(runs, |run| intersect(run, &offsets))
        });
        old.chain([self.outside(runs)]).collect()
    }
}

fn cut(runs: &[Run], keep: impl Fn(&[Piece]) -> Vec<Piece>) -> Vec<Run> {
    let pieces = runs.iter().flat_map(|run| keep(&[Piece::of(run, Axis::Offset)]));
    pieces.map(|piece| Run { offset: piece.at, value: (piece.at + piece.shift) as u64, count: piece.len() }).collect()
}
