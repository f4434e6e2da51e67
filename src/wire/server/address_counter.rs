use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::{Arc, Mutex};

/// Counts the connections of each address.
#[derive(Debug, Default)]
pub(super) struct AddressCounter(Mutex<HashMap<IpAddr, usize>>);

/// A connection that counts until this is dropped.
#[derive(Debug)]
pub(super) struct CountedConnection {
    counter: Arc<AddressCounter>,
    address: IpAddr,
    /// The connections of the address, including this one, when it was opened.
    pub(super) count: usize,
}

impl AddressCounter {
    pub(super) fn add(self: &Arc<Self>, address: IpAddr) -> CountedConnection {
        let mut counts = self.0.lock().expect("no holder panics");
        let count = counts.entry(address).or_default();
        *count += 1;
        CountedConnection { counter: self.clone(), address, count: *count }
    }
}

impl Drop for CountedConnection {
    fn drop(&mut self) {
        let mut counts = self.counter.0.lock().expect("no holder panics");
        if let Some(count) = counts.get_mut(&self.address) {
            *count -= 1;
            if *count == 0 {
                counts.remove(&self.address);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use super::*;

    #[test]
    fn a_connection_counts_until_it_is_closed() {
        let counter = Arc::new(AddressCounter::default());
        let [one, other] = [1, 2].map(|last| IpAddr::from(Ipv4Addr::new(10, 0, 0, last)));
        let first = counter.add(one);
        assert_eq!((first.count, counter.add(one).count, counter.add(other).count), (1, 2, 1));
        assert_eq!(counter.add(one).count, 2);
        drop(first);
        assert!(counter.0.lock().unwrap().is_empty());
    }
}
