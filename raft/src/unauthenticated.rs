use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::net::{IpAddr, Ipv6Addr};
use std::sync::{Arc, Mutex};

use tokio::sync::Notify;

/// Limits the connections of clients that have not authenticated yet. If there are too many,
/// a new one displaces the oldest of the address with the most. So one address cannot keep others from connecting.
///
/// A connection never displaces one of an address that has as few. Otherwise none could finish when very many clients
/// connect at the same time.
#[derive(Debug)]
pub struct UnauthenticatedConnections {
    max: usize,
    open: Mutex<OpenConnections>,
}

/// A connection that counts until this is dropped.
#[derive(Debug)]
pub struct UnauthenticatedConnection {
    all: Arc<UnauthenticatedConnections>,
    key: (IpAddr, u64),
    /// Notified when the connection must be closed in favor of another one.
    pub displaced: Arc<Notify>,
}

#[derive(Debug, Default)]
struct OpenConnections {
    /// By address and id. Later connections have higher ids.
    connections: BTreeMap<(IpAddr, u64), Arc<Notify>>,
    counts: HashMap<IpAddr, usize>,
    /// The same counts in order.
    ranking: BTreeSet<(usize, IpAddr)>,
    last_id: u64,
}

impl UnauthenticatedConnections {
    pub fn new(max: usize) -> Arc<UnauthenticatedConnections> {
        Arc::new(UnauthenticatedConnections { max, open: Mutex::default() })
    }

    /// Returns `None` if there are too many, and this address has as many as any other.
    pub fn add(self: &Arc<Self>, address: IpAddr) -> Option<UnauthenticatedConnection> {
        let address = client_address(address);
        let mut open = self.open.lock().expect("no holder panics");
        if open.connections.len() >= self.max && !open.displace_for(address) {
            return None;
        }
        let (key, displaced) = open.add(address);
        Some(UnauthenticatedConnection { all: self.clone(), key, displaced })
    }
}

impl Drop for UnauthenticatedConnection {
    fn drop(&mut self) {
        self.all.open.lock().expect("no holder panics").remove(self.key);
    }
}

impl OpenConnections {
    fn add(&mut self, address: IpAddr) -> ((IpAddr, u64), Arc<Notify>) {
        self.last_id += 1;
        let key = (address, self.last_id);
        let displaced = Arc::new(Notify::new());
        self.connections.insert(key, displaced.clone());
        self.set_count(address, self.count(address) + 1);
        (key, displaced)
    }

    /// `None` if the connection was displaced before.
    fn remove(&mut self, key: (IpAddr, u64)) -> Option<Arc<Notify>> {
        let removed = self.connections.remove(&key)?;
        self.set_count(key.0, self.count(key.0) - 1);
        Some(removed)
    }

    fn count(&self, address: IpAddr) -> usize {
        self.counts.get(&address).copied().unwrap_or(0)
    }

    fn set_count(&mut self, address: IpAddr, count: usize) {
        if let Some(before) = self.counts.remove(&address) {
            self.ranking.remove(&(before, address));
        }
        if count > 0 {
            self.counts.insert(address, count);
            self.ranking.insert((count, address));
        }
    }

    /// Returns false if no address would still have as many connections as this one afterwards.
    fn displace_for(&mut self, address: IpAddr) -> bool {
        let Some(&(most, busiest)) = self.ranking.last() else { return false };
        if most <= self.count(address) + 1 {
            return false;
        }
        let oldest = self.connections.range((busiest, 0)..).next().map(|(key, _)| *key);
        let Some(displaced) = oldest.and_then(|key| self.remove(key)) else { return false };
        displaced.notify_one();
        true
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

    fn is_displaced(connection: &UnauthenticatedConnection) -> bool {
        connection.displaced.notified().now_or_never().is_some()
    }

    #[test]
    fn a_connection_counts_until_the_client_has_authenticated() {
        let all = UnauthenticatedConnections::new(2);
        let first = all.add(address(1)).unwrap();
        let _second = all.add(address(1)).unwrap();
        assert!(all.add(address(1)).is_none());
        drop(first);
        drop(all.add(address(1)).unwrap());
        assert_eq!(all.open.lock().unwrap().ranking, BTreeSet::from([(1, address(1))]));
    }

    #[test]
    fn other_addresses_displace_the_oldest_connections_of_the_one_with_the_most() {
        let all = UnauthenticatedConnections::new(4);
        let crowd: Vec<_> = (0..4).map(|_| all.add(address(9)).unwrap()).collect();
        let others = [1, 2].map(|last| all.add(address(last)).unwrap());
        assert_eq!(crowd.iter().map(is_displaced).collect::<Vec<_>>(), [true, true, false, false]);
        // Two, one and one: a second connection of an address would only replace the second one of another.
        assert!(all.add(address(1)).is_none() && all.add(address(9)).is_none());
        let third = all.add(address(3)).unwrap();
        assert!(is_displaced(&crowd[2]) && !is_displaced(&crowd[3]));
        // Each of the four has one.
        assert!(all.add(address(4)).is_none());
        drop(crowd);
        assert!(!others.iter().chain([&third]).any(is_displaced));
        assert_eq!(all.open.lock().unwrap().connections.len(), 3);
    }
}
