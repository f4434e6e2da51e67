use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use milepost_cluster::dynamic_config::StreamsConfig;
use milepost_cluster::metadata::RootState;
use milepost_shard::group::streams::{InternalTopic, Role, Subtopology, Tasks, Topology};
use milepost_types::TopicId;
use milepost_wire::protocol::ErrorCode;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tokio::time::Instant;

use super::assignor::{Candidate, assign};
use super::*;
use crate::group::test_harness::TestMetadata;

/// The first subtopology repartitions `in`. The second joins that with `table`, and has state.
fn topology() -> Topology {
    let internal = |name: &str| [(name.to_owned(), InternalTopic::default())].into();
    let first = Subtopology {
        id: "0".into(),
        sources: ["in".into()].into(),
        repartition_sinks: ["r".into()].into(),
        ..Default::default()
    };
    let second = Subtopology {
        id: "1".into(),
        sources: ["table".into()].into(),
        repartition_sources: internal("r"),
        changelogs: internal("log"),
        copartitioned: [["r".into(), "table".into()].into()].into(),
        ..Default::default()
    };
    Topology { epoch: 0, subtopologies: vec![first, second] }
}

const TOPICS: [(&str, i32); 4] = [("in", 7), ("table", 5), ("r", 5), ("log", 5)];

#[derive(Default)]
struct Client {
    epoch: i32,
    running: Tasks,
    is_static: bool,
}

/// Members 0 and 1 share a process, and so on.
struct World {
    group: StreamsGroup,
    clients: BTreeMap<usize, Client>,
    view: TestMetadata,
    config: StreamsConfig,
    now: Instant,
}

impl World {
    fn new() -> World {
        let topics = TOPICS.map(|(name, count)| (name.to_owned(), (TopicId::ZERO, count))).into();
        let view = TestMetadata { version: 1, topics, group_configs: BTreeMap::new() };
        let defaults = StreamsConfig::of("g", &RootState::default());
        let config = StreamsConfig { standby_replicas: 1, initial_delay: Duration::ZERO, ..defaults };
        World { group: StreamsGroup::default(), clients: BTreeMap::new(), view, config, now: Instant::now() }
    }

    /// The client does not see the response.
    fn send(&mut self, id: usize, change: impl FnOnce(&mut Heartbeat)) -> Result<HeartbeatReply, ErrorCode> {
        let client = self.clients.entry(id).or_default();
        let owned =
            client.running.iter().map(|(task, role)| (task.subtopology.to_string(), *role, vec![task.partition]));
        let mut heartbeat = Heartbeat {
            member_id: id.to_string(),
            epoch: client.epoch,
            instance_id: client.is_static.then(|| "instance".into()),
            process_id: Some((id / 2).to_string()),
            rebalance_timeout_ms: Some(10_000),
            topology: (client.epoch == 0).then(|| Arc::new(topology())),
            owned: Some(owned.collect()),
            ..Heartbeat::default()
        };
        change(&mut heartbeat);
        let inputs = Inputs { now: self.now, view: &self.view, config: self.config.clone() };
        self.group.heartbeat(&heartbeat, &inputs).map_err(|(error, _)| error)
    }

    fn beat(&mut self, id: usize) {
        let reply = self.send(id, |_| {});
        let client = self.clients.get_mut(&id).unwrap();
        let Ok(reply) = reply else { return *client = Client::default() };
        client.epoch = reply.epoch;
        reply.tasks.into_iter().for_each(|tasks| client.running = tasks);
        let (mut active, mut in_process) = (BTreeSet::new(), BTreeSet::new());
        for (id, client) in &self.clients {
            for (task, role) in &client.running {
                assert!(
                    in_process.insert((id / 2, task)) && (*role == Role::Standby || active.insert(task)),
                    "{task:?}"
                );
            }
        }
    }

    fn counts(&self, role: Role) -> Vec<usize> {
        self.clients.values().map(|client| client.running.values().filter(|of| **of == role).count()).collect()
    }
}

#[test]
fn no_task_runs_twice_through_joins_leaves_lost_responses_and_failovers() {
    for seed in 0..60 {
        let (mut world, mut rng) = (World::new(), StdRng::seed_from_u64(seed));
        for _ in 0..120 {
            let id = rng.random_range(0..6);
            match rng.random_range(0..10) {
                0 => drop((world.send(id, |of| of.epoch = -1), world.clients.remove(&id))),
                1 | 2 => drop(world.send(id, |_| {})),
                3 => {
                    let inputs = Inputs { now: world.now, view: &world.view, config: world.config.clone() };
                    world.group = StreamsGroup::load(&world.group.stored, &inputs);
                }
                _ => world.beat(id),
            }
        }
        (0..6).cycle().take(36).for_each(|id| world.beat(id));
        assert_eq!((world.group.state(), world.counts(Role::Active)), ("Stable", vec![2; 6]), "seed {seed}");
        assert_eq!(world.counts(Role::Standby).iter().sum::<usize>(), 5, "seed {seed}");
    }
}

