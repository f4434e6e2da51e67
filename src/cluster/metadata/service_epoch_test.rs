use milepost_raft::{LogPosition, NodeId, StateMachine};
use milepost_test_support::golden;
use milepost_types::BrokerEpoch;

use super::*;
use crate::metadata::{RegistrationRequest, RootEntry, RootStateMachine};

const OWN: BrokerId = BrokerId(0);
const EPOCH: BrokerEpoch = BrokerEpoch(1);

fn apply(root: &RootStateMachine, entry: RootEntry) {
    let at = LogPosition { index: root.stamp().applied + 1, ..LogPosition::default() };
    root.apply(at, entry.encode()).unwrap();
}

fn set_alive(alive: bool) -> RootEntry {
    RootEntry::SetBrokerAlive { broker: OWN, epoch: EPOCH, alive }
}

fn serving_broker() -> RootStateMachine {
    let root = RootStateMachine::default();
    root.service_epoch.broker.set(OWN).unwrap();
    apply(&root, RootEntry::AllocateNodeId { directory: "d".into() });
    apply(&root, RootEntry::RegisterBroker(RegistrationRequest { node: NodeId(1), ..Default::default() }));
    apply(&root, RootEntry::SetBrokerReady { broker: OWN, epoch: EPOCH });
    root
}

#[test]
fn an_epoch_ends_when_the_broker_is_down_but_not_when_it_returns_or_stops() {
    let root = serving_broker();
    let ends_epoch = |entry| {
        let epoch = root.service_epoch.watch();
        apply(&root, entry);
        epoch.has_changed().unwrap()
    };
    assert!(ends_epoch(set_alive(false)));
    assert!(!ends_epoch(set_alive(true)));
    assert!(!ends_epoch(RootEntry::DeregisterBroker { broker: OWN, epoch: EPOCH }));
}

#[test]
fn a_snapshot_ends_the_epoch_because_it_may_hide_an_absence() {
    let root = serving_broker();
    let (epoch, mut snapshot) = (root.service_epoch.watch(), Vec::new());
    root.snapshot()(&mut snapshot).unwrap();
    root.restore(LogPosition { index: 9, ..LogPosition::default() }, &mut &snapshot[..]).unwrap();
    assert!(epoch.has_changed().unwrap());
}

#[test]
fn a_leader_refuses_a_stamp_from_before_a_change_that_it_has_applied_or_heard_of() {
    let [sender, leader, lagging_leader] = [(); 3].map(|()| serving_broker());
    let old = sender.stamp();
    apply(&leader, RootEntry::AllocateProducerIds { count: 1 });
    assert!(leader.accepts(old));
    apply(&leader, set_alive(false));
    assert!(!leader.accepts(old));
    assert!(lagging_leader.accepts(old) && lagging_leader.accepts(leader.stamp()));
    assert!(!lagging_leader.accepts(old));
}

#[test]
fn a_stamp_keeps_its_bytes() {
    let stamp = Stamp { applied: 300, change: 298 };
    let (kind, body) = Stamp::add(Some(stamp), rpc::COMMIT, Bytes::from_static(b"body"));
    golden::check("rpc/stamped", &[&[kind], &body[..]].concat());
    assert_eq!(Stamp::split(body.clone()), Ok((stamp, Bytes::from_static(b"body"))));
    assert!((0..3).all(|len| Stamp::split(body.slice(..len)).is_err()));
    assert!(Stamp::split(Bytes::from_static(&[1, 2])).is_err());
}
