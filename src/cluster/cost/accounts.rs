//! The cumulative usage of a limited number of topics.

use std::collections::BTreeMap;

use milepost_base::config::Prices;
use milepost_types::TopicId;

use crate::cost::{CLUSTER, Dollars, OTHER_TOPICS, TopicUsage};

/// The most topics with an account of their own on one broker.
pub const TOPICS_MAX: usize = 1000;

/// Stands for [`CLUSTER`].
pub(super) const NO_TOPIC: TopicId = TopicId::ZERO;

/// The account of a deleted topic is closed after this many reviews, 25 hours, so that the cost of a day is complete.
const DELETED_REVIEWS_MAX: u32 = 25 * 60;
/// The peak cost of an account halves in about 12 hours, so a topic that is busy once a day keeps its account.
const PEAK_DECAY: f64 = 0.999;
/// A topic takes over the account of another one only if it costs this many times as much.
const REPLACEMENT_FACTOR: f64 = 2.0;

/// The parts of an amount that topics get, in any unit.
pub(super) type Weights = BTreeMap<TopicId, f64>;

/// Usage by topic id that is not in an account yet.
#[derive(Debug, Default)]
pub(super) struct Charges(pub BTreeMap<TopicId, TopicUsage>);

impl Charges {
    pub fn of(&mut self, topic: TopicId) -> &mut TopicUsage {
        self.0.entry(topic).or_default()
    }

    /// Charges exactly `amount`: to the topics in proportion to their weights, or to the cluster if there are none.
    pub fn divide(&mut self, amount: &TopicUsage, weights: &Weights) {
        let sum: f64 = weights.values().sum();
        if sum <= 0.0 {
            return self.of(NO_TOPIC).add(amount);
        }
        for (topic, weight) in weights {
            self.of(*topic).add_scaled(amount, weight / sum);
        }
    }
}

/// Returns the name of a topic that exists.
pub(super) type TopicNames<'a> = &'a dyn Fn(TopicId) -> Option<&'a str>;

#[derive(Debug, Default)]
pub(super) struct Account {
    pub usage: TopicUsage,
    /// For the requests of the times in which KMS was billed.
    pub kms_dollars: Dollars,
    /// Referenced bytes in the shards that this broker leads.
    pub stored_bytes: u64,
    /// The usage that these bytes cause in each second.
    pub storage_rate: TopicUsage,
    /// The highest cost between two reviews, with decay.
    peak_dollars: f64,
    deleted_reviews: u32,
}

/// Accounts by topic name, so a topic that is created again continues its counters.
#[derive(Debug)]
pub(super) struct Accounts {
    pub by_name: BTreeMap<String, Account>,
    /// The cost of every topic since the last review.
    recent_dollars: BTreeMap<TopicId, f64>,
    prices: Prices,
}

impl Accounts {
    pub fn new(prices: Prices) -> Accounts {
        let by_name = [CLUSTER, OTHER_TOPICS].map(|name| (name.to_owned(), Account::default())).into();
        Accounts { by_name, recent_dollars: BTreeMap::new(), prices }
    }

    /// The account that the topic is charged to. Opens one if there is room.
    pub fn account(&mut self, topic: TopicId, names: TopicNames) -> &mut Account {
        let name = if topic == NO_TOPIC { CLUSTER } else { names(topic).unwrap_or(OTHER_TOPICS) };
        let exists = self.by_name.contains_key(name);
        if !exists && self.by_name.len() < TOPICS_MAX + 2 {
            return self.by_name.entry(name.to_owned()).or_default();
        }
        self.by_name.get_mut(if exists { name } else { OTHER_TOPICS }).expect("never closed")
    }

    pub fn charge(&mut self, charges: Charges, names: TopicNames) {
        for (topic, usage) in charges.0 {
            self.account(topic, names).usage.add(&usage);
            self.add_recent(topic, &usage, 1.0);
        }
    }

    /// Counts usage for the choice of the topics with accounts.
    pub fn add_recent(&mut self, topic: TopicId, usage: &TopicUsage, factor: f64) {
        *self.recent_dollars.entry(topic).or_default() += usage.priced(&self.prices).total() * factor;
    }

