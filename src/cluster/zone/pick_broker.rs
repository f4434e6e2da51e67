//! Distributes partitions over the brokers of a zone.

use milepost_types::{BrokerId, Partition};

/// Picks the preferred read replica of a partition. `brokers` holds (id, alive) and includes dead brokers, so that the
/// partitions of live brokers do not move when another broker dies.
///
/// Partitions are assigned round robin, in an order of brokers that depends on the topic. So the numbers of partitions
/// per broker differ by at most one, and topics with one partition are spread too. The partitions of a dead broker are
/// assigned round robin to the live ones.
pub fn pick_broker(brokers: &[(BrokerId, bool)], partition: &Partition) -> Option<BrokerId> {
    if let [(only, alive)] = brokers {
        return alive.then_some(*only);
    }
    let mut order = brokers.to_vec();
    order.sort_unstable_by_key(|(broker, _)| (weight(partition, *broker), *broker));
    let index = partition.index.max(0) as usize;
    let (assigned, alive) = *order.get(index.checked_rem(order.len())?)?;
    if alive {
        return Some(assigned);
    }
    let live: Vec<BrokerId> = order.iter().filter(|(_, alive)| *alive).map(|(broker, _)| *broker).collect();
    let round = index / order.len();
    live.get(round.checked_rem(live.len())?).copied()
}

/// The sort key of a broker for a topic.
fn weight(partition: &Partition, broker: BrokerId) -> u64 {
    let topic = u128::from_be_bytes(*partition.topic.as_bytes());
    [topic as u64, (topic >> 64) as u64, broker.0 as u64].into_iter().fold(0, |hash, word| mix(hash ^ word))
}

/// The finalizer of SplitMix64: every bit of the input affects every bit of the output.
fn mix(word: u64) -> u64 {
    let word = word.wrapping_add(0x9e37_79b9_7f4a_7c15);
    let word = (word ^ (word >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let word = (word ^ (word >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    word ^ (word >> 31)
}

#[cfg(test)]
mod tests {
    use milepost_types::TopicId;

    use super::*;

    fn picked(topic: u8, partitions: i32, brokers: &[(BrokerId, bool)]) -> Vec<Option<BrokerId>> {
        let topic = TopicId::from_bytes([topic; 16]);
        (0..partitions).map(|index| pick_broker(brokers, &Partition { topic, index })).collect()
    }

    fn share(picked: &[Option<BrokerId>], broker: BrokerId) -> usize {
        picked.iter().filter(|picked| **picked == Some(broker)).count()
    }

    #[test]
    fn partitions_are_spread_evenly() {
        let all = [1, 2, 3].map(|id| (BrokerId(id), true));
        for topic in 0..50 {
            let picked = picked(topic, 12, &all);
            assert_eq!(all.map(|(broker, _)| share(&picked, broker)), [4, 4, 4]);
        }
    }

    #[test]
    fn topics_of_one_partition_are_spread_too() {
        let firsts: Vec<_> =
            (0..200).map(|topic| picked(topic, 1, &[(BrokerId(1), true), (BrokerId(2), true)])[0]).collect();
        assert!((70..=130).contains(&share(&firsts, BrokerId(1))), "{}", share(&firsts, BrokerId(1)));
    }

    #[test]
    fn only_the_partitions_of_a_dead_broker_move_and_they_are_spread_evenly() {
        let before = picked(7, 900, &[(BrokerId(1), true), (BrokerId(2), true), (BrokerId(3), true)]);
        let after = picked(7, 900, &[(BrokerId(1), true), (BrokerId(2), false), (BrokerId(3), true)]);
        assert!(before.iter().zip(&after).all(|(before, after)| before == after || *before == Some(BrokerId(2))));
        assert_eq!((share(&after, BrokerId(1)), share(&after, BrokerId(2)), share(&after, BrokerId(3))), (450, 0, 450));
    }

    #[test]
    fn the_result_does_not_depend_on_the_order_of_the_brokers() {
        assert_eq!(
            picked(3, 9, &[(BrokerId(1), true), (BrokerId(2), true)]),
            picked(3, 9, &[(BrokerId(2), true), (BrokerId(1), true)])
        );
    }

    #[test]
    fn no_broker_is_picked_when_all_are_dead() {
        assert_eq!(picked(1, 1, &[]), [None]);
        assert_eq!(picked(1, 2, &[(BrokerId(1), false)]), [None, None]);
        assert_eq!(picked(1, 2, &[(BrokerId(1), false), (BrokerId(2), false)]), [None, None]);
    }
}
