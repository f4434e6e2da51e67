//! Reads the whole state of a replica in pages: a state can be larger than a frame between brokers.
//!
//! The first request copies the state into a file on the broker and returns the first page. Further requests read the
//! other pages of the same copy. The copy is dropped when its last page was read, when no page was read for
//! [`IDLE_MAX`], or after [`AGE_MAX`]. A broker has at most [`COPIES_MAX`] copies, and keeps none of them in memory.

use std::collections::{HashMap, VecDeque};
use std::io::{self, Read};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use milepost_base::rpc::RpcResponse;
use milepost_raft::{RaftGroup, StateCopy, StateMachine};
use milepost_types::ShardId;
use milepost_types::varint::{self, MalformedBytes, VarintReader};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::{Instant, sleep_until};

const PAGE_BYTES: usize = 4 << 20;
const COPIES_MAX: usize = 4;
const IDLE_MAX: Duration = Duration::from_secs(30);
const AGE_MAX: Duration = Duration::from_secs(600);

/// One page of a copy of a replica's state.
#[derive(Debug, Clone, PartialEq, Eq)]
struct StatePage {
    /// Identifies the copy in further requests.
    copy: u64,
    /// Index of the last entry that the state contains.
    applied: u64,
    /// Length of the whole state.
    bytes_len: u64,
    bytes: Bytes,
}

impl StatePage {
    fn encode(&self) -> Bytes {
        let mut out = BytesMut::with_capacity(40 + self.bytes.len());
        for number in [self.copy, self.applied, self.bytes_len] {
            varint::put(&mut out, number);
        }
        out.put_slice(&self.bytes);
        out.freeze()
    }

    fn decode(mut bytes: Bytes) -> Result<StatePage, MalformedBytes> {
        let mut r = VarintReader::new(&bytes);
        let (copy, applied, bytes_len) = (r.u64()?, r.u64()?, r.u64()?);
        let rest = r.remaining();
        Ok(StatePage { copy, applied, bytes_len, bytes: bytes.split_off(bytes.len() - rest) })
    }
}

struct OpenCopy {
    state: StateCopy,
    last_read: Instant,
    _permit: OwnedSemaphorePermit,
}

/// The copies of replicas that are being read from this broker. Cheap to clone.
#[derive(Clone)]
pub struct StateCopies {
    copies: Arc<Mutex<HashMap<u64, OpenCopy>>>,
    permits: Arc<Semaphore>,
}

impl Default for StateCopies {
    fn default() -> Self {
        StateCopies { copies: Arc::default(), permits: Arc::new(Semaphore::new(COPIES_MAX)) }
    }
}

impl StateCopies {
    /// Handles [`REPLICA_SNAPSHOT`](milepost_base::rpc::REPLICA_SNAPSHOT), for the replica of the requested shard. `body` is empty for
    /// the first page, or else has the number of the copy and the position in it.
    pub async fn handle_request<S: StateMachine>(&self, group: &RaftGroup<S>, body: &[u8]) -> RpcResponse {
        let page = if body.is_empty() { self.create(group).await } else { self.read_next(body).await };
        page.map_or_else(RpcResponse::Rejected, |page| RpcResponse::Done(page.encode()))
    }

    async fn create<S: StateMachine>(&self, group: &RaftGroup<S>) -> Result<StatePage, String> {
        let Ok(permit) = self.permits.clone().try_acquire_owned() else {
            return Err(format!("the broker already has {COPIES_MAX} open copies of replicas: try again later"));
        };
        let state = group.copy_state().await.map_err(|e| e.to_string())?;
        let copy = rand::random();
        let page = read_page(copy, &state, 0).await?;
        if (page.bytes.len() as u64) < page.bytes_len {
            let open = OpenCopy { state, last_read: Instant::now(), _permit: permit };
            self.copies.lock().expect("no holder panics").insert(copy, open);
            tokio::spawn(self.clone().drop_when_idle(copy));
        }
        Ok(page)
    }

