//! Budgets, limits, and closing of connections.

use std::net::IpAddr;
use std::sync::atomic::{AtomicU8, Ordering::Relaxed};
use std::time::Duration;

use bytes::Bytes;
use tokio::io::AsyncWriteExt;
use tokio::time::{Instant, sleep, timeout};

use super::*;

#[tokio::test]
async fn no_frame_is_read_beyond_the_memory_budget() {
    let limits = ServerLimits { memory_bytes_max: 200_000, ..ServerLimits::default() };
    let (running, mut calls) = TestServer::scripted(limits).await;
    let mut first = running.client().await;
    let mut second = running.client().await;
    let produce = frame(0, 3, 1, &[0; 60_000]);
    first.write_all(&produce).await.unwrap();
    let call = calls.recv().await.unwrap();
    second.write_all(&produce).await.unwrap();
    running.until(|metrics| metrics.memory_waits.load(Relaxed) == 1).await;
    assert!(calls.try_recv().is_err());
    call.respond(b"");
    assert_eq!(read_response(&mut first).await.0, 1);
    calls.recv().await.unwrap().respond(b"");
    assert_eq!(read_response(&mut second).await.0, 1);
}

#[tokio::test]
async fn a_long_poll_holds_little_request_memory() {
    let limits = ServerLimits { memory_bytes_max: 400_000, ..ServerLimits::default() };
    let (running, mut calls) = TestServer::scripted(limits).await;
    let mut waiting = Vec::new();
    for round in 0..20 {
        let mut client = running.client().await;
        client.write_all(&frame(1, 4, round, &[0; 900])).await.unwrap();
        waiting.push((client, calls.recv().await.unwrap()));
    }
    assert_eq!(running.server.metrics().memory_waits.load(Relaxed), 0);
}

#[tokio::test]
async fn a_large_waiting_request_holds_little_request_memory() {
    let limits = ServerLimits { memory_bytes_max: 2_000_000, ..ServerLimits::default() };
    let (running, mut calls) = TestServer::scripted(limits).await;
    let mut joining = running.client().await;
    let mut good = running.client().await;
    joining.write_all(&frame(11, 2, 1, &[0; 100_000])).await.unwrap();
    let join = calls.recv().await.unwrap();
    good.write_all(&frame(0, 3, 2, &[0; 500_000])).await.unwrap();
    calls.recv().await.unwrap().respond(b"");
    assert_eq!(read_response(&mut good).await.0, 2);
    join.respond(b"");
    assert_eq!(read_response(&mut joining).await.0, 1);
    assert_eq!(running.server.metrics().memory_waits.load(Relaxed), 0);
}

#[tokio::test]
async fn the_size_of_requests_other_than_produce_follows_the_memory() {
    for (memory_bytes_max, bytes_max) in [(256 << 20, 4 << 20), (1920 << 20, 10 << 20)] {
        let (running, mut calls) =
            TestServer::scripted(ServerLimits { memory_bytes_max, ..ServerLimits::default() }).await;
        // The length of a frame does not count its own four bytes.
        let header_bytes = frame(14, 2, 1, b"").len() - 4;
        let mut client = running.client().await;
        client.write_all(&frame(14, 2, 1, &vec![0; bytes_max - header_bytes])).await.unwrap();
        calls.recv().await.unwrap().respond(b"");
        assert_eq!(read_response(&mut client).await.0, 1);
        client.write_all(&frame(14, 2, 2, &vec![0; bytes_max - header_bytes + 1])[..100]).await.unwrap();
        assert!(closed(&mut client).await);
    }
}

/// Starts requests other than Produce only when the test adds a permit.
struct DecodingGate(mpsc::UnboundedSender<ApiKey>, Arc<tokio::sync::Semaphore>);

#[async_trait]
impl Router for DecodingGate {
    fn support(&self, api_key: i16, version: i16) -> ApiSupport {
        codec_support(api_key, version)
    }

    async fn start(&self, _: &Arc<ClientConnection>, request: KafkaRequest) -> ResponseFuture {
        self.0.send(request.api).unwrap();
        if request.api != ApiKey::Produce {
            self.1.acquire().await.unwrap().forget();
        }
        Box::pin(std::future::ready(RequestOutcome::Response(BufList::new())))
    }
}

