#!/usr/bin/env bash
# Follows "A second region" in docs/migration.md, with two clusters of three brokers.
#
# - The clients of the history checker move from A to B and back. The history has no violation.
# - A is killed under load, while B lags. After a forced promotion, a group skips no record that B has.
# - A returns with records that B lacks. They can be saved, and after `recopy` it has the log of B.
#
# Settings: PROFILE=dev.
set -u
# shellcheck source=lib.sh
. "$(dirname "${BASH_SOURCE[0]}")/lib.sh"

{ install_python && build_rdkafka_cases; } || fail "installing the clients"
export MILEPOST_MIRROR_SOURCES_DIR=$SOURCES MILEPOST_GROUP_INITIAL_REBALANCE_DELAY=0s
export MILEPOST_OFFSETS_TOPIC_PARTITIONS=3 MILEPOST_TRANSACTION_TOPIC_PARTITIONS=3
mkdir -p "$SOURCES"
cluster_start "$TEST_DIR/milepost" 3 || fail "starting B"
use_milepost_source "$CLUSTER_BIN/milepost" && launch_milepost_source
mv "$SOURCES/old.properties" "$SOURCES/a.properties"
echo "bootstrap.servers=$CLUSTER_BOOTSTRAP" >"$SOURCES/b.properties"
run_cases "$MIRROR_DIR/regions.py"
