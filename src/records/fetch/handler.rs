use std::collections::BTreeMap;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use futures::FutureExt;
use futures::stream::{FuturesUnordered, StreamExt};
use kafka_protocol::messages::FetchRequest;
use milepost_reader::lookup::{self, Location, Lookup};
use tokio::time::{Instant, sleep_until, timeout_at};

use crate::batch::BufList;
use crate::cache::Cache;
use crate::controller::ServedBytes;
use crate::cost::ObjectAccess;
use crate::dynamic_config::limits;
use crate::fetch::deferral::Deferrals;
use crate::fetch::direct::{DirectReads, skip_to};
use crate::fetch::locate::{self, PartitionLocation};
use crate::fetch::offsets_topic_warning::OffsetsTopicWarning;
use crate::fetch::partition_set::RequestedPartition;
use crate::fetch::read::{FetchedRecords, LoadError, ReadLimits, read_records};
use crate::fetch::read_ahead::{ReadAhead, ServedRead};
use crate::fetch::redirect::preferred_replica;
use crate::fetch::replay::{Replay, begins_with_extent, keep_whole_extents, known_ranges};
use crate::fetch::request::{FetchParams, session_request};
use crate::fetch::response::{aborted_transactions, by_topic, empty_response, error_response, without_records};
use crate::fetch::session::{FetchSessions, SessionChanges, SessionFetch};
use crate::fetch::session_watch::{SessionWatch, Visibility};
use crate::fetch::timestamp_search::TimestampSearcher;
use crate::fetch::wait_for_data::{LocationResult, LookupResult, build_query, wait_for_data};
use crate::fetch::{divergence, offsets_topic};
use crate::metadata::CONSUMER_OFFSETS;
use crate::metadata::{Cluster, Topic};
use crate::metrics::RequestTrace;
use crate::protocol::fetch::{FetchPartition, FetchResponse, FetchTopic};
use crate::protocol::{self, ErrorCode, fetch};
use crate::replica::{FetchedPointers, QueryKind, QueryResponse, ReplicaReader};
use crate::runtime::with_low_priority;
use crate::security::Permissions;
use crate::server::{ClientMeter, FetchedEnd};
use crate::types::FormatLevel;
use crate::types::ResponseMemory;
use crate::zone::{self, ZoneMapping};

/// Queries for one partition of a request after the first. If all of them find only empty batches, the last of these is
/// returned, and the client continues after it.
const FURTHER_QUERIES_MAX: usize = 16;
/// Each of them covers thousands of empty extents, however few bytes the client has requested.
const FURTHER_QUERY_BYTES_MIN: usize = 1 << 20;
/// A response waits this long for all partitions if one is overdue. So does one with only extents, because each further
/// request would start more GETs.
const LOAD_WAIT_MAX: Duration = Duration::from_millis(500);
/// A response may have this many bytes of extents, however small the cache is.
const REPLAY_BYTES_MIN: usize = 4 << 20;
/// A replay checks and copies up to 50 MB for one response. Other tasks get the thread after this many bytes.
const YIELD_BYTES: usize = 1 << 20;

