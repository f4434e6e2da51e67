//! Subscriptions by regular expression. As in Kafka, patterns have the syntax of RE2 (RE2/J) and must match the whole
//! topic name.

mod syntax;
#[cfg(test)]
mod test;

use std::iter;
use std::ops::BitOrAssign;

use regex_syntax::ParserBuilder;
use regex_syntax::hir::{Class, Hir, HirKind, Look};

/// Maximum length of a pattern. Kafka has no limit except the request size.
const BYTES_MAX: usize = 64 * 1024;
/// Maximum nesting of brackets.
const NEST_MAX: u32 = 1000;
/// Maximum nesting of repetitions and alternatives. Matching uses a few stack frames for each level.
const HEIGHT_MAX: usize = 200;
/// Maximum number of repetitions that contain other repetitions. Matching caches the results of each of them.
const NESTED_MAX: usize = 256;
/// Maximum sum of all repetition counts.
const COUNTS_MAX: usize = 16 * 1024;
/// Maximum length of a topic name (Kafka: `Topic.MAX_NAME_LENGTH`).
const NAME_BYTES_MAX: usize = 249;
/// Maximum steps to match one name, of a few nanoseconds each. The longest possible list of alternatives takes an
/// eighth of them, so only nested repetitions of long lists reach the limit. Matching blocks all groups of a shard.
const STEPS_MAX: u32 = 500_000;
/// Higher repetition counts are reduced to this one. The result is the same: a name has fewer bytes, so at least one
/// iteration matches nothing.
const REPEATS_MAX: u32 = NAME_BYTES_MAX as u32 + 1;

/// A parsed pattern.
#[derive(Debug)]
pub struct TopicPattern {
    root: Node,
    /// Number of repetitions that contain other repetitions.
    nested_count: usize,
}

#[derive(Debug)]
enum Node {
    Literal(Box<[u8]>),
    Class(Class),
    Look(Look),
    Concat(Vec<Node>),
    Alternation(Vec<Node>),
    Repetition(Box<Repetition>),
}

#[derive(Debug)]
struct Repetition {
    min: u32,
    max: u32,
    node: Node,
    /// Set if the repetition contains other repetitions: its index among all of those.
    nested_index: Option<usize>,
}

impl TopicPattern {
    /// # Errors
    /// The reason, with the wording of RE2/J.
    pub fn parse(text: &str) -> Result<TopicPattern, String> {
        if text.len() > BYTES_MAX {
            return Err(format!("it is longer than {BYTES_MAX} bytes"));
        }
        let parsed = ParserBuilder::new().nest_limit(NEST_MAX).build().parse(&syntax::translate(text)?);
        let hir = parsed.map_err(|error| match error {
            regex_syntax::Error::Parse(error) => error.kind().to_string(),
            // Unknown character class.
            _ => syntax::INVALID_CLASS.to_owned(),
        })?;
        let mut builder = NodeBuilder::default();
        let root = builder.node(&hir, 0)?;
        Ok(TopicPattern { root, nested_count: builder.nested_count })
    }

    /// A valid pattern in the syntax of the crate `regex`.
    pub fn translate(text: &str) -> Result<String, String> {
        TopicPattern::parse(text).and_then(|_| syntax::translate(text))
    }

    /// Returns `None` if matching exceeds the step limit.
    pub fn matches(&self, name: &str) -> Option<bool> {
        if name.len() > NAME_BYTES_MAX {
            return Some(false);
        }
        let cache = vec![None; self.nested_count * (name.len() + 1)];
        let mut matcher = Matcher { name, cache, steps_left: STEPS_MAX };
        let ends = matcher.ends(&self.root, Positions::from_iter([0]));
        (matcher.steps_left > 0).then(|| ends.contains(name.len()))
    }
}

#[derive(Debug, Default)]
struct NodeBuilder {
    /// Number of repetitions so far.
    repetition_count: usize,
    /// Number of repetitions so far that contain other repetitions.
    nested_count: usize,
    /// Sum of the repetition counts so far.
    count_sum: usize,
}

