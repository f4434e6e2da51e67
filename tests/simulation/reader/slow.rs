//! Consumers that pause between their requests. They run after the faults, while no other reader of their partitions fills
//! the caches.
//!
//! S1: each partition with records advances within a few requests, whichever zone has written them.

use std::time::Duration;

use kafka_protocol::messages::FetchRequest;
use tokio::time::{Instant, sleep};

use super::BrokerReader;

const PAUSE: Duration = Duration::from_millis(400);
/// A response that takes this long has waited for the store. A request from the time of the faults may still hang there.
const STORE_WAIT: Duration = Duration::from_millis(500);
/// Consecutive responses that may leave out a partition with records.
const MISSES_MAX: i32 = 2;
/// In a session, each batch of this partition is above its byte limit. So it has to wait until it is read first.
const LIMITED_PARTITION: i32 = 1;

impl BrokerReader {
    /// Until production has ended. Every second broker gets a fetch session.
    pub(super) async fn tail_slowly(&mut self) {
        let cluster = self.cluster.clone();
        let partitions = cluster.setup.partitions();
        let has_session = self.broker % 2 == 0;
        let mut misses: Vec<i32> = vec![0; partitions as usize];
        let (mut session_id, mut epoch) = (0, 0);
        while cluster.is_producing.get() && !cluster.is_removed(self.broker) {
            sleep(PAUSE).await;
            let before: Vec<i64> = (0..partitions).map(|partition| self.position(partition)).collect();
            let request = if has_session { self.session_request(session_id, epoch) } else { self.fetch_request() };
            let started = Instant::now();
            let result = self.send_fetch(&request).await;
            if result.is_err() || !cluster.has_recovered() || started.elapsed() >= STORE_WAIT {
                misses.fill(0);
            }
            session_id = result.unwrap_or(0);
            epoch = if session_id == 0 { 0 } else { epoch + 1 };
            for partition in 0..partitions {
                let position = self.position(partition);
                let has_records = self.watermarks.get(&partition).is_some_and(|(high, _)| position < *high);
                let count = &mut misses[partition as usize];
                *count = if has_records && position == before[partition as usize] { *count + 1 } else { 0 };
                let turns = if has_session && partition == LIMITED_PARTITION { partitions } else { 0 };
                if *count > MISSES_MAX + turns {
                    self.report_violation(format!("S1: partition {partition} is at {position} for {count} requests"));
                }
            }
        }
    }

    fn session_request(&self, session_id: i32, epoch: i32) -> FetchRequest {
        let mut request = self.fetch_request().with_session_id(session_id).with_session_epoch(epoch);
        request.topics[0].partitions[LIMITED_PARTITION as usize].partition_max_bytes = 1;
        request
    }
}
