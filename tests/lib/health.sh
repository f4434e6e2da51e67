# shellcheck shell=bash disable=SC2153
# Runs commands against the cluster of test_cluster.sh. To be sourced by bash.

milepost() { "$CLUSTER_BIN/milepost" "$@" --bootstrap "$CLUSTER_BOOTSTRAP"; }

# eventually COMMAND…: repeats the command until it succeeds. Its output is in $TEST_DIR/last.
eventually() {
    local deadline=$((SECONDS + ${EVENTUALLY_SECONDS_MAX:-240}))
    until "$@" >"$TEST_DIR/last" 2>&1; do
        [ "$SECONDS" -lt "$deadline" ] || fail "$*: $(cat "$TEST_DIR/last")"
        sleep 1
    done
}

# prints PATTERN COMMAND…: whether a line of the output matches. The last line is `exit code N`.
prints() {
    local output
    output=$("${@:2}" 2>&1; echo "exit code $?")
    grep -Eq "$1" <<<"$output" || { echo "$output"; false; }
}

is_ready() { curl -sf --max-time 5 "http://${CLUSTER_METRICS[$1]}/ready"; }

start_brokers() { # N…
    local n
    for n in "$@"; do cluster_launch_broker "$n"; done
    for n in "$@"; do eventually is_ready "$n"; done
}

# prepare_cluster BROKERS: as cluster_start, but starts no broker.
prepare_cluster() {
    export CLUSTER_DIR=$TEST_DIR CLUSTER_BROKERS=$1 CLUSTER_ZONE_COUNT=3
    mkdir -p "$CLUSTER_DIR/logs"
    { cluster_build && cluster_choose_ports && cluster_start_store; } || fail "preparing the cluster"
}

unregister() { python3 "$CLUSTER_ROOT/tests/lib/unregister_broker.py" "${CLUSTER_KAFKA[1]}" "$1"; }
