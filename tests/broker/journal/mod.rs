//! The storage class `journal`, and early acknowledgement.

mod configs;
mod early;
mod failures;
pub mod harness;
mod new_shard;
mod restore;
mod transactions;
