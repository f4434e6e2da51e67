use std::sync::Arc;
use std::time::Duration;

use milepost_cluster::metadata::RootEntry;
use milepost_cluster::replica::ShardReplica;
use milepost_types::{NodeId, ShardId};

use super::harness::{Brokers, JOURNAL};
use crate::support::wait_until;

#[tokio::test]
async fn a_new_shard_gets_a_leader_although_its_first_candidate_is_lost_after_the_votes() {
    let mut brokers = Brokers::start(JOURNAL, &[]).await;
    let voters = Vec::from_iter((0..3).map(|n| brokers.server(n).cluster().node_id()));
    let candidate = brokers.server(2).cluster().clone();
    let id = ShardId(candidate.view().shards().map(|shard| shard.id.0).max().unwrap() + 1);
    let group = candidate.node().open_group(id, Arc::new(ShardReplica::default())).await.unwrap();
    // Each broker is the preferred leader of a shard already, and would get no second one.
    let create = RootEntry::CreateShard { replication_factor: 3, voters: voters.clone(), preferred: NodeId(100) };
    candidate.propose(create, Duration::from_secs(30)).await.unwrap();
    let shards = [0, 1].map(|n| brokers.server(n).shards().clone());
    let leaderships = || shards.iter().filter_map(|open| Some(*open.get(id)?.group.leadership().borrow()));
    wait_until("the replicas", async || leaderships().count() == 2).await;
    // With these further voters, it has no majority and sends no entry.
    group.initialize(voters.into_iter().chain((100..104).map(NodeId)).collect()).await.unwrap();
    wait_until("the votes", async || leaderships().all(|now| now.term > 0)).await;
    brokers.kill(2);
    wait_until("a leader", async || leaderships().any(|now| now.is_ready)).await;
}
