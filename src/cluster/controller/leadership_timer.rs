use milepost_raft::Leadership;
use tokio::sync::watch;
use tokio::time::Instant;

/// Measures how long this node has led a group in the current term. A new term starts from zero.
#[derive(Debug, Default)]
pub(super) struct LeadershipTimer {
    started: Option<(u64, Instant)>,
}

impl LeadershipTimer {
    /// The time since which this node has been the leader. `None` if it is not, or can't act as the leader yet.
    pub fn since(&mut self, leadership: Leadership, now: Instant) -> Option<Instant> {
        if !leadership.is_ready {
            self.started = None;
            return None;
        }
        match self.started {
            Some((term, since)) if term == leadership.term => Some(since),
            _ => Some(self.started.insert((leadership.term, now)).1),
        }
    }
}

/// Runs a task until the term ends. Then it is cancelled, because the next leader may already have finished the work.
pub async fn run_while_leading<T>(
    mut leadership: watch::Receiver<Leadership>,
    term: u64,
    task: impl Future<Output = T>,
) -> Option<T> {
    tokio::select! {
        biased;
        _ = leadership.wait_for(|leadership| leadership.term != term || !leadership.is_ready) => None,
        result = task => Some(result),
    }
}

#[cfg(test)]
mod tests {
    use std::future::{pending, ready};
    use std::time::Duration;

    use milepost_types::NodeId;

    use super::*;

    #[test]
    fn a_new_term_starts_from_zero() {
        let mut timer = LeadershipTimer::default();
        let at = |term, ready| Leadership { term, leader: Some(NodeId(1)), is_ready: ready };
        let start = Instant::now();
        let later = start + Duration::from_secs(5);
        assert_eq!(timer.since(at(1, true), start), Some(start));
        assert_eq!(timer.since(at(1, true), later), Some(start));
        // Leadership was lost and won again between two calls.
        assert_eq!(timer.since(at(3, true), later), Some(later));
        assert_eq!(timer.since(at(3, false), later), None);
    }

    #[tokio::test]
    async fn work_is_cancelled_at_the_end_of_the_term() {
        let at = |term, ready| Leadership { term, leader: Some(NodeId(1)), is_ready: ready };
        let (change, leadership) = watch::channel(at(1, true));
        assert_eq!(run_while_leading(leadership.clone(), 1, ready(7)).await, Some(7));
        assert_eq!(run_while_leading(leadership.clone(), 2, ready(7)).await, None);
        let task = run_while_leading(leadership, 1, pending::<()>());
        let (cancelled, ()) =
            tokio::join!(task, async { change.send_modify(|leadership| leadership.is_ready = false) });
        assert_eq!(cancelled, None);
    }
}
