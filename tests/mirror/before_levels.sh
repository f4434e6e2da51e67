#!/usr/bin/env bash
# Follows "Data of 586fbfd" in docs/upgrades.md: a mirror moves the records, offsets, configs and groups of three brokers of that
# commit to a new cluster.
#
# Settings: OLD_BINARY (used instead of building 586fbfd), PROFILE=dev.
set -u
# shellcheck source=lib.sh
. "$(dirname "${BASH_SOURCE[0]}")/lib.sh"

# In the same directory as tests/upgrade.sh.
build_old() {
    local source=$CLUSTER_TARGET/releases/586fbfd
    OLD_BINARY=$source/target/debug/milepost
    mkdir -p "$source" && git -C "$CLUSTER_ROOT" archive 586fbfd | tar -x -C "$source" &&
        (cd "$source" && CARGO_TARGET_DIR=$source/target cargo build --quiet --locked --bin milepost)
}

[ -n "${OLD_BINARY:-}" ] || build_old || fail "building the old binary"
install_python || fail "installing the client"
use_milepost_source "$OLD_BINARY" && launch_milepost_source
export MILEPOST_MIRROR_SOURCES_DIR=$SOURCES
cluster_start "$TEST_DIR/milepost" 3 || fail "starting the new cluster"
run_cases "$MIRROR_DIR/before_levels.py"
