//! Producers behind a window, with a store in paused time.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use futures::FutureExt;
use tokio::task::JoinSet;
use tokio::time::{interval, sleep};

use super::*;

const MIB: u64 = 1 << 20;
const SECOND: Duration = Duration::from_secs(1);
const STEP: Duration = Duration::from_millis(10);

/// All PUTs share a link equally.
#[derive(Default)]
struct Store {
    latency_ms: AtomicU64,
    /// 0 for no limit.
    bytes_per_second: AtomicU64,
    /// Each such PUT is throttled. 0 for none.
    fails_every: AtomicU64,
    attempts: AtomicU64,
    stored: AtomicU64,
    transfers: Arc<()>,
}

impl Store {
    async fn put(&self, len: u64) -> Result<(), StorageError> {
        sleep(Duration::from_millis(self.latency_ms.load(Relaxed))).await;
        if (self.attempts.fetch_add(1, Relaxed) + 1).is_multiple_of(self.fails_every.load(Relaxed)) {
            return Err(StorageError::retryable("put", "SlowDown"));
        }
        let (transfers, mut left) = (self.transfers.clone(), len as f64);
        while let rate @ 1.. = self.bytes_per_second.load(Relaxed)
            && left > 0.0
        {
            sleep(STEP).await;
            left -= rate as f64 * STEP.as_secs_f64() / (Arc::strong_count(&transfers) - 1) as f64;
        }
        self.stored.fetch_add(len, Relaxed);
        Ok(())
    }
}

#[derive(Default)]
struct Broker {
    window: Arc<PutWindow>,
    store: Arc<Store>,
    uploads: JoinSet<()>,
}

impl Broker {
    fn with_latency(ms: u64) -> Broker {
        let broker = Broker::default();
        broker.store.latency_ms.store(ms, Relaxed);
        broker
    }

    /// Offers objects of this length at this rate, and returns the part of the offered bytes that was stored in that time.
    async fn offer(&mut self, len: u64, bytes_per_second: u64, time: Duration) -> f64 {
        let stored = self.store.stored.load(Relaxed);
        let mut ticks = interval(Duration::from_secs_f64(len as f64 / bytes_per_second as f64));
        let producing = async {
            loop {
                ticks.tick().await;
                let admitted = self.window.admit(len as usize).await;
                let (turn, store) = (self.window.enter(len as usize), self.store.clone());
                self.uploads.spawn(async move {
                    let _admitted = admitted;
                    while turn.wait().then(|()| turn.attempt(transfer_timeout(len), store.put(len))).await.is_err() {}
                });
            }
        };
        let _ = timeout(time, producing).await;
        (self.store.stored.load(Relaxed) - stored) as f64 / bytes_per_second as f64 / time.as_secs_f64()
    }

    fn is_saturated(&self) -> bool {
        self.window.saturation.is_saturated()
    }
}

#[tokio::test(start_paused = true)]
async fn a_gib_per_second_passes_with_puts_of_200_ms() {
    let mut broker = Broker::with_latency(200);
    broker.offer(7 * MIB, 1024 * MIB, SECOND).await;
    assert!(broker.offer(7 * MIB, 1024 * MIB, 10 * SECOND).await > 0.99);
    assert!(!broker.is_saturated());
}

#[tokio::test(start_paused = true)]
async fn a_tenfold_burst_after_an_idle_hour_does_not_wait() {
    for rate in [MIB, 100 * MIB] {
        let mut broker = Broker::with_latency(200);
        broker.offer(rate / 20, rate, 10 * SECOND).await;
        sleep(3600 * SECOND).await;
        // The PUTs of the last 200 ms have not ended.
        assert!(broker.offer(rate / 20, 10 * rate, SECOND).await > 0.79);
    }
}

