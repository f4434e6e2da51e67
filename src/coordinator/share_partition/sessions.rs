use std::collections::{HashMap, HashSet};
use std::sync::Mutex;

use milepost_raft::LogLimit;
use milepost_types::Partition;
use milepost_wire::protocol::ErrorCode;
use tracing::warn;

/// The sessions of a broker have this much in addition to the memory for requests: one byte in this many.
const MEMORY_SHARE: usize = 16;

/// Session epoch of a request that opens a session.
pub const INITIAL_EPOCH: i32 = 0;
/// Session epoch of a request that closes the session.
pub const FINAL_EPOCH: i32 = -1;

/// Share sessions (KIP-932): the partitions that members fetch from this broker. In a session, requests contain only
/// changes of the partitions.
pub struct ShareSessionCache {
    sessions: Mutex<Sessions>,
    bytes_max: usize,
    nearly_full_log: LogLimit,
}

#[derive(Default)]
struct Sessions {
    by_member: HashMap<MemberKey, ShareSession>,
    /// The sum of [`session_bytes`].
    bytes: usize,
}

/// A member of a share group.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct MemberKey {
    pub group_id: String,
    pub member_id: String,
}

struct ShareSession {
    /// The epoch that the next request must have.
    epoch: i32,
    partitions: Vec<Partition>,
    connection_id: u64,
}

/// A closed session. The member may still have acquired records in its partitions.
#[derive(Debug, PartialEq, Eq)]
pub struct ClosedShareSession {
    pub key: MemberKey,
    pub partitions: Vec<Partition>,
}

impl ShareSessionCache {
    /// `memory_bytes_max` is the memory for requests.
    pub fn new(memory_bytes_max: usize) -> ShareSessionCache {
        let (sessions, nearly_full_log) = Default::default();
        ShareSessionCache { sessions, bytes_max: memory_bytes_max / MEMORY_SHARE, nearly_full_log }
    }

    /// Opens a session and returns its partitions. Replaces the member's former session.
    ///
    /// # Errors
    /// SHARE_SESSION_LIMIT_REACHED if there is no memory for it.
    pub fn open(
        &self,
        key: &MemberKey,
        partitions: Vec<Partition>,
        connection_id: u64,
    ) -> Result<Vec<Partition>, ErrorCode> {
        let mut sessions = self.sessions.lock().expect("no holder panics");
        sessions.remove(key);
        self.reserve(&mut sessions.bytes, session_bytes(key, partitions.len()))?;
        sessions
            .by_member
            .insert(key.clone(), ShareSession { epoch: 1, partitions: partitions.clone(), connection_id });
        Ok(partitions)
    }

    /// Adds and removes partitions. Returns all partitions of the session, in the order in which to fetch them.
    ///
    /// # Errors
    /// SHARE_SESSION_NOT_FOUND; INVALID_SHARE_SESSION_EPOCH if the session expects another epoch;
    /// SHARE_SESSION_LIMIT_REACHED if there is no memory for the added partitions.
    pub fn update(
        &self,
        key: &MemberKey,
        epoch: i32,
        mut added: Vec<Partition>,
        removed: &[Partition],
    ) -> Result<Vec<Partition>, ErrorCode> {
        // Created before the lock is taken, because a request can contain very many partitions.
        let removed: HashSet<&Partition> = removed.iter().collect();
        let Sessions { by_member, bytes } = &mut *self.sessions.lock().expect("no holder panics");
        let session = by_member.get_mut(key).ok_or(ErrorCode::ShareSessionNotFound)?;
        if session.epoch != epoch {
            return Err(ErrorCode::InvalidShareSessionEpoch);
        }
        let known: HashSet<&Partition> = session.partitions.iter().collect();
        added.retain(|partition| !known.contains(partition));
        if !added.is_empty() {
            self.reserve(bytes, size_of_val(&added[..]))?;
            session.partitions.extend(added);
        }
        *bytes -= size_of::<Partition>() * session.partitions.extract_if(.., |of| removed.contains(of)).count();
        session.partitions.shrink_to_fit();
        session.epoch = if epoch == i32::MAX { 1 } else { epoch + 1 };
        Ok(session.partitions.clone())
    }

    fn reserve(&self, used: &mut usize, more: usize) -> Result<(), ErrorCode> {
        let (bytes, bytes_max) = (*used + more, self.bytes_max);
        if bytes > bytes_max / 5 * 4 && self.nearly_full_log.admit().is_some() {
            warn!(bytes, bytes_max, "share sessions near their limit, above which they are refused: raise `memory`");
        }
        if bytes > bytes_max {
            return Err(ErrorCode::ShareSessionLimitReached);
        }
        *used = bytes;
        Ok(())
    }