#[tokio::test]
async fn requests_are_decoded_one_at_a_time_without_memory_for_all_and_produce_requests_overtake_them() {
    let (started, mut starts) = mpsc::unbounded_channel();
    let gate = Arc::new(tokio::sync::Semaphore::new(0));
    let limits = ServerLimits { memory_bytes_max: 400_000, ..ServerLimits::default() };
    let running = TestServer::new(DecodingGate(started, gate.clone()), limits).await;
    let mut decoded = Vec::new();
    for round in 0..3 {
        let mut client = running.client().await;
        client.write_all(&frame(3, 0, round, &[0; 5_000])).await.unwrap();
        decoded.push(client);
    }
    assert_eq!(starts.recv().await.unwrap(), ApiKey::Metadata);
    running.until(|metrics| metrics.requests(ApiKey::Metadata) == 3).await;
    let mut records = running.client().await;
    records.write_all(&frame(0, 3, 7, &[0; 60_000])).await.unwrap();
    assert_eq!(read_response(&mut records).await.0, 7);
    assert_eq!(starts.recv().await.unwrap(), ApiKey::Produce);
    for _ in 0..2 {
        assert!(starts.try_recv().is_err(), "the first still decodes");
        gate.add_permits(1);
        assert_eq!(starts.recv().await.unwrap(), ApiKey::Metadata);
    }
    gate.add_permits(1);
    for client in &mut decoded {
        read_response(client).await;
    }
}

/// A frame gets memory while its connection must not be read from, or is closing. The memory must go to another client.
async fn assert_memory_goes_to_the_next_client(first_ends: RequestOutcome, frame_is_started: bool) {
    let hour = Duration::from_secs(3600);
    let slow = ServerLimits {
        drain_timeout: hour,
        slow_reader_timeout: hour,
        write_stall_timeout: hour,
        ..ServerLimits::default()
    };
    let (running, mut calls) = TestServer::scripted(ServerLimits { memory_bytes_max: 200_000, ..slow }).await;
    let mut before = running.client().await;
    let mut client = running.client().await;
    let mut behind = running.client().await;
    let produce = frame(0, 3, 2, &[0; 60_000]);
    let waiting = |count| running.until(move |metrics| metrics.memory_waits.load(Relaxed) == count);
    client.write_all(&[metadata(0), metadata(1), metadata(2)].concat()).await.unwrap();
    let unread = calls.recv().await.unwrap();
    let first = calls.recv().await.unwrap();
    let mut last = calls.recv().await.unwrap();
    before.write_all(&produce).await.unwrap();
    let held = calls.recv().await.unwrap();
    client.write_all(&[produce.clone(), metadata(3)].concat()).await.unwrap();
    waiting(1).await;
    behind.write_all(&produce).await.unwrap();
    waiting(2).await;
    // The connection stays open until this response has been read.
    unread.end.send(RequestOutcome::Response(Bytes::from(vec![0; 64 << 20]).into())).unwrap();
    first.end.send(first_ends).unwrap();
    running.until(|metrics| metrics.bytes_out.load(Relaxed) > 0).await;
    if !frame_is_started {
        last.end.closed().await;
    }
    held.respond(b"");
    if frame_is_started {
        calls.recv().await.unwrap().respond(b"");
    }
    calls.recv().await.unwrap().respond(b"");
    assert_eq!(read_response(&mut behind).await.0, 2);
    for _ in 0..100 {
        tokio::task::yield_now().await;
        assert!(calls.try_recv().is_err(), "later requests are not started");
    }
}

#[tokio::test]
async fn a_throttled_connection_starts_no_request_and_delays_no_other_client() {
    let throttled = RequestOutcome::Throttled(Some(BufList::new()), Duration::from_secs(3600));
    assert_memory_goes_to_the_next_client(throttled, true).await;
}

#[tokio::test]
async fn a_closing_connection_delays_no_other_client() {
    assert_memory_goes_to_the_next_client(RequestOutcome::Close("enough".into()), false).await;
}

