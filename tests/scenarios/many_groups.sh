#!/usr/bin/env bash
# Three brokers with 100,000 partitions and 10,000 groups. Checks the lag of every group, and prints what it costs to
# collect it.
#
#   tests/scenarios/many_groups.sh [TOPICS [GROUPS]]     100 topics with 1,000 partitions each, and 10,000 groups
#
# Settings: OFFSETS=20 (for each group), PROFILE=release.
set -u
export PROFILE=${PROFILE:-release}
. "$(dirname "${BASH_SOURCE[0]}")/../lib/test_cluster.sh"
SCENARIOS=$(dirname "${BASH_SOURCE[0]}")

cluster_start "$TEST_DIR" 3 || fail "starting the cluster"
python3 "$SCENARIOS/many_partitions.py" "${CLUSTER_KAFKA[1]}" "${1:-100}" 1000 2 || fail "writing"
python3 "$SCENARIOS/many_groups.py" "$CLUSTER_BIN/milepost" "${CLUSTER_KAFKA[1]}" "${CLUSTER_METRICS[1]}" \
    "${CLUSTER_PIDS[1]}" "${1:-100}" "${2:-10000}" "${OFFSETS:-20}" || fail "the lag of many groups"
