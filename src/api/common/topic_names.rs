//! Kafka's rules for topic names (`org.apache.kafka.common.internals.Topic`).

use std::collections::hash_map::Entry;
use std::collections::{HashMap, HashSet};
use std::hash::Hash;

use milepost_cluster::metadata::RootState;
use milepost_wire::protocol::StrBytes;

use crate::AdminError;

const NAME_BYTES_MAX: usize = 249;

/// # Errors
/// [`AdminError::InvalidTopic`], with the violated rule.
pub fn validate(name: &str) -> Result<(), AdminError> {
    let allowed = |b: u8| b.is_ascii_alphanumeric() || matches!(b, b'.' | b'_' | b'-');
    let message = match name {
        "" => "the empty string is not allowed".to_string(),
        "." | ".." => format!("'{name}' is not allowed"),
        // Without the name, which may be as long as the request.
        _ if name.len() > NAME_BYTES_MAX => {
            format!("its length is longer than the max allowed length {NAME_BYTES_MAX}")
        }
        _ if !name.bytes().all(allowed) => {
            format!("'{name}' contains one or more characters other than ASCII alphanumerics, '.', '_' and '-'")
        }
        _ => return Ok(()),
    };
    Err(AdminError::InvalidTopic(format!("Topic name is invalid: {message}")))
}

/// As in Kafka, rejects a name that differs from an existing one only in '.' and '_'. Kafka's metrics cannot
/// distinguish such names, and clients and tools rely on this rule.
///
/// # Errors
/// [`AdminError::InvalidTopic`], with the name of the existing topic.
pub fn reject_collision(view: &RootState, name: &str) -> Result<(), AdminError> {
    match view.topic_colliding_with(name).filter(|other| other.name != name) {
        Some(other) => {
            Err(AdminError::InvalidTopic(format!("Topic '{name}' collides with existing topic: {}", other.name)))
        }
        None => Ok(()),
    }
}

/// Removes duplicates, and returns for each element whether it had any. As in Kafka, the response has one error for all
/// occurrences.
pub fn mark_duplicates<T, K: Eq + Hash>(
    elements: impl IntoIterator<Item = T>,
    key: impl Fn(&T) -> K,
) -> Vec<(T, bool)> {
    let mut indexes: HashMap<K, usize> = HashMap::new();
    let mut marked: Vec<(T, bool)> = Vec::new();
    for element in elements {
        match indexes.entry(key(&element)) {
            Entry::Occupied(index) => marked[*index.get()].1 = true,
            Entry::Vacant(index) => {
                index.insert(marked.len());
                marked.push((element, false));
            }
        }
    }
    marked
}

/// Leaves out elements with the key of an earlier one. For requests whose response can be much larger: otherwise a
/// small request could fill the memory of the broker by repeating an element.
pub fn distinct<T, K: Eq + Hash>(
    elements: impl IntoIterator<Item = T>,
    key: impl Fn(&T) -> K,
) -> impl Iterator<Item = T> {
    let mut seen = HashSet::new();
    elements.into_iter().filter(move |element| seen.insert(key(element)))
}

/// A set of partitions of a request. A name can have 32,767 bytes, so it is hashed once for all partitions of a topic.
#[derive(Debug, Default)]
pub struct PartitionsByName(HashMap<StrBytes, HashSet<i32>>);

impl PartitionsByName {
    /// The partition indexes of a topic. Call this outside the loop over its partitions.
    pub fn of(&mut self, name: &StrBytes) -> &mut HashSet<i32> {
        self.0.entry(name.clone()).or_default()
    }
}

#[cfg(test)]
mod tests {
    use milepost_types::LeaderEpoch;

    use super::*;
    use crate::common::sample;

    #[test]
    fn names_follow_kafkas_rules() {
        for name in ["a", "A.b_c-9", "...", &"x".repeat(249)] {
            assert!(validate(name).is_ok(), "{name}");
        }
        for name in ["", ".", "..", "a b", "a/b", "ä", "a\0", &"x".repeat(250)] {
            assert!(validate(name).is_err(), "{name}");
        }
    }

    #[test]
    fn names_that_differ_in_dots_and_underscores_only_collide() {
        let mut view = sample::cluster(&["a"]);
        sample::topic(&mut view, "a.b_c", 1, 1, 1);
        assert!(reject_collision(&view, "a_b.c").is_err());
        assert!(reject_collision(&view, "a_b_c").is_err());
        assert!(reject_collision(&view, "a.b_c").is_ok(), "the same name is another error");
        assert!(reject_collision(&view, "a-b-c").is_ok());
        view.apply(milepost_cluster::metadata::RootEntry::DeleteTopic {
            topic: sample::topic_id(1),
            epoch: LeaderEpoch(0),
        });
        assert!(reject_collision(&view, "a_b_c").is_ok());
    }

    #[test]
    fn duplicates_are_marked_or_left_out() {
        assert_eq!(mark_duplicates(["a", "b", "a", "a"], |name| *name), [("a", true), ("b", false)]);
        assert!(distinct(["a", "b", "a", "a"], |name| *name).eq(["a", "b"]));
    }
}
