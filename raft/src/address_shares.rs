use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::net::{IpAddr, Ipv6Addr};
use std::sync::{Arc, Mutex};

use tokio::sync::Notify;

/// Divides a resource that clients can hold for a long time, such as connections or bytes. When it is used up, a new share
/// displaces the oldest ones of the address with the most. So one address cannot keep it from others.
///
/// A share never displaces one of an address that has as little. Otherwise none could finish when very many clients come
/// at the same time.
#[derive(Debug)]
pub struct AddressShares {
    capacity: usize,
    held: Mutex<HeldShares>,
}

/// A part of the resource, which is held until this is dropped.
#[derive(Debug)]
pub struct AddressShare {
    all: Arc<AddressShares>,
    key: (IpAddr, u64),
    /// Notified when the holder must give up the resource in favor of another one.
    pub displaced: Arc<Notify>,
}

#[derive(Debug, Default)]
struct HeldShares {
    /// With their sizes, by address and id. Later shares have higher ids.
    shares: BTreeMap<(IpAddr, u64), (usize, Arc<Notify>)>,
    sums: HashMap<IpAddr, usize>,
    /// The same sums in order.
    ranking: BTreeSet<(usize, IpAddr)>,
    total: usize,
    last_id: u64,
}

impl AddressShares {
    pub fn new(capacity: usize) -> Arc<AddressShares> {
        Arc::new(AddressShares { capacity, held: Mutex::default() })
    }

    /// The sum of all shares, and the capacity.
    pub fn usage(&self) -> (usize, usize) {
        (self.held.lock().expect("no holder panics").total, self.capacity)
    }

    /// Returns `None` if too little is left, and this address would have as much as any other.
    pub fn add(self: &Arc<Self>, address: IpAddr, size: usize) -> Option<AddressShare> {
        let address = client_address(address);
        let mut held = self.held.lock().expect("no holder panics");
        while held.total + size > self.capacity {
            let oldest = held.oldest_above(held.sum(address) + size)?;
            held.remove(oldest)?.notify_one();
        }
        let (key, displaced) = held.add(address, size);
        Some(AddressShare { all: self.clone(), key, displaced })
    }
}

impl Drop for AddressShare {
    fn drop(&mut self) {
        self.all.held.lock().expect("no holder panics").remove(self.key);
    }
}

impl HeldShares {
    fn add(&mut self, address: IpAddr, size: usize) -> ((IpAddr, u64), Arc<Notify>) {
        self.last_id += 1;
        let key = (address, self.last_id);
        let displaced = Arc::new(Notify::new());
        self.shares.insert(key, (size, displaced.clone()));
        self.set_sum(address, self.sum(address) + size);
        (key, displaced)
    }

    /// `None` if the share was displaced before.
    fn remove(&mut self, key: (IpAddr, u64)) -> Option<Arc<Notify>> {
        let (size, displaced) = self.shares.remove(&key)?;
        self.set_sum(key.0, self.sum(key.0) - size);
        Some(displaced)
    }

    fn sum(&self, address: IpAddr) -> usize {
        self.sums.get(&address).copied().unwrap_or(0)
    }

    fn set_sum(&mut self, address: IpAddr, sum: usize) {
        if let Some(before) = self.sums.remove(&address) {
            self.ranking.remove(&(before, address));
            self.total -= before;
        }
        if sum > 0 {
            self.sums.insert(address, sum);
            self.ranking.insert((sum, address));
            self.total += sum;
        }
    }

    /// The oldest share of the address with the most, if that is more than `sum`.
    fn oldest_above(&self, sum: usize) -> Option<(IpAddr, u64)> {
        let (_, address) = self.ranking.last().filter(|(most, _)| *most > sum)?;
        self.shares.range((*address, 0)..).next().map(|(key, _)| *key)
    }
}

/// The part of an address that identifies a client. A client with an IPv6 address usually owns the whole /64 network.
pub fn client_address(address: IpAddr) -> IpAddr {
    match address.to_canonical() {
        IpAddr::V6(address) => Ipv6Addr::from_bits(address.to_bits() >> 64 << 64).into(),
        address => address,
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    fn address(last: u8) -> IpAddr {
        IpAddr::from([10, 0, 0, last])
    }

    fn is_displaced(connection: &AddressShare) -> bool {
        connection.displaced.notified().now_or_never().is_some()
    }

    #[test]
    fn a_share_counts_until_it_is_dropped() {
        let all = AddressShares::new(2);
        let first = all.add(address(1), 1).unwrap();
        let _second = all.add(address(1), 1).unwrap();
        assert!(all.add(address(1), 1).is_none());
        drop(first);
        drop(all.add(address(1), 1).unwrap());
        assert_eq!(all.held.lock().unwrap().ranking, BTreeSet::from([(1, address(1))]));
    }

    #[test]
    fn other_addresses_displace_the_oldest_connections_of_the_one_with_the_most() {
        let all = AddressShares::new(4);
        let crowd: Vec<_> = (0..4).map(|_| all.add(address(9), 1).unwrap()).collect();
        let others = [1, 2].map(|last| all.add(address(last), 1).unwrap());
        assert_eq!(crowd.iter().map(is_displaced).collect::<Vec<_>>(), [true, true, false, false]);
        // Two, one and one: a second connection of an address would only replace the second one of another.
        assert!(all.add(address(1), 1).is_none() && all.add(address(9), 1).is_none());
        let third = all.add(address(3), 1).unwrap();
        assert!(is_displaced(&crowd[2]) && !is_displaced(&crowd[3]));
        // Each of the four has one.
        assert!(all.add(address(4), 1).is_none());
        drop(crowd);
        assert!(!others.iter().chain([&third]).any(is_displaced));
        assert_eq!(all.held.lock().unwrap().shares.len(), 3);
    }

    #[test]
    fn a_large_share_displaces_as_many_as_it_needs() {
        let all = AddressShares::new(100);
        let small = [(); 10].map(|()| all.add(address(9), 10).unwrap());
        assert!(all.add(address(1), 100).is_none());
        let _large = all.add(address(1), 25).unwrap();
        assert_eq!(small.iter().filter(|share| is_displaced(share)).count(), 3);
    }
}
