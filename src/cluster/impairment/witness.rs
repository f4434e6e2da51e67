//! The report of a running broker to one that starts without the store. See `broker/late_store.rs`.

use std::time::Duration;

use bytes::Bytes;
use futures::future::join_all;
use milepost_base::rpc::{self, RpcResponse};
use milepost_types::{BrokerEpoch, ShardId};
use serde::{Deserialize, Serialize};

use crate::metadata::Cluster;

/// The body of a [`BROKER_STATUS`](rpc::BROKER_STATUS) request. Earlier releases ignore it, and return their status.
pub const WITNESS_REQUEST: &[u8] = b"w";
const TIMEOUT: Duration = Duration::from_secs(2);

/// Sent with the names of its fields, so it may grow.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Witness {
    /// In the metadata of the witness.
    pub caller_epoch: BrokerEpoch,
    pub lacks_store: bool,
    /// The applied index of each of its replicas.
    pub applied: Vec<(ShardId, u64)>,
}

/// The running brokers that have applied this broker's registration, if there are any and all of them lack the store.
pub async fn witnesses_of_outage(cluster: &Cluster) -> Option<Vec<Witness>> {
    let request = |node| cluster.node().call(node, rpc::BROKER_STATUS, Bytes::from_static(WITNESS_REQUEST), TIMEOUT);
    let calls = Vec::from_iter(cluster.view().brokers().map(|broker| request(broker.node)));
    let decode = |response| match RpcResponse::decode(response) {
        Ok(RpcResponse::Done(body)) => rmp_serde::from_slice::<Witness>(&body).ok(),
        _ => None,
    };
    let witnesses: Vec<Witness> = join_all(calls).await.into_iter().flatten().filter_map(decode).collect();
    confirm_outage(witnesses, cluster.epoch())
}

fn confirm_outage(mut witnesses: Vec<Witness>, epoch: BrokerEpoch) -> Option<Vec<Witness>> {
    let is_shared = witnesses.iter().all(|witness| witness.lacks_store);
    witnesses.retain(|witness| witness.caller_epoch == epoch);
    (is_shared && !witnesses.is_empty()).then_some(witnesses)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_outage_needs_a_witness_with_the_same_history_and_none_with_the_store() {
        let confirming = |reports: &[(u64, bool)]| {
            let witness =
                |&(epoch, lacks_store)| Witness { caller_epoch: BrokerEpoch(epoch), lacks_store, applied: Vec::new() };
            confirm_outage(reports.iter().map(witness).collect(), BrokerEpoch(7)).map(|all| all.len())
        };
        assert_eq!(confirming(&[(7, true), (6, true)]), Some(1));
        assert_eq!(confirming(&[(7, true), (6, false)]), None);
        assert_eq!(confirming(&[(6, true)]), None);
        assert_eq!(confirming(&[]), None);
    }
}
