use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use kafka_protocol::messages::FetchRequest;
use milepost_base::metrics::RequestTrace;
use milepost_cluster::cache::Cache;
use milepost_cluster::controller::ServedBytes;
use milepost_cluster::cost::ObjectAccess;
use milepost_cluster::dynamic_config::limits;
use milepost_cluster::metadata::Cluster;
use milepost_cluster::replica::ReplicaReader;
use milepost_cluster::zone::{self, ZoneMapping};
use milepost_reader::lookup::{self, Location, Lookup};
use milepost_security::Permissions;
use milepost_types::ResponseMemory;
use milepost_wire::batch::BufList;
use milepost_wire::protocol::fetch::{FetchPartition, FetchResponse, FetchTopic};
use milepost_wire::protocol::{self, ErrorCode, fetch};
use milepost_wire::server::{ConnectionState, FetchedEnd};
use tokio::time::{Instant, sleep_until};

use crate::fetch::direct::DirectReads;
use crate::fetch::divergence;
use crate::fetch::failed_reads::FailedReads;
use crate::fetch::find::FoundData;
use crate::fetch::offsets_topic_warning::OffsetsTopicWarning;
use crate::fetch::read_ahead::ReadAhead;
use crate::fetch::request::{FetchParams, session_request};
use crate::fetch::response::{by_topic, empty_response, error_response};
use crate::fetch::session::{FetchSessions, SessionChanges, SessionFetch};
use crate::fetch::timestamp_search::TimestampSearcher;
use crate::fetch::wait_for_data::{LocationResult, LookupResult};

/// Serves the APIs that read partitions.
pub struct FetchService {
    pub cluster: Cluster,
    pub replicas: Arc<ReplicaReader>,
    pub(super) cache: Arc<Cache>,
    /// The same cache, with a separate budget for GETs.
    pub(super) catch_up_cache: Cache,
    pub(super) read_ahead: Arc<ReadAhead>,
    pub failed_reads: FailedReads,
    zones: ZoneMapping,
    sessions: FetchSessions,
    pub(super) served_bytes: Arc<ServedBytes>,
    pub(super) object_access: Arc<ObjectAccess>,
    pub timestamp_searcher: TimestampSearcher,
    pub(super) offsets_topic_warning: OffsetsTopicWarning,
    pub direct_reads: Option<Arc<DirectReads>>,
}

impl FetchService {
    pub fn new(
        cluster: Cluster,
        replicas: Arc<ReplicaReader>,
        cache: Arc<Cache>,
        zones: ZoneMapping,
        served_bytes: Arc<ServedBytes>,
        object_access: Arc<ObjectAccess>,
    ) -> Self {
        let catch_up_cache = cache.for_consumers_behind();
        let read_ahead = Arc::new(ReadAhead::new(catch_up_cache.clone(), replicas.clone()));
        let timestamp_searcher = TimestampSearcher::new(Arc::new(catch_up_cache.clone()));
        let sessions = FetchSessions::default();
        FetchService {
            cluster,
            replicas,
            cache,
            catch_up_cache,
            read_ahead,
            failed_reads: FailedReads::default(),
            zones,
            sessions,
            served_bytes,
            object_access,
            timestamp_searcher,
            offsets_topic_warning: OffsetsTopicWarning::default(),
            direct_reads: None,
        }
    }

    /// Handles a Fetch request: waits for `min_bytes`, at most for the time that the client allows and `poll_time_max`.
    ///
    /// # Errors
    /// The request cannot be decoded: close the connection.
    pub async fn fetch(
        &self,
        version: i16,
        body: Bytes,
        memory: &ResponseMemory,
        permissions: &Permissions,
        poll_time_max: Duration,
        client: &ConnectionState,
    ) -> Result<BufList, protocol::ProtocolError> {
        let request: FetchRequest = protocol::decode(version, body)?;
        client.set_rack(&request.rack_id);
        let fetch = match self.sessions.begin(session_request(version, &request)) {
            Ok(fetch) => fetch,
            Err(error) => return fetch::encode(version, error_response(error)),
        };
        let mut params = FetchParams::new(&request, fetch, self.other_zone(&request.rack_id));
        let lookup = self.direct_reads.as_ref().and_then(|direct| direct.lookup_of(&request));
        let last_epochs = divergence::last_epochs(&request);
        // It can be much larger than the memory that is charged during the wait.
        drop(request);
        let mut deadline = Instant::now() + Duration::from_millis(params.wait_ms).min(poll_time_max);
        params.bytes_max = params.bytes_max.min(limits::number(&self.cluster.view(), limits::FETCH_BYTES));
        let FoundData { locations, mut lookups, is_watched, built } =
            self.find_data(&mut params, permissions, &mut deadline).await;
        let extents = self.locate_extents(lookup, &mut params, &locations, &mut lookups, client).await;
        let mut partitions = self.load(&mut params, &locations, lookups, memory, client).await;
        built.into_iter().for_each(|(at, partition)| partitions[at] = partition);
        if !memory.resize(partitions.iter().map(|p| p.records.len()).sum()) {
            // The first batch is larger than the acquired memory, and there is no memory for it now. The client
            // retries.
            partitions.iter_mut().for_each(|p| p.records = BufList::new());
            memory.resize(0);
        }
        self.record_served(&params, &locations, &partitions, client);
        if Instant::now() < deadline && extents.is_empty() && params.bytes_min > 0 {
            hold_if_nothing_was_read(&partitions, deadline).await;
        }
        let (mut news, changes) = keep_news(&params, partitions, &is_watched);
        if !last_epochs.is_empty() {
            let sent = (&locations[..], &last_epochs);
            Box::pin(divergence::add_diverging_epochs(&self.replicas, &params, sent, &mut news)).await;
        }
        let topics = by_topic(&params, news);
        self.respond(version, params.fetch, changes, topics, &extents)
    }

