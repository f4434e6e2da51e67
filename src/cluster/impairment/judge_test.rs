use std::time::Duration;

use milepost_types::BrokerId;
use proptest::prelude::*;
use tokio::time::Instant;

use super::judge::{Decision, Judge};
use super::symptoms::Observed;
use super::vitals::{DENIED_MS, FAILED_MS, Vitals};

/// Brokers in three zones. Broker 0 is the controller.
struct Model {
    brokers: Vec<Observed>,
    judge: Judge,
    now: Instant,
}

impl Model {
    fn new(count: i32) -> Model {
        let broker = |id| Observed {
            id: BrokerId(id),
            zone: (id % 3).to_string(),
            is_alive: true,
            is_draining: false,
            is_controller: id == 0,
            impairment: None,
            reinstated_for: None,
            vitals: Some(Vitals { store: Some([40; 5]), ..Vitals::default() }),
        };
        Model { brokers: (0..count).map(broker).collect(), judge: Judge::default(), now: Instant::now() }
    }

    fn vitals(&mut self, broker: usize) -> &mut Vitals {
        self.brokers[broker].vitals.as_mut().unwrap()
    }

    /// The impaired brokers with their causes.
    fn after(&mut self, seconds: u64) -> String {
        for _ in 0..seconds {
            self.now += Duration::from_secs(1);
            let Decision { mut impaired, reinstated } = self.judge.decide(&self.brokers, self.now);
            for broker in &mut self.brokers {
                broker.impairment = impaired.remove(&broker.id);
                let time = broker.reinstated_for.unwrap_or_default() + Duration::from_secs(1);
                broker.reinstated_for = reinstated.contains(&broker.id).then_some(time);
            }
        }
        let describe = |broker: &Observed| Some(format!("{} {}", broker.id, broker.impairment.as_ref()?.cause));
        Vec::from_iter(self.brokers.iter().filter_map(describe)).join(", ")
    }
}

#[test]
fn each_fault_takes_a_broker_out_after_five_seconds_until_thirty_after_its_end() {
    let faults = [
        ("store", Vitals { store: Some([40, 40, 40, 40, FAILED_MS]), ..Vitals::default() }),
        ("disk", Vitals { sync_ms: 1000, ..Vitals::default() }),
        ("cpu", Vitals { pause_ms: 800, sync_ms: 800, ..Vitals::default() }),
        ("descriptors", Vitals { lacks_descriptors: true, store: Some([FAILED_MS; 5]), ..Vitals::default() }),
        ("clock", Vitals { clock_error_ms: Some(i64::MIN), ..Vitals::default() }),
        ("link", Vitals { unreachable: vec![BrokerId(1), BrokerId(2)], ..Vitals::default() }),
    ];
    for (cause, vitals) in faults {
        let (mut model, impaired) = (Model::new(3), format!("0 {cause}"));
        *model.vitals(0) = vitals;
        assert_eq!([model.after(5), model.after(1)], ["", &impaired]);
        model.judge = Judge::default();
        assert_eq!(model.after(1), impaired, "under the next controller");
        *model.vitals(0) = Vitals::default();
        assert_eq!([model.after(30), model.after(1)], [&impaired, ""]);
    }
}

#[test]
fn a_fault_counts_only_beside_a_broker_that_is_known_to_be_better() {
    let mut model = Model::new(3);
    [model.vitals(0).store, model.vitals(1).store, model.vitals(2).store] =
        [Some([FAILED_MS; 5]), Some([2000; 5]), None];
    assert_eq!(model.after(60), "");
    model.vitals(2).store = Some([40, 40, 40, 40, FAILED_MS]);
    model.vitals(1).store = Some([FAILED_MS; 5]);
    model.vitals(2).is_store_erratic = true;
    assert_eq!(model.after(60), "");
    model.vitals(2).is_store_erratic = false;
    assert_eq!(model.after(6), "0 store, 1 store");
}

#[test]
fn one_end_of_a_cut_link_leaves_and_never_the_controller() {
    for (from, to, impaired) in [(1, 2, "2 link"), (2, 1, "2 link"), (0, 1, "1 link")] {
        let mut model = Model::new(3);
        model.vitals(from).unreachable.push(BrokerId(to));
        assert_eq!(model.after(60), impaired);
    }
}

#[test]
fn the_ends_of_cut_links_leave_in_one_zone() {
    for links in [&[(1, 0), (1, 3), (2, 0), (2, 3)][..], &[(0, 1), (3, 2)]] {
        let mut model = Model::new(4);
        links.iter().for_each(|(from, to)| model.vitals(*from).unreachable.push(BrokerId(*to)));
        assert_eq!(model.after(60), "0 link, 3 link");
    }
}