/// Serves the APIs that read partitions.
pub struct FetchService {
    pub(crate) cluster: Cluster,
    pub(crate) replicas: Arc<ReplicaReader>,
    cache: Arc<Cache>,
    /// The same cache, with a separate budget for GETs.
    catch_up_cache: Cache,
    read_ahead: Arc<ReadAhead>,
    zones: ZoneMapping,
    sessions: FetchSessions,
    served_bytes: Arc<ServedBytes>,
    object_access: Arc<ObjectAccess>,
    pub(crate) timestamp_searcher: TimestampSearcher,
    offsets_topic_warning: OffsetsTopicWarning,
    pub(crate) direct_reads: Option<Arc<DirectReads>>,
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
        let catch_up_cache = cache.for_catch_up().by_pages();
        let read_ahead = Arc::new(ReadAhead::new(catch_up_cache.clone(), replicas.clone()));
        let timestamp_searcher = TimestampSearcher::new(cache.clone());
        let sessions = FetchSessions::default();
        FetchService {
            cluster,
            replicas,
            cache,
            catch_up_cache,
            read_ahead,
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
        client: &ClientMeter,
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
        let visibility =
            Visibility { read_committed: params.read_committed, permissions_version: permissions.version() };
        let now = Instant::now();
        let mut deadline = now + Duration::from_millis(params.wait_ms).min(poll_time_max);
        // A reader in another zone must get a preferred read replica as soon as there is one (KIP-392). During a
        // shutdown, idle sessions must get errors too.
        let can_watch = params.other_zone.is_none() && !self.cluster.redirects_readers();
        if let Some(watch) = params.fetch.watch.take().filter(|_| can_watch) {
            let wait_until = if params.bytes_min == 0 { now } else { deadline };
            if RequestTrace::measure_wait(watch.has_no_news(&self.cluster, &self.replicas, visibility, wait_until))
                .await
            {
                params.fetch.watch = Some(watch);
                return self.respond(version, params.fetch, SessionChanges::default(), Vec::new(), &[]);
            }
        }
        params.bytes_max = params.bytes_max.min(limits::number(&self.cluster.view(), limits::FETCH_BYTES));
        let (topics, mut locations) = self.locate_all(&params, permissions);
        let mut built = BTreeMap::new();
        if topics.iter().any(|topic| topic.name == CONSUMER_OFFSETS) {
            if self.cluster.format_level() < FormatLevel::THIRD {
                self.offsets_topic_warning.log();
            }
            deadline = deadline.min(now + offsets_topic::POLL_INTERVAL);
            built = Box::pin(self.fetch_offsets_topic(&params, &mut locations)).await;
        }
        let watch = (can_watch && params.fetch.is_quiet).then(|| {
            let located = locations.iter().filter_map(|location| location.ok());
            SessionWatch::start(&self.replicas, topics, located, visibility)
        });
        let mut lookups =
            RequestTrace::measure_wait(wait_for_data(&self.replicas, &params, &locations, deadline)).await;
        let has_no_data = lookups.iter().all(has_nothing);
        let extents = self.locate_extents(lookup, &mut params, &locations, &mut lookups, client).await;
        self.limit_replays(&mut params, &mut lookups);
        let (bytes, is_catching_up) = expected_bytes(&params, &lookups);
        if bytes > 0 {
            // The pool grants fewer bytes only if these are too large a share of its memory.
            params.bytes_max = memory.acquire(bytes, is_catching_up).await;
        }
        let yields = bytes > 0 && self.must_yield(is_catching_up, &lookups);
        let mut partitions = {
            let read = pin!(self.read_partitions(&params, &locations, lookups, client));
            if yields { Box::pin(with_low_priority(read)).await } else { read.await }
        };
        partitions.retain(|(position, _)| !built.contains_key(position));
        partitions.extend(built);
        if !memory.resize(partitions.iter().map(|(_, p)| p.records.len()).sum()) {
            // The first batch is larger than the acquired memory, and there is no memory for it now. The client
            // retries.
            partitions.iter_mut().for_each(|(_, p)| p.records = BufList::new());
            memory.resize(0);
        }
        self.record_served(&params, &locations, &partitions, client);
        let is_empty = |(_, p): &(usize, FetchPartition)| {
            p.records.is_empty() && p.error == ErrorCode::None && p.preferred_read_replica.is_none()
        };
        let may_wait = Instant::now() < deadline && extents.is_empty();
        if may_wait && params.bytes_min > 0 && !partitions.is_empty() && partitions.iter().all(is_empty) {
            // Nothing could be read, for example because the store is unavailable. Do not let the client retry in a
            // busy loop.
            RequestTrace::measure_wait(sleep_until(deadline)).await;
        }
        let mut changes = SessionChanges::default();
        partitions.retain(|(position, partition)| params.fetch.has_news(*position, partition, &mut changes));
        if !last_epochs.is_empty() {
            let sent = (&locations[..], &last_epochs);
            Box::pin(divergence::add_diverging_epochs(&self.replicas, &params, sent, &mut partitions)).await;
        }
        params.fetch.is_quiet = has_no_data && partitions.is_empty();
        params.fetch.watch = watch.flatten().filter(|_| params.fetch.is_quiet);
        let topics = by_topic(&params.fetch.partitions, partitions);
        self.respond(version, params.fetch, changes, topics, &extents)
    }

