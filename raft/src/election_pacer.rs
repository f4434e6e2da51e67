//! Decides when a replica without a leader campaigns again.
//!
//! openraft's election timeout is fixed. It is long, so that a short pause replaces no leader. That is too slow after a split
//! vote, and can still be too short for the syncs of one election. So the next campaign follows after a pause that depends on
//! the disk, and doubles with each failure. It begins with a pre-vote, which disturbs no leader.
//!
//! A candidate syncs its vote before it sends RequestVote, so campaigns that begin within a sync split the vote again. The voters
//! therefore take turns, which are as far apart as their disks require.

use std::time::Duration;

use tokio::time::Instant;

const PAUSE_MAX: Duration = Duration::from_secs(20);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Pace {
    /// An election may be running. The timer of openraft must not interrupt it.
    Hold,
    /// The timer of openraft runs.
    Wait,
    Campaign,
}

/// Exists while its replica knows no leader.
pub(crate) struct ElectionPacer {
    term: u64,
    failed_terms: u32,
    /// In this term.
    pre_votes: u32,
    since: Instant,
}

impl ElectionPacer {
    pub(crate) fn new(term: u64, now: Instant) -> ElectionPacer {
        ElectionPacer { term, failed_terms: 0, pre_votes: 0, since: now }
    }

    /// `election_time` is the expected duration of an election after this replica has synced its vote. `turn` is the wait
    /// for the voters before this one.
    pub(crate) fn pace(&mut self, term: u64, election_time: Duration, turn: Duration, now: Instant) -> Pace {
        if term != self.term {
            *self = ElectionPacer { failed_terms: self.failed_terms + 1, ..ElectionPacer::new(term, now) };
        }
        let pause = election_time.saturating_mul(2u32.saturating_pow(self.failed_terms + self.pre_votes));
        if now - self.since >= pause.min(PAUSE_MAX) + turn {
            self.pre_votes += 1;
            self.since = now;
            Pace::Campaign
        } else if self.pre_votes == 0 {
            Pace::Hold
        } else {
            Pace::Wait
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The pace in each second, given the term in that second.
    fn paces(terms: &str) -> String {
        let (start, second) = (Instant::now(), Duration::from_secs(1));
        let mut pacer = ElectionPacer::new(u64::from(b'1'), start);
        let pace = |(at, term): (u32, u8)| match pacer.pace(term.into(), second, Duration::ZERO, start + second * at) {
            Pace::Hold => '-',
            Pace::Wait => '.',
            Pace::Campaign => 'C',
        };
        (0..).zip(terms.bytes()).map(pace).collect()
    }

    #[test]
    fn each_failed_election_doubles_the_time_for_the_next() {
        assert_eq!(paces("1122233333"), "-C--C----C");
        assert_eq!(paces(&format!("123456789{}", "9".repeat(20))), format!("{}C", "-".repeat(28)));
    }

    #[test]
    fn the_turns_stay_apart_at_the_longest_pause() {
        let (start, turn) = (Instant::now(), Duration::from_secs(15));
        let pace = |turn| ElectionPacer::new(1, start).pace(1, 2 * PAUSE_MAX, turn, start + PAUSE_MAX);
        assert_eq!([Duration::ZERO, turn].map(pace), [Pace::Campaign, Pace::Hold]);
    }

    #[test]
    fn a_long_time_without_a_majority_does_not_delay_the_next_election() {
        assert_eq!(paces("111111111222"), "-C.C...C.--C");
    }
}
