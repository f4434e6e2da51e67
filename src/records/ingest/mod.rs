//! Collects validated batches of all connections and decides when they become an object of one storage class.
//!
//! - **In**: [`PendingBatch`](crate::upload::PendingBatch) values; the type admits validated batches only.
//! - **Out**: sealed buffers to the uploader, in order.
//! - **Promises**: batches of one call stay together and in order. A buffer is sealed as soon as the request budget has
//!   a token, or when it reaches `object_bytes`. The number of partitions has no influence.
//! - **Never**: copies record bytes; reads the state of a partition.
//! - **Limits**: the connections' memory permits limit the batches that wait here.
//!
//! At a steady rate, the number of PUT requests stays within max(budget, bytes ÷ `object_bytes`).
//! The default of 10 per second costs about $131 a month per broker when fully used (S3 Standard, $0.005 per 1,000).
//! Unused requests are saved for up to
//! an hour: 36,000, or $0.18. They are spent under **light load**: the previous object is stored, neither it nor
//! the next one has more than [`LIGHT_REQUESTS_MAX`] Produce requests, and the broker receives at most
//! `LIGHT_BYTES_PER_SECOND`. So a client that waits for each record waits for
//! PUT and commit only. Heavier load gets larger objects, which adds at most 1/budget to its latency.
//!
//! A budget in dollars a month saves the requests of 25 hours. Heavy load spends what exceeds one hour, at up to four
//! times the mean rate. After a restart only the requests of one hour are left.
//!
//! Batches of topics with `milepost.latency=relaxed` do not cause a request for [`RELAXED_WAIT_MAX`]. They are stored in
//! the next object with others.
//!
//! The brokers of a zone share their budgets: the controller gives each a part that corresponds to its load
//! (`controller/shard_load.rs`).
//!
//! If requests are free (a local directory), a buffer is sealed no later than when the previous object is stored.
//!
//! A topic can select the journal or early acknowledgement instead. `topic_paths.rs` has these paths.

mod auto_class;
mod buffer;
mod early;
mod put_token_bucket;
mod routes;
mod strict_memory;
mod topic_paths;

#[cfg(test)]
mod buffer_test;

pub use buffer::{
    Ingest, IngestCall, IngestClosed, IngestConfig, LIGHT_REQUESTS_MAX, PutBudget, PutShare, RELAXED_WAIT_MAX,
};
pub use early::EarlyAcks;
pub use early::Ticket;
pub(crate) use routes::{ChosenRoutes, Route, TopicLoad};
pub use routes::{ClassStatus, Routes};
pub use strict_memory::StrictMemory;
pub use topic_paths::TopicPaths;
