#!/usr/bin/env bash
# Kills (SIGKILL) and restarts the leader, ROUNDS times, while an idempotent producer writes. Then every zone's broker
# must return every acknowledged record once and in order.
#
#   tests/scenarios/leader_failover.sh
#
# Settings: ROUNDS=3, RATE=2000 (records per second), PROFILE=dev, TARGET=milepost.
set -u
. "$(dirname "${BASH_SOURCE[0]}")/../lib/test_cluster.sh"
. "$(dirname "${BASH_SOURCE[0]}")/../lib/default_producers.sh"

ROUNDS=${ROUNDS:-3} RATE=${RATE:-2000} TOPIC=acked
ACKED=$TEST_DIR/acked.log

# Prints the broker that leads partition 0, as returned to a client without a zone.
leader() {
    local n
    for n in $(seq "$CLUSTER_BROKERS"); do
        python3 "$CLUSTER_ROOT/examples/cluster_brokers.py" "${CLUSTER_KAFKA[n]}" kill "$TOPIC" 2>/dev/null |
            awk '$1 == "partition" && $2 == 0 && $3 >= 0 { print $3; found = 1 } END { exit !found }' && return
    done
    return 1
}

lines() { wc -l <"$ACKED"; }
# Waits until more records are acknowledged. The log is written in blocks.
wait_progress() {
    local before deadline=$((SECONDS + 60))
    before=$(lines)
    while [ "$(lines)" -le "$before" ]; do
        kill -0 "$TEST_CHILD" 2>/dev/null || fail "the producer exited: $(tail -n 3 "$TEST_DIR/produce.out")"
        [ "$SECONDS" -lt "$deadline" ] || fail "nothing was acknowledged for 60 s"
        sleep 0.2
    done
}

build_rdkafka_cases || fail "building the client"
cluster_start "$TEST_DIR" 3 || fail "starting the cluster"
"$RDKAFKA_CASES" produce --bootstrap "$CLUSTER_BOOTSTRAP" --topic "$TOPIC" --log "$ACKED" \
    --records-per-second "$RATE" >"$TEST_DIR/produce.out" 2>&1 &
TEST_CHILD=$!
until [ -e "$ACKED" ]; do
    kill -0 "$TEST_CHILD" 2>/dev/null || fail "the producer exited: $(cat "$TEST_DIR/produce.out")"
    sleep 0.1
done
default_producers_start "$CLUSTER_ZONES"

for round in $(seq "$ROUNDS"); do
    wait_progress
    victim=$(leader) || fail "no broker returned a leader"
    cluster_kill_broker "$victim"
    echo "round $round: killed broker $victim, the leader of partition 0"
    wait_progress
    cluster_launch_broker "$victim"
    cluster_wait_ready || fail "broker $victim did not recover"
done
wait_progress

kill -TERM "$TEST_CHILD"
wait "$TEST_CHILD" || fail "the producer: $(cat "$TEST_DIR/produce.out")"
TEST_CHILD=
cat "$TEST_DIR/produce.out"
"$RDKAFKA_CASES" verify --bootstrap "$CLUSTER_BOOTSTRAP" --topic "$TOPIC" --log "$ACKED" --zones "$CLUSTER_ZONES" ||
    fail "acknowledged records are missing or duplicated"
default_producers_finish
audit || fail "auditing the store"
echo "leader failover: $ROUNDS kills survived, no record lost or duplicated"