#[tokio::test]
async fn a_response_that_waits_for_a_long_poll_holds_no_request_memory() {
    let limits = ServerLimits { memory_bytes_max: 200_000, ..ServerLimits::default() };
    let (running, mut calls) = TestServer::scripted(limits).await;
    let mut client = running.client().await;
    client.write_all(&frame(1, 4, 0, b"")).await.unwrap();
    let poll = calls.recv().await.unwrap();
    for round in 1..=10 {
        client.write_all(&frame(0, 3, round, &[0; 60_000])).await.unwrap();
        calls.recv().await.unwrap().respond(b"");
    }
    poll.respond(b"");
    for round in 0..=10 {
        assert_eq!(read_response(&mut client).await.0, round);
    }
}

#[tokio::test]
async fn a_connection_starts_no_more_than_its_pipeline() {
    let limits = ServerLimits { pipeline_max: 3, ..ServerLimits::default() };
    let (running, mut calls) = TestServer::scripted(limits).await;
    let mut client = running.client().await;
    for round in 0..10 {
        client.write_all(&metadata(round)).await.unwrap();
    }
    let mut started = std::collections::VecDeque::new();
    for _ in 0..3 {
        started.push_back(calls.recv().await.unwrap());
    }
    for round in 0..10 {
        assert!(calls.try_recv().is_err());
        started.pop_front().unwrap().respond(b"");
        assert_eq!(read_response(&mut client).await.0, round);
        if round < 7 {
            started.push_back(calls.recv().await.unwrap());
        }
    }
}

#[tokio::test]
async fn at_most_eight_requests_without_acquired_response_memory_run_at_once() {
    let limits = ServerLimits { pipeline_max: 16, ..ServerLimits::default() };
    let (running, mut calls) = TestServer::scripted(limits).await;
    let mut client = running.client().await;
    let all: Vec<Bytes> = (0..9).map(metadata).chain((9..25).map(|round| frame(0, 3, round, b""))).collect();
    client.write_all(&all.concat()).await.unwrap();
    let mut started = std::collections::VecDeque::new();
    for _ in 0..8 {
        started.push_back(calls.recv().await.unwrap());
    }
    for _ in 0..100 {
        tokio::task::yield_now().await;
        assert!(calls.try_recv().is_err());
    }
    started.drain(..).for_each(|call| call.respond(b""));
    for round in 0..8 {
        assert_eq!(read_response(&mut client).await.0, round);
    }
    calls.recv().await.unwrap().respond(b"");
    for round in 9..25 {
        started.push_back(calls.recv().await.unwrap());
        assert_eq!(started.back().unwrap().request.correlation_id, round);
    }
    started.drain(..).for_each(|call| call.respond(b""));
    for round in 8..25 {
        assert_eq!(read_response(&mut client).await.0, round);
    }
}

#[tokio::test(start_paused = true)]
async fn an_idle_connection_is_closed_but_not_one_with_a_request_in_progress() {
    let limits = ServerLimits::default();
    let idle_timeout = limits.idle_timeout;
    let (running, mut calls) = TestServer::scripted(limits).await;
    let (_stop, shutdown) = watch::channel(false);
    let (_idle_client, idle) = running.session_in_memory(shutdown.clone());
    let (mut busy_client, busy) = running.session_in_memory(shutdown);
    busy_client.write_all(&metadata(1)).await.unwrap();
    let call = calls.recv().await.unwrap();
    sleep(3 * idle_timeout).await;
    assert!(idle.is_finished() && !busy.is_finished());
    call.respond(b"");
    assert_eq!(read_response(&mut busy_client).await.0, 1);
    timeout(2 * idle_timeout, busy).await.unwrap().unwrap().unwrap();
}

#[tokio::test(start_paused = true)]
async fn the_idle_timeout_begins_with_the_last_request_and_may_be_endless() {
    let minutes = Duration::from_mins;
    for (idle_timeout, closed_after) in [(minutes(10), Some(minutes(10))), (Duration::MAX, None)] {
        let running = TestServer::new(DecodingRouter, ServerLimits { idle_timeout, ..ServerLimits::default() }).await;
        let (_stop, shutdown) = watch::channel(false);
        let (mut client, session) = running.session_in_memory(shutdown);
        for request in 0..3 {
            sleep(minutes(9)).await;
            client.write_all(&metadata(request)).await.unwrap();
        }
        let last_request = Instant::now();
        let closed = timeout(minutes(1000), session).await.ok().map(|ended| ended.unwrap().unwrap());
        assert_eq!(closed.map(|()| last_request.elapsed()), closed_after);
    }
}