    /// The topics that were found, and the location of each partition.
    fn locate_all(&self, params: &FetchParams, permissions: &Permissions) -> (Vec<Arc<Topic>>, Vec<LocationResult>) {
        // Each topic is looked up once, but none whose partitions have all been removed from the session.
        let mut topics: Vec<Option<Result<Arc<Topic>, ErrorCode>>> = vec![None; params.fetch.partitions.topics.len()];
        let locations: Vec<LocationResult> = params
            .partitions()
            .iter()
            .map(|requested| {
                let topic = &params.fetch.partitions.topics[requested.topic];
                let find = || locate::find_fetched_topic(&self.cluster, topic, params.is_replica, permissions);
                let topic = topics[requested.topic].get_or_insert_with(find).as_ref().map_err(|e| *e)?;
                locate::check_epoch(topic, requested.client_epoch)?;
                locate::locate_partition(topic, requested.index)
            })
            .collect();
        (topics.into_iter().flatten().flatten().collect(), locations)
    }

    fn record_served(
        &self,
        params: &FetchParams,
        locations: &[LocationResult],
        partitions: &[(usize, FetchPartition)],
        client: &ClientMeter,
    ) {
        let with_records = partitions.iter().filter(|(_, partition)| !partition.records.is_empty());
        let served = with_records.filter_map(|(at, partition)| Some((*at, locations[*at].ok()?, partition)));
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
        client: &ClientMeter,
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

    /// Records a read at the end of the log. Only readers of extents yield to these, not one that is seconds behind.
    fn must_yield(&self, is_catching_up: bool, lookups: &[LookupResult]) -> bool {
        if !is_catching_up {
            self.served_bytes.mark_live();
            return false;
        }
        let is_replay = lookups.iter().flatten().all(|of| of.pointers.is_empty() || begins_with_extent(of));
        is_replay && self.served_bytes.has_live_clients()
    }

    fn limit_replays(&self, params: &mut FetchParams, lookups: &mut [LookupResult]) {
        let replays = params.partitions().iter().zip(lookups).filter_map(|(requested, lookup)| {
            let fetched = lookup.as_mut().ok().filter(|fetched| begins_with_extent(fetched))?;
            Some(Replay { fetched, offset: requested.offset, bytes_max: requested.bytes_max })
        });
        let replays: Vec<Replay<'_>> = replays.collect();
        if !replays.is_empty() {
            params.bytes_max = params.bytes_max.min(REPLAY_BYTES_MIN.max(self.cache.preload_bytes_max() as usize));
            keep_whole_extents(replays, params.bytes_max);
        }
    }

    /// Reads all partitions in parallel, within the limits of the request. The first partition with records returns at
    /// least one batch. When there are `bytes_min` bytes, the partitions that still wait for the store return what is
    /// loaded, unless one is overdue ([`Deferrals`]). Returns each partition with its position.
    async fn read_partitions(
        &self,
        params: &FetchParams,
        locations: &[LocationResult],
        lookups: Vec<LookupResult>,
        client: &ClientMeter,
    ) -> Vec<(usize, FetchPartition)> {
        let mut remaining_bytes = params.bytes_max;
        let (mut has_records, mut has_only_extents) = (false, true);
        let mut deferrals = Deferrals::new(&client.deferred_reads);
        let mut partitions = Vec::with_capacity(lookups.len());
        let (mut reads, mut ranges) = (FuturesUnordered::new(), Vec::new());
        let mut lookups: Vec<(usize, LookupResult)> = lookups.into_iter().enumerate().collect();
        lookups.rotate_left(params.fetch.first);
        for (slot, (position, lookup)) in lookups.into_iter().enumerate() {
            let requested = &params.partitions()[position];
            let (location, fetched) = match (&locations[position], lookup) {
                (Ok(location), Ok(fetched)) => (location, fetched),
                (&Err(e), _) | (_, Err(e)) => {
                    partitions.push((position, FetchPartition::failed(requested.index, e)));
                    continue;
                }
            };
            let preferred_read_replica = params.other_zone.as_ref().and_then(|zone| {
                let follows_redirects = client.record_redirect(location.partition, requested.offset);
                preferred_replica(&self.cluster.view(), zone, location, follows_redirects)
            });
            let empty = without_records(params, requested, &fetched);
            partitions.push((position, FetchPartition { preferred_read_replica, ..empty }));
            let bytes_max = requested.bytes_max.min(remaining_bytes);
            // Consumers of many partitions wait for most of them, so these must be cheap.
            if fetched.pointers.is_empty() || preferred_read_replica.is_some() {
                continue;
            }
            deferrals.add(slot, location.partition);
            if bytes_max == 0 && has_records {
                continue;
            }
            let limits = ReadLimits {
                bytes_max,
                allow_large_first_batch: !has_records,
                reports_missing: params.reports_missing,
            };
            remaining_bytes -= stored_bytes(&fetched).min(bytes_max);
            has_records = true;
            has_only_extents &= begins_with_extent(&fetched);
            ranges.extend(known_ranges(&fetched, requested.offset, bytes_max));
            reads.push(self.read_partition(params, requested, location, fetched, limits).map(move |read| (slot, read)));
        }
        self.catch_up_cache.preload(ranges.into_iter());
        let (mut bytes, mut served, deadline) = (0, Vec::new(), Instant::now() + LOAD_WAIT_MAX);
        let waits_for_all = has_only_extents || deferrals.is_overdue;
        while let Some((slot, (partition, read))) = match (bytes >= params.bytes_min.max(1), waits_for_all) {
            (false, _) => self.catch_up_cache.unless_store_is_silent(reads.next()).await.flatten(),
            (true, true) => timeout_at(deadline, reads.next()).await.ok().flatten(),
            (true, false) => reads.next().now_or_never().flatten(),
        } {
            if read.is_some() && bytes % YIELD_BYTES + partition.records.len() >= YIELD_BYTES {
                tokio::task::yield_now().await;
            }
            if !partition.records.is_empty() {
                deferrals.remove(slot);
            }
            bytes += partition.records.len();
            partitions[slot].1 = partition;
            served.extend(read);
        }
        params.is_due.store(true, Relaxed);
        for (slot, (partition, read)) in Pin::new(&mut reads).iter_pin_mut().filter_map(FutureExt::now_or_never) {
            partitions[slot].1 = partition;
            served.extend(read);
        }
        deferrals.finish(|slot| !partitions[slot].1.records.is_empty());
        if !params.is_direct {
            self.read_ahead.continue_after(served);
        }
        partitions
    }

    async fn read_partition(
        &self,
        params: &FetchParams,
        requested: &RequestedPartition,
        location: &PartitionLocation,
        mut fetched: FetchedPointers,
        limits: ReadLimits,
    ) -> (FetchPartition, Option<ServedRead>) {
        let records = self.read_from_pointers(params, requested, location, &mut fetched, limits).await;
        let partition = without_records(params, requested, &fetched);
        match records {
            Ok(FetchedRecords { batches, aborted, next_offset, .. }) => {
                let (location, offset, bytes) = (*location, requested.offset, batches.len() as u64);
                self.object_access.add_read(location.partition.topic, &fetched.pointers, bytes);
                let aborted_transactions = params.read_committed.then(|| aborted_transactions(&aborted));
                let is_last = next_offset >= Some(fetched.high_watermark);
                let next_offset = next_offset.filter(|_| fetched.is_catching_up());
                let read = next_offset.map(|next_offset| ServedRead { location, offset, next_offset, bytes, is_last });
                (FetchPartition { records: batches, aborted_transactions, ..partition }, read)
            }
            Err(error) => (FetchPartition { error: error.into(), ..partition }, None),
        }
    }

    /// Reads the records of `fetched`. Queries other pointers if these have only empty batches, or if an object was not
    /// found: its batches may have been moved. Aborted transactions and records must come from the same state, so all of
    /// `fetched` is replaced then.
    async fn read_from_pointers(
        &self,
        params: &FetchParams,
        requested: &RequestedPartition,
        location: &PartitionLocation,
        fetched: &mut FetchedPointers,
        limits: ReadLimits,
    ) -> Result<FetchedRecords, LoadError> {
        let mut offset = requested.offset;
        let mut queries_left = FURTHER_QUERIES_MAX;
        loop {
            // Readers that are far behind have a separate budget for GETs, so that a backfill does not delay the others.
            let cache = if fetched.is_catching_up() { &self.catch_up_cache } else { &self.cache };
            let records = read_records(cache, location, fetched, offset, limits, &params.is_due).await;
            match &records {
                _ if queries_left == 0 => return records,
                Ok(FetchedRecords { continue_at: Some(next), .. }) if params.is_direct => return Ok(skip_to(*next)),
                Ok(FetchedRecords { continue_at: Some(next), .. }) => offset = *next,
                Err(LoadError::NotFound) => {}
                _ => return records,
            }
            queries_left -= 1;
            let mut query = build_query(params, requested, location.partition, limits.bytes_max);
            query.kind = QueryKind::Fetch { offset, bytes_max: limits.bytes_max.max(FURTHER_QUERY_BYTES_MIN) };
            let Some(Ok(QueryResponse::Fetched(current))) = self.replicas.query(location.shard, &[query]).await.pop()
            else {
                return Err(LoadError::Unavailable);
            };
            // This replica may be behind the first one.
            if current.pointers.is_empty() {
                return Err(LoadError::Unavailable);
            }
            if records.is_err() && current.pointers.iter().zip(&fetched.pointers).all(|(now, before)| now == before) {
                tracing::error!(partition = ?location.partition, offset = offset.0, "referenced object missing in the store");
                return records;
            }
            if let Some(moved) = fetched.pointers.first().filter(|_| records.is_err()) {
                self.cache.damaged().withdraw(moved.object, moved.start);
            }
            *fetched = current;
        }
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

/// Returns how many record bytes the response may have, and whether the client is far behind the end of a log.
fn expected_bytes(params: &FetchParams, lookups: &[LookupResult]) -> (usize, bool) {
    let found = || params.partitions().iter().zip(lookups).filter_map(|(p, lookup)| Some((p, lookup.as_ref().ok()?)));
    let bytes: usize = found().map(|(requested, fetched)| stored_bytes(fetched).min(requested.bytes_max)).sum();
    (bytes.min(params.bytes_max), found().any(|(_, fetched)| fetched.is_catching_up()))
}

fn has_nothing(lookup: &LookupResult) -> bool {
    lookup.as_ref().is_ok_and(|fetched| fetched.pointers.is_empty() && !fetched.is_ahead)
}

/// The total length of the pointers' batches.
fn stored_bytes(fetched: &FetchedPointers) -> usize {
    fetched.pointers.iter().map(|pointer| pointer.len as usize).sum()
}
