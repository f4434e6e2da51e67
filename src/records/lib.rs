//! The write path, the read path and the lifecycle of records.

pub mod commit;
pub mod fetch;
pub mod ingest;
pub mod lifecycle;
pub mod produce;
pub mod upload;
