//! The second step of a Fetch: loads the records of all its partitions, within the limits of the request and of memory.

use std::pin::{Pin, pin};
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use futures::FutureExt;
use futures::stream::{FuturesUnordered, StreamExt};
use milepost_base::runtime::with_low_priority;
use milepost_cluster::replica::{FetchedPointers, QueryKind, QueryResponse};
use milepost_types::ResponseMemory;
use milepost_wire::protocol::ErrorCode;
use milepost_wire::protocol::fetch::FetchPartition;
use milepost_wire::server::ConnectionState;
use tokio::time::{Instant, timeout_at};

use crate::fetch::FetchService;
use crate::fetch::deferral::Deferrals;
use crate::fetch::direct::skip_to;
use crate::fetch::failed_reads::ReadStart;
use crate::fetch::locate::PartitionLocation;
use crate::fetch::partition_set::RequestedPartition;
use crate::fetch::read::{FetchedRecords, LoadError, ReadLimits, read_records};
use crate::fetch::read_ahead::PlannedRead;
use crate::fetch::replay::{Replay, begins_with_extent, keep_few_objects, keep_whole_extents};
use crate::fetch::request::FetchParams;
use crate::fetch::response::{aborted_transactions, without_records};
use crate::fetch::wait_for_data::{LocationResult, LookupResult, build_query};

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

impl FetchService {
    /// Returns a response for each visited partition.
    pub(super) async fn load(
        &self,
        params: &mut FetchParams,
        locations: &[LocationResult],
        mut lookups: Vec<LookupResult>,
        memory: &ResponseMemory,
        client: &ConnectionState,
    ) -> Vec<FetchPartition> {
        self.limit_replays(params, &mut lookups);
        let (bytes, is_catching_up) = expected_bytes(params, &lookups);
        if bytes > 0 {
            // The pool grants fewer bytes only if these are too large a share of its memory.
            params.bytes_max = memory.acquire(bytes, is_catching_up).await;
        }
        let yields = bytes > 0 && self.must_yield(is_catching_up, &lookups);
        let read = pin!(self.read_partitions(params, locations, lookups, client));
        if yields { Box::pin(with_low_priority(read)).await } else { read.await }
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
        // The rest of the budget is for read-ahead.
        let behind = lookups.iter_mut().flatten().filter(|fetched| fetched.is_catching_up());
        keep_few_objects(behind.collect(), self.cache.preload_objects_max() / 4);
        let replays = params.partitions().iter().zip(lookups).filter_map(|(requested, lookup)| {
            let fetched = lookup.as_mut().ok().filter(|fetched| begins_with_extent(fetched))?;
            Some(Replay { fetched, offset: requested.offset, bytes_max: requested.bytes_max })
        });
        let replays: Vec<Replay<'_>> = replays.collect();
        if !replays.is_empty() {
            params.bytes_max = params.bytes_max.min(REPLAY_BYTES_MIN.max(self.cache.preload_bytes_max() as usize / 2));
            keep_whole_extents(replays, params.bytes_max);
        }
    }

