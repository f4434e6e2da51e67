#!/usr/bin/env bash
# Runs all tests: the workspace's unit tests, the client suites and scripts against clusters of real processes, and
# audits of the object store.
#
#   tests/run.sh [SUITE…]      suites as in tests/clients/run.sh; all by default
#
# Tests of clusters mostly wait. So they start first, one at a time, while steps that do not depend on the clock run in
# the background.
#
# Needs Rust, a C toolchain, Python 3, a JDK with Maven, Go, Node, curl, openssl and pgrep. Other dependencies are
# installed by the tests.
set -u
cd "$(dirname "${BASH_SOURCE[0]}")/.." || exit
. tests/lib/steps.sh
. tests/clients/build.sh

# The complete test suites of other projects take more than an hour.
if [ -n "${WHOLE:-}" ]; then STEP_TIMEOUT=${STEP_TIMEOUT:-8h}; else export QUICK=1; fi

build_clients() {
    step "unit tests of the librdkafka programs" CARGO_TARGET_DIR="$RDKAFKA_CASES_TARGET" \
        cargo test --quiet --locked --manifest-path "$RDKAFKA_CASES_DIR/Cargo.toml"
    for suite in librdkafka franz-go rskafka rust-rdkafka; do
        step "building the tests of $suite" BUILD_ONLY=1 "tests/conformance/$suite.sh"
    done
}

check_workspace() {
    step "building the Rust tests" cargo test --workspace --no-run
    if cargo clippy --version; then
        step "clippy" cargo clippy --workspace --all-targets -- --deny warnings
    else
        echo "skipped: clippy is not installed (rustup component add clippy)"
    fi
    step "simulated clusters" SECONDS_OF_FAULTS=20 tests/simulation/run.sh 2 10
}

step "the test runner" tests/lib/steps_test.sh
start_background build_clients
step "dependencies" tests/dependencies.sh
step "alert rules" tests/monitoring/rules.sh
step "building the broker" cargo build --bin milepost --example s3_server

# Clusters use a copy, because builds in the background lock the target directory and may replace its files.
export CLUSTER_PREBUILT=$TEST_DIR/bin
for program in milepost examples/s3_server; do
    install -D "${CARGO_TARGET_DIR:-target}/debug/$program" "$CLUSTER_PREBUILT/$program" || exit
done

step "the example" tests/scenarios/example.sh
step "the broker process" tests/scenarios/process.sh
step "starting clusters" tests/scenarios/cluster_formation.sh 1 6
step "draining and health" tests/scenarios/drain_and_health.sh
step "the failure of each zone" tests/scenarios/zone_failures.sh 4 by-zone
step "clients with TLS and SASL" tests/scenarios/secured_clients.sh
step "five clients while brokers are restarted" PERIOD_SECONDS=30 tests/scenarios/rolling_bounce.sh 1
# Not earlier: it competes with build_clients, whose results are needed first.
start_background check_workspace
step "client suites" tests/scenarios/client_suites.sh "$@"
step "the load of six brokers" BROKERS=6 RATE=500000 tests/scenarios/balanced_brokers.sh 10
step "failures of the object store" PARTLY=2 WHOLLY=5 tests/scenarios/store_failures.sh 500 lost-response
wait_for_background build_clients
step "test suites of other projects" tests/conformance/run.sh
step "Rust tests" cargo test --workspace
wait_for_background check_workspace

if [ -n "${WHOLE:-}" ]; then
    step "the failure of each zone, up to 12 brokers" tests/scenarios/zone_failures.sh
    step "an hour of retention and compaction" CLUSTER_PREBUILT= tests/scenarios/soak.sh
fi
