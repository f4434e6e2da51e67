#!/usr/bin/env bash
# Checks the lag of `milepost groups` and /metrics/cluster in three zones: in records against Kafka's tools, in seconds
# against the known times of the records. Then again after object compaction, and without a quorum.
#
#   tests/scenarios/consumer_lag.sh
#
# Settings: PROFILE=dev. Needs promtool, which is installed if it is missing.
set -u
. "$(dirname "${BASH_SOURCE[0]}")/../lib/test_cluster.sh"
. "$(dirname "${BASH_SOURCE[0]}")/../clients/install.sh"

# The rate of S3, so that a pointer covers many batches.
export MILEPOST_PUTS_PER_SECOND=4 MILEPOST_GROUP_INITIAL_REBALANCE_DELAY=0s

check() {
    MILEPOST=$CLUSTER_BIN/milepost KAFKA_CLASSES=$(cat "$STOCK_BUILD/kafka-tools.classpath") \
        "$STOCK_BUILD/python/bin/python" "$CLUSTER_ROOT/tests/scenarios/consumer_lag.py" "$1" "$CLUSTER_BOOTSTRAP" \
        "$CLUSTER_S3" "${CLUSTER_METRICS[@]}"
}

install_python && install_java || fail "installing the clients"
debian_program promtool prometheus || fail "installing promtool"

cluster_start "$TEST_DIR/fresh" 3 || fail "starting the cluster"
check records || fail "lag in records"
check seconds || fail "lag in seconds"
check offsets_topic || fail "fetching __consumer_offsets"
! grep 'a client fetches __consumer_offsets' "$CLUSTER_DIR"/logs/broker-*.log || fail "a warning, although the topic has records"
cluster_kill_broker 3
check one_broker_down || fail "lag with two brokers"
cluster_kill_broker 2
check no_quorum || fail "lag without a quorum"
cluster_stop

export MILEPOST_COMPACTION_DELAY_MAX=5s MILEPOST_LIFECYCLE_COST_PERCENT=100
cluster_start "$TEST_DIR/compacted" 3 || fail "starting the second cluster"
check compacted || fail "lag in compacted records"
echo "consumer_lag: passed"