    /// Lets the other partitions of the session come first in the next fetch, whose limits may be too low for all.
    pub fn move_to_end(&self, key: &MemberKey, served: &HashSet<Partition>) {
        if let Some(session) = self.sessions.lock().expect("no holder panics").by_member.get_mut(key) {
            let moved: Vec<Partition> = session.partitions.extract_if(.., |of| served.contains(of)).collect();
            session.partitions.extend(moved);
        }
    }

    /// Closes a member's session.
    ///
    /// # Errors
    /// SHARE_SESSION_NOT_FOUND
    pub fn close(&self, key: &MemberKey) -> Result<ClosedShareSession, ErrorCode> {
        self.sessions.lock().expect("no holder panics").remove(key).ok_or(ErrorCode::ShareSessionNotFound)
    }

    /// Closes all sessions that were opened on a connection.
    pub fn close_connection(&self, connection_id: u64) -> Vec<ClosedShareSession> {
        let mut sessions = self.sessions.lock().expect("no holder panics");
        let opened = sessions.by_member.iter().filter(|(_, session)| session.connection_id == connection_id);
        let keys = Vec::from_iter(opened.map(|(key, _)| key.clone()));
        keys.iter().filter_map(|key| sessions.remove(key)).collect()
    }
}

impl Sessions {
    fn remove(&mut self, key: &MemberKey) -> Option<ClosedShareSession> {
        let (key, ShareSession { partitions, .. }) = self.by_member.remove_entry(key)?;
        self.bytes -= session_bytes(&key, partitions.len());
        Some(ClosedShareSession { key, partitions })
    }
}

/// A hash map may be half empty.
fn session_bytes(key: &MemberKey, partitions: usize) -> usize {
    let entry = 2 * size_of::<(MemberKey, ShareSession)>();
    entry + key.group_id.len() + key.member_id.len() + partitions * size_of::<Partition>()
}

#[cfg(test)]
mod tests {
    use milepost_types::TopicId;

    use super::*;

    fn partition(index: i32) -> Partition {
        Partition { topic: TopicId::ZERO, index }
    }

    fn key(member_id: &str) -> MemberKey {
        MemberKey { group_id: "g".into(), member_id: member_id.into() }
    }

    #[test]
    fn a_session_remembers_its_partitions_and_rotates_them() {
        let cache = ShareSessionCache::new(1 << 20);
        let a = key("a");
        assert_eq!(cache.update(&a, 1, vec![], &[]), Err(ErrorCode::ShareSessionNotFound));
        assert_eq!(cache.open(&a, vec![partition(0), partition(1)], 7), Ok(vec![partition(0), partition(1)]));
        cache.move_to_end(&a, &HashSet::from([partition(0)]));
        let updated = cache.update(&a, 1, vec![partition(1), partition(2)], &[]);
        assert_eq!(updated, Ok(vec![partition(1), partition(0), partition(2)]));
        assert_eq!(cache.update(&a, 1, vec![], &[]), Err(ErrorCode::InvalidShareSessionEpoch));
        assert_eq!(cache.update(&a, 2, vec![], &[partition(0), partition(2)]), Ok(vec![partition(1)]));
        assert_eq!(cache.close(&a).map(|closed| closed.partitions), Ok(vec![partition(1)]));
        assert_eq!(cache.close(&a), Err(ErrorCode::ShareSessionNotFound));
    }

    #[test]
    fn sessions_follow_the_memory_and_close_with_their_connection() {
        let cache = ShareSessionCache::new(5000 * session_bytes(&key("0000"), 1) * MEMORY_SHARE);
        for member in 0..5000 {
            cache.open(&key(&format!("{member:04}")), vec![partition(0)], member % 2).unwrap();
        }
        let full = Err(ErrorCode::ShareSessionLimitReached);
        assert_eq!(cache.open(&key("b"), vec![], 0), full);
        assert!(cache.open(&key("0000"), vec![partition(0)], 1).is_ok(), "replaces the member's former session");
        assert_eq!(cache.update(&key("0001"), 1, vec![partition(1)], &[]), full);
        assert_eq!(cache.update(&key("0001"), 1, vec![partition(0)], &[partition(0)]), Ok(vec![]));
        assert_eq!(cache.update(&key("0001"), 2, vec![partition(1)], &[]), Ok(vec![partition(1)]));
        assert_eq!(cache.close_connection(0).len(), 2499);
        assert_eq!(cache.close_connection(0), []);
        assert!(cache.open(&key("b"), (0..20_000).map(partition).collect(), 1).is_ok());
        cache.close_connection(1);
        assert_eq!(cache.sessions.lock().unwrap().bytes, 0);
    }
}
