use std::net::IpAddr;
use std::sync::{Arc, Mutex};

use milepost_raft::client_address;
use milepost_types::PrunedMap;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// A queue for each address, before the one for all clients. So many clients of one address delay others only a little.
pub struct AddressQueues {
    /// The clients of one address that can be in the queue for all clients.
    places: usize,
    queues: Mutex<PrunedMap<IpAddr, Arc<Semaphore>>>,
}

impl AddressQueues {
    pub fn new(places: usize) -> AddressQueues {
        AddressQueues { places, queues: Mutex::default() }
    }

    /// Waits for a place in the queue for all clients. It is free again when the result is dropped.
    pub async fn enter(&self, address: IpAddr) -> OwnedSemaphorePermit {
        let queue = {
            let mut queues = self.queues.lock().expect("no holder panics");
            queues.prune_if_grown(|_, queue| Arc::strong_count(queue) > 1);
            let queue = queues.entry(client_address(address));
            queue.or_insert_with(|| Arc::new(Semaphore::new(self.places))).clone()
        };
        queue.acquire_owned().await.expect("the semaphore is never closed")
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    #[test]
    fn each_address_has_its_own_places() {
        let queues = AddressQueues::new(2);
        let enter = |last: u8| queues.enter(IpAddr::from([10, 0, 0, last])).now_or_never();
        let places = [enter(1), enter(1), enter(1), enter(2)];
        assert_eq!(places.each_ref().map(Option::is_some), [true, true, false, true]);
        drop(places);
        assert!(enter(1).is_some());
    }
}
