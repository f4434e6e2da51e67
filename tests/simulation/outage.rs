//! The store fails all requests of all brokers, for up to six minutes.

use std::time::Duration;

use crate::Simulation;
use crate::store::{BrokerStoreFault, Effect};

pub const NAME: &str = "outage of the store";
const SECONDS_MAX: u64 = 360;

/// One of eight seeds, because an outage makes a run several times as long.
pub fn has_outage(seed: u64) -> bool {
    seed % 8 == 7
}

impl Simulation {
    /// Other faults occur for `fault_time`: before the outage, across its start, and across its end.
    pub(crate) fn advance_with_outage(&mut self, fault_time: Duration) {
        let effect = if rand::random() { Effect::Error } else { Effect::Hang };
        let time = Duration::from_secs(rand::random_range(1..=SECONDS_MAX));
        let at_each_end = (time / 2).min(fault_time / 8);
        self.advance(fault_time / 2, true);
        tracing::warn!(fault = NAME, ?effect, ?time, "fault started");
        for broker in 1..=self.cluster.setup.brokers {
            self.cluster.store.set_broker_fault(broker, BrokerStoreFault { request: None, effect });
        }
        self.advance(at_each_end, true);
        self.advance(time - 2 * at_each_end, false);
        self.advance(at_each_end, true);
        tracing::warn!(fault = NAME, "fault ended");
        self.cluster.store.clear_broker_faults();
        self.advance(fault_time / 2 - 2 * at_each_end, true);
    }
}
