use std::collections::HashMap;

use futures::future::join_all;
use milepost_cluster::replica::{PartitionQuery, QueryKind, QueryResponse, ReplicaReader};
use milepost_types::{LeaderEpoch, ShardId};
use milepost_wire::protocol::ErrorCode;

use crate::fetch::locate::{PartitionLocation, error_code};

/// A query for one partition of a request.
pub struct PartitionLookup {
    pub location: Result<PartitionLocation, ErrorCode>,
    pub client_epoch: LeaderEpoch,
    /// See [`PartitionQuery::read_committed`].
    pub read_committed: bool,
    /// `None` if the request is invalid for every partition, for example an unknown special timestamp.
    pub kind: Option<QueryKind>,
}

/// Sends linearizable queries to all shards in parallel, one per shard. Results are in the order of `lookups`.
pub async fn look_up_partitions(
    replicas: &ReplicaReader,
    lookups: &[PartitionLookup],
) -> Vec<Result<QueryResponse, ErrorCode>> {
    let mut results: Vec<Result<QueryResponse, ErrorCode>> = Vec::with_capacity(lookups.len());
    let mut by_shard: HashMap<ShardId, (Vec<usize>, Vec<PartitionQuery>)> = HashMap::new();
    for (position, lookup) in lookups.iter().enumerate() {
        results.push(Err(match (lookup.location, lookup.kind) {
            (Ok(PartitionLocation { partition, shard }), Some(kind)) => {
                let (positions, queries) = by_shard.entry(shard).or_default();
                positions.push(position);
                let PartitionLookup { client_epoch, read_committed, .. } = *lookup;
                queries.push(PartitionQuery { partition, client_epoch, read_committed, kind });
                ErrorCode::NotLeaderOrFollower
            }
            (Ok(_), None) => ErrorCode::InvalidRequest,
            (Err(e), _) => e,
        }));
    }
    let requests =
        by_shard.iter().map(async |(shard, (positions, queries))| (positions, replicas.query(*shard, queries).await));
    for (positions, responses) in join_all(requests).await {
        for (position, response) in positions.iter().zip(responses) {
            results[*position] = response.map_err(error_code);
        }
    }
    results
}
