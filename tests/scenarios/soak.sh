#!/usr/bin/env bash
# Runs three brokers for an hour with short intervals of retention, compaction and garbage collection. Memory and store
# must not grow with time, no record may be lost, and the recorded history of other clients has no violation.
#
#   tests/scenarios/soak.sh [MINUTES]
#
# Settings: RATE=30 (records per second and writer of the history), TRANSACTIONS=2 (its workers with transactions),
# SAMPLES=FILE (keeps the measurements, as CSV), PROFILE=release.
#
# soak_load.py writes 1,200 batches per second to 100 partitions, so that each broker uploads four objects per second
# with a pointer for each partition. 24 producers and 20 groups per second are new. soak_samples.py measures.
set -u
export PROFILE=${PROFILE:-release}
. "$(dirname "${BASH_SOURCE[0]}")/../lib/test_cluster.sh"
. "$(dirname "${BASH_SOURCE[0]}")/../clients/install.sh"

MINUTES=${1:-60} RATE=${RATE:-30} TRANSACTIONS=${TRANSACTIONS:-2}
SAMPLES=${SAMPLES:-$TEST_DIR/samples.csv} HISTORY_FILE=$TEST_DIR/history.jsonl
# The load continues without readers, so that the remaining GET requests are those of the lifecycle.
MINUTES_WITHOUT_READERS=${MINUTES_WITHOUT_READERS:-4}
PYTHON=$STOCK_BUILD/python/bin/python SCENARIOS=$CLUSTER_ROOT/tests/scenarios

export MILEPOST_PUTS_PER_SECOND=4 MILEPOST_PUTS_BURST=1 MILEPOST_GC_INTERVAL=30s MILEPOST_RESTORE_WINDOW=0s MILEPOST_COMPACTION_DELAY_MAX=30s
export MILEPOST_COMPACTED_OBJECT_BYTES=8MiB MILEPOST_OFFSETS_RETENTION=5min MILEPOST_GROUP_INITIAL_REBALANCE_DELAY=0s
export MILEPOST_LOG_FILTER=info,milepost_records::lifecycle=debug

install_python || fail "installing the Python clients"
build_rdkafka_cases || fail "building the client"
cluster_start "$TEST_DIR" 3 || fail "starting the cluster"

mkfifo "$TEST_DIR/stop-samples"
"$PYTHON" "$SCENARIOS/soak_samples.py" "$SAMPLES" "$CLUSTER_BIN/milepost" "$CLUSTER_BOOTSTRAP" "$CLUSTER_S3" \
    1="${CLUSTER_PIDS[1]}" 2="${CLUSTER_PIDS[2]}" 3="${CLUSTER_PIDS[3]}" s3="${CLUSTER_PIDS[0]}" \
    "${CLUSTER_METRICS[@]}" <"$TEST_DIR/stop-samples" >"$TEST_DIR/samples.out" 2>&1 &
SAMPLER=$!
exec 9>"$TEST_DIR/stop-samples" # the sampler ends when this is closed, also if the test fails

"$PYTHON" "$SCENARIOS/soak_load.py" $(((MINUTES + MINUTES_WITHOUT_READERS) * 60)) "${CLUSTER_KAFKA[@]}" \
    >"$TEST_DIR/load.out" 2>&1 9>&- &
LOAD=$!
"$RDKAFKA_HISTORY" run --bootstrap "$CLUSTER_BOOTSTRAP" --zones "$CLUSTER_ZONES" --history "$HISTORY_FILE" \
    --seconds $((MINUTES * 60)) --records-per-second "$RATE" --transactions "$TRANSACTIONS" --topic-seconds 300 9>&- &
TEST_CHILD=$!
wait "$TEST_CHILD" || fail "recording the history"
TEST_CHILD=$LOAD
wait "$LOAD" || fail "the load: $(tail -n 30 "$TEST_DIR/load.out")"
TEST_CHILD=
exec 9>&-
wait "$SAMPLER" || fail "measuring: $(tail -n 30 "$TEST_DIR/samples.out")"
tail -n 3 "$TEST_DIR/load.out"
cat "$TEST_DIR/samples.out"
"$RDKAFKA_HISTORY" check --history "$HISTORY_FILE" || fail "checking the history"
audit || fail "auditing the store"
for n in 1 2 3; do
    kill -0 "${CLUSTER_PIDS[n]}" 2>/dev/null || fail "broker $n exited unexpectedly"
done
echo "soak: $MINUTES minutes without violation"
