//! The format levels of this build, and its refusal to run in a cluster with a higher one.

use std::path::PathBuf;

use milepost_types::{FormatLevel, FormatRange};
use tracing::{info, warn};

use crate::metadata::{Cluster, DirectoryIdentity, RootRejection};

/// The format levels that this build supports.
pub const FORMAT_LEVELS: FormatRange = FormatRange {
    min: FormatLevel::FIRST,
    max: if cfg!(feature = "test-format-level") { FormatLevel::TEST } else { FormatLevel::LATEST },
};

/// The release with which brokers of this build register. Only for display.
pub const RELEASE: &str = if cfg!(feature = "test-format-level") {
    concat!(env!("CARGO_PKG_VERSION"), "+test")
} else {
    env!("CARGO_PKG_VERSION")
};

/// Checks a level that the cluster has had at some time.
///
/// # Errors
/// This build cannot read what the cluster has written since then.
pub(super) fn check_readable(level: FormatLevel) -> Result<(), RootRejection> {
    if level > FORMAT_LEVELS.max {
        return Err(RootRejection::ReleaseTooOld { level, supported: FORMAT_LEVELS });
    }
    Ok(())
}

/// Copies every new format level of the cluster to `node.json`. An older release then refuses the data directory before
/// it opens the Raft log, even if no other broker is running.
pub async fn record_format_level(cluster: Cluster, data_dir: PathBuf) {
    let mut applied = cluster.root().applied();
    let mut recorded = FormatLevel::FIRST;
    loop {
        let level = cluster.format_level();
        if level > recorded {
            recorded = level;
            match DirectoryIdentity::raise_format_level(&data_dir, level) {
                Ok(()) => info!(level = level.0, "format level in force"),
                // The root shard still refuses an older release. The next start writes the level again.
                Err(error) => warn!(%error, "format level not written to the data directory"),
            }
        }
        if applied.changed().await.is_err() {
            return;
        }
    }
}
