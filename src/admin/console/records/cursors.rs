//! The positions of lists that are newest first. They have an offset for each partition, which is too long for a URL.

use std::collections::VecDeque;
use std::hash::{BuildHasher, RandomState};
use std::sync::Mutex;

use axum::http::StatusCode;
use milepost_types::TopicId;

use super::backward::Unread;
use crate::console::screens::Failure;

const CURSORS_MAX: usize = 4096;
/// Of all cursors together: 16 MB.
const PARTITIONS_MAX: usize = 400_000;

/// A topic, and its partition if only one is listed.
pub(super) type Scope = (TopicId, Option<i32>);

/// An id grants nothing: each request is authorized for its topic.
#[derive(Default)]
pub(super) struct Cursors {
    hasher: RandomState,
    /// Oldest first.
    saved: Mutex<VecDeque<Cursor>>,
}

struct Cursor {
    id: String,
    scope: Scope,
    partitions: Box<[Unread]>,
}

impl Cursors {
    /// Returns the id. Equal cursors share one, so the tail of an idle topic displaces nothing.
    pub fn save(&self, scope: Scope, partitions: Box<[Unread]>) -> String {
        let id = format!("{:016x}", self.hasher.hash_one((scope, &partitions)));
        let mut saved = self.saved.lock().expect("no holder panics");
        saved.retain(|cursor| cursor.id != id);
        let mut count = partitions.len() + saved.iter().map(|cursor| cursor.partitions.len()).sum::<usize>();
        while count > PARTITIONS_MAX || saved.len() >= CURSORS_MAX {
            let Some(oldest) = saved.pop_front() else { break };
            count -= oldest.partitions.len();
        }
        saved.push_back(Cursor { id: id.clone(), scope, partitions });
        id
    }

    pub fn load(&self, scope: Scope, id: &str) -> Result<Vec<Unread>, Failure> {
        let saved = self.saved.lock().expect("no holder panics");
        let found = saved.iter().find(|cursor| cursor.id == id && cursor.scope == scope);
        let detail = "Its position has expired, or is that of another broker or topic. Start again.";
        let expired = || Failure::new(StatusCode::GONE, "This list cannot be continued.", detail);
        found.map(|cursor| cursor.partitions.to_vec()).ok_or_else(expired)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_different_cursors_displace_the_oldest() {
        let (cursors, scope) = (Cursors::default(), (TopicId::ZERO, None));
        let save = |end: i64| cursors.save(scope, vec![Unread::new(0, 0..end); PARTITIONS_MAX / 2].into());
        let first = save(1);
        assert_eq!(save(2), save(2));
        assert!(cursors.load(scope, &first).is_ok() && cursors.load((TopicId::ZERO, Some(0)), &first).is_err());
        save(3);
        assert!(cursors.load(scope, &first).is_err());
    }
}
