//! Cluster metadata with a million partitions, on 100 brokers with 100 shards.

use std::collections::BTreeMap;

use bytes::Bytes;
use milepost_api::{TopicDescriber, advertised_replicas};
use milepost_cluster::metadata::{
    ANY_ZONE, NewTopic, RegistrationRequest, RootEntry, RootResponse, RootState, RootStateMachine, SLICES, to_ranges,
};
use milepost_raft::{LogPosition, NodeId, StateMachine};
use milepost_shard::{CreatePartitions, ShardEntry};
use milepost_types::{BrokerId, LeaderEpoch, ShardId, TopicId};
use milepost_wire::protocol::metadata::{TopicMetadata, encode};

use crate::samples;
use crate::timing::bench;

const BROKERS: i32 = 100;
const ZONES: [&str; 3] = ["a", "b", "c"];

pub fn bench_metadata() {
    let machine = RootStateMachine::default();
    create_brokers_and_shards(&machine);
    (0..10_000).for_each(|number| create_topic(&machine, number, 100));
    let view = machine.view();
    bench(
        "metadata: describe all of 1 million partitions",
        "64 MB written at 10 GB/s and 1 M × 20 ns: 30 ms",
        || (),
        |()| describe_all(&view),
    );

    // More topics, but no more partitions.
    let machine = RootStateMachine::default();
    create_brokers_and_shards(&machine);
    (0..100_000).for_each(|number| create_topic(&machine, number, 10));
    let mut numbers = 100_000..;
    // Each entry has to copy the state, because another reader holds it.
    let apply_beside_reader = |entry: Bytes| {
        let _reader = machine.view();
        machine.apply(LogPosition::default(), entry).expect("valid entry")
    };
    bench(
        "metadata: add a topic beside 100,000 while a reader holds the state",
        "100 shards at 50 ns + 3 trees at 3 µs: 14 µs",
        || new_topic(numbers.next().expect("endless"), 10).encode(),
        apply_beside_reader,
    );
    let mut added = 100_000..;
    bench(
        "metadata: make its partitions live, likewise",
        "100 shards at 20 ns + 2 trees at 3 µs: 8 µs",
        || RootEntry::SetLivePartitions { topic: topic_id(added.next().expect("endless")), partitions: 10 }.encode(),
        apply_beside_reader,
    );
    let mut state = samples::empty_state(100_000);
    let mut number = 0;
    bench(
        "shard: create a topic of 10 partitions beside 100,000 partitions",
        "10 × (2 trees at 500 ns + 300 ns): 13 µs",
        || {
            number += 1;
            let partitions = (0..10).collect();
            ShardEntry::CreatePartitions(CreatePartitions { topic: topic_id(number), partitions, ..Default::default() })
                .encode()
        },
        |entry| state.apply(1, &entry).expect("valid entry"),
    );
}

fn apply(machine: &RootStateMachine, entry: RootEntry) -> RootResponse {
    machine.apply(LogPosition::default(), entry.encode()).expect("valid entry")
}

/// In no order, like random ids.
fn topic_id(number: u32) -> TopicId {
    TopicId::from_bytes((u128::from(number.reverse_bits()) << 64 | u128::from(number * 37 % 128)).to_be_bytes())
}

fn create_brokers_and_shards(machine: &RootStateMachine) {
    for broker in 0..BROKERS {
        let RootResponse::Node(node) = apply(machine, RootEntry::AllocateNodeId { directory: broker.to_string() })
        else {
            panic!("no node id")
        };
        let registration = RegistrationRequest {
            broker: BrokerId(broker),
            node,
            zone: ZONES[broker as usize % 3].into(),
            host: format!("broker-{broker}"),
            port: 9092,
            internal_address: format!("broker-{broker}:9093"),
            ..RegistrationRequest::default()
        };
        let RootResponse::Epoch(epoch) = apply(machine, RootEntry::RegisterBroker(registration)) else {
            panic!("not registered")
        };
        apply(machine, RootEntry::SetBrokerReady { broker: BrokerId(broker), epoch });
    }
    for broker in 0..BROKERS {
        let voters: Vec<NodeId> = (0..3).map(|next| NodeId(1 + ((broker + next) % BROKERS) as u64)).collect();
        let preferred = voters[0];
        apply(machine, RootEntry::CreateShard { replication_factor: 3, voters, preferred });
    }
    for zone in ZONES.into_iter().chain([ANY_ZONE]) {
        let serving = to_ranges(&std::array::from_fn::<_, SLICES, _>(|slice| BrokerId(slice as i32 / 32)));
        let shards = machine.view().shards().map(|shard| (shard.id, serving.clone())).collect();
        apply(machine, RootEntry::SetServing { zone: zone.into(), shards });
    }
}

fn new_topic(number: u32, partitions: i32) -> RootEntry {
    RootEntry::CreateTopic(NewTopic {
        id: topic_id(number),
        name: format!("application.topic-{number}"),
        partitions,
        replication_factor: 3,
        configs: BTreeMap::new(),
        assignments: Vec::new(),
    })
}

fn create_topic(machine: &RootStateMachine, number: u32, partitions: i32) {
    apply(machine, new_topic(number, partitions));
    apply(machine, RootEntry::SetLivePartitions { topic: topic_id(number), partitions });
}

fn describe_all(view: &RootState) -> usize {
    let describer = TopicDescriber {
        view,
        shards: advertised_replicas(view, Some("a"), view.shards().map(|shard| (shard.id, None))),
        leader_epoch: |_: ShardId, _: &_| Some(LeaderEpoch(7)),
    };
    let topics: Vec<TopicMetadata> = view.live_topics().map(|topic| describer.topic(topic)).collect();
    encode(12, &Default::default(), &topics, |_, _| false).expect("valid response").len()
}
