//! Requests to the brokers of the incarnation that is restored.

use std::collections::BTreeSet;
use std::io::{ErrorKind, Read};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use futures::future::join_all;
use milepost_base::rpc::{self, RpcResponse};
use milepost_base::runtime::net::TcpStream;
use milepost_base::runtime::now_ms;
use milepost_base::tls::internal_tls;
use milepost_cluster::archive::{ArchiveStatus, claim_interval};
use milepost_cluster::metadata::{Incarnation, RootState, RootStateMachine};
use milepost_cluster::replica::read_replica_state;
use milepost_raft::PeerClient;
use milepost_shard::ShardState;
use milepost_storage::store_requests::retried;
use milepost_types::{ROOT_SHARD, ShardId};
use tokio::time::{Instant, sleep, timeout};

use crate::restore::{Restore, RestoreError, refuse};
use crate::status::decode_response;

const STATUS_TIMEOUT: Duration = Duration::from_secs(5);
const PAGE_TIMEOUT: Duration = Duration::from_secs(120);
/// A cluster under load writes a segment in this time, with the default `archive_interval`.
const QUIET_TIME: Duration = Duration::from_secs(3);
/// For an election and slow requests.
const CLAIM_MARGIN: Duration = Duration::from_secs(10);

#[derive(Clone)]
pub(super) struct FormerBrokers {
    client: PeerClient,
    incarnation: Incarnation,
    addresses: BTreeSet<String>,
    /// These get no more requests, or a broker that has died would cost a timeout for each shard.
    failed: Arc<Mutex<BTreeSet<String>>>,
}

#[derive(PartialEq)]
enum Port {
    /// Nothing listens, or the broker responds.
    Known,
    /// It accepts connections, but no request.
    Open,
    Silent,
}

impl FormerBrokers {
    pub async fn new(restore: &Restore<'_>, mut addresses: BTreeSet<String>) -> Result<FormerBrokers, RestoreError> {
        let own = restore.config.own_internal_tls().filter(|own| own.key.exists());
        let tls = restore.config.internal_tls.clone().or(own).map(|files| internal_tls(files, None)).transpose();
        let tls = tls.or_else(|e| refuse(format!("internal_tls: {e}")))?;
        addresses.extend(restore.bucket.founder().await?.map(|founder| founder.address));
        addresses.extend(restore.config.seeds.iter().map(ToString::to_string));
        let client = PeerClient { cluster_id: restore.cluster_id.clone(), tls };
        Ok(FormerBrokers { client, incarnation: restore.bucket.incarnation, addresses, failed: Arc::default() })
    }

    /// A broker of another incarnation may have the address by now.
    async fn status(&self, address: &str) -> Option<(String, ArchiveStatus)> {
        let response = self.client.call(address, rpc::ARCHIVE_STATUS, Bytes::new(), STATUS_TIMEOUT).await;
        let status: ArchiveStatus = decode_response(response.ok()?).ok()?;
        (Incarnation::of_node(status.node) == self.incarnation).then(|| (address.to_owned(), status))
    }

    async fn statuses(&self) -> Vec<(String, ArchiveStatus)> {
        join_all(self.addresses.iter().map(|address| self.status(address))).await.into_iter().flatten().collect()
    }

    async fn probe(&self, address: &str) -> Port {
        let call = || self.client.call(address, rpc::ARCHIVE_STATUS, Bytes::new(), STATUS_TIMEOUT);
        match timeout(STATUS_TIMEOUT, TcpStream::connect(address)).await.map(|stream| stream.map(drop)) {
            Ok(Ok(())) if call().await.is_ok() => Port::Known,
            Ok(Ok(())) => match self.client.is_same_cluster(address, STATUS_TIMEOUT).await {
                Ok(false) => Port::Known,
                _ => Port::Open,
            },
            Ok(Err(error)) if error.kind() == ErrorKind::ConnectionRefused => Port::Known,
            _ => Port::Silent,
        }
    }

    pub fn is_empty(&self) -> bool {
        self.addresses.is_empty()
    }

    pub async fn survivors(&self) -> FormerBrokers {
        FormerBrokers {
            addresses: self.statuses().await.into_iter().map(|(address, _)| address).collect(),
            ..self.clone()
        }
    }