    /// Reads all partitions in parallel, within the limits of the request. The first partition with records returns at
    /// least one batch. When there are `bytes_min` bytes, the partitions that still wait for the store return what is
    /// loaded, unless one is overdue ([`Deferrals`]).
    async fn read_partitions(
        &self,
        params: &FetchParams,
        locations: &[LocationResult],
        lookups: Vec<LookupResult>,
        client: &ConnectionState,
    ) -> Vec<FetchPartition> {
        let mut remaining_bytes = params.bytes_max;
        let (mut has_records, mut has_only_extents) = (false, true);
        let mut deferrals = Deferrals::new(&client.deferred_reads);
        let mut partitions = Vec::with_capacity(lookups.len());
        let mut planned = Vec::new();
        for (position, lookup) in lookups.into_iter().enumerate() {
            let requested = &params.partitions()[position];
            let (location, fetched) = match (&locations[position], lookup) {
                (Ok(location), Ok(fetched)) => (location, fetched),
                (&Err(e), _) | (_, Err(e)) => {
                    partitions.push(FetchPartition::failed(requested.index, e));
                    continue;
                }
            };
            let Ok(preferred_read_replica) = self.redirect(params, location, requested.offset, client) else {
                partitions.push(FetchPartition::failed(requested.index, ErrorCode::NotLeaderOrFollower));
                continue;
            };
            let empty = without_records(params, requested, &fetched);
            partitions.push(FetchPartition { preferred_read_replica, ..empty });
            let bytes_max = requested.bytes_max.min(remaining_bytes);
            // Consumers of many partitions wait for most of them, so these must be cheap.
            if fetched.pointers.is_empty() || preferred_read_replica.is_some() {
                continue;
            }
            if let Some(error) = self.failed_reads.recent(&read_start(requested, location, &fetched)) {
                partitions[position].error = error.into();
                continue;
            }
            deferrals.add(position, location.partition);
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
            planned.push((position, location, fetched, limits));
        }
        let reads = planned.iter().map(|(position, location, fetched, limits)| {
            let offset = params.partitions()[*position].offset;
            PlannedRead { location: **location, offset, bytes_max: limits.bytes_max, fetched }
        });
        self.read_ahead.begin(reads.collect(), !params.is_direct);
        let reads = planned.into_iter().map(|(position, location, fetched, limits)| {
            let requested = &params.partitions()[position];
            self.read_partition(params, requested, location, fetched, limits).map(move |read| (position, read))
        });
        let mut reads: FuturesUnordered<_> = reads.collect();
        let (mut bytes, deadline) = (0, Instant::now() + LOAD_WAIT_MAX);
        let waits_for_all = has_only_extents || deferrals.is_overdue;
        while let Some((position, (partition, is_behind))) = match (bytes >= params.bytes_min.max(1), waits_for_all) {
            (false, _) => self.catch_up_cache.unless_store_is_silent(reads.next()).await.flatten(),
            (true, true) => timeout_at(deadline, reads.next()).await.ok().flatten(),
            (true, false) => reads.next().now_or_never().flatten(),
        } {
            if is_behind && bytes % YIELD_BYTES + partition.records.len() >= YIELD_BYTES {
                tokio::task::yield_now().await;
            }
            if !partition.records.is_empty() {
                deferrals.remove(position);
            }
            bytes += partition.records.len();
            partitions[position] = partition;
        }
        params.is_due.store(true, Relaxed);
        for (position, (partition, _)) in Pin::new(&mut reads).iter_pin_mut().filter_map(FutureExt::now_or_never) {
            partitions[position] = partition;
        }
        deferrals.finish(|position| !partitions[position].records.is_empty());
        partitions
    }

    /// Also returns whether the reader is behind.
    async fn read_partition(
        &self,
        params: &FetchParams,
        requested: &RequestedPartition,
        location: &PartitionLocation,
        mut fetched: FetchedPointers,
        limits: ReadLimits,
    ) -> (FetchPartition, bool) {
        let start = read_start(requested, location, &fetched);
        let records = self.read_from_pointers(params, requested, location, &mut fetched, limits).await;
        let partition = without_records(params, requested, &fetched);
        match records {
            Ok(FetchedRecords { batches, aborted, next_offset, .. }) => {
                self.object_access.add_read(location.partition.topic, &fetched.pointers, batches.len() as u64);
                let aborted_transactions = params.read_committed.then(|| aborted_transactions(&aborted));
                let is_behind = fetched.is_catching_up();
                if let Some(next) = next_offset.filter(|_| is_behind) {
                    let next = Some(next).filter(|next| *next < fetched.high_watermark);
                    self.read_ahead.streams().advance(location.partition, requested.offset, next);
                }
                (FetchPartition { records: batches, aborted_transactions, ..partition }, is_behind)
            }
            Err(error) => {
                self.failed_reads.record(start, error);
                (FetchPartition { error: error.into(), ..partition }, false)
            }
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
            let mut query = build_query(params, requested, *location, limits.bytes_max);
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
}

/// `fetched` must have a pointer.
fn read_start(requested: &RequestedPartition, location: &PartitionLocation, fetched: &FetchedPointers) -> ReadStart {
    ReadStart { partition: location.partition, offset: requested.offset, object: fetched.pointers[0].object }
}

/// Returns how many record bytes the response may have, and whether the client is far behind the end of a log.
fn expected_bytes(params: &FetchParams, lookups: &[LookupResult]) -> (usize, bool) {
    let found = || params.partitions().iter().zip(lookups).filter_map(|(p, lookup)| Some((p, lookup.as_ref().ok()?)));
    let bytes: usize = found().map(|(requested, fetched)| stored_bytes(fetched).min(requested.bytes_max)).sum();
    (bytes.min(params.bytes_max), found().any(|(_, fetched)| fetched.is_catching_up()))
}

/// The total length of the pointers' batches.
fn stored_bytes(fetched: &FetchedPointers) -> usize {
    fetched.pointers.iter().map(|pointer| pointer.len as usize).sum()
}
