//! SSE-KMS without a Bucket Key: S3 then sends a request to KMS for each PUT and GET. The buckets of zones have the prices
//! of directory buckets, which always have a Bucket Key.

use milepost_base::config::Prices;
use milepost_storage::{BucketSetting, ObjectStore, buckets};

use crate::cost::{Dollars, StoreUsage};

/// The list price of AWS, for symmetric keys.
const DOLLARS_PER_THOUSAND: f64 = 0.003;

pub(super) fn is_billed(store: &dyn ObjectStore) -> bool {
    let regional = buckets(store).into_iter().find(|bucket| bucket.zone.is_none());
    let counters = regional.and_then(|bucket| bucket.store.request_counters());
    counters.is_some_and(|counters| counters.observed().has(BucketSetting::KmsWithoutBucketKey))
}

pub(super) fn added_to(mut prices: Prices) -> Prices {
    prices.regional.put_thousand += DOLLARS_PER_THOUSAND;
    prices.regional.get_thousand += DOLLARS_PER_THOUSAND;
    prices
}

pub(super) fn dollars(usage: &StoreUsage) -> Dollars {
    let price = DOLLARS_PER_THOUSAND / 1e3;
    Dollars { put: usage.puts * price, get: usage.gets * price, ..Dollars::default() }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn kms_adds_939_dollars_to_313_million_requests() {
        let usage = StoreUsage { puts: 89e6, gets: 224e6, ..StoreUsage::default() };
        let total = |prices: Prices| usage.priced(&prices.regional).total();
        let added = total(added_to(Prices::default())) - total(Prices::default());
        assert_eq!([added, dollars(&usage).total()].map(f64::round), [939.0; 2]);
    }
}
