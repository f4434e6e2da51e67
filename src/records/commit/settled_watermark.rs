//! The settled watermark of this broker: the sequence below which it will send no commit request again.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};

use tokio::sync::OwnedSemaphorePermit;

/// Assigns the sequences of this broker's write-ahead objects, and tracks which objects are not settled.
#[derive(Debug, Default)]
pub struct SettledTracker {
    objects: Mutex<Objects>,
}

#[derive(Debug, Default)]
struct Objects {
    last_sequence: u64,
    in_flight: BTreeSet<u64>,
}

/// An object between its sequence and its last commit result. Dropped when no request for it will be sent again.
#[derive(Debug)]
pub struct ObjectInFlight {
    pub sequence: u64,
    tracker: Arc<SettledTracker>,
    /// Limits the objects in flight.
    _permit: OwnedSemaphorePermit,
}

impl SettledTracker {
    /// Begins the next object.
    pub fn begin(self: &Arc<Self>, permit: OwnedSemaphorePermit) -> ObjectInFlight {
        let mut objects = self.objects.lock().expect("no holder panics");
        objects.last_sequence += 1;
        let sequence = objects.last_sequence;
        objects.in_flight.insert(sequence);
        ObjectInFlight { sequence, tracker: self.clone(), _permit: permit }
    }

    /// All objects with lower sequences are settled.
    pub fn watermark(&self) -> u64 {
        let objects = self.objects.lock().expect("no holder panics");
        objects.in_flight.first().copied().unwrap_or(objects.last_sequence + 1)
    }
}

impl Drop for ObjectInFlight {
    fn drop(&mut self) {
        self.tracker.objects.lock().expect("no holder panics").in_flight.remove(&self.sequence);
    }
}

#[cfg(test)]
mod tests {
    use tokio::sync::Semaphore;

    use super::*;

    #[tokio::test]
    async fn the_watermark_is_the_oldest_object_in_flight() {
        let tracker = Arc::new(SettledTracker::default());
        let permits = Arc::new(Semaphore::new(3));
        let begin = async || tracker.begin(permits.clone().acquire_owned().await.unwrap());
        assert_eq!(tracker.watermark(), 1);
        let [first, second, third] = [begin().await, begin().await, begin().await];
        assert_eq!([first.sequence, second.sequence, third.sequence], [1, 2, 3]);
        drop(second);
        assert_eq!(tracker.watermark(), 1);
        drop(first);
        assert_eq!(tracker.watermark(), 3);
        drop(third);
        assert_eq!(tracker.watermark(), 4);
    }
}