    /// Closes the accounts of deleted topics, and gives those of cheap topics to expensive ones. Call once a minute. The
    /// usage of a closed account is not moved to another one, where it would be counted as new.
    pub fn review(&mut self, names: TopicNames, exists: impl Fn(&str) -> bool) {
        self.by_name.retain(|name, account| {
            let is_deleted = is_topic(name) && !exists(name);
            account.deleted_reviews = if is_deleted { account.deleted_reviews + 1 } else { 0 };
            account.peak_dollars *= if is_deleted { 0.0 } else { PEAK_DECAY };
            account.deleted_reviews <= DELETED_REVIEWS_MAX
        });
        let mut candidates = Vec::new();
        for (topic, dollars) in std::mem::take(&mut self.recent_dollars) {
            let Some(name) = names(topic) else { continue };
            match self.by_name.get_mut(name) {
                Some(account) => account.peak_dollars = account.peak_dollars.max(dollars),
                None => candidates.push((dollars, name)),
            }
        }
        candidates.sort_by(|a, b| b.0.total_cmp(&a.0));
        let topics = self.by_name.iter().filter(|(name, _)| is_topic(name));
        let mut cheapest: Vec<_> = topics.map(|(name, account)| (account.peak_dollars, name.clone())).collect();
        cheapest.sort_by(|a, b| a.0.total_cmp(&b.0));
        let mut cheapest = cheapest.into_iter();
        for (dollars, name) in candidates {
            if self.by_name.len() >= TOPICS_MAX + 2 {
                let replaced = cheapest.next().filter(|(peak, _)| dollars > peak * REPLACEMENT_FACTOR);
                let Some((_, replaced)) = replaced else { break };
                self.by_name.remove(&replaced);
            }
            self.by_name.insert(name.to_owned(), Account { peak_dollars: dollars, ..Account::default() });
        }
    }
}

fn is_topic(name: &str) -> bool {
    !matches!(name, CLUSTER | OTHER_TOPICS)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn id(number: usize) -> TopicId {
        TopicId::from_bytes((number as u128 + 1).to_be_bytes())
    }

    fn charges(bytes: impl IntoIterator<Item = (usize, f64)>) -> Charges {
        let mut charges = Charges::default();
        bytes.into_iter().for_each(|(topic, bytes)| charges.of(id(topic)).cross_zone_bytes = bytes);
        charges
    }

    #[test]
    fn an_expensive_topic_takes_the_account_of_a_deleted_or_cheap_one() {
        let all: BTreeMap<TopicId, String> = (0..1500).map(|number| (id(number), format!("t{number}"))).collect();
        let names = |topic: TopicId| all.get(&topic).map(String::as_str);
        let mut accounts = Accounts::new(Prices::default());
        let bytes = |accounts: &Accounts, name: &str| accounts.by_name.get(name).map(|a| a.usage.cross_zone_bytes);
        accounts.charge(charges((0..1500).map(|topic| (topic, if topic == 7 { 9.0 } else { 10.0 }))), &names);
        accounts.review(&names, |_| true);
        assert_eq!((bytes(&accounts, OTHER_TOPICS), bytes(&accounts, "t1000")), (Some(5000.0), None));

        accounts.charge(charges([(1200, 100.0), (1300, 50.0), (1400, 15.0)]), &names);
        accounts.review(&names, |name| name != "t3");
        let accounted = ["t3", "t7", "t1200", "t1300", "t1400"].map(|name| bytes(&accounts, name).is_some());
        assert_eq!(accounted, [false, false, true, true, false]);
        assert_eq!((accounts.by_name.len(), bytes(&accounts, OTHER_TOPICS)), (TOPICS_MAX + 2, Some(5165.0)));

        (0..DELETED_REVIEWS_MAX).for_each(|_| accounts.review(&names, |_| false));
        assert_eq!(bytes(&accounts, "t0"), Some(10.0));
        accounts.review(&names, |_| false);
        assert!(accounts.by_name.keys().eq([CLUSTER, OTHER_TOPICS]));
    }
}
