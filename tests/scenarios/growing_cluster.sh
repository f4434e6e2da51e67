#!/usr/bin/env bash
# A cluster grows from 3 to 12 brokers under load, and shrinks back. The new brokers must receive at least 0.75 times the
# mean, every producer must succeed, and the recorded history of other clients must have no violation.
#
#   tests/scenarios/growing_cluster.sh [BROKERS]     12 by default
#
# Clients refresh their metadata every 10 s instead of every 5 minutes.
#
# Settings: PARTITIONS=256, RATE=500000 (bytes per second and producer), PROFILE=release.
set -u
export PROFILE=${PROFILE:-release}
. "$(dirname "${BASH_SOURCE[0]}")/../lib/test_cluster.sh"

BROKERS=${1:-12} PARTITIONS=${PARTITIONS:-256} RATE=${RATE:-500000}
SETTLING_SECONDS=${SETTLING_SECONDS:-120} MEASURED_SECONDS=30 REFRESH_MS=10000
CLUSTER_SEEDS=3 CLUSTER_ZONE_COUNT=3
HISTORY_FILE=$TEST_DIR/history.jsonl
producers=()

# Also ends the producers if the test fails.
finish_all() {
    local code=$?
    [ "${#producers[@]}" -eq 0 ] || kill "${producers[@]}" 2>/dev/null
    (exit "$code")
    finish
}
trap finish_all EXIT

# Bytes that a broker has received from clients.
received() {
    curl -s "http://${CLUSTER_METRICS[$1]}/metrics" |
        awk '/^milepost_client_bytes_total.direction="received"/ { sum += $2 } END { printf "%.0f", sum }'
}

build_rdkafka_cases || fail "building the client"
CLUSTER_DIR=$TEST_DIR CLUSTER_BROKERS=$BROKERS
mkdir -p "$CLUSTER_DIR/logs"
cluster_build && cluster_choose_ports && cluster_start_store || fail "starting the store"
CLUSTER_BOOTSTRAP=${CLUSTER_KAFKA[1]},${CLUSTER_KAFKA[2]},${CLUSTER_KAFKA[3]}
CLUSTER_BROKERS=3
for n in 1 2 3; do cluster_launch_broker "$n"; done
cluster_wait_ready || fail "starting the cluster"

"$RDKAFKA_ZONE_LOAD" create --bootstrap "$CLUSTER_BOOTSTRAP" --topic wide --partitions "$PARTITIONS" || fail "no topic"
for zone in az1 az2 az3 none; do
    "$RDKAFKA_ZONE_LOAD" run --bootstrap "$CLUSTER_BOOTSTRAP" --zone "$zone" --topic wide --partitions "$PARTITIONS" \
        --bytes-per-second "$RATE" --linger-ms 100 --refresh-ms "$REFRESH_MS" \
        < <(echo begin; until [ -e "$TEST_DIR/halt" ]; do sleep 1; done; echo halt) >"$TEST_DIR/$zone.out" 2>&1 &
    producers+=($!)
done
"$RDKAFKA_HISTORY" run --bootstrap "$CLUSTER_BOOTSTRAP" --zones az1,az2,az3 --history "$HISTORY_FILE" \
    --records-per-second 100 --seed "${SEED:-1}" >"$TEST_DIR/run.out" 2>&1 &
TEST_CHILD=$!
sleep 10

echo "$((BROKERS - 3)) brokers join"
CLUSTER_BROKERS=$BROKERS
for n in $(seq 4 "$BROKERS"); do cluster_launch_broker "$n"; done
cluster_wait_ready || fail "the new brokers did not join"
sleep "$SETTLING_SECONDS"
before=()
for n in $(seq "$BROKERS"); do before[n]=$(received "$n"); done
sleep "$MEASURED_SECONDS"
echo "| broker | zone | MB received in $MEASURED_SECONDS s |"
echo "|---|---|---|"
for n in $(seq "$BROKERS"); do
    echo "$n az$(((n - 1) % 3 + 1)) $(($(received "$n") - before[n]))"
done | awk -v min=0.75 '
    { printf "| %d | %s | %.2f |\n", $1, $2, $3 / 1e6; sum += $3; if ($1 > 3 && (!least || $3 < least)) least = $3 }
    END { printf "the new broker with the least has %.2f times the mean\n", least * NR / sum; exit least * NR / sum < min }
' || fail "the new brokers do not get their share"
"$CLUSTER_BIN/milepost" cluster --bootstrap "$CLUSTER_BOOTSTRAP"

echo "$((BROKERS - 3)) brokers leave"
for n in $(seq "$BROKERS" -1 4); do
    began=$SECONDS
    "$CLUSTER_BIN/milepost" brokers drain "$n" --bootstrap "$CLUSTER_BOOTSTRAP" >"$TEST_DIR/drain-$n.out" 2>&1 ||
        fail "draining broker $n: $(cat "$TEST_DIR/drain-$n.out")"
    kill "${CLUSTER_PIDS[n]}" && wait "${CLUSTER_PIDS[n]}"
    echo "broker $n: $(tail -n 1 "$TEST_DIR/drain-$n.out"), after $((SECONDS - began)) s"
done
sleep 15

touch "$TEST_DIR/halt"
wait_all "${producers[@]}" || fail "a producer: $(tail -n 3 "$TEST_DIR"/*.out)"
for zone in az1 az2 az3 none; do
    tail -n 1 "$TEST_DIR/$zone.out" | python3 -c '
import json, sys
tally = json.load(sys.stdin)
print(sys.argv[1], {name: tally[name] for name in ("sent_records", "acked_records", "failed_records", "errors")})
sys.exit(tally["failed_records"] or tally["sent_records"] != tally["acked_records"])' "$zone" ||
        fail "a producer in $zone got errors"
done
kill -TERM "$TEST_CHILD"
wait "$TEST_CHILD" || fail "the recorder: $(cat "$TEST_DIR/run.out")"
TEST_CHILD=
"$RDKAFKA_HISTORY" check --history "$HISTORY_FILE" || fail "checking the history"
audit || fail "auditing the store"
