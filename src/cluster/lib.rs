//! Cluster metadata, replicas, the cache, the journal, the log archive and the controller.

pub mod archive;
pub mod cache;
pub mod controller;
pub mod cost;
pub mod dynamic_config;
pub mod impairment;
pub mod journal;
pub mod metadata;
pub mod quota;
pub mod replica;
pub mod zone;

#[cfg(test)]
#[global_allocator]
static ALLOCATOR: milepost_test_support::fuzz::CountingAllocator = milepost_test_support::fuzz::CountingAllocator;
