//! The zones of the brokers, and the order in which they start.

use std::time::Duration;

use rand::RngExt;
use rand::seq::{IndexedRandom, SliceRandom};

/// The zone of each broker, for the clusters that a seed chooses from.
const LAYOUTS: [&[i32]; 6] =
    [&[1, 1, 2, 3], &[1, 1, 2, 2, 3], &[1, 2, 2, 3, 3], &[1, 1, 1, 2, 3], &[1, 1, 2, 2, 3, 3], &[1, 1, 1, 2, 2, 3]];

#[derive(Debug, Clone, Copy)]
pub struct BrokerPlace {
    pub zone: i32,
    /// Simulated time of the first start.
    pub starts_at: Duration,
}

/// Four to six brokers, which start at once or in a random order. The position is the broker id minus 1.
pub fn random() -> Vec<BrokerPlace> {
    let mut rng = rand::rng();
    let mut zones = LAYOUTS.choose(&mut rng).expect("there are layouts").to_vec();
    zones.shuffle(&mut rng);
    let mut places = in_order(&zones, rng.random_range(0..3) * Duration::from_millis(400));
    places.shuffle(&mut rng);
    places
}

/// The first three brokers, which become the voters of the root shard, are in two zones.
pub fn zone_by_zone() -> Vec<BrokerPlace> {
    in_order(&[1, 1, 2, 3], Duration::from_secs(2))
}

/// Brokers in these zones, with a pause between their starts.
pub fn in_order(zones: &[i32], pause: Duration) -> Vec<BrokerPlace> {
    (0..).zip(zones).map(|(nth, &zone)| BrokerPlace { zone, starts_at: pause * nth }).collect()
}
