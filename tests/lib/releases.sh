# shellcheck shell=bash
# Builds earlier releases, each once. To be sourced after test_cluster.sh.

# Sets OLD_BINARY to an optimized broker of the commit, unless it is set.
use_release() { # COMMIT
    [ -z "${OLD_BINARY:-}" ] || return 0
    OLD_BINARY=$TOOLS_DIR/milepost-$1/milepost
    install_once "milepost-$1" build_release "$1" || fail "building $1, which needs all commits (git fetch --unshallow)"
}

# Releases share a target directory, for their dependencies. Cargo compares the times of files, so those must be new.
build_release() ( # COMMIT DIRECTORY
    export CARGO_TARGET_DIR=$TOOLS_DIR/releases CARGO_INCREMENTAL=0
    exec 8>"$CARGO_TARGET_DIR.lock" && flock 8 || exit
    mkdir -p "$2/source" && cd "$2/source" && git -C "$CLUSTER_ROOT" archive "$1" | tar -x --touch &&
        cargo build --locked --config "$CLUSTER_ROOT/tests/optimized.toml" --bin milepost &&
        cp "$CARGO_TARGET_DIR/debug/milepost" "$2" && rm -rf "$2/source"
)
