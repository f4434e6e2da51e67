use futures::future::BoxFuture;
use milepost_raft::{Caller, GroupId, LogPosition, Service, StateMachineError, WriteSnapshot};
use milepost_test_support::golden;

use super::*;
use crate::metadata::{Cluster, sample};

/// For a node that receives no requests.
struct NoRequests;

impl Service for NoRequests {
    fn call(&self, _: Caller, _: u8, _: Bytes) -> BoxFuture<'static, Bytes> {
        unreachable!("there is no other node")
    }
}

/// A state that consists of these bytes.
#[derive(Default)]
struct Blob(Mutex<Vec<u8>>);

impl StateMachine for Blob {
    type Response = ();

    fn apply(&self, _: LogPosition, _: Bytes) -> Result<(), StateMachineError> {
        Ok(())
    }

    fn snapshot(&self) -> WriteSnapshot {
        let bytes = self.0.lock().unwrap().clone();
        Box::new(move |out| out.write_all(&bytes))
    }

    fn restore(&self, _: LogPosition, _: &mut dyn Read) -> Result<(), StateMachineError> {
        Ok(())
    }
}

struct PagesTest {
    _dir: tempfile::TempDir,
    cluster: Cluster,
    group: RaftGroup<Blob>,
    copies: StateCopies,
}

impl PagesTest {
    async fn start(state: Vec<u8>) -> PagesTest {
        let dir = tempfile::tempdir().unwrap();
        let (cluster, _) = sample::start_node(dir.path(), Arc::new(NoRequests)).await;
        let group = cluster.node().open_group(GroupId(9), Arc::new(Blob(Mutex::new(state)))).await.unwrap();
        PagesTest { _dir: dir, cluster, group, copies: StateCopies::default() }
    }

    async fn request(&self, body: &[u8]) -> Result<StatePage, String> {
        match self.copies.handle_request(&self.group, body).await {
            RpcResponse::Done(page) => Ok(StatePage::decode(page).unwrap()),
            RpcResponse::Rejected(reason) => Err(reason),
            response => panic!("{response:?}"),
        }
    }

    fn open_copies(&self) -> usize {
        self.copies.copies.lock().unwrap().len()
    }
}

#[derive(Debug, thiserror::Error)]
enum ReadError {
    #[error(transparent)]
    Malformed(#[from] MalformedBytes),
    #[error(transparent)]
    Incomplete(#[from] IncompleteState),
}

#[tokio::test]
async fn all_pages_come_from_one_copy_of_the_state() {
    for len in [0, 1, PAGE_BYTES, 2 * PAGE_BYTES + 1] {
        let state: Vec<u8> = (0..len).map(|at| (at / 1000) as u8).collect();
        let test = PagesTest::start(state.clone()).await;
        let mut requests = 0;
        let call = async |body: Bytes| {
            requests += 1;
            let response = test.copies.handle_request(&test.group, &body[1..]).await;
            test.group.state_machine().0.lock().unwrap().fill(255);
            let RpcResponse::Done(page) = response else { panic!("{response:?}") };
            Ok::<_, ReadError>(Some(page))
        };
        let (_, mut read) = read_replica_state(ShardId(9), call).await.unwrap().unwrap();
        let mut bytes = Vec::new();
        read.read_to_end(&mut bytes).unwrap();
        assert!(bytes == state, "{len} bytes");
        assert_eq!((requests, test.open_copies()), (len.div_ceil(PAGE_BYTES).max(1), 0));
        test.cluster.node().shutdown().await;
    }
}

#[tokio::test]
async fn copies_are_limited_and_dropped_when_nobody_reads_them() {
    let test = PagesTest::start(vec![7; PAGE_BYTES + 1]).await;
    let mut pages = Vec::new();
    for _ in 0..COPIES_MAX {
        pages.push(test.request(&[]).await.unwrap());
    }
    assert!(test.request(&[]).await.unwrap_err().contains("try again later"));
    let next = |page: &StatePage, offset| {
        let mut body = BytesMut::new();
        varint::put(&mut body, page.copy);
        varint::put(&mut body, offset);
        body
    };
    tokio::time::pause();
    tokio::time::advance(IDLE_MAX * 2 / 3).await;
    test.request(&next(&pages[0], 0)).await.expect("the first page again");
    tokio::time::advance(IDLE_MAX * 2 / 3).await;
    while test.open_copies() > 1 {
        tokio::task::yield_now().await;
    }
    assert!(test.request(&next(&pages[1], 0)).await.unwrap_err().contains("expired"));
    let last = test.request(&next(&pages[0], PAGE_BYTES as u64)).await.expect("it was read in the meantime");
    assert_eq!((last.bytes.len(), test.open_copies()), (1, 0));
    test.request(&[]).await.expect("there is room for another copy");
}

#[tokio::test]
async fn malformed_requests_and_pages_are_errors() {
    let test = PagesTest::start(vec![7; 10]).await;
    for body in [&[1][..], &[1, 2, 3], &[255; 30]] {
        assert!(test.request(body).await.is_err());
    }
    let page = |copy, bytes_len, bytes: &'static [u8]| StatePage { copy, applied: 1, bytes_len, bytes: bytes.into() };
    for pages in [
        [page(1, 2, b"a"), page(2, 2, b"b")],
        [page(1, 2, b"a"), page(1, 2, b"bc")],
        [page(1, 2, b"a"), page(1, 2, b"")],
        [page(1, 2, b"a"), page(1, 3, b"bc")],
    ] {
        let mut pages = pages.into_iter();
        let call = async |_| Ok::<_, ReadError>(pages.next().map(|page| page.encode()));
        assert!(matches!(read_replica_state(ShardId(9), call).await, Err(ReadError::Incomplete(_))));
    }
}

#[test]
fn a_page_has_the_golden_bytes() {
    let page = StatePage { copy: u64::MAX, applied: 300, bytes_len: 1 << 30, bytes: Bytes::from_static(b"state") };
    golden::check("replica/state_page", &page.encode());
    assert_eq!(StatePage::decode(golden::read("replica/state_page").into()), Ok(page));
}