    /// The newest applied state of a shard from this index on. It fits the archived states of all other shards, because
    /// commit markers are written only for the commit list of the archive.
    pub async fn state_from(&self, shard: ShardId, index: u64) -> Option<ShardState> {
        ShardState::read_snapshot(self.snapshot_from(shard, index).await?).ok()
    }

    /// Without users, and without most configs of brokers.
    pub async fn root_from(&self, index: u64) -> Option<RootState> {
        RootStateMachine::read_snapshot(self.snapshot_from(ROOT_SHARD, index).await?).ok()
    }

    async fn snapshot_from(&self, shard: ShardId, mut index: u64) -> Option<impl Read + use<>> {
        let mut newest = None;
        let addresses = &self.addresses - &*self.failed.lock().expect("no holder panics");
        for address in addresses {
            let (client, to) = (self.client.clone(), address.clone());
            let call = move |body| read_page(client.clone(), to.clone(), body);
            match read_replica_state(shard, call).await {
                Ok(Some((applied, state))) if applied >= index => (index, newest) = (applied, Some(state)),
                Ok(_) => {}
                // Without a survivor, its records are in the tail.
                Err(_) => _ = self.failed.lock().expect("no holder panics").insert(address),
            }
        }
        newest
    }
}

async fn read_page(
    client: PeerClient,
    address: String,
    body: Bytes,
) -> Result<Option<Bytes>, Box<dyn std::error::Error + Send + Sync>> {
    let response = RpcResponse::decode(client.call(&address, rpc::REPLICA_SNAPSHOT, body, PAGE_TIMEOUT).await?)?;
    Ok(if let RpcResponse::Done(page) = response { Some(page) } else { None })
}

impl Restore<'_> {
    /// This machine may not reach the brokers, so a new segment or claim counts too.
    pub(super) async fn expect_stopped(&self, brokers: &FormerBrokers) -> Result<(), RestoreError> {
        let running = |sign| refuse(format!("the cluster still runs: {sign}. Stop it, or use --force to fence it"));
        if let Some((address, _)) = brokers.statuses().await.iter().find(|(_, status)| status.is_controller) {
            return running(format!("the broker at {address} is its controller"));
        }
        let ports = join_all(brokers.addresses.iter().map(|address| brokers.probe(address))).await;
        let find =
            |port| brokers.addresses.iter().zip(&ports).find(|(_, found)| **found == port).map(|(address, _)| address);
        if let Some(address) = find(Port::Open) {
            return running(format!(
                "{address} accepts connections, but no request of this command (check internal_tls)"
            ));
        }
        if let Some(address) = find(Port::Silent)
            && self.is_claimed_again(address).await?
        {
            return running(format!("it renews its claim of the bucket, although {address} cannot be reached"));
        }
        let newest = self.segments().await?.pop_last().unwrap_or_default();
        if now_ms().abs_diff(newest.time) < 60_000 {
            sleep(self.options.fence_wait.map_or(QUIET_TIME, |wait| wait.min(QUIET_TIME))).await;
            if self.segments().await?.last() > Some(&newest) {
                return running("segments are being written to the bucket".to_owned());
            }
        }
        Ok(())
    }

    /// Waits for the next claim until it is overdue. An idle cluster writes nothing else.
    async fn is_claimed_again(&self, silent: &str) -> Result<bool, RestoreError> {
        let Some((claim, time)) = self.bucket.newest_claim().await? else { return Ok(false) };
        let age = retried("now", || self.bucket.store.now()).await?.duration_since(time).unwrap_or_default();
        let overdue = Instant::now() + (2 * claim_interval(self.config.gc_interval) + CLAIM_MARGIN).saturating_sub(age);
        while Instant::now() < overdue {
            let left = (overdue - Instant::now()).as_secs();
            (self.progress)(format!("{silent} cannot be reached: waiting {left} s for a sign of life, unless --force"));
            sleep(QUIET_TIME).await;
            if self.bucket.newest_claim().await?.is_some_and(|(newest, _)| newest > claim) {
                return Ok(true);
            }
        }
        Ok(false)
    }
}
