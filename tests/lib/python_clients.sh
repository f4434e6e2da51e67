# shellcheck shell=bash
# Runs clients that are built on tests/scenarios/numbered_records.py. To be sourced after test_cluster.sh.
. "$(dirname "${BASH_SOURCE[0]}")/../clients/install.sh"

# Returns when they write.
clients_start() { # SCRIPT [ARGUMENT…]
    local deadline=$((SECONDS + CLUSTER_READY_SECONDS_MAX))
    install_python || fail "installing the Python clients"
    : >"$TEST_DIR/clients.out"
    "$STOCK_BUILD/python/bin/python" -B "$CLUSTER_ROOT/tests/scenarios/$1" "$CLUSTER_BOOTSTRAP" "${@:2}" >"$TEST_DIR/clients.out" &
    TEST_CHILD=$!
    until grep -qx writing "$TEST_DIR/clients.out"; do
        clients_check
        [ "$SECONDS" -lt "$deadline" ] || fail "the clients did not start"
        sleep 0.2
    done
}

clients_check() { kill -0 "$TEST_CHILD" 2>/dev/null || fail "the clients exited"; }

# They stop writing, and check the topic.
clients_finish() {
    { kill "$TEST_CHILD" && wait "$TEST_CHILD"; } || fail "the check of the clients"
    TEST_CHILD=
    grep -vx writing "$TEST_DIR/clients.out"
}
