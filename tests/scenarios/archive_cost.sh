#!/usr/bin/env bash
# Prints what the log archive adds to latency, to the price of requests and to the bytes between zones. One cluster of three
# brokers switches it off and on in turn. Before that it is idle, and must not write to the archive.
#
#   tests/scenarios/archive_cost.sh
#
# Settings: TURNS=3, TURN_SECONDS=15, IDLE_SECONDS=600, PROFILE=release.
set -u
export PROFILE=${PROFILE:-release} CLUSTER_S3_ARGS="--put-latency-ms 60 --get-latency-ms 25" MILEPOST_PUTS_BURST=10
# shellcheck source=../lib/test_cluster.sh
. "$(dirname "${BASH_SOURCE[0]}")/../lib/test_cluster.sh"
# shellcheck source=../clients/install.sh
. "$(dirname "${BASH_SOURCE[0]}")/../clients/install.sh"

install_python || fail "installing the Python clients"
cluster_start "$TEST_DIR" 3 || fail "starting the cluster"
"$STOCK_BUILD/python/bin/python" -u "$CLUSTER_ROOT/tests/scenarios/archive_cost.py" "$CLUSTER_BOOTSTRAP" "${CLUSTER_S3[0]}" \
    "${TURNS:-3}" "${TURN_SECONDS:-15}" "${IDLE_SECONDS:-600}" "${CLUSTER_METRICS[@]}" || fail "the workload"