    fn record_served(
        &self,
        params: &FetchParams,
        locations: &[LocationResult],
        partitions: &[FetchPartition],
        client: &ConnectionState,
    ) {
        let with_records = partitions.iter().enumerate().filter(|(_, partition)| !partition.records.is_empty());
        let served = with_records.filter_map(|(at, partition)| Some((at, locations[at].ok()?, partition)));
        for (_, location, partition) in served.clone() {
            self.served_bytes.add_consumed(location.shard, partition.records.len() as u64);
            client.add_sent(location.partition.topic, partition.records.len());
        }
        client.fetched_ends.record(served.map(|(at, location, partition)| {
            let client_epoch = params.partitions()[at].client_epoch;
            (location.partition, FetchedEnd { client_epoch, high_watermark: partition.high_watermark })
        }));
    }

    async fn locate_extents(
        &self,
        lookup: Option<Lookup>,
        params: &mut FetchParams,
        locations: &[LocationResult],
        lookups: &mut [LookupResult],
        client: &ConnectionState,
    ) -> Vec<Location> {
        let (Some(direct), Some(lookup)) = (&self.direct_reads, lookup) else { return Vec::new() };
        // Boxed, because it would enlarge the future of every Fetch.
        let extents = Box::pin(direct.locate(lookup, params, lookups)).await;
        let bytes = extents.iter().map(|extent| extent.len).sum();
        if let Some(location) = locations.iter().flatten().next() {
            direct.count(&self.cluster.view(), location.partition.topic, bytes);
            client.located_bytes.fetch_add(bytes, Relaxed);
        }
        extents
    }

    fn respond(
        &self,
        version: i16,
        fetch: SessionFetch,
        changes: SessionChanges,
        topics: Vec<FetchTopic>,
        extents: &[Location],
    ) -> Result<BufList, protocol::ProtocolError> {
        let response = match self.sessions.end(fetch, changes) {
            Ok(session_id) => FetchResponse { session_id, topics, ..empty_response() },
            Err(error) => error_response(error),
        };
        let json = || BytesMut::from(&serde_json::to_vec(extents).expect("it has no map")[..]).into();
        fetch::encode_with_field(version, response, (!extents.is_empty()).then(|| (lookup::TAG as u32, json())))
    }

    /// An empty response for a client that is over its quota. An open session continues.
    ///
    /// # Errors
    /// The request cannot be decoded: close the connection.
    pub fn throttled_response(&self, version: i16, body: Bytes) -> Result<BufList, protocol::ProtocolError> {
        let request: FetchRequest = protocol::decode(version, body)?;
        let response = match self.sessions.begin(session_request(version, &request)) {
            Ok(fetch) => FetchResponse { session_id: fetch.open_session_id(), ..empty_response() },
            Err(error) => error_response(error),
        };
        fetch::encode(version, response)
    }

    /// The zone of a reader with this rack, if it is not that of this broker.
    fn other_zone(&self, rack: &str) -> Option<String> {
        if rack.is_empty() {
            return None;
        }
        let view = self.cluster.view();
        let local = view.broker(self.cluster.broker_id())?;
        if local.zone == rack {
            return None;
        }
        let zone = self.zones.resolve(rack, &zone::known_zones(&view)).filter(|zone| *zone != local.zone)?;
        Some(zone.to_owned())
    }
}

/// Keeps the client from retrying in a busy loop while the store is unavailable or returns errors.
async fn hold_if_nothing_was_read(partitions: &[FetchPartition], deadline: Instant) {
    let is_empty = |p: &FetchPartition| {
        let must_act = !matches!(p.error, ErrorCode::None | ErrorCode::KafkaStorageError);
        p.records.is_empty() && !must_act && p.preferred_read_replica.is_none()
    };
    if partitions.is_empty() || !partitions.iter().all(is_empty) {
        return;
    }
    if partitions.iter().all(|p| p.error == ErrorCode::None) {
        RequestTrace::measure_wait(sleep_until(deadline)).await;
    } else {
        RequestTrace::measure_wait(FailedReads::hold(deadline)).await;
    }
}

/// The partitions that the response must have, with their positions among the visited ones.
fn keep_news(
    params: &FetchParams,
    partitions: Vec<FetchPartition>,
    is_watched: &[bool],
) -> (Vec<(usize, FetchPartition)>, SessionChanges) {
    let mut changes = SessionChanges::default();
    let news = partitions.into_iter().enumerate().filter(|(at, partition)| {
        params.fetch.note_idle(params.positions[*at], is_watched[*at], partition, &mut changes);
        params.fetch.has_news(params.positions[*at], partition, &mut changes)
    });
    (news.collect(), changes)
}