    async fn read_next(&self, body: &[u8]) -> Result<StatePage, String> {
        let mut r = VarintReader::new(body);
        let (Ok(copy), Ok(offset), Ok(())) = (r.u64(), r.u64(), r.finish()) else {
            return Err(MalformedBytes.to_string());
        };
        let state = {
            let mut copies = self.copies.lock().expect("no holder panics");
            let open = copies.get_mut(&copy).ok_or("the copy of the replica has expired")?;
            open.last_read = Instant::now();
            open.state.clone()
        };
        let page = read_page(copy, &state, offset).await?;
        if offset.saturating_add(page.bytes.len() as u64) >= page.bytes_len {
            self.copies.lock().expect("no holder panics").remove(&copy);
        }
        Ok(page)
    }

    async fn drop_when_idle(self, copy: u64) {
        let expires_at = Instant::now() + AGE_MAX;
        loop {
            let idle_until = match self.copies.lock().expect("no holder panics").get(&copy) {
                Some(open) => open.last_read + IDLE_MAX,
                None => return,
            };
            if Instant::now() >= idle_until.min(expires_at) {
                self.copies.lock().expect("no holder panics").remove(&copy);
                return;
            }
            sleep_until(idle_until.min(expires_at)).await;
        }
    }
}

async fn read_page(copy: u64, state: &StateCopy, offset: u64) -> Result<StatePage, String> {
    let bytes = state.read(offset, PAGE_BYTES).await.map_err(|e| e.to_string())?;
    Ok(StatePage { copy, applied: state.position().index, bytes_len: state.bytes_len(), bytes })
}

#[derive(Debug, thiserror::Error)]
#[error("the pages of the replica's state do not fit together")]
pub struct IncompleteState;

/// The encoded state of a replica. Reading it frees its memory page by page.
#[derive(Debug, Default)]
pub struct ReplicaStateBytes {
    pages: VecDeque<Bytes>,
}

impl Read for ReplicaStateBytes {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.pages.front().is_some_and(Bytes::is_empty) {
            self.pages.pop_front();
        }
        let Some(page) = self.pages.front_mut() else { return Ok(0) };
        let count = buffer.len().min(page.len());
        page.copy_to_slice(&mut buffer[..count]);
        Ok(count)
    }
}

/// Reads the state of a replica. `call` sends the body of a [`REPLICA_SNAPSHOT`](milepost_base::rpc::REPLICA_SNAPSHOT) request to the
/// broker and returns the body of the response, or `None` if the broker has no replica. Returns the applied index and
/// the encoded state.
///
/// # Errors
/// Those of `call`, and [`IncompleteState`].
pub async fn read_replica_state<E: From<MalformedBytes> + From<IncompleteState>>(
    shard: ShardId,
    mut call: impl AsyncFnMut(Bytes) -> Result<Option<Bytes>, E>,
) -> Result<Option<(u64, ReplicaStateBytes)>, E> {
    let mut state = ReplicaStateBytes::default();
    let mut first: Option<StatePage> = None;
    let mut offset = 0;
    loop {
        let mut body = BytesMut::new();
        varint::put(&mut body, shard.into());
        if let Some(first) = &first {
            varint::put(&mut body, first.copy);
            varint::put(&mut body, offset);
        }
        let Some(response) = call(body.freeze()).await? else { return Ok(None) };
        let page = StatePage::decode(response)?;
        let header = |page: &StatePage| (page.copy, page.applied, page.bytes_len);
        offset += page.bytes.len() as u64;
        let is_complete = offset == page.bytes_len;
        let is_next = first.as_ref().is_none_or(|first| header(first) == header(&page));
        if !is_next || offset > page.bytes_len || (page.bytes.is_empty() && !is_complete) {
            return Err(IncompleteState.into());
        }
        let applied = page.applied;
        state.pages.push_back(page.bytes.clone());
        first.get_or_insert(StatePage { bytes: Bytes::new(), ..page });
        if is_complete {
            return Ok(Some((applied, state)));
        }
    }
}

#[cfg(test)]
#[path = "state_pages_test.rs"]
mod tests;