#[test]
fn a_member_that_does_not_revoke_is_removed_before_a_silent_one() {
    let mut world = World::new();
    [0, 2].into_iter().for_each(|id| world.beat(id));
    world.send(0, |_| {}).unwrap();
    world.now += Duration::from_secs(10);
    world.send(0, |_| {}).unwrap();
    assert_eq!(world.group.remove_expired(world.now), ["0"]);
    assert_eq!(world.group.remove_expired(world.now + Duration::from_secs(35)), ["2"]);
}

#[test]
fn a_static_member_returns_to_its_tasks_and_fences_its_predecessor() {
    let mut world = World::new();
    world.clients.extend([0, 1].map(|id| (id, Client { is_static: true, ..Client::default() })));
    world.config.members_max = 1;
    world.beat(0);
    assert_eq!(world.send(1, |_| {}).unwrap_err(), ErrorCode::UnreleasedInstanceId);
    assert_eq!(world.send(2, |_| {}).unwrap_err(), ErrorCode::GroupMaxSizeReached);
    world.send(0, |of| of.epoch = -2).unwrap();
    let reply = world.send(1, |_| {}).unwrap();
    assert_eq!((reply.epoch, reply.tasks.unwrap().len()), (2, 12));
    assert_eq!(world.send(0, |_| {}).unwrap_err(), ErrorCode::FencedInstanceId);
}

#[test]
fn another_topology_and_a_shutdown_concern_only_the_current_members() {
    let mut world = World::new();
    let mut other = topology();
    other.subtopologies.pop();
    let with_other = |of: &mut Heartbeat| of.topology = Some(Arc::new(other.clone()));
    assert_eq!(world.send(0, |of| of.requests_shutdown = true).unwrap().statuses[0].0, Status::ShutdownApplication);
    assert_eq!(world.send(1, with_other).unwrap_err(), ErrorCode::InvalidRequest);
    world.send(0, |of| of.epoch = -1).unwrap();
    let reply = world.send(1, with_other).unwrap();
    assert_eq!((reply.statuses, reply.tasks.unwrap().len()), (vec![], 7));
}

#[test]
fn internal_topics_follow_the_topics_that_they_are_joined_with() {
    let layout =
        |topics: &[(&str, i32)]| Layout::of(&topology(), |name| Some(topics.iter().find(|of| of.0 == name)?.1));
    assert_eq!(layout(&TOPICS).task_counts, [7, 5]);
    assert_eq!(Vec::from_iter(layout(&TOPICS[..2]).missing.values().map(|of| of.partitions)), [5, 5]);
    assert_eq!(layout(&TOPICS[1..]).problem.unwrap().0, Status::MissingSourceTopics);
    for wrong in [("log", 4), ("table", 6), ("in", 99_996)] {
        assert_eq!(layout(&[&[wrong], &TOPICS[..]].concat()).problem.unwrap().0, Status::IncorrectlyPartitionedTopics);
    }
}

/// Each member has its own process.
fn reassign(previous: &[Tasks], tasks: i32) -> Vec<Tasks> {
    let names = Vec::from_iter((0..previous.len()).map(|id| id.to_string()));
    let members =
        previous.iter().zip(&names).map(|(previous, process)| Candidate { process, previous, stored: vec![] });
    assign(&Vec::from_iter(members), &[(tasks / 2, 1); 2])
}

#[test]
fn tasks_stay_or_move_to_their_standby() {
    let four = reassign(&vec![Tasks::new(); 4], 24);
    assert_eq!(reassign(&four, 24), four);
    let started = |after: Vec<Tasks>| {
        let cold = four
            .iter()
            .zip(after)
            .map(|(had, has)| has.into_iter().filter(|of| of.1 == Role::Active && !had.contains_key(&of.0)).count());
        cold.sum::<usize>()
    };
    assert_eq!(started(reassign(&[&four[..], &[Tasks::new()]].concat(), 24)), 0);
    assert_eq!(started(reassign(&four[..3], 24)), 0);
}

#[test]
#[ignore = "a measurement"]
fn time_of_an_assignment() {
    for tasks in [100, 1000] {
        let mut previous = reassign(&vec![Tasks::new(); tasks / 10], tasks as i32);
        previous.push(Tasks::new());
        let times = (0..50).map(|_| (std::time::Instant::now(), reassign(&previous, tasks as i32)).0.elapsed());
        println!("{tasks} tasks: {:?}", times.min());
    }
}
