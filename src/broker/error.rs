use milepost_base::config::ConfigError;
use milepost_base::tls::{InternalTlsError, ListenerTlsError};
use milepost_cluster::cache::CacheOpenError;
use milepost_cluster::metadata::{JoinError, RegistrationError};
use milepost_storage::StorageError;
use milepost_wire::server::JwksError;

#[derive(Debug, thiserror::Error)]
pub enum StartError {
    #[error(transparent)]
    Config(#[from] ConfigError),
    #[error("object store: {0}")]
    Store(StorageError),
    #[error(transparent)]
    Join(#[from] JoinError),
    #[error(transparent)]
    Registration(#[from] RegistrationError),
    #[error(
        "most seeds ({seeds}) belong to another cluster than {store}: correct the bucket or prefix in `store` and use an \
         empty data_dir, or correct `seeds` to keep this cluster"
    )]
    ForeignSeeds { seeds: String, store: String },
    #[error("raft: {0}")]
    Raft(milepost_raft::NodeError),
    #[error("internal_tls: {0}")]
    InternalTls(InternalTlsError),
    #[error(transparent)]
    Cache(#[from] CacheOpenError),
    #[error("audit_log {}: {cause}", path.display())]
    AuditLog { path: std::path::PathBuf, cause: std::io::Error },
    #[error("listener {listener}: {cause}")]
    Tls { listener: String, cause: ListenerTlsError },
    #[error("listener {listener}: sasl_oauthbearer_jwks_endpoint_url: {cause}")]
    Jwks { listener: String, cause: JwksError },
    #[error("{option} {address}: {cause}")]
    Listen { option: &'static str, address: String, cause: std::io::Error },
}

impl From<StorageError> for StartError {
    fn from(cause: StorageError) -> Self {
        StartError::Store(cause)
    }
}

impl From<milepost_raft::NodeError> for StartError {
    fn from(cause: milepost_raft::NodeError) -> Self {
        StartError::Raft(cause)
    }
}

impl From<InternalTlsError> for StartError {
    fn from(cause: InternalTlsError) -> Self {
        StartError::InternalTls(cause)
    }
}
