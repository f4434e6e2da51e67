use std::sync::Arc;
use std::sync::atomic::Ordering;

use milepost_base::config::Cloud;
use milepost_cluster::cache::join_ranges;
use tokio::time::Instant;

use crate::lifecycle::compaction_planner::CompactionJob;
use crate::lifecycle::metrics::CompactionMetrics;
use crate::upload::UploadCounters;

/// May be spent before the first upload, so that a broker that has just started can compact.
const INITIAL_PUTS: u64 = 2_000;

/// May be spent in any case, also while no records arrive: $0.10 a day.
const BUDGET_PER_SECOND: f64 = 1e8 / 86_400.0;

/// From this number of write-ahead pointers on, a shard is compacted even if the budget is exhausted, because replicas keep all
/// pointers in memory.
pub(super) const POINTERS_REGARDLESS_OF_COST: usize = 1_000_000;

/// Limits the price of the requests of object compaction and log cleaning to a part of the price of the write-ahead PUTs.
///
/// Only object compaction waits for the budget. That limits log cleaning too, which reads new records only after they were
/// compacted. If both waited, object compaction could spend the whole budget, and no topic would be cleaned.
#[derive(Debug)]
pub struct CostBudget {
    pub uploads: Arc<UploadCounters>,
    pub percent: f64,
    pub metrics: Arc<CompactionMetrics>,
    pub started: Instant,
}

impl CostBudget {
    /// In billionths of a dollar.
    fn price(&self, puts: u64, gets: u64) -> u64 {
        let prices = self.metrics.cloud.get().unwrap_or(&Cloud::Aws).list_prices().regional;
        ((puts as f64 * prices.put_thousand + gets as f64 * prices.get_thousand) * 1e6).round() as u64
    }

    /// What compaction may have spent until now.
    fn earned(&self) -> u64 {
        // A leader pays for the objects of all brokers, and may receive no records itself.
        let committed = self.metrics.committed_objects.load(Ordering::Relaxed);
        let puts = self.price(committed.max(self.uploads.objects.load(Ordering::Relaxed)), 0);
        let exempt = self.started.elapsed().as_secs_f64() * BUDGET_PER_SECOND;
        self.price(INITIAL_PUTS, 0) + (puts as f64 * self.percent / 100.0 + exempt) as u64
    }

    /// Whether a shard with this number of pointers may be compacted now.
    pub fn allows_jobs(&self, pointers: usize) -> bool {
        !self.is_exhausted() || pointers >= POINTERS_REGARDLESS_OF_COST
    }

    /// A quarter of the budget is for merges, whatever windows spend. Beyond that they leave a margin for windows.
    pub(super) fn allows_merges(&self) -> bool {
        let (spent, earned, margin) =
            (self.metrics.spent.load(Ordering::Relaxed), self.earned(), self.price(INITIAL_PUTS / 2, 0));
        // They save little of an unused quarter, or they could later shut out windows for days.
        let merged = self.metrics.spent_on_merges.fetch_max((earned / 4).saturating_sub(margin), Ordering::Relaxed);
        merged < earned / 4 || spent + margin < earned
    }

    fn is_exhausted(&self) -> bool {
        let budget = self.earned();
        self.metrics.budget.store(budget, Ordering::Relaxed);
        self.metrics.spent.load(Ordering::Relaxed) >= budget
    }

    /// Adds the price of one merge, or of the jobs of a window. A window reads each write-ahead object once.
    pub(super) fn spend_on_jobs(&self, jobs: &[CompactionJob]) {
        let pointers = jobs.iter().flat_map(|job| &job.inputs).flat_map(|input| &input.pointers);
        let mut stored: Vec<_> = pointers.filter(|pointer| pointer.control.is_none()).collect();
        stored.sort_unstable_by_key(|pointer| (pointer.object, pointer.start));
        let gets = stored.chunk_by(|a, b| a.object == b.object).map(|of_object| match of_object[0].level {
            0 => 1,
            _ => join_ranges(of_object.iter().map(|extent| extent.byte_range())).len(),
        });
        let gets: usize = gets.sum();
        self.spend_on_requests(jobs.len(), gets);
        if jobs.iter().any(|job| job.level > 1) {
            self.metrics.spent_on_merges.fetch_add(self.price(1, gets as u64), Ordering::Relaxed);
        }
    }

    pub(super) fn spend_on_requests(&self, puts: usize, gets: usize) {
        self.metrics.spent.fetch_add(self.price(puts as u64, gets as u64), Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn requests_have_the_prices_of_the_cloud() {
        let budget =
            CostBudget { uploads: Arc::default(), percent: 0.0, metrics: Arc::default(), started: Instant::now() };
        assert_eq!(budget.price(1, 2), 5_800);
        budget.metrics.cloud.set(Cloud::Azure).unwrap();
        assert_eq!(budget.price(1, 2), 7_050);
    }

    #[test]
    fn a_leader_without_producers_earns_from_the_objects_of_others() {
        let budget =
            CostBudget { uploads: Arc::default(), percent: 100.0, metrics: Arc::default(), started: Instant::now() };
        budget.spend_on_requests(2_000, 0);
        assert!(budget.allows_merges(), "windows cannot take their part");
        (0..1_000).for_each(|_| budget.spend_on_jobs(&[CompactionJob { level: 2, inputs: Vec::new() }]));
        let allowed = [0, 1_500, 2_500].map(|objects| {
            budget.metrics.committed_objects.store(objects, Ordering::Relaxed);
            (budget.allows_jobs(0), budget.allows_merges())
        });
        assert_eq!(allowed, [(false, false), (true, false), (true, true)]);
        budget.spend_on_requests(3_000, 0);
        (0..126).for_each(|_| budget.spend_on_jobs(&[CompactionJob { level: 2, inputs: Vec::new() }]));
        assert!(!budget.allows_merges(), "the debt is limited");
    }

    #[test]
    fn merges_keep_their_quarter_beside_a_debt_but_save_little_of_it() {
        let budget =
            CostBudget { uploads: Arc::default(), percent: 100.0, metrics: Arc::default(), started: Instant::now() };
        budget.metrics.committed_objects.store(1_000_000, Ordering::Relaxed);
        budget.spend_on_requests(2_000_000, 0);
        let mut merges = 0;
        while budget.allows_merges() {
            budget.spend_on_jobs(&[CompactionJob { level: 2, inputs: Vec::new() }]);
            merges += 1;
        }
        assert!((1_000..1_010).contains(&merges), "{merges}");
    }

    #[tokio::test(start_paused = true)]
    async fn the_budget_grows_with_the_uploads_and_with_time() {
        let uploads = Arc::new(UploadCounters::default());
        let budget =
            CostBudget { uploads: uploads.clone(), percent: 50.0, metrics: Arc::default(), started: Instant::now() };
        (0..2_000).for_each(|_| budget.spend_on_requests(1, 0));
        assert!(budget.is_exhausted());
        assert_eq!([999_999, 1_000_000].map(|pointers| budget.allows_jobs(pointers)), [false, true]);
        uploads.objects.store(3, Ordering::Relaxed);
        assert!(!budget.is_exhausted());
        budget.spend_on_requests(1, 0);
        budget.spend_on_requests(1, 0);
        assert!(budget.is_exhausted());
        tokio::time::advance(std::time::Duration::from_secs(60)).await;
        assert!(!budget.is_exhausted());
    }
}
