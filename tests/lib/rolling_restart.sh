# shellcheck shell=bash
# Restarts brokers as an orchestrator does, while clients record a history. To be sourced after test_cluster.sh.
#
#   history_start         starts producers, consumers, a group and transactions; returns when all of them work
#   stop_broker N         stops broker N with SIGTERM; it must exit with 0
#   wait_until_ready      waits until /ready of every broker returns 200
#   restart_broker N      stops broker N, starts it again, and waits until all brokers are ready
#   history_finish        stops the clients. Fails on a violation or an error of a client; prints the longest pauses
#
# Settings: RATE=200 (records per second and writer), PAUSE_SECONDS=2 (load between two restarts).
# A script with a release that does not fence old attempts sets UNFENCED_UNTIL: when it last ran, in nanoseconds since 1970.

HISTORY_FILE=$TEST_DIR/history.jsonl FAULTS=$TEST_DIR/faults

history_start() { # [ARGUMENTS OF `history run`…]
    build_rdkafka_cases || fail "building the clients"
    rm -f "$HISTORY_FILE"
    : >"$FAULTS"
    "$RDKAFKA_HISTORY" run --bootstrap "$CLUSTER_BOOTSTRAP" --zones "$CLUSTER_ZONES" --history "$HISTORY_FILE" \
        --records-per-second "${RATE:-200}" "$@" >"$TEST_DIR/run.out" 2>&1 &
    TEST_CHILD=$!
    local deadline=$((SECONDS + CLUSTER_READY_SECONDS_MAX))
    # The group is the last to start. It writes copies.
    until grep -qs '"copy_of"' "$HISTORY_FILE"; do
        check_recorder
        [ "$SECONDS" -lt "$deadline" ] || fail "the clients did not start"
        sleep 0.2
    done
}

check_recorder() {
    kill -0 "$TEST_CHILD" 2>/dev/null || fail "the recorder exited: $(tail -n 3 "$TEST_DIR/run.out")"
}

stop_broker() { # N
    echo "$(date +%s%N) stop $1" >>"$FAULTS"
    kill "${CLUSTER_PIDS[$1]}" && wait "${CLUSTER_PIDS[$1]}" || fail "broker $1 did not stop cleanly"
}

wait_until_ready() {
    local n state deadline=$((SECONDS + CLUSTER_READY_SECONDS_MAX))
    for n in $(seq "$CLUSTER_BROKERS"); do
        until state=$(curl -sS --fail-with-body --max-time 5 "http://${CLUSTER_METRICS[n]}/ready" 2>&1); do
            kill -0 "${CLUSTER_PIDS[n]}" 2>/dev/null || fail "broker $n exited unexpectedly"
            [ "$SECONDS" -lt "$deadline" ] || fail "broker $n is not ready: $state"
            sleep 0.05
        done
    done
}

restart_broker() { # N
    local began stopped
    began=$(date +%s%3N)
    stop_broker "$1"
    stopped=$(date +%s%3N)
    cluster_launch_broker "$1"
    wait_until_ready
    echo "broker $1: stopped after $((stopped - began)) ms, ready $(($(date +%s%3N) - stopped)) ms later"
    sleep "${PAUSE_SECONDS:-2}"
    check_recorder
}

history_finish() {
    # So that the last restart is followed by results of all clients.
    sleep 3
    check_recorder
    kill "$TEST_CHILD"
    wait "$TEST_CHILD" || fail "the recorder: $(cat "$TEST_DIR/run.out")"
    TEST_CHILD=
    "$RDKAFKA_HISTORY" check --history "$HISTORY_FILE" --faults "$FAULTS" --unfenced-until "${UNFENCED_UNTIL:-0}" ||
        fail "checking the history"
    python3 "$CLUSTER_ROOT/tests/lib/client_errors.py" "$HISTORY_FILE" "$FAULTS" || fail "clients got errors"
    audit || fail "auditing the store"
}