#[test]
fn slowness_does_not_spread_to_a_second_zone() {
    let mut model = Model::new(6);
    model.vitals(2).pause_ms = 900;
    assert_eq!(model.after(6), "2 cpu");
    [model.vitals(1).pause_ms, model.vitals(5).pause_ms] = [900, 900];
    assert_eq!(model.after(20), "2 cpu, 5 cpu");
    [model.vitals(2).pause_ms, model.vitals(5).pause_ms] = [0, 0];
    assert_eq!(model.after(20), "", "the symptom has moved with the clients");
}

#[test]
fn a_saturated_broker_keeps_its_clients_although_its_probes_fail() {
    let mut model = Model::new(3);
    model.vitals(1).store = Some([FAILED_MS, 40, 40, 40, 40]);
    model.vitals(1).is_saturated = true;
    assert_eq!(model.after(60), "");
    model.vitals(1).is_saturated = false;
    assert_eq!(model.after(6), "1 store");
}

#[test]
fn saturation_does_not_hide_denied_access() {
    let mut model = Model::new(3);
    model.vitals(1).store = Some([FAILED_MS, DENIED_MS, 40, 40, 40]);
    model.vitals(1).is_saturated = true;
    assert_eq!(model.after(6), "1 store");
}

#[test]
fn only_a_failing_broker_stays_out_while_another_one_is_saturated() {
    for (sync_ms, impaired) in [(0, ""), (900, ""), (FAILED_MS, "1 disk")] {
        let mut model = Model::new(3);
        model.vitals(1).sync_ms = FAILED_MS;
        assert_eq!(model.after(6), "1 disk");
        model.vitals(1).sync_ms = sync_ms;
        model.vitals(2).is_saturated = true;
        assert_eq!(model.after(1), impaired);
    }
}

#[test]
fn a_symptom_that_follows_the_load_takes_no_broker_out_twice_whichever_is_the_controller() {
    let healthy = Vitals { store: Some([40; 5]), ..Vitals::default() };
    let overloads = [
        (Vitals { sync_ms: 900, ..healthy.clone() }, 1),
        (Vitals { pause_ms: 900, ..healthy.clone() }, 1),
        (Vitals { store: Some([2000, 40, 40, 40, 40]), ..healthy.clone() }, 1),
        (Vitals { store: Some([FAILED_MS; 5]), is_storing: true, ..healthy.clone() }, 1),
        (Vitals { store: Some([FAILED_MS; 5]), ..healthy.clone() }, 2),
        (Vitals { sync_ms: FAILED_MS, ..healthy.clone() }, 2),
    ];
    for (overloaded, expected) in overloads {
        let mut model = Model::new(3);
        let (mut evictions, mut before) = (0, String::new());
        for second in 0..290 {
            // The clients of broker 1 overload whichever broker serves them, which completes some work twice a minute.
            let serving = [1, 2, 0].into_iter().find(|id| model.brokers[*id].impairment.is_none());
            let is_overloaded = |id| Some(id) == serving && second % 30 != 29;
            (0..3).for_each(|id| *model.vitals(id) = if is_overloaded(id) { &overloaded } else { &healthy }.clone());
            let impaired = model.after(1);
            if impaired != before {
                evictions += usize::from(!impaired.is_empty());
                (model.judge, before) = (Judge::default(), impaired);
            }
        }
        assert_eq!((evictions, &*before), (expected, ""), "{overloaded:?}");
    }
}

/// The eviction of broker 1 is undone, because broker 2 was saturated.
fn with_reinstated_broker() -> Model {
    let mut model = Model::new(3);
    model.vitals(1).sync_ms = 900;
    assert_eq!(model.after(6), "1 disk");
    (model.vitals(1).sync_ms, model.vitals(2).is_saturated) = (0, true);
    assert_eq!(model.after(1), "");
    model.vitals(2).is_saturated = false;
    model
}

#[test]
fn slowness_takes_a_broker_out_again_after_five_minutes_unless_one_is_saturated() {
    let mut model = with_reinstated_broker();
    model.vitals(0).sync_ms = 900;
    assert_eq!([model.after(299), model.after(1)], ["", "0 disk"]);

    let mut model = with_reinstated_broker();
    model.vitals(1).is_saturated = true;
    model.after(600);
    assert!(model.brokers[1].reinstated_for.is_some());
}

