//! Billed quantities, and their price.

use std::collections::BTreeMap;

use milepost_base::config::{Prices, StorePrices};
use milepost_types::StorageClass;
use serde::{Deserialize, Serialize};

/// Clouds bill a month as 730 hours.
pub const SECONDS_PER_MONTH: f64 = 730.0 * 3600.0;

const GB: f64 = 1e9;

/// The use of the buckets of one storage class. Requests are fractions, because topics share objects.
#[derive(Debug, Clone, Copy, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct StoreUsage {
    /// PUT and LIST requests.
    pub puts: f64,
    /// GET and HEAD requests.
    pub gets: f64,
    pub uploaded_bytes: f64,
    pub retrieved_bytes: f64,
    /// Each copy counts.
    pub stored_byte_seconds: f64,
}

impl StoreUsage {
    fn combine(&self, other: &StoreUsage, op: impl Fn(f64, f64) -> f64) -> StoreUsage {
        StoreUsage {
            puts: op(self.puts, other.puts),
            gets: op(self.gets, other.gets),
            uploaded_bytes: op(self.uploaded_bytes, other.uploaded_bytes),
            retrieved_bytes: op(self.retrieved_bytes, other.retrieved_bytes),
            stored_byte_seconds: op(self.stored_byte_seconds, other.stored_byte_seconds),
        }
    }

    pub fn priced(&self, prices: &StorePrices) -> Dollars {
        Dollars {
            put: self.puts / 1e3 * prices.put_thousand + self.uploaded_bytes / GB * prices.upload_gb,
            get: self.gets / 1e3 * prices.get_thousand + self.retrieved_bytes / GB * prices.retrieval_gb,
            storage: self.stored_byte_seconds / GB / SECONDS_PER_MONTH * prices.storage_gb_month,
            ..Dollars::default()
        }
    }
}

/// The usage of one topic, or of another account.
#[derive(Debug, Clone, Copy, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct TopicUsage {
    pub regional: StoreUsage,
    pub zonal: StoreUsage,
    /// Between brokers and with clients in other zones, including packet headers.
    pub cross_zone_bytes: f64,
    /// The part of the traffic of clients without a zone that is expected to cross zones: two thirds in three zones.
    pub cross_zone_estimated_bytes: f64,
    /// Record batches from producers.
    pub received_bytes: f64,
    /// Record batches to consumers.
    pub sent_bytes: f64,
}

impl TopicUsage {
    fn combine(&self, other: &TopicUsage, op: impl Fn(f64, f64) -> f64) -> TopicUsage {
        TopicUsage {
            regional: self.regional.combine(&other.regional, &op),
            zonal: self.zonal.combine(&other.zonal, &op),
            cross_zone_bytes: op(self.cross_zone_bytes, other.cross_zone_bytes),
            cross_zone_estimated_bytes: op(self.cross_zone_estimated_bytes, other.cross_zone_estimated_bytes),
            received_bytes: op(self.received_bytes, other.received_bytes),
            sent_bytes: op(self.sent_bytes, other.sent_bytes),
        }
    }

    pub fn add(&mut self, other: &TopicUsage) {
        self.add_scaled(other, 1.0);
    }

    pub fn add_scaled(&mut self, other: &TopicUsage, factor: f64) {
        *self = self.combine(other, |own, other| own + other * factor);
    }

    pub fn store_mut(&mut self, class: StorageClass) -> &mut StoreUsage {
        match class {
            StorageClass::Regional => &mut self.regional,
            StorageClass::Zonal => &mut self.zonal,
        }
    }

    pub fn priced(&self, prices: &Prices) -> Dollars {
        let mut dollars = self.regional.priced(&prices.regional);
        dollars.add(&self.zonal.priced(&prices.zonal));
        dollars.cross_zone = self.cross_zone_bytes / GB * prices.cross_zone_gb;
        dollars.cross_zone_estimated = self.cross_zone_estimated_bytes / GB * prices.cross_zone_gb;
        dollars
    }
}

/// Cost by kind.
#[derive(Debug, Clone, Copy, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Dollars {
    /// Includes LIST requests and uploaded bytes.
    pub put: f64,
    /// Includes HEAD requests and retrieved bytes.
    pub get: f64,
    pub storage: f64,
    pub cross_zone: f64,
    /// See [`TopicUsage::cross_zone_estimated_bytes`].
    pub cross_zone_estimated: f64,
}

