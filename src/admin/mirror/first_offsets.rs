//! The log start offsets of the source at the time when this broker first saw each copy.
//!
//! An empty copy ends at offset 0, wherever its source begins. So only these offsets show which records the source has deleted
//! since then. Every broker reads all of them, also while the mirror is paused, because it may get any partition later.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard};
use std::time::Duration;

use milepost_cluster::metadata::{Cluster, RootState};
use milepost_records::fetch::timestamp_search::EARLIEST;
use milepost_types::{Offset, Partition, TopicId};
use tokio::time::sleep;

use super::source::Source;

const TICK: Duration = Duration::from_millis(250);
const RETRY_PAUSE: Duration = Duration::from_secs(5);

#[derive(Default)]
pub(super) struct FirstOffsets(Mutex<BTreeMap<TopicId, Vec<Offset>>>);

impl FirstOffsets {
    /// `None` until the source has responded. A partition that was added later began at 0.
    pub fn of(&self, partition: Partition) -> Option<Offset> {
        Some(self.lock().get(&partition.topic)?.get(partition.index as usize).copied().unwrap_or_default())
    }

    /// Reads the offsets of new copies. The controller reports a source that does not return them.
    pub async fn follow(&self, cluster: &Cluster, source: &Source) {
        loop {
            let missing = self.missing(&cluster.view(), &source.name);
            let names: Vec<&str> = missing.keys().map(String::as_str).collect();
            if !names.is_empty()
                && let Ok(metadata) = source.metadata(Some(&names)).await
            {
                let starts = source.topic_offsets(&metadata, &names, EARLIEST).await;
                self.lock().extend(starts.into_iter().filter_map(|(name, of)| Some((missing[&name], of.ok()?))));
            }
            let has_all = missing.values().all(|id| self.lock().contains_key(id));
            sleep(if has_all { TICK } else { RETRY_PAUSE }).await;
        }
    }

    /// Also forgets deleted topics.
    fn missing(&self, view: &RootState, mirror: &str) -> BTreeMap<String, TopicId> {
        let mut known = self.lock();
        known.retain(|id, _| view.mirror_topic(*id).is_some());
        let copies = view.mirror_topics().filter(|(_, copy)| copy.mirror == mirror && copy.is_copying());
        copies.filter(|(topic, _)| !known.contains_key(&topic.id)).map(|(of, _)| (of.name.clone(), of.id)).collect()
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<TopicId, Vec<Offset>>> {
        self.0.lock().expect("no holder panics")
    }
}
