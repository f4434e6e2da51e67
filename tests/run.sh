#!/usr/bin/env bash
# Runs all tests: the workspace's unit tests, the client suites and scripts against clusters of real processes, and
# audits of the object store.
#
#   tests/run.sh [SUITE…]      suites as in tests/clients/run.sh; all by default
#
# Needs Rust, a C toolchain, Python 3, a JDK with Maven, Go, Node, curl, openssl and pgrep. Other dependencies are
# installed by the tests.
set -u
. "$(dirname "${BASH_SOURCE[0]}")/lib/test_cluster.sh"

# Prints a headline with the elapsed time and the free disk space: a compiler without space fails in odd ways.
step() {
    printf '\n=== %s (after %d s, %s free)\n' "$*" "$SECONDS" "$(df -h --output=avail "$CLUSTER_ROOT" | tail -n 1 | tr -d ' ')"
}

step "cargo test"
(cd "$CLUSTER_ROOT" && cargo test --workspace) || fail "cargo test"
step "clippy"
if cargo clippy --version; then
    (cd "$CLUSTER_ROOT" && cargo clippy --workspace --all-targets -- --deny warnings) || fail "clippy"
else
    echo "skipped: clippy is not installed (rustup component add clippy)"
fi
step "dependencies"
"$CLUSTER_ROOT/tests/dependencies.sh" || fail "a dependency"
step "alert rules"
TEST_DIR=$(mktemp -d) "$CLUSTER_ROOT/tests/monitoring/rules.sh" || fail "the alert rules"
step "simulated clusters"
SECONDS_OF_FAULTS=20 "$CLUSTER_ROOT/tests/simulation/run.sh" 2 10 || fail "a simulated cluster"
step "unit tests of the librdkafka programs"
(cd "$RDKAFKA_CASES_DIR" && CARGO_TARGET_DIR=$RDKAFKA_CASES_TARGET cargo test --quiet --locked) ||
    fail "unit tests of the librdkafka programs"

step "three brokers"
cluster_start "$TEST_DIR" 3 || fail "starting the cluster"
zones=
for n in 1 2 3; do zones+=${zones:+,}az$n=${CLUSTER_KAFKA[n]}; done

step "client suites"
BROKERS=3 ZONES=$zones "$CLUSTER_ROOT/tests/clients/run.sh" "$CLUSTER_BOOTSTRAP" "$@" ||
    fail "a client suite"

step "history of writers, readers and transactions in every zone"
"$RDKAFKA_HISTORY" self-test >/dev/null || fail "a rule of the history checker does not detect its violation"
"$RDKAFKA_HISTORY" run --bootstrap "$CLUSTER_BOOTSTRAP" --zones "$CLUSTER_ZONES" --history "$TEST_DIR/history.jsonl" \
    --seconds 30 || fail "recording the history"
"$RDKAFKA_HISTORY" check --history "$TEST_DIR/history.jsonl" || fail "checking the history"

step "invalid batches"
python3 "$CLUSTER_ROOT/tests/scenarios/invalid_batches.py" "${CLUSTER_KAFKA[1]}" || fail "unexpected error codes"

step "audit"
audit || fail "auditing the store"
for n in 1 2 3; do
    kill -0 "${CLUSTER_PIDS[n]}" 2>/dev/null || fail "broker $n exited unexpectedly"
done
cluster_stop

step "starting clusters"
TEST_DIR=$TEST_DIR/formation "$CLUSTER_ROOT/tests/scenarios/cluster_formation.sh" 1 6 || fail "starting a cluster"

step "the load of six brokers"
TEST_DIR=$TEST_DIR/balance BROKERS=6 RATE=500000 PROFILE=dev "$CLUSTER_ROOT/tests/scenarios/balanced_brokers.sh" 10 ||
    fail "brokers with equal load"

step "the broker process"
TEST_DIR=$TEST_DIR/process "$CLUSTER_ROOT/tests/scenarios/process.sh" || fail "the broker process"

step "the example"
TEST_DIR=$TEST_DIR/example "$CLUSTER_ROOT/tests/scenarios/example.sh" || fail "the example"

step "failures of the object store"
TEST_DIR=$TEST_DIR/trouble PARTLY=2 WHOLLY=5 "$CLUSTER_ROOT/tests/scenarios/store_failures.sh" 500 lost-response ||
    fail "failures of the object store"

step "clients with TLS and SASL"
TEST_DIR=$TEST_DIR/secured "$CLUSTER_ROOT/tests/scenarios/secured_clients.sh" || fail "a client with TLS or SASL"

step "five clients while brokers are restarted"
TEST_DIR=$TEST_DIR/bounce PERIOD_SECONDS=30 "$CLUSTER_ROOT/tests/scenarios/rolling_bounce.sh" 1 ||
    fail "a client did not continue"

step "test suites of other projects"
# All of them take more than an hour: set WHOLE=1.
if [ -z "${WHOLE:-}" ]; then export QUICK=1; fi
TEST_DIR=$TEST_DIR/conformance "$CLUSTER_ROOT/tests/conformance/run.sh" || fail "a test suite of another project"
if [ -n "${WHOLE:-}" ]; then
    step "an hour of retention and compaction"
    TEST_DIR=$TEST_DIR/soak "$CLUSTER_ROOT/tests/scenarios/soak.sh" || fail "the soak"
fi
step "everything passed"
