//! A deliberate bug for the simulation, which has to detect it.

use std::sync::atomic::{AtomicBool, Ordering};

static IGNORES_A_SHARD: AtomicBool = AtomicBool::new(false);

/// From now on, garbage collection deletes objects although one shard references them.
pub fn ignore_a_shard() {
    IGNORES_A_SHARD.store(true, Ordering::Relaxed);
}

pub(super) fn ignores_a_shard() -> bool {
    IGNORES_A_SHARD.load(Ordering::Relaxed)
}
