use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::task::{Wake, Waker};

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use crate::server::memory_pool::ChargeTarget::{Arrived, Complete};
use crate::server::memory_pool::{ChargeTarget, MemoryClaim, MemoryPool};

struct Woken(AtomicBool);

impl Wake for Woken {
    fn wake(self: Arc<Self>) {
        self.0.store(true, Relaxed);
    }
}

struct TestRequest {
    claim: MemoryClaim,
    woken: Arc<Woken>,
}

impl TestRequest {
    fn new(pool: &MemoryPool, id: u64, client: u8, bytes: usize) -> TestRequest {
        let client = IpAddr::from(Ipv4Addr::new(127, 0, 0, client));
        TestRequest { claim: pool.claim(id, client, bytes), woken: Arc::new(Woken(AtomicBool::new(true))) }
    }

    fn charge(&mut self, pool: &mut MemoryPool, wanted: ChargeTarget) -> bool {
        self.woken.0.store(false, Relaxed);
        pool.charge(&mut self.claim, wanted, &Waker::from(self.woken.clone()))
    }

    fn is_woken(&self) -> bool {
        self.woken.0.load(Relaxed)
    }
}

/// Several clients send frames of many sizes in pieces, and some cancel. A request runs only when it is woken.
fn run_to_the_end(seed: u64) {
    let mut random = StdRng::seed_from_u64(seed);
    let capacity = random.random_range(100..2000);
    let mut pool = MemoryPool::new(capacity, 100);
    let count = random.random_range(1..80);
    let clients = random.random_range(1..10);
    // Each request with the number of bytes that have arrived.
    let mut arriving: Vec<(TestRequest, usize)> = Vec::new();
    for id in 0..count {
        let bytes = if random.random_bool(0.5) { 100 } else { random.random_range(1..=100) };
        arriving.push((TestRequest::new(&pool, id, random.random_range(0..clients), bytes), 0));
    }
    let mut handled = Vec::new();
    while !arriving.is_empty() || !handled.is_empty() {
        let runnable: Vec<usize> = (0..arriving.len()).filter(|&at| arriving[at].0.is_woken()).collect();
        if !handled.is_empty() && (runnable.is_empty() || random.random_bool(0.2)) {
            let claim = handled.swap_remove(random.random_range(0..handled.len()));
            pool.release(&claim);
            continue;
        }
        assert!(!runnable.is_empty(), "seed {seed}: {} requests never continue", arriving.len());
        let at = runnable[random.random_range(0..runnable.len())];
        let (request, arrived) = &mut arriving[at];
        if random.random_bool(0.02) {
            pool.release(&request.claim);
            arriving.swap_remove(at);
            continue;
        }
        *arrived = (*arrived).max(request.claim.bytes + random.random_range(1..30)).min(request.claim.bytes_max);
        let is_complete = *arrived == request.claim.bytes_max;
        let charged = request.charge(&mut pool, if is_complete { Complete } else { Arrived(*arrived) });
        assert!(pool.used() <= capacity, "seed {seed}");
        if charged && is_complete {
            handled.push(arriving.swap_remove(at).0.claim);
        } else if charged {
            request.woken.0.store(true, Relaxed);
        }
    }
    assert!(pool.is_unused(), "seed {seed}");
}

#[test]
fn every_frame_can_be_completed_and_all_memory_is_released() {
    (0..1000).for_each(run_to_the_end);
}

#[test]
fn above_a_quarter_only_the_oldest_incomplete_frames_grow_and_complete_requests_overtake_them() {
    let mut pool = MemoryPool::new(400, 100);
    let mut frames: Vec<TestRequest> = (0..30).map(|id| TestRequest::new(&pool, id, id as u8, 100)).collect();
    let charged = frames.iter_mut().map(|frame| frame.charge(&mut pool, Arrived(10)));
    // Ten frames fill a quarter of the pool. Two more are favoured, because half of the pool can hold them when they
    // are complete.
    assert_eq!(charged.collect::<Vec<_>>(), [[true; 12].as_slice(), &[false; 18]].concat());
    assert!(!frames[0].charge(&mut pool, Arrived(50)));
    assert!(TestRequest::new(&pool, 99, 99, 100).charge(&mut pool, Complete));
    assert!(frames[10].charge(&mut pool, Complete));
    assert!(frames[0].is_woken() && !frames[12].is_woken(), "the oldest is next");
    assert!(frames[0].charge(&mut pool, Complete));
}

