#!/usr/bin/env bash
# `milepost brokers drain` releases no majority, and commands, console and metrics report which zone the cluster needs.
# Brokers 1 and 4 are in az1. Each case has a cluster of its own.
#
#   tests/scenarios/drain_and_health.sh [CASE]      all by default
# shellcheck disable=SC1091 # the libraries are checked by themselves
set -u
if [ $# -eq 0 ]; then
    for case in only_broker two_drains reused_id lost_quorum needed_zone dead_target silent_store; do "$0" "$case" || exit; done
    exit
fi
. "$(dirname "${BASH_SOURCE[0]}")/../lib/test_cluster.sh"
. "$(dirname "${BASH_SOURCE[0]}")/../lib/health.sh"

drain() { timeout "${EVENTUALLY_SECONDS_MAX:-240}" "$CLUSTER_BIN/milepost" brokers drain "$@" --bootstrap "$CLUSTER_BOOTSTRAP"; }
get() { curl -sf "http://${CLUSTER_METRICS[1]}/$1"; }

start_three() {
    start_brokers 2 3
    eventually prints '^ *root .* [123] [123] [123] *$' milepost cluster
}

only_broker() {
    prints '^exit code 1$' drain 1 || fail "the drain was not refused"
    prints ' alive ' milepost brokers list || fail "the broker is draining"
    eventually prints 'needs zone az1: it has fewer than three zones' milepost health
    # A nearly full disk is a problem of the machine that runs the test.
    prints '^exit code 0$|^The disk is nearly full' milepost health || fail "one zone is not a problem"
}

two_drains() {
    start_three
    eventually drain 3
    prints 'do not stop broker 2' drain 2 || fail "a majority was released"
    drain 2 --cancel || fail "cancelling"
    eventually prints 'needs zones az1 and az2' drain 3
}

reused_id() {
    start_three
    eventually drain 3
    cluster_kill_broker 3
    eventually unregister 3
    rm -r "$CLUSTER_DIR/broker-3"
    start_brokers 3
    eventually prints '^ *3 +az3 .* alive ' milepost brokers list
}

lost_quorum() {
    start_three
    kill -STOP "${CLUSTER_PIDS[2]}" "${CLUSTER_PIDS[3]}"
    cluster_kill_broker 2
    cluster_kill_broker 3
    eventually prints '^az3 +0 of 1' milepost cluster
    eventually prints '^critical: The cluster has no quorum' milepost health
    prints '^exit code 1$' milepost health || fail "the exit code"
}

# The shards are created in two zones. The only broker of the third is draining, so they cannot move there.
needed_zone() {
    start_three
    start_brokers 4
    eventually drain 3
    milepost topics create orders --replication-factor 3 || fail "creating a topic"
    eventually prints '^az1 +placement +1 2 3' milepost cluster
    eventually prints '^warning: A failure of zone az1 stops shards 1, 2 and 3' milepost health
    eventually prints 'A failure of zone az1 stops' get api/v1/overview
    eventually prints '^milepost_zone_dependent_shards.broker_zone="az1",cause="placement". 3' get metrics
    drain 3 --cancel || fail "cancelling"
    eventually prints 'Any one zone may fail' get api/v1/overview
    eventually prints '^milepost_zone_dependent_shards.broker_zone="az1",cause="placement". 0' get metrics
}

# Broker 3 is killed when the controller has chosen it for a replica.
dead_target() {
    start_brokers 2 4
    milepost topics create orders --replication-factor 3 || fail "creating a topic"
    cluster_launch_broker 3
    local deadline=$((SECONDS + 120))
    until grep -q 'moving a replica' "$CLUSTER_DIR"/logs/broker-*.log; do
        [ "$SECONDS" -lt "$deadline" ] || fail "no replica moves"
        sleep 0.02
    done
    cluster_kill_broker 3
    eventually prints '^ *3 +az3 .* down ' milepost brokers list
    eventually nothing_moves
    start_brokers 3
    eventually prints '^Any one zone may fail' milepost cluster
}

# No client produces, so no upload fails.
silent_store() {
    local faults=${CLUSTER_S3[0]}/_milepost/faults
    curl -sf "$faults" -d '{"operation": "head", "rate": 1, "fault": "internal_error"}' || fail "adding a fault"
    eventually prints '^critical: Requests to the object store fail on broker 1' milepost health
    curl -sf -X DELETE "$faults" || fail "removing the fault"
    eventually prints '^exit code 0$|^The disk is nearly full' milepost health
}

nothing_moves() { milepost cluster >"$TEST_DIR/report" && ! grep moving "$TEST_DIR/report"; }

prepare_cluster 4
start_brokers 1
"$1" || fail "$1"
echo "$1: passed after $SECONDS s"
