//! Empties data directories.

use std::time::Duration;

use turmoil::Sim;

use super::{FaultEnd, FaultInjector};

impl FaultInjector {
    /// Kills a broker. It stays stopped until [`Self::start_if_stopped`].
    pub fn kill(&mut self, sim: &mut Sim<'_>, broker: i32) {
        self.scheduled_ends.retain(|(_, end)| !end.starts(broker));
        if !self.stopped_brokers.contains(&broker) {
            self.stop_broker(sim, broker);
        }
    }

    /// Like [`Self::kill`], and deletes the data directory.
    pub fn lose_disk(&mut self, sim: &mut Sim<'_>, broker: i32) {
        self.kill(sim, broker);
        self.cluster.journals.borrow_mut().lose_disk(&self.cluster, broker);
        let dir = self.cluster.data_dir(broker);
        milepost_raft::simulation::erase_disks(&dir);
        if dir.exists() {
            std::fs::remove_dir_all(&dir).expect("the data directory is writable");
        }
    }

    pub fn start_if_stopped(&mut self, broker: i32, at: Duration) {
        if self.stopped_brokers.contains(&broker) && !self.scheduled_ends.iter().any(|(_, end)| end.starts(broker)) {
            self.scheduled_ends.push((at, FaultEnd::StartBroker(broker)));
        }
    }
}

impl FaultEnd {
    fn starts(&self, broker: i32) -> bool {
        matches!(self, FaultEnd::StartBroker(started) if *started == broker)
    }
}
