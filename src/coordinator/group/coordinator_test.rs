use std::collections::BTreeSet;

use milepost_cluster::metadata::{Deletion, NewTopic, RootEntry, sample};
use milepost_cluster::replica::ShardReplica;
use milepost_records::commit::Sequencers;
use milepost_shard::CreatePartitions;
use milepost_shard::group::CommittedOffset;
use milepost_types::{LeaderEpoch, NodeId, Partition};

use super::*;
use crate::group::GroupCoordinators;
use crate::group::test_harness::test_config;

#[test]
fn the_metadata_version_increases_only_when_topics_change() {
    let mut metadata = ClusterMetadata { root: Arc::default(), version: 1 };
    let mut root = RootState::default();
    let mut apply = |entry: RootEntry| {
        root.apply(entry);
        metadata.refresh(Arc::new(root.clone()));
        let mut names = Vec::new();
        metadata.for_each_topic(&mut |name| names.push(name.to_owned()));
        (metadata.version(), names)
    };
    let id = TopicId::from_bytes([1; 16]);
    apply(RootEntry::CreateShard { replication_factor: 1, voters: vec![NodeId(1)], preferred: NodeId(1) });
    apply(RootEntry::AllocateProducerIds { count: 1000 });
    let new_topic = NewTopic {
        id,
        name: "t".into(),
        replication_factor: 1,
        partitions: 3,
        configs: Default::default(),
        assignments: Vec::new(),
    };
    assert_eq!(apply(RootEntry::CreateTopic(new_topic)), (1, vec![]), "the topic has no partitions yet");
    assert_eq!(apply(RootEntry::SetLivePartitions { topic: id, partitions: 2 }), (2, vec!["t".to_owned()]));
    assert_eq!(apply(RootEntry::AllocateProducerIds { count: 1000 }).0, 2);
    assert_eq!(apply(RootEntry::SetLivePartitions { topic: id, partitions: 3 }).0, 3);
    assert_eq!(apply(RootEntry::DeleteTopic { topic: id, epoch: LeaderEpoch(1) }), (4, vec![]));
    assert_eq!(apply(RootEntry::RemoveTopic { topic: id }), (4, vec![]));
}

/// More than the queue of a sequencer can hold.
const GROUPS: usize = 10_000;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_sweep_removes_any_number_of_expired_groups() {
    let dir = tempfile::tempdir().unwrap();
    let (cluster, id) = sample::start_node(dir.path(), Arc::new(sample::NoRequests)).await;
    let group = cluster.node().open_group(id, Arc::new(ShardReplica::default())).await.unwrap();
    group.initialize(BTreeSet::from([NodeId(1)])).await.unwrap();
    let term = group.leadership().wait_for(|leadership| leadership.is_ready).await.unwrap().term;
    let shard = Arc::new(LocalShard::new(id, group));
    let sequencers = Arc::new(Sequencers::default());
    sequencers.open(shard.clone());
    let create = CreatePartitions { partitions: vec![0], ..CreatePartitions::default() };
    sequencers.propose(id, ShardEntry::CreatePartitions(create).encode()).await.unwrap();
    let commit = |group: usize| GroupOffsetCommit {
        slot: Slot(0),
        group_id: format!("g{group}"),
        retention_ms: Some(0),
        offsets: vec![(Partition { topic: sample::topic_id(1), index: 0 }, CommittedOffset::default())],
    };
    let commits = OffsetCommitBatch { term, clock_ms: 1, commits: (0..GROUPS).map(commit).collect() };
    sequencers.propose(id, ShardEntry::OffsetCommits(commits).encode()).await.unwrap();
    let count = || shard.replica().read(|state| state.groups().all().count());
    assert_eq!(count(), GROUPS);

    let coordinators = GroupCoordinators::new(cluster.clone(), sequencers.clone(), test_config());
    let mut coordinator = GroupCoordinator::start(coordinators.service(), &shard, term);

    let mut proposals = Proposals::new(id, sequencers);
    let started = Instant::now();
    while coordinator.sweep(&mut proposals) {
        assert!(proposals.in_flight() <= 1, "other proposals must find space in the queue");
        if let Some((context, result)) = proposals.next_result(ErrorCode::NotCoordinator).await {
            assert_eq!(result, Ok(None));
            coordinator.complete_proposal(context, result);
        }
    }
    println!("{GROUPS} groups removed in {:?}", started.elapsed());
    assert_eq!(count(), 0);
    cluster.node().shutdown().await;
}

#[test]
fn the_offsets_of_a_retained_topic_do_not_expire() {
    let mut root = sample::cluster(&["a"]);
    let retained = Partition { topic: sample::topic(&mut root, "t", 1, 1, 1), index: 0 };
    let active = Partition { topic: sample::topic(&mut root, "u", 2, 1, 1), index: 0 };
    let deletion = Deletion { time: 0, retention_ms: 1, purge_time: 1 };
    root.apply(RootEntry::DeleteAndRetainTopic { topic: retained.topic, epoch: LeaderEpoch(0), deletion });
    let expire = |partitions| {
        let all = GroupExpiration { slot: Slot(0), group_id: "g".into(), partitions, until_ms: 0, removes_group: true };
        without_retained_topics(all, &root).map(|rest| (rest.partitions, rest.removes_group))
    };
    assert_eq!(expire(vec![retained]), None);
    assert_eq!(expire(vec![retained, active]), Some((vec![active], false)));
    assert_eq!(expire(Vec::new()), Some((Vec::new(), true)));
}