#[test]
fn a_broker_that_recovers_from_a_fault_without_load_keeps_no_slow_one_in_service() {
    let mut model = Model::new(3);
    model.vitals(1).clock_error_ms = Some(60_000);
    assert_eq!(model.after(6), "1 clock");
    (model.vitals(1).clock_error_ms, model.vitals(2).sync_ms) = (None, 900);
    assert_eq!(model.after(7), "2 disk");
    assert!(model.brokers[1].reinstated_for.is_none());
}

#[test]
fn a_failure_takes_a_broker_out_during_an_overload() {
    let stores = |latencies| Vitals { store: Some(latencies), is_storing: true, ..Vitals::default() };
    let failures = [
        (1, Vitals { sync_ms: FAILED_MS, ..Vitals::default() }, 60, "1 disk"),
        (1, Vitals { is_storing: false, ..stores([FAILED_MS; 5]) }, 60, "1 store"),
        (1, stores([40, FAILED_MS, 40, 40, 40]), 60, "1 store"),
        (1, stores([DENIED_MS; 5]), 5, "1 store"),
        (2, Vitals { sync_ms: FAILED_MS, ..Vitals::default() }, 5, "2 disk"),
    ];
    for (broker, vitals, seconds, impaired) in failures {
        let mut model = with_reinstated_broker();
        *model.vitals(broker) = vitals;
        assert_eq!([model.after(seconds), model.after(1), model.after(600)], ["", impaired, impaired]);
    }
}

#[test]
fn an_eviction_is_undone_at_once_if_the_slow_puts_have_moved_with_the_clients() {
    let puts = |ms| Vitals { store: Some([ms, 40, 40, 40, 40]), is_storing: true, ..Vitals::default() };
    for (serving, impaired) in
        [(puts(900), ""), (puts(150), "1 store"), (Vitals { is_storing: false, ..puts(900) }, "1 store")]
    {
        let mut model = Model::new(3);
        *model.vitals(1) = puts(900);
        assert_eq!(model.after(6), "1 store");
        *model.vitals(1) = Vitals { is_store_erratic: true, ..puts(40) };
        (*model.vitals(0), *model.vitals(2)) = (serving.clone(), serving);
        assert_eq!(model.after(1), impaired);
    }
}

#[test]
fn a_broker_that_is_slow_without_its_clients_stays_out() {
    let mut model = Model::new(3);
    model.vitals(1).sync_ms = 900;
    assert_eq!(model.after(6), "1 disk");
    model.vitals(2).pause_ms = 900;
    assert_eq!(model.after(600), "1 disk");
}

#[test]
fn a_flapping_broker_moves_its_clients_at_most_three_times_in_ten_minutes() {
    for (is_silence, bad, good) in [(true, 2, 8), (true, 2, 25), (true, 10, 100), (false, 10, 40), (false, 10, 280)] {
        let mut model = Model::new(3);
        let (mut moves, mut was_out) = (0, false);
        for second in 0..600 {
            let is_bad = second % (bad + good) < bad;
            model.brokers[1].is_alive = !(is_bad && is_silence);
            model.vitals(1).sync_ms = FAILED_MS * u32::from(is_bad && !is_silence);
            let is_out = !model.after(1).is_empty() || !model.brokers[1].is_alive;
            moves += usize::from(std::mem::replace(&mut was_out, is_out) != is_out);
        }
        assert!((1..=3).contains(&moves), "{moves} moves with {bad} bad and {good} good seconds");
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 64, rng_seed: prop::test_runner::RngSeed::Fixed(1), ..ProptestConfig::default() })]

    #[test]
    fn a_broker_is_impaired_only_while_another_one_serves(steps in prop::collection::vec((0..3usize, 0..8, 1..9u64), 30)) {
        let mut model = Model::new(3);
        for (broker, fault, seconds) in steps {
            match fault {
                0 => model.brokers[broker].is_alive ^= true,
                1 => model.brokers[broker].is_draining ^= true,
                2 => model.vitals(broker).sync_ms = 900,
                3 => model.vitals(broker).clock_error_ms = Some(90_000),
                4 => model.vitals(broker).unreachable = vec![BrokerId((broker as i32 + 1) % 3)],
                _ => *model.vitals(broker) = Vitals::default(),
            }
            let impaired = model.after(seconds);
            let serves = |broker: &Observed| broker.is_alive && !broker.is_draining && broker.impairment.is_none();
            prop_assert!(impaired.is_empty() || model.brokers.iter().any(serves));
        }
    }
}
