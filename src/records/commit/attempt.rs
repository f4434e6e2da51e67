//! Ends a batch without a sequence when its request ends.
//!
//! A producer repeats a request that has no successful response, possibly at another broker, and then sends newer records.
//! A shard recognizes the first attempt only by its sequence. Without one, that attempt would follow the newer records, and
//! a compacted topic would keep its old value.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::time::Duration;

use milepost_base::simulated::has_mutant;
use milepost_cluster::metadata::{Cluster, slice_of};
use milepost_types::{Partition, ShardId};
use milepost_wire::server::{ConnectionEnd, LATE_AFTER_MAX};
use tokio::time::Instant;

/// The timeout in a request may be 0.
const LATE_AFTER_MIN: Duration = Duration::from_secs(1);

/// A Produce request with `acks=1` or `acks=all`. Its batches without a sequence hold it until they have results.
pub struct Attempt {
    connection: Arc<ConnectionEnd>,
    late_from: Instant,
    /// The timeout of the request, including the wait for admission, in which the broker may miss a close by the client. It does
    /// not count `age`, which after a pause of the process is too high for new requests.
    ends_at: Instant,
}

/// The batches of an [`Attempt`] for one partition.
pub struct PartitionAttempt {
    attempt: Arc<Attempt>,
    may_have_moved: Box<dyn Fn() -> bool + Send + Sync>,
    needs_archive: AtomicBool,
}

impl PartitionAttempt {
    /// `zone` is that of the client.
    pub fn new(
        attempt: Arc<Attempt>,
        cluster: Cluster,
        zone: Option<&str>,
        shard: ShardId,
        partition: Partition,
    ) -> Self {
        let (since, view) = cluster.root().state_machine().serving();
        let is_served_by_other = view.is_served_by_other(cluster.broker_id(), zone, shard, slice_of(&partition));
        let may_have_moved = move || is_served_by_other || cluster.root().state_machine().serving().0 != since;
        PartitionAttempt { attempt, may_have_moved: Box::new(may_have_moved), needs_archive: AtomicBool::new(false) }
    }

    /// Whether Metadata may have named another broker as the leader of the partition to the client, at any time since the request.
    pub fn may_have_moved(&self) -> bool {
        (self.may_have_moved)()
    }

    /// See [`Attempt::is_outdated`]. After any close, the client also continues at once if another broker serves the partition.
    pub fn is_outdated(&self, is_awaited: bool) -> bool {
        self.attempt.is_outdated(is_awaited)
            || self.may_have_moved() && self.attempt.connection.is_closed_by_client() && !has_mutant("attempts")
    }

    pub fn has_same_connection(&self, other: &PartitionAttempt) -> bool {
        Arc::ptr_eq(&self.attempt.connection, &other.attempt.connection)
    }

    /// Whether a restore may leave the batches out until the log archive has them (`metadata/service_epoch.rs`).
    pub fn needs_archive(&self) -> bool {
        self.needs_archive.load(SeqCst)
    }

    pub fn mark_needs_archive(&self) {
        self.needs_archive.store(true, SeqCst);
    }
}

impl Attempt {
    /// `timeout` is that of the request, which may have waited for `age` already.
    pub fn new(connection: Arc<ConnectionEnd>, timeout: Duration, age: Duration) -> Attempt {
        let late_after = timeout.clamp(LATE_AFTER_MIN, LATE_AFTER_MAX);
        let now = Instant::now();
        Attempt {
            connection,
            late_from: now + late_after.saturating_sub(age),
            ends_at: now + timeout.max(LATE_AFTER_MAX),
        }
    }

    /// Whether a retry may have overtaken this attempt. `is_awaited` is false once the request has ended.
    pub fn is_outdated(&self, is_awaited: bool) -> bool {
        let has_ended = !is_awaited || Instant::now() >= self.ends_at;
        ((self.report_if_late() && has_ended) || self.connection.is_given_up()) && !has_mutant("attempts")
    }

    /// Whether the client has left the connection, and may have repeated its requests at another broker.
    pub fn is_given_up(&self) -> bool {
        self.connection.is_given_up()
    }

