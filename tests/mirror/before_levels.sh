#!/usr/bin/env bash
# Follows "Data of 586fbfd" in docs/upgrades.md: a mirror moves the records, offsets, configs and groups of three brokers of that
# commit to a new cluster.
#
# Settings: OLD_BINARY (used instead of building 586fbfd), PROFILE=dev.
set -u
# shellcheck source=lib.sh
. "$(dirname "${BASH_SOURCE[0]}")/lib.sh"
# shellcheck source=../lib/releases.sh
. "$CLUSTER_ROOT/tests/lib/releases.sh"

use_release 586fbfd
install_python || fail "installing the client"
use_milepost_source "$OLD_BINARY" && launch_milepost_source
export MILEPOST_MIRROR_SOURCES_DIR=$SOURCES
cluster_start "$TEST_DIR/milepost" 3 || fail "starting the new cluster"
run_cases "$MIRROR_DIR/before_levels.py"
