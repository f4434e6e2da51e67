//! The brokers that clients see.

use std::collections::HashMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use milepost_cluster::metadata::{BrokerRegistration, Cluster, RootState};
use milepost_types::BrokerId;
use milepost_wire::protocol::StrBytes;
use tokio::time::Instant;

/// How long Kafka lists a broker without heartbeats (`broker.session.timeout.ms`).
const LISTED_WHILE_DEAD: Duration = Duration::from_secs(9);

/// Selects the brokers for Metadata responses. A dead broker leads no partitions, but is listed for some more time:
/// librdkafka drops a broker that is no longer listed, together with the requests that are queued for it, and calls
/// such as `send_offsets_to_transaction` would never return.
#[derive(Debug, Default)]
pub struct AdvertisedBrokers {
    /// Brokers that have been alive, and when each was first found dead. `None` for live brokers.
    dead_since: Mutex<HashMap<BrokerId, Option<Instant>>>,
}

impl AdvertisedBrokers {
    /// The live brokers, and those that have died recently.
    pub fn list<'v>(&self, view: &'v RootState, now: Instant) -> Vec<&'v Arc<BrokerRegistration>> {
        let mut dead_since = self.dead_since.lock().expect("no holder panics");
        dead_since.retain(|id, _| view.broker(*id).is_some());
        let listed = view.brokers().filter(|broker| match dead_since.get_mut(&broker.id) {
            _ if broker.alive && !view.is_avoided_for_link(broker.id) => {
                dead_since.insert(broker.id, None);
                true
            }
            Some(since) => now.duration_since(*since.get_or_insert(now)) < LISTED_WHILE_DEAD,
            None => false,
        });
        listed.collect()
    }

    /// Notes each change of the brokers, so that the list does not depend on when clients have last requested it.
    pub async fn track_liveness(self: Arc<Self>, cluster: Cluster) {
        let mut applied = cluster.root().applied();
        loop {
            self.list(&cluster.view(), Instant::now());
            if applied.changed().await.is_err() {
                return;
            }
        }
    }
}

/// The rack of a broker is its zone.
pub fn rack(broker: &BrokerRegistration) -> Option<StrBytes> {
    (!broker.zone.is_empty()).then(|| StrBytes::from_string(broker.zone.clone()))
}

#[cfg(test)]
mod tests {
    use milepost_cluster::metadata::RootEntry;

    use super::*;
    use crate::common::sample;

    #[test]
    fn a_listed_broker_stays_listed_for_some_time_after_it_has_died() {
        let listed = AdvertisedBrokers::default();
        let start = Instant::now();
        let mut view = sample::cluster(&["a", "b", "c"]);
        let ids = |view: &RootState, seconds| -> Vec<BrokerId> {
            listed.list(view, start + Duration::from_secs(seconds)).iter().map(|broker| broker.id).collect()
        };
        sample::set_dead(&mut view, 0);
        assert_eq!(ids(&view, 0), [BrokerId(1), BrokerId(2)], "it was never listed");
        sample::set_dead(&mut view, 1);
        // The time starts when the broker is first found dead, however long ago it was alive.
        assert_eq!(ids(&view, 100), [BrokerId(1), BrokerId(2)]);
        assert_eq!(ids(&view, 108), [BrokerId(1), BrokerId(2)]);
        assert_eq!(ids(&view, 109), [BrokerId(2)]);
        let epoch = view.broker(BrokerId(1)).unwrap().epoch;
        view.apply(RootEntry::SetBrokerAlive { broker: BrokerId(1), epoch, alive: true });
        assert_eq!(ids(&view, 110), [BrokerId(1), BrokerId(2)]);
        sample::set_dead(&mut view, 1);
        assert_eq!(ids(&view, 111), [BrokerId(1), BrokerId(2)], "the time starts again after each failure");
        view.apply(RootEntry::RemoveBroker { broker: BrokerId(1), epoch });
        assert_eq!(ids(&view, 112), [BrokerId(2)]);
    }
}