#[tokio::test(start_paused = true)]
async fn latency_and_single_failures_do_not_limit_the_rate() {
    for (latency_ms, fails_every) in [(1_500, 0), (3_000, 0), (4_500, 0), (200, 4), (200, 100)] {
        let mut broker = Broker::with_latency(latency_ms);
        broker.store.fails_every.store(fails_every, Relaxed);
        broker.offer(MIB / 2, 10 * MIB, 10 * SECOND).await;
        assert!(broker.offer(MIB / 2, 10 * MIB, 30 * SECOND).await > 0.97, "{latency_ms} ms, {fails_every}");
        assert!(!broker.is_saturated(), "{latency_ms} ms, {fails_every}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_store_that_becomes_slower_than_the_time_limit_keeps_its_throughput() {
    let mut broker = Broker::with_latency(40);
    broker.offer(MIB / 2, 2 * MIB, 120 * SECOND).await;
    broker.store.latency_ms.store(6_000, Relaxed);
    broker.offer(MIB / 2, 2 * MIB, 15 * SECOND).await;
    let share = broker.offer(MIB / 2, 2 * MIB, 60 * SECOND).await;
    assert!(share > 0.9, "{share}");
}

#[tokio::test(start_paused = true)]
async fn a_slow_store_keeps_the_throughput_of_a_load_that_began_after_an_idle_time() {
    let mut broker = Broker::with_latency(40);
    sleep(600 * SECOND).await;
    broker.offer(MIB / 8, 2 * MIB, 3 * SECOND).await;
    broker.store.latency_ms.store(5_500, Relaxed);
    broker.offer(MIB / 8, 2 * MIB, 15 * SECOND).await;
    let share = broker.offer(MIB / 8, 2 * MIB, 60 * SECOND).await;
    assert!(share > 0.9, "{share}");
}

#[tokio::test(start_paused = true)]
async fn a_slow_store_has_its_throughput_again_after_an_outage() {
    let mut broker = Broker::with_latency(4_200);
    broker.offer(MIB / 2, 2 * MIB, 120 * SECOND).await;
    broker.store.fails_every.store(1, Relaxed);
    broker.offer(MIB / 2, 2 * MIB, 8 * SECOND).await;
    broker.store.fails_every.store(0, Relaxed);
    broker.offer(MIB / 2, 2 * MIB, 10 * SECOND).await;
    let share = broker.offer(MIB / 2, 2 * MIB, 30 * SECOND).await;
    assert!(share > 0.9, "{share}");
}

#[tokio::test(start_paused = true)]
async fn a_link_that_loses_most_of_its_capacity_stays_useful() {
    for divisor in [2, 4, 20] {
        let mut broker = Broker::with_latency(40);
        broker.offer(MIB, 20 * MIB, 120 * SECOND).await;
        broker.store.bytes_per_second.store(20 * MIB / divisor, Relaxed);
        broker.offer(MIB, 20 * MIB, 30 * SECOND).await;
        let useful = broker.offer(MIB, 20 * MIB, 200 * SECOND).await * divisor as f64;
        assert!(useful > 0.85, "{useful} of the link divided by {divisor}");
        let latency = broker.window.state().last_success.latency;
        assert!(latency < 10 * SECOND, "{latency:?} with the link divided by {divisor}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_link_that_needs_several_time_limits_for_one_object_stays_useful() {
    for seconds in [8, 15, 25] {
        let mut broker = Broker::with_latency(40);
        broker.offer(MIB, MIB, 30 * SECOND).await;
        broker.store.bytes_per_second.store(MIB / seconds, Relaxed);
        let useful = broker.offer(MIB, MIB, 300 * SECOND).await * seconds as f64;
        assert!(useful > 0.8, "{useful} with {seconds} s for an object");
        assert!(broker.window.saturation.has_backlog() && broker.window.saturation.is_storing());
    }
}

#[tokio::test(start_paused = true)]
async fn each_timeout_doubles_the_time_of_the_oldest_put_unless_the_whole_store_is_silent() {
    for (is_silent, expected) in [(false, [10, 20, 30, 30]), (true, [10, 5, 5, 5])] {
        let window = Arc::<PutWindow>::default();
        if is_silent {
            window.saturation.record_response();
            sleep(10 * SECOND).await;
        }
        let turn = window.enter(MIB as usize);
        for seconds in expected {
            let started = Instant::now();
            let deadline = started + 15 * SECOND;
            turn.attempt_until::<()>(transfer_timeout(MIB), deadline, std::future::pending()).await.unwrap_err();
            assert_eq!(started.elapsed().as_secs(), seconds);
        }
    }
}

#[tokio::test(start_paused = true)]
async fn an_overloaded_link_stays_busy_with_puts_that_succeed() {
    for (len, link, factor) in [(MIB, 5 * MIB, 2), (MIB, 5 * MIB, 10), (7 * MIB, 5 * MIB, 100), (MIB / 8, MIB / 4, 3)] {
        let mut broker = Broker::with_latency(40);
        broker.store.bytes_per_second.store(link, Relaxed);
        let useful = broker.offer(len, factor * link, 100 * SECOND).await * factor as f64;
        assert!(useful > 0.85, "{useful} of {link} with objects of {len} and {factor} times the load");
        assert!(broker.is_saturated());
    }
}

#[tokio::test(start_paused = true)]
async fn the_first_puts_of_a_burst_are_not_wasted() {
    let mut broker = Broker::with_latency(40);
    broker.store.bytes_per_second.store(MIB, Relaxed);
    let useful = broker.offer(2 * MIB, 8 * MIB, 10 * SECOND).await * 8.0;
    assert!(useful > 0.75, "{useful}");
}

#[tokio::test(start_paused = true)]
async fn a_burst_that_is_admitted_at_once_is_stored_in_order() {
    let mut broker = Broker::with_latency(40);
    broker.store.bytes_per_second.store(MIB, Relaxed);
    // The log archive stores a small object each second, so the store does not seem to hang.
    let saturation = broker.window.saturation.clone();
    tokio::spawn(async move {
        loop {
            saturation.record(100, STEP, false);
            sleep(SECOND).await;
        }
    });
    broker.offer(2 * MIB, 40 * MIB, SECOND).await;
    sleep(24 * SECOND).await;
    let stored = broker.store.stored.load(Relaxed);
    assert!(stored >= 8 * MIB, "{stored}");
}

#[tokio::test(start_paused = true)]
async fn a_put_that_hangs_in_a_backlog_is_interrupted() {
    for is_overtaken in [true, false] {
        let (window, started) = (Arc::<PutWindow>::default(), Instant::now());
        let [hanging, later, _waiting] = [1_000, 1_000, INITIAL_BYTES].map(|len| window.enter(len));
        let limit = transfer_timeout(1_000);
        let overtake = async {
            sleep(SECOND).await;
            if is_overtaken {
                later.attempt(limit, std::future::ready(Ok(()))).await.unwrap();
            }
        };
        tokio::join!(hanging.attempt::<()>(limit, std::future::pending()), overtake).0.unwrap_err();
        assert_eq!(started.elapsed(), if is_overtaken { limit } else { 2 * limit });
    }
}

#[tokio::test(start_paused = true)]
async fn while_no_put_ends_only_the_oldest_is_hedged() {
    let window = Arc::<PutWindow>::default();
    let [oldest, second, third] = [100; 3].map(|len| window.enter(len));
    sleep(STEP).await;
    assert_eq!([&oldest, &second].map(Turn::is_link_busy), [false, true]);
    third.attempt(SECOND, std::future::ready(Ok(()))).await.unwrap();
    assert!(!second.is_link_busy());
}

#[tokio::test(start_paused = true)]
async fn no_put_of_a_backlog_is_hedged_even_if_it_runs_alone() {
    let window = Arc::<PutWindow>::default();
    let _admitted = window.admit(INITIAL_BYTES).await;
    let first = window.enter(100);
    assert!(!first.is_link_busy());
    first.attempt(2 * OVERDUE_MIN, sleep(OVERDUE_MIN).map(Ok)).await.unwrap();
    drop(first);
    assert!(window.enter(100).is_link_busy());
}

#[tokio::test(start_paused = true)]
async fn a_link_that_carries_much_less_than_usual_is_not_saturated() {
    let mut broker = Broker::with_latency(40);
    broker.offer(MIB, 20 * MIB, 60 * SECOND).await;
    broker.store.bytes_per_second.store(MIB, Relaxed);
    broker.offer(MIB, 20 * MIB, 20 * SECOND).await;
    assert!(!broker.is_saturated());
    broker.offer(MIB, 20 * MIB, 20 * SECOND).await;
    assert!(broker.window.saturation.has_backlog() && !broker.is_saturated(), "compaction must wait all the same");
}

#[tokio::test(start_paused = true)]
async fn a_light_load_neither_waits_for_a_slow_store_nor_saturates_it() {
    let mut broker = Broker::with_latency(4_500);
    broker.offer(1_000, 10_000, 10 * SECOND).await;
    assert!(broker.offer(1_000, 10_000, 30 * SECOND).await > 0.99);
    assert!(!broker.is_saturated());
}

#[tokio::test(start_paused = true)]
async fn several_failures_in_a_row_let_the_oldest_upload_go_first_until_nothing_waits() {
    let window = Arc::<PutWindow>::default();
    let [oldest, second, third] = [100; 3].map(|len| window.enter(len));
    let may_run = |turn: &Turn| turn.wait().now_or_never().is_some();
    for _ in 0..=FAILURES_MAX {
        assert!(may_run(&third));
        let failed = std::future::ready(Err::<(), _>(StorageError::retryable("put", "SlowDown")));
        third.attempt(SECOND, failed).await.unwrap_err();
    }
    assert_eq!([&oldest, &second, &third].map(may_run), [true, false, false]);
    assert!(oldest.is_link_busy());
    drop(oldest);
    assert_eq!([&second, &third].map(may_run), [true, false]);
    drop(second);
    third.attempt(SECOND, std::future::ready(Ok(()))).await.unwrap();
    assert!(may_run(&window.enter(INITIAL_BYTES / 2)));
}

#[tokio::test(start_paused = true)]
async fn late_uploads_that_are_given_up_close_the_window() {
    let mut broker = Broker::with_latency(40);
    broker.offer(MIB, 4 * MIB, 10 * SECOND).await;
    broker.store.latency_ms.store(4_000, Relaxed);
    broker.offer(MIB, 4 * MIB, 5 * SECOND).await;
    while broker.uploads.join_next().await.is_some() {}
    let turns = [MIB as usize; 12].map(|len| broker.window.enter(len));
    sleep(ASSURED_TIME_MAX).await;
    assert!(turns[0].give_up().is_none(), "the store may be slow");
    sleep(STEP).await;
    assert!(turns.into_iter().all(|turn| turn.give_up().is_some()));
    let [_oldest, second] = [MIB as usize; 2].map(|len| broker.window.enter(len));
    assert!(second.wait().now_or_never().is_none());
}

#[tokio::test(start_paused = true)]
async fn a_request_is_admitted_if_it_fits_or_is_one_of_the_first() {
    let limit = INITIAL_BYTES;
    for (len, count) in [(limit / 4, 4), (limit / 4 + 1, 3), (limit - 1, 2), (2 * limit, 1)] {
        let window = Arc::<PutWindow>::default();
        let admitted = Vec::from_iter((0..5).map_while(|_| window.admit(len).now_or_never()));
        assert_eq!(admitted.len(), count, "{len}");
        drop(admitted);
        assert_eq!(window.state().admitted, 0);
    }
}

#[tokio::test(start_paused = true)]
async fn only_an_upload_in_a_backlog_that_moves_outlasts_its_deadline() {
    let (window, deadline) = (Arc::<PutWindow>::default(), Instant::now());
    let [first, second] = [INITIAL_BYTES; 2].map(|len| window.enter(len));
    sleep(OVERDUE_MIN).await;
    assert_eq!(second.extend(deadline), deadline);
    first.attempt(SECOND, std::future::ready(Ok(()))).await.unwrap();
    assert_eq!(second.extend(deadline), deadline + BACKLOG_GRACE);
    assert_eq!(window.enter(1).extend(deadline), deadline);
}
