use milepost_cluster::metadata::SegmentId;
use milepost_test_support::fuzz::{AllocationLimit, Fuzzer};
use milepost_test_support::golden;
use milepost_types::{BrokerEpoch, BrokerId, ObjectId};

use super::*;
use crate::lifecycle::last_cycle::LastCycle;

fn cycle() -> Cycle {
    let (broker, epoch) = (BrokerId(1), BrokerEpoch(7));
    let objects = [5, 6, 300].map(|sequence| ObjectId { broker, epoch, sequence, ..ObjectId::default() });
    Cycle {
        started: UNIX_EPOCH + Duration::from_millis(1_700_000_000_123),
        settled: [(broker, (epoch, 400))].into(),
        referenced: objects.into_iter().collect(),
        referenced_bytes: 0,
        listed: ReferencedObjects::default(),
        archived: SegmentId { term: 3, time: 1_700_000_000_500, number: 9 },
    }
}

#[test]
fn a_stored_cycle_keeps_its_bytes() {
    golden::check("lifecycle/cycle", &encode(&cycle()));
    let fields = |cycle: Cycle| (cycle.started, cycle.settled, cycle.referenced, cycle.archived);
    assert_eq!(decode(&golden::read("lifecycle/cycle")).map(fields), Some(fields(cycle())));
}

fn last_cycle() -> LastCycle {
    let cycle = Cycle { listed: cycle().referenced, ..cycle() };
    LastCycle { ended: cycle.started + Duration::from_secs(3), cycle, overdue: Duration::from_secs(9) }
}

#[test]
fn the_last_cycle_keeps_its_bytes() {
    golden::check("lifecycle/last_cycle", &last_cycle().encode());
    let stored = golden::read("lifecycle/last_cycle");
    assert_eq!(LastCycle::decode(&stored).unwrap().encode(), stored);
}

#[test]
fn decoding_a_cycle_allocates_in_proportion_to_its_size() {
    let mut fuzz = Fuzzer::new(8);
    let limit = AllocationLimit { base: 4 << 20, factor: 64 };
    fuzz.run("cycle", &[encode(&cycle())], limit, |_| {}, |bytes| drop(decode(&bytes)));
    fuzz.run(
        "last cycle",
        &[last_cycle().encode()],
        AllocationLimit { base: 4 << 20, factor: 64 },
        |_| {},
        |bytes| drop(LastCycle::decode(&bytes)),
    );
    fuzz.finish("stored cycles");
}
