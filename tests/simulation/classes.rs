//! Sets the default storage class of the cluster, and changes the classes of topics under load.

use std::time::Duration;

use milepost_cluster::dynamic_config::STORAGE_CLASS;
use milepost_cluster::metadata::RootState;
use rand::seq::IndexedRandom;
use tokio::time::sleep;

use crate::cluster::SimulatedCluster;
use crate::operator::{Resource, alter_config};
use crate::producer::BACKOFF;
use crate::restore::{Buckets, STRICT_TOPIC};
use crate::{compacted, trace, unsequenced};

/// At this price in dollars, the bucket is cheaper for padded batches, and the journal for the others.
pub const CROSS_ZONE_GB: f64 = 5.0;
const PADDING: &[u8] = &[0; 3_000];
const LOAD_PHASE_SECONDS: u64 = 6;

/// A default class that uses the journal.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Class {
    Journal,
    Auto,
}

impl Class {
    pub fn from_name(name: &str) -> Option<Class> {
        [Class::Journal, Class::Auto].into_iter().find(|class| class.name() == name)
    }

    fn name(self) -> &'static str {
        match self {
            Class::Journal => "journal",
            Class::Auto => "auto",
        }
    }
}

/// A header for the next batch. Under `auto`, phases with large and with small batches alternate.
pub fn padding(cluster: &SimulatedCluster) -> Option<(&'static [u8], Option<&'static [u8]>)> {
    let is_large = (trace::now().as_secs() / LOAD_PHASE_SECONDS).is_multiple_of(2);
    (is_large && cluster.setup.class == Some(Class::Auto)).then_some((b"padding", Some(PADDING)))
}

pub async fn set_default(cluster: &SimulatedCluster) {
    let Some(class) = cluster.setup.class else { return };
    // In a cluster with one zone, the backup is in that zone too, and J1 does not hold.
    let has_two_zones = |view: &RootState| view.brokers().any(|a| view.brokers().any(|b| a.zone != b.zone));
    while !cluster.newest_metadata().is_some_and(|metadata| has_two_zones(&metadata.view())) {
        sleep(BACKOFF).await;
    }
    while alter_config(cluster.random_broker(), Resource::AllBrokers, STORAGE_CLASS, Some(class.name())).await
        != Some(0)
    {
        sleep(BACKOFF).await;
    }
}

/// Gives one topic after another a class of its own for a short time, until production has ended.
pub async fn change_topics(cluster: &SimulatedCluster) {
    let setup = cluster.setup;
    let Some(default) = setup.class.filter(|_| cluster.mutant.is_none()) else { return };
    let mut classes = vec!["regional", "regional", if default == Class::Auto { "journal" } else { "auto" }];
    classes.extend((setup.buckets() == Buckets::Both).then_some("zonal"));
    let mut topics = vec![compacted::TOPIC, unsequenced::TOPIC];
    topics.extend(setup.topics.iter().filter(|topic| **topic != STRICT_TOPIC));
    cluster.wait_for_topics().await;
    while cluster.is_producing.get() {
        let topic = *topics.choose(&mut rand::rng()).expect("there are topics");
        for (pause_ms_max, class) in [(6_000, classes.choose(&mut rand::rng()).copied()), (2_000, None)] {
            sleep(Duration::from_millis(rand::random_range(0..pause_ms_max))).await;
            while alter_config(cluster.random_broker(), Resource::Topic(topic), STORAGE_CLASS, class).await != Some(0) {
                sleep(BACKOFF).await;
            }
            tracing::warn!(topic, class, "class of a topic changed");
        }
    }
}
