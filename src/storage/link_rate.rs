//! The rate at which the bytes of one PUT move, as far as earlier PUTs show it.
//!
//! A socket cannot show it: the kernel and each proxy accept megabytes at once. So a timeout counts as a rate that was just too low,
//! and the next PUT gets twice the time, as with the retransmission timer of TCP (RFC 6298).

use std::time::Duration;

use crate::http::{SATURATED_BYTES_PER_SECOND_MIN, transfer_timeout};

/// In bytes per second. Infinite until a PUT has exceeded its time limit.
#[derive(Debug)]
pub(super) struct LinkRate(f64);

impl Default for LinkRate {
    fn default() -> LinkRate {
        LinkRate(f64::INFINITY)
    }
}

impl LinkRate {
    /// A fast PUT shows only a lower limit, because most of its time may be latency.
    pub fn record_success(&mut self, len: u64, time: Duration) {
        let rate = len as f64 / time.as_secs_f64();
        self.0 = if time > transfer_timeout(len) { rate } else { self.0.max(rate) };
    }

    pub fn record_timeout(&mut self, len: u64, time: Duration) {
        self.0 = self.0.min(len as f64 / time.as_secs_f64());
    }

    /// Twice the time that the bytes need.
    pub fn time_for(&self, len: u64) -> Duration {
        Duration::from_secs_f64(2.0 * len as f64 / self.0.max(SATURATED_BYTES_PER_SECOND_MIN as f64))
    }
}
