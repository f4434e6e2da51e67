#!/usr/bin/env bash
# Prints the latency of producers in three zones with two brokers each, for 10 PUT requests of 60 ms per second and zone:
# first while all brokers serve clients, then with one serving broker per zone. Takes three minutes.
#
#   tests/scenarios/latency_for_price.sh
#
# Settings: PROFILE=release.
set -u
export PROFILE=${PROFILE:-release}
. "$(dirname "${BASH_SOURCE[0]}")/../lib/test_cluster.sh"
. "$(dirname "${BASH_SOURCE[0]}")/../clients/install.sh"

export CLUSTER_ZONE_COUNT=3 CLUSTER_S3_ARGS="--put-latency-ms 60" MILEPOST_PUTS_PER_SECOND=5 MILEPOST_PUTS_BURST=2
install_python || fail "installing the Python clients"
cluster_start "$TEST_DIR" 6 || fail "starting the cluster"
"$STOCK_BUILD/python/bin/python" "$CLUSTER_ROOT/tests/scenarios/latency_for_price.py" "$CLUSTER_BOOTSTRAP" \
    "${CLUSTER_METRICS[@]}" || fail "a producer"
