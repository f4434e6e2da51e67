//! The first step of a Fetch: chooses the partitions to visit, and waits for their batch pointers.

use std::collections::BTreeMap;
use std::sync::Arc;

use milepost_base::metrics::RequestTrace;
use milepost_cluster::metadata::{CONSUMER_OFFSETS, Topic};
use milepost_security::Permissions;
use milepost_types::FormatLevel;
use milepost_wire::protocol::ErrorCode;
use milepost_wire::protocol::fetch::FetchPartition;
use tokio::time::Instant;

use crate::fetch::request::FetchParams;
use crate::fetch::session_watch::{SessionWatch, Visibility};
use crate::fetch::wait_for_data::{LocationResult, LookupResult, wait_for_data};
use crate::fetch::{FetchService, locate, offsets_topic};

/// All by the position among the visited partitions.
pub(super) struct FoundData {
    pub locations: Vec<LocationResult>,
    pub lookups: Vec<LookupResult>,
    pub is_watched: Vec<bool>,
    /// The responses for `__consumer_offsets`, which has no pointers.
    pub built: BTreeMap<usize, FetchPartition>,
}

impl FetchService {
    /// Shortens the deadline for `__consumer_offsets`, which is polled.
    pub(super) async fn find_data(
        &self,
        params: &mut FetchParams,
        permissions: &Permissions,
        deadline: &mut Instant,
    ) -> FoundData {
        if params.wait_ms == 0 {
            Box::pin(self.catch_up(params, permissions)).await;
        }
        let (mut watch, began) = (self.visit_busy(params, permissions), Instant::now());
        loop {
            if let Some(watch) = &watch {
                watch.visit_changed(params);
            }
            let (topics, mut locations) = self.locate_all(params, permissions);
            let mut built = BTreeMap::new();
            if topics.values().any(|topic| topic.name == CONSUMER_OFFSETS) {
                if self.cluster.format_level() < FormatLevel::THIRD {
                    self.offsets_topic_warning.log();
                }
                *deadline = (began + offsets_topic::POLL_INTERVAL).min(*deadline);
                built = Box::pin(self.fetch_offsets_topic(params, &mut locations)).await;
            }
            let is_watched = match &mut watch {
                Some(watch) => watch.add(&self.replicas, params, &topics, &locations),
                None => vec![false; locations.len()],
            };
            let skips_some = locations.len() < params.fetch.partitions.partitions.len();
            let changed = watch.as_ref().filter(|_| skips_some).map(|watch| &watch.changed);
            let wait = wait_for_data(&self.replicas, params, &locations, changed, *deadline);
            if let Some(lookups) = RequestTrace::measure_wait(wait).await {
                params.fetch.watch = watch;
                return FoundData { locations, lookups, is_watched, built };
            }
        }
    }

    /// A Fetch that does not wait asks for the present end of its partitions, so it reads after a read index. For every Fetch, that
    /// would cost a round trip between zones.
    async fn catch_up(&self, params: &FetchParams, permissions: &Permissions) {
        let session = &params.fetch.partitions;
        let find = |topic| locate::find_fetched_topic(&self.cluster, topic, params.is_replica, permissions).ok();
        let topics = Vec::from_iter(session.topics.iter().map(find));
        let locations = session
            .partitions
            .iter()
            .filter_map(|requested| locate::locate_partition(topics[requested.topic].as_ref()?, requested.index).ok());
        let shards = locations.map(|location| location.shard).collect();
        self.replicas.catch_up(shards).await;
    }

    /// Visits the partitions that are not idle. Returns the watch of the others, or a new one after visiting all.
    fn visit_busy(&self, params: &mut FetchParams, permissions: &Permissions) -> Option<SessionWatch> {
        let visibility =
            Visibility { read_committed: params.read_committed, permissions_version: permissions.version() };
        // A reader in another zone must get a preferred read replica as soon as there is one (KIP-392). During a
        // shutdown, idle sessions must get errors too.
        let can_watch = params.fetch.has_session() && params.other_zone.is_none() && !self.cluster.redirects_readers();
        let is_valid = |watch: &SessionWatch| can_watch && watch.is_valid(&self.cluster, &self.replicas, visibility);
        let watch = params.fetch.watch.take().filter(is_valid);
        let all = params.fetch.partitions.partitions.iter().enumerate();
        let busy = all.filter(|(_, partition)| !partition.is_idle || watch.is_none());
        params.visit(busy.map(|(position, _)| position).collect());
        watch.or_else(|| can_watch.then(|| SessionWatch::new(visibility)))
    }

    /// The topics that were found, by their positions in the session, and the location of each visited partition.
    /// Updates the leader changes in `params`.
    fn locate_all(
        &self,
        params: &mut FetchParams,
        permissions: &Permissions,
    ) -> (BTreeMap<usize, Arc<Topic>>, Vec<LocationResult>) {
        let mut topics: BTreeMap<usize, Result<Arc<Topic>, ErrorCode>> = BTreeMap::new();
        let view = self.cluster.view();
        let mut leader_changes = BTreeMap::new();
        let locations = params.partitions().iter().map(|requested| {
            let topic = &params.fetch.partitions.topics[requested.topic];
            let find = || locate::find_fetched_topic(&self.cluster, topic, params.is_replica, permissions);
            let topic = topics.entry(requested.topic).or_insert_with(find).as_ref().map_err(|e| *e)?;
            locate::check_epoch(topic, requested.client_epoch)?;
            let location = locate::locate_partition(topic, requested.index)?;
            let changes = || view.leader_changes(topic, location.shard);
            leader_changes.entry((requested.topic, location.shard)).or_insert_with(changes);
            Ok(location)
        });
        let locations = locations.collect();
        params.leader_changes = leader_changes;
        (topics.into_iter().filter_map(|(position, topic)| Some((position, topic.ok()?))).collect(), locations)
    }
}
