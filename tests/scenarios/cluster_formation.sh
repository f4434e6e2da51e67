#!/usr/bin/env bash
# Starts clusters in different ways. Each must form within 30 s.
#
#   tests/scenarios/cluster_formation.sh [ROUNDS] [BROKERS]     20 rounds with 12 brokers by default
#
# Each round starts all brokers at once in random order, three of them named as seeds. Then once: one broker after
# another; the broker that creates the cluster is killed at once, and started again after 10 s; its disk is lost before
# another broker has joined, and the marker is deleted.
set -u
. "$(dirname "${BASH_SOURCE[0]}")/../lib/test_cluster.sh"

ROUNDS=${1:-20} BROKERS=${2:-12}
CLUSTER_SEEDS=3 CLUSTER_ZONE_COUNT=3 CLUSTER_READY_SECONDS_MAX=30
MARKER=/milepost/cluster/milepost.json

# prepare NAME: an empty store and free ports.
prepare() {
    CLUSTER_DIR=$TEST_DIR/$1 CLUSTER_BROKERS=$BROKERS CLUSTER_PIDS=()
    mkdir -p "$CLUSTER_DIR/logs"
    cluster_build && cluster_choose_ports && cluster_start_store || fail "starting the store"
    STARTED=$(date +%s%N)
}

# The brokers still have to find each other.
expect_cluster() {
    cluster_wait_ready || fail "$1: no cluster"
    echo "$1: $((($(date +%s%N) - STARTED) / 1000000)) ms"
    cluster_stop
    rm -rf "$CLUSTER_DIR"
}

# Prints a broker whose log has the pattern.
wait_for_log() {
    local waited=0 logs
    until logs=$(grep -lE "$1" "$CLUSTER_DIR"/logs/broker-*.log 2>/dev/null); do
        [ $((waited += 1)) -le 600 ] || fail "no broker logs '$1'"
        sleep 0.05
    done
    sed -n '1s/.*broker-\([0-9]*\).log/\1/p' <<<"$logs"
}

for round in $(seq "$ROUNDS"); do
    prepare "round-$round"
    for n in $(seq "$BROKERS" | shuf); do cluster_launch_broker "$n"; done
    expect_cluster "all at once, round $round"
done

prepare one-by-one
for n in $(seq "$BROKERS" | shuf); do
    cluster_launch_broker "$n"
    sleep 0.5
done
expect_cluster "one after another"

prepare creator-killed
for n in $(seq "$BROKERS" | shuf); do cluster_launch_broker "$n"; done
creator=$(wait_for_log 'created a new cluster') || exit
cluster_kill_broker "$creator"
sleep 10
STARTED=$(date +%s%N)
cluster_launch_broker "$creator"
expect_cluster "the creator was killed and started again after 10 s"

prepare creator-lost
cluster_launch_broker "$BROKERS"
creator=$(wait_for_log 'created a new cluster') || exit
cluster_kill_broker "$creator"
rm -rf "$CLUSTER_DIR/broker-$creator"
for n in $(seq "$BROKERS"); do cluster_launch_broker "$n"; done
wait_for_log 'no broker of the cluster responds' >/dev/null
STARTED=$(date +%s%N)
curl --fail --silent --show-error --request DELETE --aws-sigv4 aws:amz:us-east-1:s3 \
    --header 'x-amz-content-sha256: UNSIGNED-PAYLOAD' --user "$AWS_ACCESS_KEY_ID:$AWS_SECRET_ACCESS_KEY" \
    "$CLUSTER_S3$MARKER" || fail "deleting the marker"
expect_cluster "the creator lost its disk, and the marker was deleted"
