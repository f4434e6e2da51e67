//! What a seed chooses for its whole run. Seeds take turns with the main choices, so that a few seeds have all of them.

use std::sync::Arc;
use std::time::Duration;

use milepost_base::config::Config;
use milepost_storage::zonal::ZoneBucket;
use milepost_storage::{ClassRouter, ObjectStore, ZonalStore};

use crate::classes::Class;
use crate::cluster::{Mutant, ZONES};

/// The data directories that are lost at once.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Loss {
    All,
    RootMajority,
    /// A majority of the replicas of one data shard, or all of them.
    Shard,
    /// The restore is forced while the cluster runs.
    Nothing,
}

impl Loss {
    pub const KINDS: [Loss; 4] = [Loss::All, Loss::RootMajority, Loss::Shard, Loss::Nothing];
}

#[derive(Debug, Clone, Copy)]
pub struct Plan {
    pub first_loss: Loss,
    pub buckets: Buckets,
    pub auto_restore: bool,
    pub restore_window: Duration,
    /// Whether there are faults besides the losses.
    pub has_faults: bool,
    /// The longest pause of the clients that start rounds of the archive, and so shorten the tail.
    pub pause_ms_max: u64,
}

impl Plan {
    pub fn new(seed: u64, mutant: Option<Mutant>, class: Option<Class>) -> Plan {
        Plan {
            first_loss: match mutant {
                None => Loss::KINDS[seed as usize % Loss::KINDS.len()],
                Some(Mutant::CommitWait | Mutant::CommitSegments | Mutant::Unclaimed | Mutant::ListingOrder) => {
                    Loss::All
                }
                Some(_) => Loss::Nothing,
            },
            buckets: match seed % 7 {
                // The journal needs a regional bucket.
                4 if class.is_none() => Buckets::Zonal,
                4 | 6 => Buckets::Both,
                _ => Buckets::Regional,
            },
            // Only an operator can accept the loss of journals.
            auto_restore: seed.is_multiple_of(5) && mutant.is_none() && class.is_none(),
            restore_window: Duration::from_secs(if rand::random() && mutant.is_none() { 1 } else { 4 }),
            has_faults: !seed.is_multiple_of(3) && mutant.is_none(),
            pause_ms_max: if rand::random_bool(0.3) { 500 } else { 2_500 },
        }
    }

    pub fn configure(self, config: &mut Config) {
        config.auto_restore = self.auto_restore;
        config.restore_window = self.restore_window;
        config.deleted_topic_retention = Duration::from_secs(2);
        config.offsets_topic_partitions = 2;
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Buckets {
    Regional,
    Zonal,
    Both,
}

impl Buckets {
    pub fn urls(self) -> Vec<String> {
        let regional = (self != Buckets::Zonal).then(|| "file:///simulated".to_owned());
        let zones = (1..=ZONES).filter(|_| self != Buckets::Regional);
        regional.into_iter().chain(zones.map(|zone| format!("az{zone}=file:///simulated{zone}"))).collect()
    }

    /// The store of a process. `open` receives 0 for the regional bucket, or the number of a zone.
    pub fn combine(self, config: &Config, open: impl Fn(usize) -> Arc<dyn ObjectStore>) -> Arc<dyn ObjectStore> {
        if self == Buckets::Regional {
            return open(0);
        }
        let buckets = (1..=ZONES as usize).map(|zone| ZoneBucket { zone: format!("az{zone}"), store: open(zone) });
        let zonal = ZonalStore::new(buckets.collect(), config.zone.as_deref());
        Arc::new(ClassRouter::new((self == Buckets::Both).then(|| open(0)), zonal))
    }
}