#[tokio::test]
async fn a_connection_above_the_limit_is_rejected() {
    let limits = ServerLimits { connections_max: 1, ..ServerLimits::default() };
    let running = TestServer::new(DecodingRouter, limits).await;
    let mut first = running.client().await;
    first.write_all(&metadata(1)).await.unwrap();
    assert_eq!(read_response(&mut first).await.0, 1);
    assert!(closed(&mut running.client().await).await);
    assert_eq!(running.server.metrics().connections_refused.load(Relaxed), 1);
    drop(first);
    running.until(|metrics| metrics.connections_open.load(Relaxed) == 0).await;
    let mut next = running.client().await;
    next.write_all(&metadata(2)).await.unwrap();
    assert_eq!(read_response(&mut next).await.0, 2);
}

#[tokio::test]
async fn a_client_that_reads_no_response_is_disconnected() {
    let limits = ServerLimits { write_stall_timeout: Duration::from_millis(20), ..ServerLimits::default() };
    let (running, mut calls) = TestServer::scripted(limits).await;
    let mut client = running.client().await;
    client.write_all(&metadata(1)).await.unwrap();
    let body = BufList::from(Bytes::from(vec![0; 64 << 20]));
    calls.recv().await.unwrap().end.send(RequestOutcome::Response(body)).unwrap();
    running.until(|metrics| metrics.connections_open.load(Relaxed) == 0).await;
    assert!(running.server.metrics().bytes_out.load(Relaxed) < 64 << 20);
}

#[tokio::test]
async fn the_number_of_slow_readers_is_limited_and_they_delay_no_other_client() {
    let limits = ServerLimits {
        response_bytes_max: 4 << 20,
        slow_reader_timeout: Duration::from_millis(20),
        ..ServerLimits::default()
    };
    let (running, mut calls) = TestServer::scripted(limits).await;
    let mut silent = Vec::new();
    for round in 0..10 {
        let mut client = running.client().await;
        client.write_all(&metadata(round)).await.unwrap();
        // Each response counts as a quarter of the budget: four are written concurrently, and two of these may be slow.
        let body = BufList::from(Bytes::from(vec![0; 32 << 20]));
        calls.recv().await.unwrap().end.send(RequestOutcome::Response(body)).unwrap();
        silent.push(client);
    }
    let mut good = running.client().await;
    good.write_all(&metadata(77)).await.unwrap();
    calls.recv().await.unwrap().respond(b"served");
    assert_eq!(read_response(&mut good).await, (77, b"served".to_vec()));
    running.until(|metrics| metrics.slow_readers_closed.load(Relaxed) == 8).await;
    assert_eq!(running.server.metrics().connections_open.load(Relaxed), 3);
}

#[tokio::test]
async fn shutdown_completes_requests_in_progress() {
    let (running, mut calls) = TestServer::scripted(ServerLimits::default()).await;
    let mut busy = running.client().await;
    let mut idle = running.client().await;
    busy.write_all(&metadata(1)).await.unwrap();
    let call = calls.recv().await.unwrap();
    running.stop.send(true).unwrap();
    assert!(closed(&mut idle).await);
    call.respond(b"late");
    assert_eq!(read_response(&mut busy).await, (1, b"late".to_vec()));
    assert!(closed(&mut busy).await);
    running.serving.await.unwrap();
    assert_eq!(running.server.metrics().connections_open.load(Relaxed), 0);
}

#[tokio::test]
async fn a_request_that_never_completes_does_not_delay_shutdown() {
    let limits = ServerLimits { drain_timeout: Duration::from_millis(10), ..ServerLimits::default() };
    let (running, mut calls) = TestServer::scripted(limits).await;
    let mut client = running.client().await;
    client.write_all(&metadata(1)).await.unwrap();
    let _call = calls.recv().await.unwrap();
    running.stop.send(true).unwrap();
    running.serving.await.unwrap();
    assert!(closed(&mut client).await);
}

/// Rejects every connection.
struct RejectingRouter;

#[async_trait]
impl Router for RejectingRouter {
    fn support(&self, api_key: i16, version: i16) -> ApiSupport {
        codec_support(api_key, version)
    }

    async fn start(&self, _: &Arc<ClientConnection>, _: KafkaRequest) -> ResponseFuture {
        unreachable!("nothing is read")
    }

