//! The setting that would save the most money.

use milepost_cluster::cost::SECONDS_PER_MONTH;
use milepost_records::ingest::RELAXED_WAIT_MAX;

use super::Severity::Info;
use super::problems::Problems;
use crate::console::collector::Histories;
use crate::console::history::Amounts;
use crate::console::html::units::round_dollars;

/// Smaller savings are not worth a notice: dollars a month, and the part of the whole cost.
const DOLLARS_MIN: f64 = 10.0;
const SHARE_MIN: f64 = 0.2;
/// Produced bytes per PUT if all objects have their default sizes, compaction included.
const BYTES_PER_PUT_MAX: f64 = 5e6;
/// PUTs per second that the log archive needs in any case.
const ARCHIVE_PUTS: f64 = 1.0;

struct Saving {
    dollars_per_month: f64,
    change: &'static str,
    advice: &'static str,
}

/// `brokers` has the amounts of one second. Counts only PUTs and storage, so the saving is a lower bound.
fn largest_saving(brokers: &[Amounts], by_clients: f64) -> Option<Saving> {
    let mut total = Amounts::default();
    brokers.iter().for_each(|broker| total.add(broker));
    let month = total.scaled(SECONDS_PER_MONTH).dollars;
    let needed =
        |of: &Amounts| of.puts.min((of.received_bytes / BYTES_PER_PUT_MAX).max(1.0 / RELAXED_WAIT_MAX.as_secs_f64()));
    let needed_puts = ARCHIVE_PUTS + brokers.iter().map(needed).sum::<f64>();
    let relaxed = Saving {
        dollars_per_month: month.put * (1.0 - needed_puts / total.puts.max(needed_puts)),
        change: "The topic config milepost.latency=relaxed",
        advice: "Most objects are nearly empty, and each costs a PUT request. If all busy topics have this config, their \
                 records wait up to a second and share objects. A lower puts_per_second saves a part of this with less delay. \
                 Under light load, milepost.storage.class=auto saves most of it and is faster, but the last second of \
                 records is only on two disks.",
    };
    let retention = Saving {
        dollars_per_month: month.storage / 2.0,
        change: "Halving retention.ms",
        advice: "Stored bytes are a large part of the cost. A shorter retention deletes the oldest records for good.",
    };
    let largest = if relaxed.dollars_per_month >= retention.dollars_per_month { relaxed } else { retention };
    (largest.dollars_per_month >= DOLLARS_MIN.max(SHARE_MIN * month.total()).max(by_clients)).then_some(largest)
}

impl Problems {
    /// Misaligned clients have their own notice. It is the only one if they cost the most.
    pub fn check_cost(&mut self, histories: &Histories) {
        let brokers: Vec<_> = histories.0.values().map(|of| of.sum.total.scaled(of.sum.per_second())).collect();
        if let Some(saving) = largest_saving(&brokers, histories.0.values().map(|of| of.misaligned_dollars).sum()) {
            let title =
                format!("{} would save about {} a month.", saving.change, round_dollars(saving.dollars_per_month));
            self.add(Info, title, saving.advice, None).link = Some("topics".to_owned());
        }
    }
}

#[cfg(test)]
mod tests {
    use milepost_cluster::cost::Dollars;

    use super::*;

    fn saving(puts: f64, received_bytes: f64, storage: f64, by_clients: f64) -> Option<(&'static str, f64)> {
        let dollars = Dollars { put: puts * 5e-6, storage: storage / SECONDS_PER_MONTH, ..Dollars::default() };
        let brokers = [(); 3].map(|()| Amounts { dollars, received_bytes, sent_bytes: 0.0, puts });
        largest_saving(&brokers, by_clients).map(|saving| (saving.change, saving.dollars_per_month.round()))
    }

    #[test]
    fn the_largest_saving_is_named() {
        assert_eq!(saving(4.0, 7e3, 0.0, 1.4), Some(("The topic config milepost.latency=relaxed", 105.0)));
        assert_eq!(saving(4.0, 7e3, 100.0, 1.4), Some(("Halving retention.ms", 150.0)));
        assert_eq!(saving(4.0, 7e3, 100.0, 200.0), None);
    }

    #[test]
    fn idle_and_relaxed_clusters_and_full_objects_get_no_notice() {
        assert_eq!([(0.0, 0.0), (1.4, 7e3), (20.0, 1e8)].map(|(puts, bytes)| saving(puts, bytes, 0.0, 0.0)), [None; 3]);
    }
}
