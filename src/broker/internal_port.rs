//! Who may use the internal port. ACLs cannot apply there, so a broker that enforces them accepts only certificates.

use std::future::pending;
use std::time::Duration;

use milepost_base::config::{Config, InternalTls};
use milepost_base::tls::{CertificateExpiry, InternalTlsError, monitored_internal_tls};
use milepost_cli::certificate::create_for_single_broker;
use milepost_cluster::metadata::{Cluster, RootStateMachine};
use milepost_raft::{NodeId, RaftGroup, TransportTls};
use tokio::time::sleep;
use tracing::info;

use crate::broker::StartError;

const POLL_PAUSE: Duration = Duration::from_millis(100);

/// Reads the configured certificate, or the one that a single broker creates for itself.
///
/// # Errors
/// The settings would leave the port open although ACLs are enforced, or a file cannot be used.
pub(super) fn open_tls(config: &Config, expiry: &CertificateExpiry) -> Result<Option<TransportTls>, StartError> {
    config.check_internal_port()?;
    let open = |files: InternalTls| monitored_internal_tls(files, Some(config.broker_id), expiry);
    let Some(own) = config.own_internal_tls() else { return Ok(config.internal_tls.clone().map(open).transpose()?) };
    if let Ok(tls) = open(own.clone()) {
        return Ok(Some(tls));
    }
    let dir = config.own_certificates_dir();
    create_for_single_broker(&dir, config.broker_id)
        .map_err(|error| InternalTlsError::Unusable { path: dir.clone(), reason: format!("{error:#}") })?;
    info!(dir = %dir.display(), "created the certificates for the internal port");
    Ok(Some(open(own)?))
}

/// Returns if the root shard has another voter, although this broker has created its own certificate. A broker needs no seeds to
/// have peers. They do not accept that certificate, so the registration would wait forever.
pub(super) async fn find_other_voter(config: &Config, root: &RaftGroup<RootStateMachine>, own: NodeId) -> StartError {
    if config.own_internal_tls().is_none() {
        return pending().await;
    }
    // The members are known only when Raft has started.
    while root.voters().iter().all(|voter| *voter == own) {
        sleep(POLL_PAUSE).await;
    }
    has_peers()
}

/// For the peers without a vote. The cluster metadata is current only after the registration.
pub(super) fn check_peers(config: &Config, cluster: &Cluster) -> Result<(), StartError> {
    let is_alone = cluster.view().brokers().all(|broker| broker.id == config.broker_id);
    if is_alone || config.own_internal_tls().is_none() { Ok(()) } else { Err(has_peers()) }
}

fn has_peers() -> StartError {
    InternalTls::required("the cluster has other brokers").into()
}
