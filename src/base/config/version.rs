//! Identifies the build.

use std::sync::LazyLock;

/// Version of the release.
pub const VERSION: &str = env!("CARGO_PKG_VERSION");

/// Git commit of the sources, or `unknown`. Only `packaging/build.sh` sets the variable: a build script that reads the
/// repository would rebuild the library after every commit.
pub const COMMIT: &str = match option_env!("MILEPOST_BUILD_COMMIT") {
    Some(commit) => commit,
    None => "unknown",
};

/// Version and commit, as `milepost --version` prints them.
pub fn version_and_commit() -> &'static str {
    static TEXT: LazyLock<String> = LazyLock::new(|| format!("{VERSION} (commit {COMMIT})"));
    &TEXT
}