    fn admit_connection(&self, _: IpAddr, _: usize) -> Result<(), ConnectionRejection> {
        Err(ConnectionRejection { reason: "test", close_after: Duration::from_secs(3600) })
    }
}

#[tokio::test]
async fn a_connection_that_is_rejected_with_a_delay_is_not_read_and_does_not_delay_shutdown() {
    let running = TestServer::new(RejectingRouter, ServerLimits::default()).await;
    let mut client = running.client().await;
    client.write_all(&metadata(1)).await.unwrap();
    running.until(|metrics| metrics.connections_refused.load(Relaxed) == 1).await;
    assert_eq!(running.server.metrics().connections_open.load(Relaxed), 1, "it counts while it is held");
    running.stop.send(true).unwrap();
    assert!(closed(&mut client).await);
    running.serving.await.unwrap();
    assert_eq!(running.server.metrics().connections_open.load(Relaxed), 0);
}

/// Accepts one connection every 50 ms.
struct SlowlyAcceptingRouter;

#[async_trait]
impl Router for SlowlyAcceptingRouter {
    fn support(&self, api_key: i16, version: i16) -> ApiSupport {
        codec_support(api_key, version)
    }

    async fn start(&self, _: &Arc<ClientConnection>, _: KafkaRequest) -> ResponseFuture {
        Box::pin(std::future::ready(RequestOutcome::Response(BufList::new())))
    }

    fn accept_delay(&self) -> Duration {
        Duration::from_millis(50)
    }
}

#[tokio::test]
async fn connections_above_the_rate_of_the_broker_wait() {
    let running = TestServer::new(SlowlyAcceptingRouter, ServerLimits::default()).await;
    let began = std::time::Instant::now();
    for round in 0..3 {
        let mut client = running.client().await;
        client.write_all(&metadata(round)).await.unwrap();
        assert_eq!(read_response(&mut client).await.0, round);
    }
    assert!(began.elapsed() >= Duration::from_millis(150));
}

/// Takes longer than a time slice for each request, and spawns a task. Responds with the number of these tasks that have run.
#[derive(Default)]
struct BusyRouter(Arc<AtomicU8>);

#[async_trait]
impl Router for BusyRouter {
    fn support(&self, api_key: i16, version: i16) -> ApiSupport {
        codec_support(api_key, version)
    }

    async fn start(&self, _: &Arc<ClientConnection>, _: KafkaRequest) -> ResponseFuture {
        let tasks_run = self.0.clone();
        let body = Bytes::from(vec![tasks_run.load(Relaxed)]);
        tokio::spawn(async move { tasks_run.fetch_add(1, Relaxed) });
        std::thread::sleep(Duration::from_millis(6));
        Box::pin(std::future::ready(RequestOutcome::Response(body.into())))
    }
}

#[tokio::test]
async fn other_tasks_run_between_the_expensive_requests_of_a_connection() {
    let running = TestServer::new(BusyRouter::default(), ServerLimits::default()).await;
    let mut client = running.client().await;
    client.write_all(&[0, 1, 2].map(metadata).concat()).await.unwrap();
    for tasks_run in 0..3 {
        assert_eq!(read_response(&mut client).await.1.last(), Some(&tasks_run));
    }
}

#[tokio::test]
async fn the_oldest_of_too_many_connections_without_a_proxy_header_is_closed_and_counted() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let (_stop, shutdown) = watch::channel(false);
    let server = KafkaServer::new(Arc::new(DecodingRouter), ServerLimits::default(), Arc::default());
    let proxies = [address.ip().into()];
    let serving = server.clone().serve(&proxies, listener, "test", ListenerSecurity::default(), shutdown);
    let clients = async {
        let mut silent = Vec::new();
        for _ in 0..=crate::server::listener::HEADERS_MAX {
            silent.push(TcpStream::connect(address).await.unwrap());
        }
        assert_eq!(silent[0].read(&mut [0]).await.unwrap(), 0);
        assert_eq!(server.metrics().connections_refused.load(Relaxed), 1);
        let newest = silent.last_mut().unwrap();
        newest.write_all(&[&b"PROXY UNKNOWN\r\n"[..], &frame(18, 0, 1, b"")].concat()).await.unwrap();
        assert!(newest.read_u32().await.is_ok());
    };
    tokio::select! {
        () = serving => panic!("the server has stopped"),
        () = clients => {}
    }
}
