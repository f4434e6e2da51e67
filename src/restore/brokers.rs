//! Requests to the brokers of the incarnation that is restored.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use futures::future::join_all;
use milepost_raft::PeerClient;
use tokio::time::sleep;

use crate::archive::ArchiveStatus;
use crate::metadata::Incarnation;
use crate::replica::read_replica_state;
use crate::restore::{Restore, RestoreError, refuse};
use crate::rpc::{self, RpcResponse};
use crate::runtime::now_ms;
use crate::shard::ShardState;
use crate::status::decode_response;
use crate::tls::internal_tls;
use crate::types::ShardId;

const STATUS_TIMEOUT: Duration = Duration::from_secs(5);
const PAGE_TIMEOUT: Duration = Duration::from_secs(120);
/// A cluster under load writes a segment in this time, with the default `archive_interval`.
const QUIET_TIME: Duration = Duration::from_secs(3);

#[derive(Clone)]
pub(super) struct FormerBrokers {
    client: PeerClient,
    incarnation: Incarnation,
    addresses: BTreeSet<String>,
    /// These get no more requests, or a broker that has died would cost a timeout for each shard.
    failed: Arc<Mutex<BTreeSet<String>>>,
}

impl FormerBrokers {
    pub async fn new(restore: &Restore<'_>, mut addresses: BTreeSet<String>) -> Result<FormerBrokers, RestoreError> {
        let tls = restore.config.internal_tls.clone().map(|files| internal_tls(files, None)).transpose();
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

    pub async fn survivors(&self) -> FormerBrokers {
        FormerBrokers {
            addresses: self.statuses().await.into_iter().map(|(address, _)| address).collect(),
            ..self.clone()
        }
    }

    /// The newest applied state of a shard after this index. It fits the archived states of all other shards, because
    /// commit markers are written only for the commit list of the archive.
    pub async fn state_after(&self, shard: ShardId, mut index: u64) -> Option<ShardState> {
        let mut newest = None;
        let addresses = &self.addresses - &*self.failed.lock().expect("no holder panics");
        for address in addresses {
            let (client, to) = (self.client.clone(), address.clone());
            let call = move |body| read_page(client.clone(), to.clone(), body);
            match read_replica_state(shard, call).await {
                Ok(Some((applied, state))) if applied > index => (index, newest) = (applied, Some(state)),
                Ok(_) => {}
                // Without a survivor, its records are in the tail.
                Err(_) => _ = self.failed.lock().expect("no holder panics").insert(address),
            }
        }
        ShardState::read_snapshot(newest?).ok()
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
    /// This machine may not reach the brokers, so a new segment counts too.
    pub(super) async fn expect_stopped(&self, brokers: &FormerBrokers) -> Result<(), RestoreError> {
        let running = |sign| refuse(format!("the cluster still runs: {sign}. Stop it, or use --force to fence it"));
        if let Some((address, _)) = brokers.statuses().await.iter().find(|(_, status)| status.is_controller) {
            return running(format!("the broker at {address} is its controller"));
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
}
