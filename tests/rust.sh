#!/usr/bin/env bash
# The unit tests and tests/broker. With cargo-nextest each test has a timeout, and its duration is printed.
set -eu
cd "$(dirname "${BASH_SOURCE[0]}")/.."
. tests/lib/tools.sh

# Most tests of brokers wait for timers.
export RUST_TEST_THREADS=${RUST_TEST_THREADS:-$((3 * $(nproc)))}
export NEXTEST_TEST_THREADS=$RUST_TEST_THREADS

conda_program cargo-nextest cargo-nextest 0.9.132 || exec cargo test --workspace "$@"
exec cargo nextest run --workspace --config-file tests/nextest.toml "$@"
