#!/usr/bin/env bash
# Restores clusters with many partitions. Prints requests, time and peak memory of the command, beside the memory of a
# broker. Every record must be back.
#
#   tests/scenarios/archive_scale.sh [TOPICS…]     10 and 100 by default, with 1,000 partitions each
#
# Settings: BATCHES=3 (for each partition), BROKERS=3, PROFILE=release.
set -u
export PROFILE=${PROFILE:-release} CLUSTER_ZONE_COUNT=3 CLUSTER_S3_ARGS="--put-latency-ms 40 --get-latency-ms 25"
# shellcheck source=../lib/test_cluster.sh
. "$(dirname "${BASH_SOURCE[0]}")/../lib/test_cluster.sh"
BATCHES=${BATCHES:-3} BROKERS=${BROKERS:-3} SCENARIOS=$CLUSTER_ROOT/tests/scenarios
[ $# -gt 0 ] || set -- 10 100

for topics; do
    echo "$topics,000 partitions"
    cluster_start "$TEST_DIR/$topics" "$BROKERS" || fail "starting the cluster"
    python3 "$SCENARIOS/many_partitions.py" "${CLUSTER_KAFKA[1]}" "$topics" 1000 "$BATCHES" || fail "writing"
    awk '/VmHWM/ { printf "a broker: %d MB\n", $2 / 1000 }' "/proc/${CLUSTER_PIDS[2]}/status"
    for n in $(seq "$BROKERS"); do cluster_kill_broker "$n" && rm -r "$CLUSTER_DIR/broker-$n"; done
    for mode in --verify --execute; do
        python3 "$SCENARIOS/archive_scale.py" "${CLUSTER_S3[0]}" "$CLUSTER_BIN/milepost" restore --store "$CLUSTER_STORE" "$mode" ||
            fail "restore $mode"
    done
    began=$SECONDS
    for n in $(seq "$BROKERS"); do cluster_launch_broker "$n"; done
    cluster_wait_ready || fail "starting the restored cluster"
    echo "brokers ready after $((SECONDS - began)) s"
    audit >"$TEST_DIR/audit" || fail "auditing the store"
    grep " $((topics * 1000 * BATCHES)) records" "$TEST_DIR/audit" || fail "the number of records: $(cat "$TEST_DIR/audit")"
    cluster_stop
done
