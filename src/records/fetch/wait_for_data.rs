use std::collections::HashMap;

use futures::future::{OptionFuture, join_all};
use futures::stream::{FuturesUnordered, StreamExt};
use milepost_cluster::replica::{
    ChangedPartitions, FetchedPointers, PartitionQuery, QueryKind, QueryResponse, QueryResponses, ReplicaReader,
    total_bytes,
};
use milepost_types::ShardId;
use milepost_wire::protocol::ErrorCode;
use tokio::time::{Instant, sleep_until};

use crate::fetch::locate::{PartitionLocation, error_code};
use crate::fetch::partition_set::RequestedPartition;
use crate::fetch::request::FetchParams;

/// The location of a requested partition, or an error if it does not exist.
pub(super) type LocationResult = Result<PartitionLocation, ErrorCode>;

/// The watermarks and batch pointers of a requested partition.
pub(super) type LookupResult = Result<FetchedPointers, ErrorCode>;

/// The queries of a request to one shard.
struct ShardQueries {
    shard: ShardId,
    /// For each query, the position of its partition in the request.
    positions: Vec<usize>,
    queries: Vec<PartitionQuery>,
    responses: QueryResponses,
}

/// Looks up every visited partition. Waits until there are `bytes_min` bytes, an error, or the deadline has passed. Returns `None`
/// if `watched` has a change before that.
pub(super) async fn wait_for_data(
    replicas: &ReplicaReader,
    params: &FetchParams,
    locations: &[LocationResult],
    watched: Option<&ChangedPartitions>,
    deadline: Instant,
) -> Option<Vec<LookupResult>> {
    let mut shards = by_shard(params, locations);
    let has_unknown_partition = locations.iter().any(Result::is_err);
    // First query several shards without waiting, so that one that always has data does not starve the others.
    let is_single = shards.len() == 1 && !has_unknown_partition && watched.is_none();
    let first_deadline = if is_single { deadline } else { Instant::now() };
    let first = shards
        .iter()
        .map(|shard| replicas.wait_for_data(shard.shard, &shard.queries, params.bytes_min, first_deadline));
    for (responses, shard) in join_all(first).await.into_iter().zip(&mut shards) {
        shard.responses = responses;
    }
    while !has_unknown_partition && !is_enough(&shards, params.bytes_min) && Instant::now() < deadline {
        let first = tokio::select! {
            biased;
            Some(()) = OptionFuture::from(watched.map(ChangedPartitions::wait)) => return None,
            first = wait_for_first_shard(replicas, &shards, params.bytes_min, deadline) => first,
        };
        let Some((index, responses)) = first else { break };
        shards[index].responses = responses;
    }
    Some(lookup_results(shards, locations))
}

/// Returns the responses of the first shard with new data, and its index. With several shards, one more byte in any of
/// them is enough, because the sum may then reach `bytes_min`.
async fn wait_for_first_shard(
    replicas: &ReplicaReader,
    shards: &[ShardQueries],
    bytes_min: usize,
    deadline: Instant,
) -> Option<(usize, QueryResponses)> {
    if shards.is_empty() {
        sleep_until(deadline).await;
    }
    let waiting = shards.iter().enumerate().map(async |(index, shard)| {
        let one_more = total_bytes(&shard.responses).saturating_add(1);
        let bytes_min = if shards.len() == 1 { bytes_min } else { one_more };
        (index, replicas.wait_for_data(shard.shard, &shard.queries, bytes_min, deadline).await)
    });
    waiting.collect::<FuturesUnordered<_>>().next().await
}

fn by_shard(params: &FetchParams, locations: &[LocationResult]) -> Vec<ShardQueries> {
    let mut shards: Vec<ShardQueries> = Vec::new();
    let mut indexes: HashMap<ShardId, usize> = HashMap::new();
    for (position, requested) in params.partitions().iter().enumerate() {
        let Ok(location @ PartitionLocation { shard, .. }) = locations[position] else { continue };
        let index = *indexes.entry(shard).or_insert_with(|| {
            shards.push(ShardQueries { shard, positions: Vec::new(), queries: Vec::new(), responses: Vec::new() });
            shards.len() - 1
        });
        shards[index].positions.push(position);
        shards[index].queries.push(build_query(params, requested, location, requested.bytes_max.min(params.bytes_max)));
    }
    shards
}

pub(super) fn build_query(
    params: &FetchParams,
    requested: &RequestedPartition,
    PartitionLocation { partition, shard }: PartitionLocation,
    bytes_max: usize,
) -> PartitionQuery {
    let kind = QueryKind::Fetch { offset: requested.offset, bytes_max };
    let client_epoch = requested.client_epoch.plus(-params.leader_changes.get(&(requested.topic, shard)).unwrap_or(&0));
    PartitionQuery { partition, client_epoch, read_committed: params.read_committed, kind }
}

fn is_enough(shards: &[ShardQueries], bytes_min: usize) -> bool {
    let bytes = shards.iter().fold(0, |sum: usize, shard| sum.saturating_add(total_bytes(&shard.responses)));
    bytes >= bytes_min || shards.iter().flat_map(|shard| &shard.responses).any(Result::is_err)
}

fn lookup_results(shards: Vec<ShardQueries>, locations: &[LocationResult]) -> Vec<LookupResult> {
    let mut results: Vec<LookupResult> =
        locations.iter().map(|location| Err(location.err().unwrap_or(ErrorCode::NotLeaderOrFollower))).collect();
    for shard in shards {
        for (position, response) in shard.positions.into_iter().zip(shard.responses) {
            results[position] = match response {
                Ok(QueryResponse::Fetched(fetched)) => Ok(fetched),
                Ok(_) => Err(ErrorCode::NotLeaderOrFollower),
                Err(e) => Err(error_code(e)),
            };
        }
    }
    results
}
