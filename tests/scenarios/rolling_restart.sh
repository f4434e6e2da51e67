#!/usr/bin/env bash
# Three brokers are restarted one by one with SIGTERM, each as soon as /ready of the others returns 200. Producers,
# consumers, a group and transactions keep running. Their history must have no violation, and no client may get an error.
#
#   tests/scenarios/rolling_restart.sh [ROUNDS]     2 by default
#
# Settings: RATE=200 (records per second and writer), PAUSE_SECONDS=0 (between two restarts), PROFILE=dev.
set -u
. "$(dirname "${BASH_SOURCE[0]}")/../lib/test_cluster.sh"
. "$(dirname "${BASH_SOURCE[0]}")/../lib/rolling_restart.sh"

ROUNDS=${1:-2} PAUSE_SECONDS=${PAUSE_SECONDS:-0}

cluster_start "$TEST_DIR" 3 || fail "starting the cluster"
wait_until_ready
history_start
for _ in $(seq "$ROUNDS"); do
    for n in 1 2 3; do restart_broker "$n"; done
done
history_finish
echo "rolling restart: $((3 * ROUNDS)) restarts without a violation or an error of a client"