    fn report_if_late(&self) -> bool {
        let is_late = Instant::now() >= self.late_from;
        if is_late {
            self.connection.mark_late();
        }
        is_late
    }
}

impl Drop for Attempt {
    fn drop(&mut self) {
        self.report_if_late();
    }
}

#[cfg(test)]
impl Attempt {
    /// On a new connection.
    fn for_tests() -> (Arc<Attempt>, Arc<ConnectionEnd>) {
        let connection = milepost_wire::server::ConnectionState::new([127, 0, 0, 1].into(), "test".into()).end;
        (Arc::new(Attempt::new(connection.clone(), Duration::from_secs(30), Duration::ZERO)), connection)
    }
}

#[cfg(test)]
impl PartitionAttempt {
    /// On a new connection.
    pub(super) fn for_tests(may_have_moved: bool) -> (Arc<PartitionAttempt>, Arc<ConnectionEnd>) {
        let (attempt, connection) = Attempt::for_tests();
        let may_have_moved = Box::new(move || may_have_moved);
        (Arc::new(PartitionAttempt { attempt, may_have_moved, needs_archive: AtomicBool::new(false) }), connection)
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::advance;

    use super::*;

    fn next_on(connection: &Arc<ConnectionEnd>, age: Duration) -> Attempt {
        Attempt::new(connection.clone(), Duration::from_secs(30), age)
    }

    #[tokio::test(start_paused = true)]
    async fn a_late_attempt_lasts_as_long_as_its_client_waits() {
        let (attempt, _) = Attempt::for_tests();
        advance(2 * LATE_AFTER_MAX).await;
        assert!(!attempt.is_outdated(true));
        assert!(attempt.is_outdated(false));
    }

    #[tokio::test(start_paused = true)]
    async fn an_attempt_ends_with_its_timeout_also_if_it_is_not_accepted_yet() {
        let (attempt, _) = Attempt::for_tests();
        advance(Duration::from_secs(29)).await;
        assert!(!attempt.is_outdated(true));
        advance(Duration::from_secs(1)).await;
        assert!(attempt.is_outdated(true));
    }

    #[tokio::test(start_paused = true)]
    async fn a_close_by_the_client_ends_an_attempt_only_when_it_is_late() {
        let (attempt, connection) = Attempt::for_tests();
        connection.mark_closed_by_client();
        advance(LATE_AFTER_MAX - Duration::from_millis(1)).await;
        assert!(!attempt.is_outdated(true) && !attempt.is_outdated(false));
        advance(Duration::from_millis(1)).await;
        assert!(attempt.is_outdated(true));
    }

    #[test]
    fn a_close_by_the_client_ends_an_attempt_at_once_if_another_broker_serves_the_partition() {
        for is_served_by_other in [false, true] {
            let (attempt, connection) = PartitionAttempt::for_tests(is_served_by_other);
            assert!(!attempt.is_outdated(true));
            connection.mark_closed_by_client();
            assert_eq!(attempt.is_outdated(true), is_served_by_other);
        }
    }

    #[test]
    fn a_close_by_the_broker_ends_an_attempt_at_once() {
        let (attempt, connection) = Attempt::for_tests();
        connection.mark_closed_by_broker();
        assert!(attempt.is_outdated(true));
    }

    #[tokio::test(start_paused = true)]
    async fn a_client_that_gives_up_one_request_gives_up_the_later_ones() {
        let (_, connection) = Attempt::for_tests();
        drop(next_on(&connection, LATE_AFTER_MAX));
        connection.mark_closed_by_client();
        assert!(next_on(&connection, Duration::ZERO).is_outdated(true));
        advance(Duration::from_secs(60)).await;
        assert!(next_on(&connection, Duration::ZERO).is_outdated(true));
    }

    #[tokio::test(start_paused = true)]
    async fn a_request_that_was_late_long_ago_does_not_count() {
        let (_, connection) = Attempt::for_tests();
        drop(next_on(&connection, LATE_AFTER_MAX));
        advance(Duration::from_secs(60)).await;
        connection.mark_closed_by_client();
        assert!(!next_on(&connection, Duration::ZERO).is_outdated(false));
    }
}