impl NodeBuilder {
    fn node(&mut self, hir: &Hir, height: usize) -> Result<Node, String> {
        if height > HEIGHT_MAX {
            return Err("expression nests too deeply".into());
        }
        let mut all =
            |parts: &[Hir]| parts.iter().map(|part| self.node(part, height + 1)).collect::<Result<Vec<Node>, String>>();
        Ok(match hir.kind() {
            HirKind::Empty => Node::Concat(Vec::new()),
            HirKind::Literal(literal) => Node::Literal(literal.0.clone()),
            HirKind::Class(class) => Node::Class(class.clone()),
            HirKind::Look(look) => Node::Look(*look),
            HirKind::Capture(capture) => self.node(&capture.sub, height + 1)?,
            HirKind::Concat(parts) => Node::Concat(all(parts)?),
            HirKind::Alternation(alternatives) => Node::Alternation(all(alternatives)?),
            HirKind::Repetition(repetition) => {
                let min = repetition.min.min(REPEATS_MAX);
                let max = repetition.max.map_or(u32::MAX, |max| max.min(REPEATS_MAX));
                self.count_sum += if max == u32::MAX { min as usize } else { max as usize };
                let count_before = self.repetition_count;
                let node = self.node(&repetition.sub, height + 1)?;
                let is_nested = self.repetition_count > count_before;
                self.repetition_count += 1;
                let nested_index = is_nested.then_some(self.nested_count);
                self.nested_count += usize::from(is_nested);
                if self.count_sum > COUNTS_MAX || self.nested_count > NESTED_MAX {
                    return Err("expression too large".into());
                }
                Node::Repetition(Box::new(Repetition { min, max, node, nested_index }))
            }
        })
    }
}

/// A set of positions in a name, from 0 to its length.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
struct Positions([u64; NAME_BYTES_MAX / 64 + 1]);

impl Positions {
    fn insert(&mut self, at: usize) {
        self.0[at / 64] |= 1 << (at % 64);
    }

    fn contains(&self, at: usize) -> bool {
        self.0[at / 64] & 1 << (at % 64) != 0
    }

    fn is_empty(&self) -> bool {
        *self == Positions::default()
    }

    fn without(mut self, other: Positions) -> Positions {
        self.0.iter_mut().zip(other.0).for_each(|(word, gone)| *word &= !gone);
        self
    }

    fn count(self) -> u32 {
        self.0.iter().map(|word| word.count_ones()).sum()
    }

    fn iter(self) -> impl Iterator<Item = usize> {
        let bits = |(at, mut word): (usize, u64)| {
            iter::from_fn(move || {
                let bit = (word != 0).then(|| word.trailing_zeros() as usize)?;
                word &= word - 1;
                Some(at * 64 + bit)
            })
        };
        self.0.into_iter().enumerate().flat_map(bits)
    }
}

impl BitOrAssign for Positions {
    fn bitor_assign(&mut self, other: Positions) {
        self.0.iter_mut().zip(other.0).for_each(|(word, more)| *word |= more);
    }
}

impl FromIterator<usize> for Positions {
    fn from_iter<I: IntoIterator<Item = usize>>(all: I) -> Positions {
        let mut positions = Positions::default();
        all.into_iter().for_each(|at| positions.insert(at));
        positions
    }
}

/// Computes the possible ends of a match for all starts together, instead of backtracking.
struct Matcher<'a> {
    name: &'a str,
    /// The ends of one iteration, for each start and each repetition that contains others. Without the cache, nested
    /// repetitions would take exponential time.
    cache: Vec<Option<Positions>>,
    /// At 0, matching stops without a result.
    steps_left: u32,
}

