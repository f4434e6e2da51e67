#!/usr/bin/env bash
# Restarts change the leader epochs of partitions, while most consumers of librdkafka stay on their brokers. They refresh their
# metadata often, and have a Fetch in flight. Half of them use client.rack. None may report a truncated log, or read a record twice.
#
#   tests/scenarios/consumer_elections.sh [RESTARTS]      12 by default
set -u
HERE=$(cd "$(dirname "${BASH_SOURCE[0]}")" && pwd)
# shellcheck source=../lib/test_cluster.sh
. "$HERE/../lib/test_cluster.sh"
# shellcheck source=../lib/rolling_restart.sh
. "$HERE/../lib/rolling_restart.sh"
# shellcheck source=../lib/default_producers.sh
. "$HERE/../lib/default_producers.sh"
. "$HERE/../clients/install.sh"

install_python || fail "installing the Python clients"
CLUSTER_CLASS=journal cluster_start "$TEST_DIR" 3 || fail "starting the cluster"
default_producers_start "$CLUSTER_ZONES"
"$STOCK_BUILD/python/bin/python" "$HERE/consumer_elections.py" "$CLUSTER_BOOTSTRAP" "$TEST_DIR/running" &
TEST_CHILD=$!
until [ -e "$TEST_DIR/running" ]; do
    kill -0 "$TEST_CHILD" 2>/dev/null || fail "the clients have ended"
    sleep 0.2
done
for round in $(seq "${1:-12}"); do restart_broker $((round % 3 + 1)); done
rm "$TEST_DIR/running"
wait "$TEST_CHILD" || fail "the consumers"
# shellcheck disable=SC2119 # no further arguments
default_producers_finish
