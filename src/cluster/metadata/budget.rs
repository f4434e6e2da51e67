//! One budget of memory for the replicated state on a broker, whatever its kind.
//!
//! ```text
//!  70 %   above it, idle producers expire early
//!  80 %   `health` warns, and deleted topics are purged until 70 % are left
//! 100 %   new topics, producers, groups, ids and the like are refused
//! 125 %   existing ones cannot grow either: a group gets no further members or offsets
//! ```
//! A kind with less than 2 % is never refused or reduced, so a flood of one kind leaves room for small use of the others.
//!
//! A broker checks its own budget before it proposes an entry. `apply` does not, so brokers may have different budgets, and the
//! estimates can change without a format level. The usage is the latest count plus the bytes admitted since. Only the next count
//! includes expired state and the entries of other leaders, so code that changes state keeps no total.
//! A count is due after a 32nd of the budget was admitted. That bounds the excess when several leaders admit at once.

use std::fmt;
use std::ops::{Index, IndexMut};
use std::sync::{Mutex, MutexGuard};
use std::time::Duration;

use tokio::sync::Notify;
use tokio::time::Instant;
use tracing::warn;

const SMALL_PERCENT: usize = 2;
const COMFORTABLE_PERCENT: usize = 70;
const WARNING_PERCENT: usize = 80;
const EXISTING_PERCENT: usize = 125;
const COUNTS_PER_BUDGET: usize = 32;
/// Between two lines of the log about one kind.
const LOG_PAUSE: Duration = Duration::from_secs(60);

const KINDS: usize = StateKind::ALL.len();

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum StateKind {
    /// With their partitions.
    Topics,
    DeletedTopics,
    /// Never refused: retention and compaction limit them.
    Pointers,
    Producers,
    TransactionalIds,
    /// With their committed offsets.
    Groups,
    Members,
    SharePartitions,
    Configs,
    Quotas,
    Users,
    Acls,
    Mirrors,
}

impl StateKind {
    pub const ALL: [StateKind; 13] = {
        use StateKind::*;
        [
            Topics,
            DeletedTopics,
            Pointers,
            Producers,
            TransactionalIds,
            Groups,
            Members,
            SharePartitions,
            Configs,
            Quotas,
            Users,
            Acls,
            Mirrors,
        ]
    };

    /// For metrics and the log.
    pub fn label(self) -> &'static str {
        self.names().0
    }

    fn names(self) -> (&'static str, &'static str) {
        match self {
            StateKind::Topics => ("topics", "topics and partitions"),
            StateKind::DeletedTopics => ("deleted_topics", "deleted topics"),
            StateKind::Pointers => ("batch_pointers", "batch pointers"),
            StateKind::Producers => ("producers", "producers"),
            StateKind::TransactionalIds => ("transactional_ids", "transactional ids"),
            StateKind::Groups => ("groups", "groups and offsets"),
            StateKind::Members => ("members", "members of groups"),
            StateKind::SharePartitions => ("share_partitions", "share partitions"),
            StateKind::Configs => ("configs", "configs"),
            StateKind::Quotas => ("quotas", "quotas"),
            StateKind::Users => ("users", "users"),
            StateKind::Acls => ("acls", "ACLs"),
            StateKind::Mirrors => ("mirrors", "mirrors"),
        }
    }
}

impl fmt::Display for StateKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.names().1)
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("no memory for more {0}: remove unused ones, or raise `memory` or `state_bytes` of the brokers")]
pub struct StateFull(pub StateKind);

/// Whether the bytes are for a new resource, or for the growth of an existing one.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Admission {
    New,
    /// Something that exists grows. Running applications do that, so it is refused later.
    Existing,
}

/// Bytes by kind.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct StateSize([usize; KINDS]);

impl StateSize {
    pub fn total(&self) -> usize {
        self.0.iter().sum()
    }

    pub fn largest(&self) -> StateKind {
        StateKind::ALL.into_iter().max_by_key(|kind| self[*kind]).expect("there are kinds")
    }
}

impl Index<StateKind> for StateSize {
    type Output = usize;

    fn index(&self, kind: StateKind) -> &usize {
        &self.0[kind as usize]
    }
}