impl Matcher<'_> {
    /// The positions where a match of the node can end if it starts at one of `starts`.
    fn ends(&mut self, node: &Node, starts: Positions) -> Positions {
        let name = self.name;
        if self.use_steps(starts) {
            return Positions::default();
        }
        match node {
            Node::Literal(literal) => {
                let follows = |at: &usize| name.as_bytes()[*at..].starts_with(literal);
                starts.iter().filter(follows).map(|at| at + literal.len()).collect()
            }
            Node::Class(class) => {
                let next = |at: usize| {
                    let next = name.get(at..)?.chars().next()?;
                    class_contains(class, next).then(|| at + next.len_utf8())
                };
                starts.iter().filter_map(next).collect()
            }
            Node::Look(look) => starts.iter().filter(|at| is_satisfied(*look, name, *at)).collect(),
            Node::Concat(parts) => {
                let mut positions = starts;
                for part in parts {
                    if positions.is_empty() {
                        break;
                    }
                    positions = self.ends(part, positions);
                }
                positions
            }
            Node::Alternation(alternatives) => {
                let mut all = Positions::default();
                for alternative in alternatives {
                    all |= self.ends(alternative, starts);
                }
                all
            }
            Node::Repetition(repetition) => {
                let mut positions = starts;
                for _ in 0..repetition.min {
                    let next = self.iterate(repetition, positions);
                    if next == positions {
                        break;
                    }
                    positions = next;
                }
                let mut all = positions;
                let mut new = positions;
                for _ in repetition.min..repetition.max {
                    new = self.iterate(repetition, new).without(all);
                    if new.is_empty() {
                        break;
                    }
                    all |= new;
                }
                all
            }
        }
    }

    /// Counts one step, and one more for each start. Returns true if no steps are left.
    fn use_steps(&mut self, starts: Positions) -> bool {
        self.steps_left = self.steps_left.saturating_sub(1 + starts.count());
        self.steps_left == 0
    }

    /// The positions where one iteration of the repetition can end if it starts at one of `starts`.
    fn iterate(&mut self, repetition: &Repetition, starts: Positions) -> Positions {
        let Some(nested_index) = repetition.nested_index else { return self.ends(&repetition.node, starts) };
        if self.use_steps(starts) {
            return Positions::default();
        }
        let mut all = Positions::default();
        for at in starts.iter() {
            let index = nested_index * (self.name.len() + 1) + at;
            let cached = self.cache[index];
            let ends = cached.unwrap_or_else(|| self.ends(&repetition.node, Positions::from_iter([at])));
            self.cache[index] = Some(ends);
            all |= ends;
        }
        all
    }
}

fn class_contains(class: &Class, character: char) -> bool {
    match class {
        Class::Unicode(class) => {
            // The ranges are ordered and do not overlap.
            let after = class.ranges().partition_point(|range| range.start() <= character);
            after.checked_sub(1).is_some_and(|at| character <= class.ranges()[at].end())
        }
        Class::Bytes(class) => {
            let byte = u8::try_from(character).ok();
            byte.is_some_and(|byte| class.ranges().iter().any(|range| (range.start()..=range.end()).contains(&byte)))
        }
    }
}

fn is_satisfied(look: Look, name: &str, at: usize) -> bool {
    let is_word = |byte: Option<u8>| byte.is_some_and(|byte| byte.is_ascii_alphanumeric() || byte == b'_');
    let before = is_word(at.checked_sub(1).map(|at| name.as_bytes()[at]));
    let after = is_word(name.as_bytes().get(at).copied());
    match look {
        // Topic names have no line breaks.
        Look::Start | Look::StartLF | Look::StartCRLF => at == 0,
        Look::End | Look::EndLF | Look::EndCRLF => at == name.len(),
        Look::WordAscii | Look::WordUnicode => before != after,
        Look::WordAsciiNegate | Look::WordUnicodeNegate => before == after,
        Look::WordStartAscii | Look::WordStartUnicode => !before && after,
        Look::WordEndAscii | Look::WordEndUnicode => before && !after,
        Look::WordStartHalfAscii | Look::WordStartHalfUnicode => !before,
        Look::WordEndHalfAscii | Look::WordEndHalfUnicode => !after,
    }
}
