//! Starts and stops a broker: creates the components of the other modules, connects them, and shuts them down in
//! reverse order.
//!
//! - **In**: a [`Config`](milepost_base::config::Config). **Out**: a running [`BrokerServer`].
//! - **Promises**: accepts clients only when the broker is registered and its replicas have caught up. A shutdown
//!   moves leadership and clients to other brokers first, and finishes pending requests and uploads.
//! - **Never**: interprets requests of clients, or makes decisions for the cluster.
//!
//! | file | purpose |
//! |---|---|
//! | `run.rs` | the order in which everything starts and stops |
//! | `join.rs` | creates or joins the cluster, and registers this start of the broker |
//! | `incarnation.rs`, `seeding.rs` | joins a restored cluster, and begins its Raft groups with their checkpoints |
//! | `late_store.rs` | starts during an outage of the store, and claims the bucket afterwards |
//! | `recovery.rs` | log archive and restore handling in a running broker |
//! | `known_damage.rs` | keeps the reports of damaged objects over a restart |
//! | `controlled_shutdown.rs` | moves leadership and clients to other brokers before a shutdown |
//! | `service.rs` | passes the requests of other brokers to their handlers |
//! | `shard_services.rs` | the services of each shard that this broker leads |
//! | `write_path.rs` | produce, ingest, upload and commit |
//! | `systemd.rs`, `log_format.rs`, `audit_file.rs` | notifications to systemd; the format of log lines; the audit log |

mod audit_file;
mod bucket_tasks;
mod client_socket;
mod compaction_tasks;
mod console_tasks;
mod controlled_shutdown;
mod error;
mod first_configs;
mod incarnation;
mod internal_port;
mod join;
mod known_damage;
mod late_store;
mod listeners;
mod log_format;
mod recovery;
mod run;
mod seed_check;
mod seeding;
mod service;
mod shard_services;
mod snapshots;
mod state_count;
mod systemd;
#[cfg(feature = "test-format-level")]
mod test_format_level;
mod write_path;

pub use error::StartError;
pub(crate) use log_format::WithBrokerId;
pub(crate) use log_format::may_have_credentials;
pub use run::BrokerServer;
pub(crate) use systemd::notify_systemd;

#[cfg(feature = "simulation")]
tokio::task_local! {
    /// A broker that starts in this task keeps its replicas here. They apply entries long before the start has ended.
    pub static SIMULATED_SHARDS: std::sync::Arc<milepost_cluster::replica::LocalShards>;
}