impl IndexMut<StateKind> for StateSize {
    fn index_mut(&mut self, kind: StateKind) -> &mut usize {
        &mut self.0[kind as usize]
    }
}

#[derive(Debug, Clone, Copy)]
pub struct StateUsage {
    pub limit: usize,
    pub size: StateSize,
}

impl StateUsage {
    /// Whether an operator is warned of these bytes.
    pub fn is_near(bytes: usize, limit: usize) -> bool {
        bytes > part(limit, WARNING_PERCENT)
    }

    pub fn is_nearly_full(&self) -> bool {
        StateUsage::is_near(self.size.total(), self.limit)
    }

    pub fn has_room(&self, kind: StateKind, bytes: usize, admission: Admission) -> bool {
        let limit = if admission == Admission::New { self.limit } else { part(self.limit, EXISTING_PERCENT) };
        bytes == 0 || self.size.total() + bytes <= limit || self.size[kind] + bytes <= part(self.limit, SMALL_PERCENT)
    }

    /// Whether this kind alone is beyond the limit for existing state.
    pub fn is_exhausted_by(&self, kind: StateKind) -> bool {
        self.size[kind] > part(self.limit, EXISTING_PERCENT)
    }

    /// What a kind that can be removed early may keep. It does not depend on the size of that kind, so an outdated count
    /// removes nothing twice.
    pub fn room_for(&self, kind: StateKind) -> usize {
        let others = self.size.total() - self.size[kind];
        part(self.limit, COMFORTABLE_PERCENT).saturating_sub(others).max(part(self.limit, SMALL_PERCENT))
    }
}

fn part(limit: usize, percent: usize) -> usize {
    limit.saturating_mul(percent) / 100
}

/// The memory for replicated state on this broker. It has no limit until one is set.
#[derive(Debug, Default)]
pub struct StateBudget {
    inner: Mutex<Inner>,
    count_due: Notify,
}

#[derive(Debug, Default)]
struct Inner {
    limit: Option<usize>,
    counted: StateSize,
    /// Since the count.
    admitted: StateSize,
    refusals: [u64; KINDS],
    logged_at: [Option<Instant>; KINDS],
}

impl Inner {
    fn usage(&self) -> StateUsage {
        let size = StateSize(std::array::from_fn(|kind| self.counted.0[kind] + self.admitted.0[kind]));
        StateUsage { limit: self.limit.unwrap_or(usize::MAX), size }
    }
}

impl StateBudget {
    pub fn set_limit(&self, bytes: usize) {
        self.lock().limit = Some(bytes);
    }

    pub fn usage(&self) -> StateUsage {
        self.lock().usage()
    }

    /// Without the bytes that were only admitted, which are an upper bound. For decisions that cannot be undone.
    pub fn counted(&self) -> StateUsage {
        let inner = self.lock();
        StateUsage { size: inner.counted, ..inner.usage() }
    }

    /// Since the start.
    pub fn refusals(&self, kind: StateKind) -> u64 {
        self.lock().refusals[kind as usize]
    }

    /// Call before a proposal that adds about these bytes. Logs refusals, because many responses have no message.
    ///
    /// # Errors
    /// The change must not be proposed.
    pub fn admit(&self, kind: StateKind, bytes: usize, admission: Admission) -> Result<(), StateFull> {
        let mut inner = self.lock();
        let usage = inner.usage();
        if usage.has_room(kind, bytes, admission) {
            self.add(&mut inner, kind, bytes);
            return Ok(());
        }
        if inner.admitted.total() > 0 {
            // Those bytes are an upper bound.
            self.count_due.notify_one();
        }
        inner.refusals[kind as usize] += 1;
        if inner.logged_at[kind as usize].is_none_or(|at| at.elapsed() >= LOG_PAUSE) {
            inner.logged_at[kind as usize] = Some(Instant::now());
            drop(inner);
            let StateUsage { limit, size } = usage;
            warn!(bytes = size.total(), limit, largest = size.largest().label(), "{}", StateFull(kind));
        }
        Err(StateFull(kind))
    }

    /// As [`StateBudget::admit`], for a change that cannot be refused.
    pub fn charge(&self, kind: StateKind, bytes: usize) {
        self.add(&mut self.lock(), kind, bytes);
    }

