//! Incomplete frames and long polls do not block the requests of other clients.

use std::net::Ipv4Addr;
use std::sync::atomic::Ordering::Relaxed;

use tokio::io::AsyncWriteExt;
use tokio::net::TcpSocket;

use super::*;
use crate::server::memory::POLL_TIME_UNDER_PRESSURE;

impl TestServer {
    /// Connects a client with its own address.
    pub(super) async fn client_from(&self, last: u8) -> TcpStream {
        let socket = TcpSocket::new_v4().unwrap();
        socket.bind((Ipv4Addr::new(127, 0, 1, last), 0).into()).unwrap();
        socket.connect(self.address).await.unwrap()
    }
}

/// Sends the requests one after the other and expects each to be processed.
async fn exchange(client: &mut TcpStream, calls: &mut mpsc::UnboundedReceiver<ReceivedRequest>, requests: &[Bytes]) {
    for request in requests {
        client.write_all(request).await.unwrap();
        calls.recv().await.unwrap().respond(b"");
        assert_eq!(read_response(client).await.0, 1);
    }
}

/// Metadata, Heartbeat and Produce.
fn small_requests() -> [Bytes; 3] {
    [metadata(1), frame(12, 0, 1, &[0; 50]), frame(0, 3, 1, &[0; 1_000])]
}

#[tokio::test]
async fn the_announced_size_of_a_frame_takes_no_memory() {
    let (running, mut calls) = TestServer::scripted(ServerLimits::default()).await;
    let announced = [&(100i32 << 20).to_be_bytes()[..], &[0, 0, 0, 3, 0, 0, 0, 1]].concat();
    let mut silent = Vec::new();
    for _ in 0..40 {
        let mut client = running.client().await;
        // The response shows that the bytes after the request were read too.
        client.write_all(&[metadata(7), announced.clone().into()].concat()).await.unwrap();
        calls.recv().await.unwrap().respond(b"");
        assert_eq!(read_response(&mut client).await.0, 7);
        silent.push(client);
    }
    let mut client = running.client().await;
    exchange(&mut client, &mut calls, &small_requests()).await;
    exchange(&mut client, &mut calls, &[frame(0, 3, 1, &[0; 300_000])]).await;
    assert_eq!(running.server.metrics().memory_waits.load(Relaxed), 0);
}

#[tokio::test]
async fn incomplete_frames_do_not_block_complete_requests() {
    let limits = ServerLimits { memory_bytes_max: 8 << 20, request_bytes_max: 1 << 20, ..ServerLimits::default() };
    let (running, mut calls) = TestServer::scripted(limits).await;
    let mut silent = Vec::new();
    for frame_bytes in [60_000, 400_000] {
        let unfinished = frame(0, 3, 1, &vec![0; frame_bytes]);
        let waits = running.server.metrics().memory_waits.load(Relaxed);
        // More than fits into the half of the memory that is for frames of this size.
        for last in 0..=(5 << 20) / frame_bytes {
            let mut client = running.client_from(last as u8).await;
            client.write_all(&unfinished[..unfinished.len() - 1]).await.unwrap();
            silent.push(client);
        }
        running.until(|metrics| metrics.memory_waits.load(Relaxed) > waits).await;
    }
    exchange(&mut running.client().await, &mut calls, &small_requests()).await;
}

#[tokio::test]
async fn long_polls_hold_at_most_a_quarter_of_the_memory() {
    let limits = ServerLimits { memory_bytes_max: 8 << 20, request_bytes_max: 1 << 20, ..ServerLimits::default() };
    let (running, mut calls) = TestServer::scripted(limits).await;
    let mut polls = Vec::new();
    for last in 1..=6 {
        let mut client = running.client_from(last).await;
        // Takes 240 KB of the 4 MiB for small requests.
        client.write_all(&frame(1, 4, 1, &[0; 60_000])).await.unwrap();
        polls.push((client, calls.recv().await.unwrap()));
    }
    let are_long = polls.iter().map(|(_, poll)| poll.request.poll_time_max > POLL_TIME_UNDER_PRESSURE);
    assert!(are_long.eq([true, true, true, true, false, false]));
}

#[tokio::test]
async fn a_fetch_behind_a_long_poll_does_not_start_and_so_takes_no_memory() {
    let (running, mut calls) = TestServer::scripted(ServerLimits::default()).await;
    let mut client = running.client().await;
    client.write_all(&[frame(1, 4, 7, b""), frame(1, 4, 8, b"")].concat()).await.unwrap();
    let poll = calls.recv().await.unwrap();
    let mut other = running.client().await;
    other.write_all(&metadata(1)).await.unwrap();
    assert_eq!(calls.recv().await.unwrap().request.api, ApiKey::Metadata);
    poll.respond(b"");
    assert_eq!(calls.recv().await.unwrap().request.correlation_id, 8);
}

#[tokio::test]
async fn requests_that_wait_for_a_rebalance_do_not_block_other_clients() {
    let limits = ServerLimits { memory_bytes_max: 2 << 20, request_bytes_max: 1 << 20, ..ServerLimits::default() };
    for api in [ApiKey::JoinGroup, ApiKey::SyncGroup] {
        let (running, mut calls) = TestServer::scripted(limits.clone()).await;
        // Four of them fill the memory.
        let request = frame(api as i16, 2, 1, &[0; 65_000]);
        let mut waiting = Vec::new();
        for _ in 0..4 {
            let mut client = running.client_from(1).await;
            client.write_all(&request).await.unwrap();
            waiting.push((client, calls.recv().await.unwrap()));
        }
        let mut fifth = running.client_from(1).await;
        fifth.write_all(&request).await.unwrap();
        assert!(closed(&mut fifth).await);

        let mut other = running.client_from(2).await;
        exchange(&mut other, &mut calls, &small_requests()).await;
        exchange(&mut other, &mut calls, &[request]).await;
        assert!(closed(&mut waiting[0].0).await);
        assert_eq!(running.server.metrics().memory_waits.load(Relaxed), 0);
    }
}
