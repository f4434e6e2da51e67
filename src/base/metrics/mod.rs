//! Measures requests: their results, their durations, and the stages of Produce and Fetch.
//!
//! - **In**: a [`RequestTrace`] for each request. The server creates it, and the code that serves the request adds to it.
//! - **Out**: cumulative counters and histograms, and snapshots of them.
//! - **Promises**: the stages of a Produce request add up to its duration. Recording uses only atomic operations.
//! - **Never**: knows topics or clients; formats metrics for export.
//! - **Limits**: fixed memory. Histograms have 15 buckets from 1 ms to 16 s, and one for longer durations.

mod histogram;
mod stages;
mod trace;

pub use histogram::{Histogram, HistogramSnapshot};
pub use stages::{FetchStage, ProduceStage, StageHistograms, StageSnapshot};
pub use trace::RequestTrace;

/// The use of one memory budget.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct MemoryUsage {
    pub budget: &'static str,
    pub bytes: usize,
    pub limit_bytes: usize,
}
