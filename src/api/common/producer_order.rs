//! The order of a transactional producer's requests on this broker.
//!
//! Below transaction version 2, a request does not name its transaction. So one that waits, for example for markers, must
//! not be overtaken: a client that has lost its connection repeats EndTxn on a new one and begins its next transaction,
//! which the first EndTxn would end.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use milepost_types::Producer;
use tokio::sync::Semaphore;

/// Transactional id, producer id and epoch. The requests of a fenced producer do not delay its successor.
type Key = (String, i64, i16);

/// A queue for each producer with requests in progress, and its length.
#[derive(Default)]
pub struct ProducerOrder(Mutex<BTreeMap<Key, (Arc<Semaphore>, usize)>>);

impl ProducerOrder {
    /// Runs the request after the earlier ones of the producer. The first poll takes its place in the queue.
    pub async fn run<R>(&self, id: &str, producer: Producer, request: impl Future<Output = R>) -> R {
        let place = Place { order: self, key: (id.to_owned(), producer.id, producer.epoch) };
        let queue = {
            let mut queues = self.0.lock().expect("no holder panics");
            let (queue, len) = queues.entry(place.key.clone()).or_insert_with(|| (Arc::new(Semaphore::new(1)), 0));
            *len += 1;
            queue.clone()
        };
        let _permit = queue.acquire().await.expect("never closed");
        request.await
    }
}

/// Removes a queue with its last request, also if that is cancelled.
struct Place<'a> {
    order: &'a ProducerOrder,
    key: Key,
}

impl Drop for Place<'_> {
    fn drop(&mut self) {
        let mut queues = self.order.0.lock().expect("no holder panics");
        match queues.get_mut(&self.key) {
            Some((_, len)) if *len > 1 => *len -= 1,
            _ => drop(queues.remove(&self.key)),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::future::{pending, ready};

    use futures::FutureExt;

    use super::*;

    #[test]
    fn requests_wait_only_for_earlier_ones_of_their_producer_and_leave_no_state() {
        let order = ProducerOrder::default();
        let producer = Producer { id: 7, epoch: 0 };
        let mut first = order.run("x", producer, pending::<()>()).boxed();
        let [mut second, mut cancelled, mut last] = [(); 3].map(|()| order.run("x", producer, ready(())).boxed());
        for request in [&mut first, &mut second, &mut cancelled, &mut last] {
            assert_eq!(request.now_or_never(), None);
        }
        assert_eq!(order.run("y", producer, ready(())).now_or_never(), Some(()));
        assert_eq!(order.run("x", Producer { epoch: 1, ..producer }, ready(())).now_or_never(), Some(()));
        drop((first, cancelled));
        assert_eq!(last.as_mut().now_or_never(), None);
        assert_eq!([second.now_or_never(), last.now_or_never()], [Some(()); 2]);
        assert!(order.0.lock().unwrap().is_empty());
    }
}
