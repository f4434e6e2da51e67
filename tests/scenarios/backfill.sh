#!/usr/bin/env bash
# Writes the same bytes to each partition of a topic. Prints the GET requests for reading one partition from the beginning,
# before and after object compaction.
#
#   tests/scenarios/backfill.sh [MB [PARTITIONS]]     1,000 MB to each of 4 by default; the store keeps them twice, in memory
#
# Settings: PROFILE=release.
set -u
export PROFILE=${PROFILE:-release}
. "$(dirname "${BASH_SOURCE[0]}")/../lib/test_cluster.sh"
. "$(dirname "${BASH_SOURCE[0]}")/../clients/install.sh"

MB=${1:-1000}
export MILEPOST_NUM_PARTITIONS=${2:-4} MILEPOST_TRANSACTION_MAX_TIMEOUT=1h

client() {
    "$STOCK_BUILD/python/bin/python" "$CLUSTER_ROOT/tests/scenarios/backfill.py" "$1" "$CLUSTER_BOOTSTRAP" "$CLUSTER_S3" \
        "$MB" "$MILEPOST_NUM_PARTITIONS"
}

# Restarts the broker first, so that its cache is empty.
read_uncached() {
    cluster_kill_broker 1
    cluster_launch_broker 1
    cluster_wait_ready || fail "restarting the broker"
    printf '%s compaction: ' "$1"
    client read || fail "reading"
}

install_python || fail "installing the Python clients"
cluster_start "$TEST_DIR" 1 || fail "starting the broker"
client write || fail "writing"
read_uncached before
client compact || fail "waiting for compaction"
read_uncached after
