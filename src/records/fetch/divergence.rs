//! A reader that keeps a copy of a log sends the epoch of its last batch, and learns where to truncate (KIP-595).

use std::collections::HashMap;

use kafka_protocol::messages::FetchRequest;
use milepost_cluster::replica::{QueryKind, QueryResponse, ReplicaReader};
use milepost_types::{LeaderEpoch, Offset};
use milepost_wire::protocol::fetch::{EpochEnd, FetchPartition};
use milepost_wire::protocol::{ErrorCode, TopicRef};

use crate::fetch::request::FetchParams;
use crate::fetch::wait_for_data::LocationResult;
use crate::fetch::{PartitionLookup, look_up_partitions};

/// By topic and partition. Consumers send none.
pub(super) type LastEpochs = HashMap<TopicRef, HashMap<i32, LeaderEpoch>>;

pub(super) fn last_epochs(request: &FetchRequest) -> LastEpochs {
    let topics = request.topics.iter().filter_map(|of| {
        let sent = of.partitions.iter().filter(|partition| partition.last_fetched_epoch >= 0);
        let epochs: HashMap<_, _> = sent.map(|sent| (sent.partition, LeaderEpoch(sent.last_fetched_epoch))).collect();
        let topic =
            || if of.topic.is_empty() { TopicRef::Id(of.topic_id.into()) } else { TopicRef::Name(of.topic.0.clone()) };
        (!epochs.is_empty()).then(|| (topic(), epochs))
    });
    topics.collect()
}

/// Replaces OFFSET_OUT_OF_RANGE where the reader's last epoch has ended before its offset.
pub(super) async fn add_diverging_epochs(
    replicas: &ReplicaReader,
    params: &FetchParams,
    (locations, epochs): (&[LocationResult], &LastEpochs),
    partitions: &mut [(usize, FetchPartition)],
) {
    let mut affected = Vec::new();
    let mut lookups = Vec::new();
    for (position, partition) in partitions.iter_mut().filter(|(_, of)| of.error == ErrorCode::OffsetOutOfRange) {
        let requested = &params.partitions()[*position];
        let epoch =
            epochs.get(&params.fetch.partitions.topics[requested.topic]).and_then(|of| of.get(&requested.index));
        let kind = epoch.copied().map(QueryKind::EpochEnd);
        // The Fetch has checked the current epoch.
        let client_epoch = LeaderEpoch(-1);
        lookups.push(PartitionLookup { location: locations[*position], client_epoch, read_committed: false, kind });
        affected.push((requested.offset, partition));
    }
    for (found, (requested, partition)) in look_up_partitions(replicas, &lookups).await.into_iter().zip(affected) {
        if let Ok(QueryResponse::Offset { epoch, offset }) = found
            && (Offset(0)..requested).contains(&offset)
        {
            partition.error = ErrorCode::None;
            partition.diverging_epoch = Some(EpochEnd { epoch, end_offset: offset });
        }
    }
}
