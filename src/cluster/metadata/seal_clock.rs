//! The clock with which brokers seal objects. Unlike wall clocks, it orders the writes of different brokers.
//!
//! Brokers send its time with their vitals, and each advances its own to the latest time that it receives. So the clocks differ by less
//! than the delay of one message. From a seal to its acknowledgement, there is at least the round trip of a commit. An object with
//! records that were sent after this acknowledgement therefore has a later time, on whichever broker.

use std::sync::Mutex;

use milepost_base::runtime::now_ms;
use tokio::time::Instant;

/// Counts microseconds, and never goes back.
#[derive(Default)]
pub(crate) struct SealClock {
    /// A time and its instant. `None` until the first use, so that the wall clock of a starting broker does not move the others.
    origin: Mutex<Option<(u64, Instant)>>,
}

impl SealClock {
    /// Begins at the wall time, unless another broker has sent its time.
    pub fn now(&self) -> u64 {
        let mut origin = self.origin.lock().expect("no holder panics");
        read(*origin.get_or_insert_with(|| ((now_ms().max(0) as u64).saturating_mul(1000), Instant::now())))
    }

    /// `None` if the clock has not begun.
    pub fn peek(&self) -> Option<u64> {
        self.origin.lock().expect("no holder panics").map(read)
    }

    /// Call with the time of another broker.
    pub fn advance_to(&self, time: u64) {
        let mut origin = self.origin.lock().expect("no holder panics");
        if origin.is_none_or(|origin| read(origin) < time) {
            *origin = Some((time, Instant::now()));
        }
    }
}

fn read((time, at): (u64, Instant)) -> u64 {
    time.saturating_add(at.elapsed().as_micros() as u64)
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_starting_broker_takes_the_time_of_others_and_then_only_advances() {
        let clock = SealClock::default();
        assert_eq!(clock.peek(), None);
        clock.advance_to(5_000);
        tokio::time::advance(Duration::from_millis(2)).await;
        clock.advance_to(6_999);
        assert_eq!(clock.now(), 7_000);
        clock.advance_to(7_001);
        assert_eq!(clock.peek(), Some(7_001));
    }
}
