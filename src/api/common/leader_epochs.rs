//! Leaders and leader epochs of partitions, for responses.

use std::collections::{BTreeMap, HashMap};
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use milepost_cluster::metadata::{EPOCH_MARGIN, RootState, Topic};
use milepost_cluster::replica::{PartitionQuery, QueryKind, QueryResponse};
use milepost_types::{LeaderEpoch, NodeId, Partition, ShardId};
use tokio::time::{Instant, timeout};

use crate::AdminService;

/// How long to wait for the leader epochs of partitions without a local replica.
const QUERY_TIMEOUT: Duration = Duration::from_secs(1);

/// Topics that are queried in a shard without a local replica. Any one of them has the shard's Raft term, but may be unknown
/// there.
const QUERIES_PER_SHARD: usize = 4;

/// The current Raft leaders and terms of shards. All partitions of a topic in the same shard have the same leader epoch.
pub struct LeaderEpochs {
    shards: HashMap<ShardId, ShardLeadership>,
}

#[derive(Default)]
struct ShardLeadership {
    leader: Option<NodeId>,
    term: Option<u64>,
}

impl LeaderEpochs {
    /// Collects the epochs of these partitions. Those without a local replica are requested from other brokers. They cannot be
    /// left out: once librdkafka has received an epoch of a partition, it ignores metadata without one, and would keep using
    /// a broker that has died.
    pub async fn collect(
        admin: &AdminService,
        partitions: impl Iterator<Item = (&Arc<Topic>, Range<usize>)>,
    ) -> LeaderEpochs {
        let view = admin.cluster.view();
        let mut shards = HashMap::new();
        let mut queries: BTreeMap<ShardId, Vec<(&Topic, PartitionQuery)>> = BTreeMap::new();
        for (topic, range) in partitions {
            for (id, partition) in first_partitions(topic, range) {
                let of_shard = shards.entry(id).or_insert_with(|| {
                    let term = local_term(admin, &view, id);
                    ShardLeadership { leader: term.and_then(|_| admin.shards.get(id)?.leader()), term }
                });
                if of_shard.term.is_none() {
                    let queries = queries.entry(id).or_default();
                    if queries.len() < QUERIES_PER_SHARD {
                        queries.push((topic, latest_offset(partition)));
                    }
                }
            }
        }
        let terms = queries.into_iter().map(async |(shard, queries)| {
            let (topics, queries): (Vec<&Topic>, Vec<PartitionQuery>) = queries.into_iter().unzip();
            let responses = admin.replicas.wait_for_data(shard, &queries, 0, Instant::now());
            let responses = timeout(QUERY_TIMEOUT, responses).await.unwrap_or_default();
            let term = |(topic, response): (&Topic, Result<QueryResponse, _>)| match response {
                Ok(QueryResponse::Offset { epoch, .. }) => {
                    term_of(epoch, topic.epoch_base, view.mirror_topic(topic.id).is_some())
                }
                Ok(_) | Err(_) => None,
            };
            (shard, topics.into_iter().zip(responses).find_map(term))
        });
        for (shard, term) in join_all(terms).await {
            shards.entry(shard).or_default().term = term;
        }
        LeaderEpochs { shards }
    }

    /// The highest log epoch of the topic's partitions. Partitions that do not respond in time are ignored.
    pub async fn max_of_topic(admin: &AdminService, topic: &Arc<Topic>) -> LeaderEpoch {
        let epochs = LeaderEpochs::collect(admin, std::iter::once((topic, all_live(topic)))).await;
        epochs.shards.keys().filter_map(|shard| epochs.of_log(*shard, topic)).max().unwrap_or(topic.epoch_base)
    }

    /// The shards of the topics, and their leaders if known.
    pub fn leaders(&self) -> impl Iterator<Item = (ShardId, Option<NodeId>)> {
        self.shards.iter().map(|(id, shard)| (*id, shard.leader))
    }

    /// The leader epoch of the next batches of the topic's partitions in this shard, if known.
    fn of_log(&self, shard: ShardId, topic: &Topic) -> Option<LeaderEpoch> {
        Some(topic.epoch_base.in_term(self.shards.get(&shard)?.term?))
    }

    /// The epoch that belongs to the leaders of `view`.
    pub fn advertised(&self, view: &RootState, shard: ShardId, topic: &Topic) -> Option<LeaderEpoch> {
        Some(self.of_log(shard, topic)?.plus(view.leader_changes(topic, shard)))
    }
}

/// The Raft term of a voter on this broker. A replica that is being removed from its shard does not receive new terms.
pub(crate) fn local_term(admin: &AdminService, view: &RootState, shard: ShardId) -> Option<u64> {
    let is_voter = view.shard(shard)?.voters.contains(&admin.cluster.node_id());
    admin.shards.get(shard).filter(|_| is_voter).map(|local| local.group.leadership().borrow().term)
}

/// The adoption of a topic by a mirror raises its base. The shard and this broker may apply that in any order.
fn term_of(epoch: LeaderEpoch, base: LeaderEpoch, may_be_adopted: bool) -> Option<u64> {
    epoch.0.checked_sub(base.0).filter(|term| *term < EPOCH_MARGIN || !may_be_adopted)?.try_into().ok()
}

fn latest_offset(partition: Partition) -> PartitionQuery {
    PartitionQuery { partition, client_epoch: LeaderEpoch(-1), read_committed: false, kind: QueryKind::LatestOffset }
}

/// The indexes of all live partitions.
pub fn all_live(topic: &Topic) -> Range<usize> {
    0..topic.live_placement().len()
}

/// The first of each run of live partitions that are in the same shard.
fn first_partitions(topic: &Topic, range: Range<usize>) -> impl Iterator<Item = (ShardId, Partition)> {
    let mut index = range.start as i32;
    topic.live_placement()[range].chunk_by(|a, b| a == b).map(move |run| {
        let partition = Partition { topic: topic.id, index };
        index += run.len() as i32;
        (run[0], partition)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_epoch_with_another_base_gives_no_term() {
        let (old, adopted) = (LeaderEpoch(7), LeaderEpoch(7 + EPOCH_MARGIN));
        assert_eq!(term_of(adopted.in_term(3), adopted, true), Some(3));
        assert_eq!(term_of(adopted.in_term(3), old, true), None);
        assert_eq!(term_of(old.in_term(3), adopted, true), None);
        assert_eq!(term_of(old.in_term(1 << 21), old, false), Some(1 << 21));
    }
}
