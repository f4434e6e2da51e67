#!/usr/bin/env bash
# A cluster changes over to TLS between brokers and back while clients write and read: rolling restarts with
# `internal_tls` accept, require, accept and off. No client may get an error, and the recorded history of other clients
# must have no violation. With `require` the internal ports must reject connections without TLS.
#
#   tests/scenarios/internal_tls_rollout.sh
#
# Settings: RATE=500 (records per second and writer), PROFILE=dev. Needs openssl.
set -u
. "$(dirname "${BASH_SOURCE[0]}")/../lib/test_cluster.sh"
. "$(dirname "${BASH_SOURCE[0]}")/../lib/certificates.sh"

RATE=${RATE:-500} PARTITIONS=12 WHOLE_SECONDS_MAX=60
HISTORY_FILE=$TEST_DIR/history.jsonl FAULTS=$TEST_DIR/faults
loads=()
# Also ends the clients if the test fails.
trap 'code=$?; kill "${loads[@]}" 2>/dev/null; (exit "$code"); finish' EXIT

# Starts clients in a zone that write to all partitions and read them.
start_load() { # ZONE
    "$RDKAFKA_ZONE_LOAD" run --bootstrap "$CLUSTER_BOOTSTRAP" --zone "$1" --topic load --partitions "$PARTITIONS" \
        --bytes-per-second 100000 --read "$(seq -s , 0 $((PARTITIONS - 1)))" \
        < <(echo begin; while kill -0 $$ && [ ! -e "$TEST_DIR/halt" ]; do sleep 1; done; echo halt) \
        >"$TEST_DIR/$1.out" 2>"$TEST_DIR/$1.err" &
    loads+=($!)
}

check_clients() {
    local client
    for client in "$TEST_CHILD" "${loads[@]}"; do
        kill -0 "$client" 2>/dev/null || fail "a client exited: $(cat "$TEST_DIR/run.out" "$TEST_DIR"/az?.err)"
    done
}

# Prints the counters of a load. The client handles closed connections itself; every other error is one of the test.
check_load() { # ZONE
    tail -n 1 "$TEST_DIR/$1.out" | python3 -c '
import json, sys
tally = json.load(sys.stdin)
errors = tally["errors"]
print(sys.argv[1], {name: tally[name] for name in ("sent_records", "acked_records", "read_records", "errors")})
is_failed = any("BrokerTransportFailure" not in error and "AllBrokersDown" not in error for error in errors)
sys.exit(is_failed or tally["sent_records"] != tally["acked_records"] or tally["read_records"] == 0)' "$1"
}

wait_replicated() {
    cluster_wait_ready &&
        python3 "$CLUSTER_ROOT/tests/lib/wait_replicated.py" "$WHOLE_SECONDS_MAX" "${CLUSTER_METRICS[@]}" >/dev/null
}

# Restarts one broker after the other.
change_to() { # MODE
    local n began=$SECONDS
    export MILEPOST_INTERNAL_TLS=$1
    for n in 1 2 3; do
        echo "$(date +%s%N) stop $n" >>"$FAULTS"
        kill "${CLUSTER_PIDS[n]}" && wait "${CLUSTER_PIDS[n]}" || fail "broker $n did not stop cleanly"
        cluster_launch_broker "$n"
        wait_replicated || fail "broker $n did not recover with $1"
    done
    echo "internal_tls=$1 after $((SECONDS - began)) s"
}

# Whether a broker responds to the first bytes of a request without TLS, although their version is unknown.
accepts_plain() { # BROKER
    (exec 3<>"/dev/tcp/${CLUSTER_INTERNAL[$1]/:/\/}" && printf 'MPRT\0\0\0\0\0' >&3 && head -c 4 <&3 | grep -q MPRT)
}

build_rdkafka_cases || fail "building the clients"
cluster_build && create_authorities >/dev/null && create_broker_certificates >/dev/null || fail "creating certificates"
use_broker_certificates
export MILEPOST_INTERNAL_TLS=off
cluster_start "$TEST_DIR" 3 || fail "starting the cluster"
"$RDKAFKA_ZONE_LOAD" create --bootstrap "$CLUSTER_BOOTSTRAP" --topic load --partitions "$PARTITIONS" || fail "no topic"
for zone in az1 az2 az3; do start_load "$zone"; done
"$RDKAFKA_HISTORY" run --bootstrap "$CLUSTER_BOOTSTRAP" --zones "$CLUSTER_ZONES" --history "$HISTORY_FILE" \
    --records-per-second "$RATE" >"$TEST_DIR/run.out" 2>&1 &
TEST_CHILD=$!
until grep -qs '"f":"sent"' "$HISTORY_FILE" && [ "$(cat "$TEST_DIR"/az?.out | grep -c ready)" -eq 3 ]; do
    check_clients
    sleep 0.2
done
wait_replicated || fail "the cluster is not fully replicated"

for mode in accept require accept off; do
    change_to "$mode"
    check_clients
    for n in 1 2 3; do
        if [ "$mode" = require ]; then
            ! accepts_plain "$n" || fail "broker $n accepts connections without TLS"
        else
            accepts_plain "$n" || fail "broker $n accepts no connections without TLS"
        fi
    done
done

touch "$TEST_DIR/halt"
wait_all "${loads[@]}" || fail "a client: $(cat "$TEST_DIR"/az?.err)"
loads=()
for zone in az1 az2 az3; do check_load "$zone" || fail "a client in $zone got errors"; done
kill -TERM "$TEST_CHILD"
wait "$TEST_CHILD" || fail "the recorder: $(cat "$TEST_DIR/run.out")"
TEST_CHILD=
"$RDKAFKA_HISTORY" check --history "$HISTORY_FILE" --faults "$FAULTS" || fail "checking the history"
audit || fail "auditing the store"
