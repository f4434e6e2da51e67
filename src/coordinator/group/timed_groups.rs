//! The groups that a coordinator has in memory, with their timers.

use std::cmp::Reverse;
use std::collections::{BinaryHeap, HashMap};
use std::fmt::Debug;

use milepost_types::shrink_if_sparse;
use tokio::time::Instant;

/// Number of stale entries that the timer queue may have before it is cleaned.
const TIMER_SLACK: usize = 1024;

pub trait TimedGroup {
    /// The id of the member that the timer belongs to, or `()` for groups with one timer for all members.
    type TimerId: Clone + Debug + Ord;

    /// Whether the group can be removed from memory: all of it is in the log, and no timer or request needs it.
    fn is_idle(&self) -> bool;
    /// The time when the timer should fire. `None` if it is not needed.
    fn next_deadline(&mut self, timer: &Self::TimerId) -> Option<Instant>;
    /// The time of the timer's entry in the queue, if it has one. `None` if the member has left.
    fn queued_at(&mut self, timer: &Self::TimerId) -> Option<&mut Option<Instant>>;
    /// Returns the timers that need an earlier entry in the queue since the last call.
    fn take_unscheduled(&mut self) -> Vec<Self::TimerId>;
}

/// Groups by id, with one queue for the timers of all groups.
#[derive(Debug)]
pub struct TimedGroups<G: TimedGroup> {
    groups: HashMap<String, G>,
    /// (time, group id, timer)
    timers: BinaryHeap<Reverse<(Instant, String, G::TimerId)>>,
    /// A longer queue is cleaned: its stale entries are removed.
    timers_max: usize,
}

impl<G: TimedGroup> TimedGroups<G> {
    pub fn new() -> TimedGroups<G> {
        TimedGroups { groups: HashMap::new(), timers: BinaryHeap::new(), timers_max: TIMER_SLACK }
    }

    pub fn contains(&self, id: &str) -> bool {
        self.groups.contains_key(id)
    }

    pub fn get(&self, id: &str) -> Option<&G> {
        self.groups.get(id)
    }

    pub fn get_mut(&mut self, id: &str) -> Option<&mut G> {
        self.groups.get_mut(id)
    }

    pub fn insert(&mut self, id: &str, group: G) {
        self.groups.insert(id.to_owned(), group);
    }

    pub fn remove(&mut self, id: &str) -> Option<G> {
        let group = self.groups.remove(id);
        shrink_if_sparse(&mut self.groups);
        group
    }

    pub fn iter(&self) -> impl Iterator<Item = (&String, &G)> {
        self.groups.iter()
    }

    /// Removes the group from memory if it is idle. Otherwise schedules its timers.
    pub fn update_timers(&mut self, id: &str) {
        let Some(group) = self.groups.get_mut(id) else { return };
        if group.is_idle() {
            self.remove(id);
            return;
        }
        for timer in group.take_unscheduled() {
            self.schedule(id, timer);
        }
        if self.timers.len() > self.timers_max {
            let groups = &mut self.groups;
            let mut queued_at = |id: &str, timer: &G::TimerId| *groups.get_mut(id)?.queued_at(timer)?;
            self.timers.retain(|Reverse((at, id, timer))| queued_at(id, timer) == Some(*at));
            self.timers_max = TIMER_SLACK + 2 * self.timers.len();
            self.timers.shrink_to(self.timers_max);
        }
    }

    /// When to call [`TimedGroups::next_expired`] next.
    pub fn deadline(&self) -> Option<Instant> {
        self.timers.peek().map(|Reverse((at, ..))| *at)
    }

    /// Removes a timer that has expired by `now` from the queue. Returns it with its group id.
    pub fn next_expired(&mut self, now: Instant) -> Option<(String, G::TimerId)> {
        while self.deadline().is_some_and(|at| at <= now) {
            let Reverse((at, id, timer)) = self.timers.pop().expect("there is a deadline");
            let Some(group) = self.groups.get_mut(&id) else { continue };
            let Some(queued_at) = group.queued_at(&timer).filter(|queued_at| **queued_at == Some(at)) else { continue };
            *queued_at = None;
            if group.next_deadline(&timer).is_some_and(|deadline| deadline <= now) {
                return Some((id, timer));
            }
            self.schedule(&id, timer);
        }
        None
    }

    /// Adds an entry for the timer's next deadline. Most deadlines only move to a later time. Then the entry in the
    /// queue stays, and is replaced by one for the new deadline when it expires.
    fn schedule(&mut self, id: &str, timer: G::TimerId) {
        let Some(group) = self.groups.get_mut(id) else { return };
        let Some(deadline) = group.next_deadline(&timer) else { return };
        if let Some(queued_at) = group.queued_at(&timer) {
            *queued_at = Some(deadline);
            self.timers.push(Reverse((deadline, id.to_owned(), timer)));
        }
    }

    #[cfg(test)]
    pub fn timer_count(&self) -> usize {
        self.timers.len()
    }
}