#[test]
fn while_others_wait_a_client_gets_at_most_a_quarter() {
    let mut pool = MemoryPool::new(400, 10);
    let waits = |pool: &mut MemoryPool, id, client| {
        let mut request = TestRequest::new(pool, id, client, 10);
        (!request.charge(pool, Complete)).then_some(request)
    };
    // Clients 1 and 2 fill the pool.
    for id in 0..40 {
        assert!(waits(&mut pool, id, 1 + id as u8 % 2).is_none());
    }
    let mut greedy: Vec<TestRequest> = (40..60).map(|id| waits(&mut pool, id, 1).unwrap()).collect();
    let mut modest: Vec<TestRequest> = (60..75).map(|id| waits(&mut pool, id, 3).unwrap()).collect();
    let client = |client| IpAddr::from(Ipv4Addr::new(127, 0, 0, client));
    // Client 2 releases its memory. The newer requests of client 3 are served first, up to a quarter of the pool.
    for served in 0..10 {
        pool.release(&MemoryClaim { id: served, client: client(2), bytes: 10, bytes_max: 10 });
        assert!(modest[served as usize].is_woken() && greedy.iter().all(|request| !request.is_woken()));
        assert!(modest[served as usize].charge(&mut pool, Complete));
    }
    // Client 3 holds a quarter now, so its other requests come after the older ones of client 1.
    pool.release(&MemoryClaim { id: 10, client: client(2), bytes: 10, bytes_max: 10 });
    assert!(modest[10..].iter_mut().all(|request| request.is_woken() && !request.charge(&mut pool, Complete)));
    assert!(greedy[0].is_woken() && greedy[0].charge(&mut pool, Complete));
}

#[test]
fn a_single_client_leaves_a_quarter_for_others() {
    let mut pool = MemoryPool::new(400, 10);
    let charged = (0..100).filter(|&id| TestRequest::new(&pool, id, 1, 10).charge(&mut pool, Complete)).count();
    assert_eq!(charged, 30);
    assert!(TestRequest::new(&pool, 100, 2, 10).charge(&mut pool, Complete));
}

#[test]
fn a_single_client_gets_three_quarters_also_if_its_frames_arrive_in_pieces() {
    let mut pool = MemoryPool::new(400, 10);
    let charged = (0..100).take_while(|&id| {
        let mut request = TestRequest::new(&pool, id, 1, 10);
        request.charge(&mut pool, Arrived(5)) && request.charge(&mut pool, Complete)
    });
    assert_eq!(charged.count(), 30);
}

#[test]
fn stalled_frames_of_a_client_with_much_memory_do_not_delay_frames_of_others() {
    let mut pool = MemoryPool::new(400, 100);
    assert!(TestRequest::new(&pool, 0, 1, 100).charge(&mut pool, Complete));
    let stalled = (1..100).filter(|&id| TestRequest::new(&pool, id, 1, 10).charge(&mut pool, Arrived(5)));
    assert_eq!(stalled.count(), 2);
    let mut other = TestRequest::new(&pool, 100, 2, 100);
    assert!(other.charge(&mut pool, Arrived(50)) && other.charge(&mut pool, Complete));
}

#[test]
fn a_client_that_has_released_its_memory_is_served_by_age_again() {
    let mut pool = MemoryPool::new(400, 10);
    let mut held: Vec<TestRequest> = (0..40).map(|id| TestRequest::new(&pool, id, 1 + id as u8 % 2, 10)).collect();
    assert!(held.iter_mut().all(|request| request.charge(&mut pool, Complete)));
    let mut greedy = TestRequest::new(&pool, 40, 1, 10);
    assert!(!greedy.charge(&mut pool, Complete));
    let mut modest: Vec<TestRequest> = (41..60).map(|id| TestRequest::new(&pool, id, id as u8, 10)).collect();
    assert!(modest.iter_mut().all(|request| !request.charge(&mut pool, Complete)));
    // Client 1 holds 200 bytes and releases all but an eighth of the pool.
    for (request, next) in held.iter().step_by(2).zip(&mut modest).take(14) {
        pool.release(&request.claim);
        assert!(next.charge(&mut pool, Complete) && !greedy.is_woken());
    }
    pool.release(&held[28].claim);
    assert!(greedy.is_woken() && greedy.charge(&mut pool, Complete));
}
