//! The parts of the write path that topics select with their configs.

use std::sync::Arc;

use milepost_storage::FencedStore;

use crate::ingest::{EarlyAcks, Routes, StrictMemory};

pub struct TopicPaths {
    pub strict_memory: StrictMemory,
    pub routes: Routes,
    pub early: Arc<EarlyAcks>,
    pub store: Arc<FencedStore>,
}
