#!/usr/bin/env bash
# Runs a cluster of TARGET with $1 brokers until it reads `stop`. Prints its addresses and process ids on five lines.
# After `restart` it kills and starts all brokers, and prints their process ids again. With AUDIT=1, it audits the store before it stops.
# shellcheck disable=SC1091
set -u
unset TEST_DIR
. "$(dirname "${BASH_SOURCE[0]}")/../../tests/lib/test_cluster.sh"

export CLUSTER_ZONE_COUNT=3
if [[ $TARGET = kafka && -n ${KAFKA_REPLICATION_PORTS_FROM:-} ]]; then
    # shellcheck disable=SC2034 # read by cluster_start
    for n in $(seq "$1"); do CLUSTER_LISTENERS[n]=,REPLICATION://127.0.0.1:$((KAFKA_REPLICATION_PORTS_FROM + n)); done
fi
cluster_start "$TEST_DIR" "$1" >&2 || fail "starting the cluster"
printf '%s\n' "$CLUSTER_BOOTSTRAP" "${CLUSTER_PIDS[*]:1}" "${CLUSTER_METRICS[*]}" "${CLUSTER_S3[*]}" "${CLUSTER_BIN:-}/milepost"
while read -r command && [ "$command" = restart ]; do
    for n in $(seq "$1"); do cluster_kill_broker "$n" && cluster_launch_broker "$n"; done
    cluster_wait_ready || fail "restarting the brokers"
    echo "${CLUSTER_PIDS[*]:1}"
done
[ "$command" = stop ] || fail "the benchmark has failed"
[ -z "${AUDIT:-}" ] || audit >&2 || fail "auditing the store"
