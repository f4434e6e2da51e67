use std::collections::{HashMap, HashSet};
use std::sync::Mutex;

use crate::protocol::ErrorCode;
use crate::types::Partition;

/// Sessions on this broker (Kafka: `group.share.max.share.sessions`).
const SESSIONS_MAX: usize = 2000;
/// Partitions in one session.
const PARTITIONS_MAX: usize = 10_000;

/// Session epoch of a request that opens a session.
pub(crate) const INITIAL_EPOCH: i32 = 0;
/// Session epoch of a request that closes the session.
pub(crate) const FINAL_EPOCH: i32 = -1;

/// Share sessions (KIP-932): the partitions that members fetch from this broker. In a session, requests contain only
/// changes of the partitions.
#[derive(Default)]
pub(crate) struct ShareSessionCache {
    sessions: Mutex<HashMap<MemberKey, ShareSession>>,
}

/// A member of a share group.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(crate) struct MemberKey {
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
pub(crate) struct ClosedShareSession {
    pub key: MemberKey,
    pub partitions: Vec<Partition>,
}

impl ShareSessionCache {
    /// Opens a session and returns its partitions. Replaces the member's former session.
    ///
    /// # Errors
    /// SHARE_SESSION_LIMIT_REACHED if there are too many sessions, INVALID_REQUEST if there are too many partitions.
    pub fn open(
        &self,
        key: &MemberKey,
        partitions: Vec<Partition>,
        connection_id: u64,
    ) -> Result<Vec<Partition>, ErrorCode> {
        let mut sessions = self.sessions.lock().expect("no holder panics");
        sessions.remove(key);
        if sessions.len() >= SESSIONS_MAX {
            return Err(ErrorCode::ShareSessionLimitReached);
        }
        let mut session = ShareSession { epoch: 1, partitions: Vec::new(), connection_id };
        session.add(partitions)?;
        let partitions = session.partitions.clone();
        sessions.insert(key.clone(), session);
        Ok(partitions)
    }

    /// Adds and removes partitions. Returns all partitions of the session, in the order in which to fetch them.
    ///
    /// # Errors
    /// SHARE_SESSION_NOT_FOUND, or INVALID_SHARE_SESSION_EPOCH if the session expects another epoch.
    pub fn update(
        &self,
        key: &MemberKey,
        epoch: i32,
        added: Vec<Partition>,
        removed: &[Partition],
    ) -> Result<Vec<Partition>, ErrorCode> {
        // Created before the lock is taken, because a request can contain very many partitions.
        let removed: HashSet<&Partition> = removed.iter().collect();
        let mut sessions = self.sessions.lock().expect("no holder panics");
        let session = sessions.get_mut(key).ok_or(ErrorCode::ShareSessionNotFound)?;
        if session.epoch != epoch {
            return Err(ErrorCode::InvalidShareSessionEpoch);
        }
        session.add(added)?;
        session.partitions.retain(|partition| !removed.contains(partition));
        session.epoch = if epoch == i32::MAX { 1 } else { epoch + 1 };
        Ok(session.partitions.clone())
    }

    /// Lets the other partitions of the session come first in the next fetch, whose limits may be too low for all.
    pub fn move_to_end(&self, key: &MemberKey, served: &HashSet<Partition>) {
        if let Some(session) = self.sessions.lock().expect("no holder panics").get_mut(key) {
            let moved: Vec<Partition> = session.partitions.extract_if(.., |of| served.contains(of)).collect();
            session.partitions.extend(moved);
        }
    }

    /// Closes a member's session.
    ///
    /// # Errors
    /// SHARE_SESSION_NOT_FOUND
    pub fn close(&self, key: &MemberKey) -> Result<ClosedShareSession, ErrorCode> {
        let mut sessions = self.sessions.lock().expect("no holder panics");
        let session = sessions.remove(key).ok_or(ErrorCode::ShareSessionNotFound)?;
        Ok(ClosedShareSession { key: key.clone(), partitions: session.partitions })
    }

    /// Closes all sessions that were opened on a connection.
    pub fn close_connection(&self, connection_id: u64) -> Vec<ClosedShareSession> {
        let mut sessions = self.sessions.lock().expect("no holder panics");
        let closed = sessions.extract_if(|_, session| session.connection_id == connection_id);
        closed.map(|(key, session)| ClosedShareSession { key, partitions: session.partitions }).collect()
    }
}

impl ShareSession {
    fn add(&mut self, partitions: Vec<Partition>) -> Result<(), ErrorCode> {
        let known: HashSet<Partition> = self.partitions.iter().copied().collect();
        self.partitions.extend(partitions.into_iter().filter(|partition| !known.contains(partition)));
        if self.partitions.len() > PARTITIONS_MAX {
            self.partitions.truncate(PARTITIONS_MAX);
            return Err(ErrorCode::InvalidRequest);
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::TopicId;

    fn partition(index: i32) -> Partition {
        Partition { topic: TopicId::ZERO, index }
    }

    fn key(member_id: &str) -> MemberKey {
        MemberKey { group_id: "g".into(), member_id: member_id.into() }
    }

    #[test]
    fn a_session_remembers_its_partitions_and_rotates_them() {
        let cache = ShareSessionCache::default();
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
    fn sessions_are_limited_and_close_with_their_connection() {
        let cache = ShareSessionCache::default();
        for member in 0..SESSIONS_MAX {
            cache.open(&key(&member.to_string()), vec![partition(0)], member as u64 % 2).unwrap();
        }
        assert_eq!(cache.open(&key("b"), vec![], 0), Err(ErrorCode::ShareSessionLimitReached));
        assert!(cache.open(&key("0"), vec![], 1).is_ok(), "replaces the member's former session");
        assert_eq!(cache.close_connection(0).len(), SESSIONS_MAX / 2 - 1);
        assert_eq!(cache.close_connection(0), []);
        assert!(cache.open(&key("b"), vec![], 0).is_ok());
    }
}
