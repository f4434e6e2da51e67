//! Commands other than `serve`. They print the state of a running cluster, of the object store or of a log file. Only
//! `drain` and `finalize_upgrade` change something, and `certificate` creates files.

pub mod audit;
pub mod certificate;
pub mod cluster;
pub mod drain;
pub mod finalize_upgrade;
pub mod inspect;
pub(crate) mod snapshot;
pub(crate) mod table;
pub mod topics;