impl Dollars {
    /// With the values of the label `kind` in metrics.
    pub fn by_kind(&self) -> [(&'static str, f64); 5] {
        [
            ("put", self.put),
            ("get", self.get),
            ("storage", self.storage),
            ("cross_zone", self.cross_zone),
            ("cross_zone_estimated", self.cross_zone_estimated),
        ]
    }

    pub fn total(&self) -> f64 {
        self.by_kind().iter().map(|(_, dollars)| dollars).sum()
    }

    pub fn add(&mut self, other: &Dollars) {
        self.put += other.put;
        self.get += other.get;
        self.storage += other.storage;
        self.cross_zone += other.cross_zone;
        self.cross_zone_estimated += other.cross_zone_estimated;
    }
}

/// Bytes by pair of zones, including packet headers. Pairs of equal zones are included.
pub type ZoneBytes = BTreeMap<String, BTreeMap<String, u64>>;

pub(super) fn add_zone_bytes(zones: &mut ZoneBytes, first: &str, second: &str, bytes: u64) {
    let sum = zones.entry(first.to_owned()).or_default().entry(second.to_owned()).or_default();
    *sum = sum.saturating_add(bytes);
}

fn zone_pairs(zones: &ZoneBytes) -> impl Iterator<Item = (&str, &str, u64)> {
    zones.iter().flat_map(|(first, row)| row.iter().map(|(second, bytes)| (first.as_str(), second.as_str(), *bytes)))
}

fn zone_bytes_since(zones: &ZoneBytes, earlier: &ZoneBytes) -> ZoneBytes {
    let mut difference = ZoneBytes::new();
    for (first, second, bytes) in zone_pairs(zones) {
        let before = earlier.get(first).and_then(|row| row.get(second)).copied().unwrap_or(0);
        add_zone_bytes(&mut difference, first, second, bytes.saturating_sub(before));
    }
    difference
}

/// The usage of one broker or of several during some time.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Usage {
    /// The length of that time.
    pub seconds: f64,
    /// By topic name, [`CLUSTER`](super::CLUSTER) and [`OTHER_TOPICS`](super::OTHER_TOPICS).
    pub topics: BTreeMap<String, TopicUsage>,
    /// By zone of the sending broker, then of the receiving one.
    pub broker_bytes: ZoneBytes,
    /// Both directions. By zone of the client or [`UNKNOWN_ZONE`](super::UNKNOWN_ZONE), then by zone of the broker.
    pub client_bytes: ZoneBytes,
}

impl Usage {
    /// The usage after an earlier snapshot of the same broker. Topics without usage in between are left out.
    pub fn since(&self, earlier: &Usage) -> Usage {
        // The broker was restarted.
        if earlier.seconds > self.seconds {
            return self.clone();
        }
        let difference = |(name, usage): (&String, &TopicUsage)| {
            let before = earlier.topics.get(name).copied().unwrap_or_default();
            let difference = usage.combine(&before, |now, before| (now - before).max(0.0));
            (difference != TopicUsage::default()).then(|| (name.clone(), difference))
        };
        Usage {
            seconds: self.seconds - earlier.seconds,
            topics: self.topics.iter().filter_map(difference).collect(),
            broker_bytes: zone_bytes_since(&self.broker_bytes, &earlier.broker_bytes),
            client_bytes: zone_bytes_since(&self.client_bytes, &earlier.client_bytes),
        }
    }

    /// Adds the usage of another broker during the same time: `seconds` becomes the longer of both.
    pub fn add(&mut self, other: &Usage) {
        self.seconds = self.seconds.max(other.seconds);
        for (name, usage) in &other.topics {
            self.topics.entry(name.clone()).or_default().add(usage);
        }
        zone_pairs(&other.broker_bytes).for_each(|(a, b, bytes)| add_zone_bytes(&mut self.broker_bytes, a, b, bytes));
        zone_pairs(&other.client_bytes).for_each(|(a, b, bytes)| add_zone_bytes(&mut self.client_bytes, a, b, bytes));
    }

    /// The usage of a month at the same rate. Empty if no time has passed.
    pub fn per_month(&self) -> Usage {
        if self.seconds <= 0.0 {
            return Usage::default();
        }
        let factor = SECONDS_PER_MONTH / self.seconds;
        let mut month = Usage { seconds: SECONDS_PER_MONTH, ..self.clone() };
        month.topics.values_mut().for_each(|usage| *usage = usage.combine(usage, |amount, _| amount * factor));
        let rows = month.broker_bytes.values_mut().chain(month.client_bytes.values_mut());
        rows.flat_map(BTreeMap::values_mut).for_each(|bytes| *bytes = (*bytes as f64 * factor) as u64);
        month
    }

    /// The sum of all accounts.
    pub fn total(&self) -> TopicUsage {
        let mut total = TopicUsage::default();
        self.topics.values().for_each(|usage| total.add(usage));
        total
    }

    pub fn priced(&self, prices: &Prices) -> BTreeMap<String, Dollars> {
        self.topics.iter().map(|(name, usage)| (name.clone(), usage.priced(prices))).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn usage(seconds: f64, topics: &[(&str, f64)]) -> Usage {
        let mut usage = Usage { seconds, ..Usage::default() };
        for (name, puts) in topics {
            usage.topics.entry((*name).to_owned()).or_default().regional.puts = *puts;
            add_zone_bytes(&mut usage.broker_bytes, "a", "b", *puts as u64);
        }
        usage
    }

    #[test]
    fn the_difference_of_snapshots_has_only_new_usage_also_after_a_restart() {
        let earlier = usage(10.0, &[("idle", 5.0), ("busy", 1.0)]);
        let later = usage(30.0, &[("idle", 5.0), ("busy", 4.0), ("new", 2.0)]);
        assert_eq!(later.since(&earlier), usage(20.0, &[("busy", 3.0), ("new", 2.0)]));
        assert_eq!(earlier.since(&later), earlier);
    }

    #[test]
    fn a_month_of_one_put_per_second_and_1000_stored_gib_has_the_list_price() {
        let mut second = usage(1.0, &[("topic", 1.0)]);
        second.topics.get_mut("topic").unwrap().regional.stored_byte_seconds = 1000.0 * 2f64.powi(30);
        let dollars = second.per_month().priced(&Prices::default())["topic"];
        assert_eq!(format!("{:.2} {:.2} {:.2}", dollars.put, dollars.storage, dollars.total()), "13.14 23.00 36.14");
    }
}
