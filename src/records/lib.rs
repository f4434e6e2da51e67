//! The write path, the read path and the lifecycle of records.

pub mod commit;
pub mod fetch;
pub mod ingest;
pub mod lifecycle;
pub mod produce;
pub mod upload;

#[cfg(test)]
#[global_allocator]
static ALLOCATOR: milepost_test_support::fuzz::CountingAllocator = milepost_test_support::fuzz::CountingAllocator;
