//! Limits the failed logins of each address. A limit for each user would let anybody lock out an administrator.

use std::net::IpAddr;
use std::sync::Mutex;
use std::time::Duration;

use milepost_raft::client_address;
use milepost_types::PrunedMap;
use tokio::time::Instant;

/// After this many failures, an address has one attempt in each [`INTERVAL`].
const BURST: u32 = 10;
pub(super) const INTERVAL: Duration = Duration::from_secs(6);

/// The time at which each address has all its attempts again. An entry costs the check of a password and is soon
/// removed, which limits their number.
#[derive(Default)]
pub(super) struct FailureLimit(Mutex<PrunedMap<IpAddr, Instant>>);

impl FailureLimit {
    pub fn allows(&self, address: IpAddr, now: Instant) -> bool {
        let addresses = self.0.lock().expect("no holder panics");
        addresses.get(&client_address(address)).is_none_or(|restored| *restored <= now + INTERVAL * (BURST - 1))
    }

    pub fn record(&self, address: IpAddr, now: Instant) {
        let mut addresses = self.0.lock().expect("no holder panics");
        addresses.prune_if_grown(|_, restored| *restored > now);
        let restored = addresses.entry(client_address(address)).or_insert(now);
        *restored = now.max(*restored) + INTERVAL;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_network_has_a_burst_and_then_one_attempt_in_each_interval() {
        let (limit, start) = (FailureLimit::default(), Instant::now());
        let attempts = |network: u16, now| {
            let hosts = (0..100).map(|host| IpAddr::from([network, 0, 0, 0, 0, 0, 0, host]));
            hosts.filter(|host| limit.allows(*host, now)).inspect(|host| limit.record(*host, now)).count() as u32
        };
        assert_eq!([attempts(1, start), attempts(2, start)], [BURST, BURST]);
        assert_eq!([INTERVAL / 2, INTERVAL, INTERVAL * 1000].map(|later| attempts(1, start + later)), [0, 1, BURST]);
    }
}
