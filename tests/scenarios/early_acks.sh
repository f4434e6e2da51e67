#!/usr/bin/env bash
# librdkafka writes with acks=1 to a topic with milepost.acks.early, in each zone. No case may reorder records or cause an
# error of a client. Only `sigkill` may lose records: the last ones that the killed broker has acknowledged.
#
#   tests/scenarios/early_acks.sh [CASE…]      cases: restarts outage sigkill drain; all by default
#
# Settings: OUTAGE_SECONDS=50 (longer than all timeouts of a broker), PROFILE=dev.
set -u
. "$(dirname "${BASH_SOURCE[0]}")/../lib/test_cluster.sh"
. "$(dirname "${BASH_SOURCE[0]}")/../lib/default_producers.sh"
. "$(dirname "${BASH_SOURCE[0]}")/../lib/health.sh"
. "$(dirname "${BASH_SOURCE[0]}")/../lib/rolling_restart.sh"
. "$(dirname "${BASH_SOURCE[0]}")/../lib/python_clients.sh"

OUTAGE_SECONDS=${OUTAGE_SECONDS:-50} KILL_FILE=$TEST_DIR/killed
# With slow PUTs, each fault meets acknowledged records that are not committed. The pause includes a refresh of metadata.
export CLUSTER_S3_ARGS="--put-latency-ms 200" PAUSE_SECONDS=6

inject() { # CASE
    local n
    case $1 in
    restarts) for n in 1 2 3; do restart_broker "$n"; done ;;
    outage)
        curl -fsS -o /dev/null "${CLUSTER_S3[0]}/_milepost/outage" -d "${OUTAGE_SECONDS}000" || fail "starting the outage"
        sleep "$OUTAGE_SECONDS"
        ;;
    sigkill)
        echo "az2 $(date +%s.%N)" >"$KILL_FILE"
        cluster_kill_broker 2
        sleep "$PAUSE_SECONDS"
        start_brokers 2
        ;;
    drain)
        milepost brokers drain 3 || fail "draining broker 3"
        sleep "$PAUSE_SECONDS"
        milepost brokers drain 3 --cancel || fail "cancelling the drain"
        ;;
    *) fail "no such case: $1" ;;
    esac
}

[ $# -gt 0 ] || set -- restarts outage sigkill drain
cluster_start "$TEST_DIR" 3 || fail "starting the cluster"
default_producers_start "$CLUSTER_ZONES"
for name in "$@"; do
    : >"$KILL_FILE"
    clients_start early_acks.py "$name" "$KILL_FILE"
    sleep "$PAUSE_SECONDS"
    inject "$name"
    wait_until_ready
    sleep "$PAUSE_SECONDS"
    clients_finish
done
# shellcheck disable=SC2119 # no further arguments
default_producers_finish
audit || fail "auditing the store"
echo "early acknowledgement: $*: no violation"
