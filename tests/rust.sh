#!/usr/bin/env bash
# The unit tests and tests/broker. With cargo-nextest each test has a timeout, and its duration is printed.
set -eu
cd "$(dirname "${BASH_SOURCE[0]}")/.."
. tests/lib/tools.sh

conda_program cargo-nextest cargo-nextest 0.9.132 || exec cargo test --workspace "$@"
exec cargo nextest run --workspace --config-file tests/nextest.toml "$@"