    fn add(&self, inner: &mut Inner, kind: StateKind, bytes: usize) {
        inner.admitted[kind] += bytes;
        if inner.limit.is_some_and(|limit| inner.admitted.total() > limit / COUNTS_PER_BUDGET) {
            self.count_due.notify_one();
        }
    }

    /// Returns when a count is needed sooner than usual.
    pub async fn count_due(&self) {
        self.count_due.notified().await;
    }

    /// Replaces what was admitted so far by the result of `count`, which first has to let those changes be applied.
    /// Only one may run at a time.
    pub async fn recount(&self, count: impl Future<Output = StateSize>) {
        let included = self.lock().admitted;
        let counted = count.await;
        let mut inner = self.lock();
        inner.counted = counted;
        StateKind::ALL.into_iter().for_each(|kind| inner.admitted[kind] -= included[kind]);
    }

    fn lock(&self) -> MutexGuard<'_, Inner> {
        self.inner.lock().expect("no holder panics")
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::Admission::{Existing, New};
    use super::StateKind::{DeletedTopics, Groups, Pointers, Producers};
    use super::*;

    fn budget(used: &[(StateKind, usize)]) -> StateBudget {
        let budget = StateBudget::default();
        budget.set_limit(3200);
        let mut size = StateSize::default();
        used.iter().for_each(|(kind, bytes)| size[*kind] = *bytes);
        budget.recount(async { size }).now_or_never().unwrap();
        budget
    }

    #[test]
    fn new_state_ends_at_the_limit_and_existing_state_a_quarter_above_it() {
        for kind in StateKind::ALL {
            let budget = budget(&[(kind, 3000)]);
            assert_eq!(budget.admit(kind, 201, New), Err(StateFull(kind)));
            assert_eq!(budget.admit(kind, 200, New), Ok(()));
            assert_eq!(budget.admit(kind, 1, New), Err(StateFull(kind)));
            assert_eq!(budget.admit(kind, 800, Existing), Ok(()));
            assert_eq!(budget.admit(kind, 1, Existing), Err(StateFull(kind)));
            assert_eq!((budget.admit(kind, 0, New), budget.refusals(kind)), (Ok(()), 3));
        }
    }

    #[test]
    fn a_small_kind_can_grow_however_large_the_others_are() {
        let budget = budget(&[(Pointers, 10_000)]);
        assert_eq!(budget.admit(Groups, 64, New), Ok(()));
        assert_eq!(budget.admit(Groups, 1, New), Err(StateFull(Groups)));
        assert_eq!(budget.admit(Producers, 64, New), Ok(()));
    }

    #[test]
    fn one_kind_exhausts_the_budget_a_quarter_above_the_limit_whatever_the_others_use() {
        let is_exhausted = |bytes| budget(&[(Producers, bytes), (Pointers, 9999)]).usage().is_exhausted_by(Producers);
        assert_eq!([4000, 4001].map(is_exhausted), [false, true]);
    }

    #[test]
    fn the_warning_begins_above_four_fifths() {
        assert_eq!([2560, 2561].map(|bytes| budget(&[(Groups, bytes)]).usage().is_nearly_full()), [false, true]);
    }

    #[test]
    fn removable_state_keeps_what_the_others_leave_and_at_least_a_small_part() {
        let room = |groups| budget(&[(Groups, groups), (DeletedTopics, 999)]).usage().room_for(DeletedTopics);
        assert_eq!([0, 2000, 5000].map(room), [2240, 240, 64]);
    }

    #[test]
    fn a_count_is_due_after_some_growth_and_keeps_what_is_admitted_meanwhile() {
        let budget = budget(&[]);
        budget.charge(Groups, 100);
        assert_eq!(budget.count_due().now_or_never(), None);
        budget.charge(Groups, 1);
        assert_eq!(budget.count_due().now_or_never(), Some(()));
        let count = async {
            budget.charge(Producers, 7);
            StateSize::default()
        };
        budget.recount(count).now_or_never().unwrap();
        assert_eq!((budget.usage().size.total(), budget.usage().size.largest()), (7, Producers));
    }
}
