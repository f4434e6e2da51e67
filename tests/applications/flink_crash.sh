#!/usr/bin/env bash
# A Flink job with an exactly-once sink writes each result once although all brokers are killed: together with the job between a
# checkpoint and its commit, together with the job in an open transaction, and while the job runs under load. Both naming
# strategies for transactions are tested.
set -u
# shellcheck source=lib.sh
. "$(dirname "${BASH_SOURCE[0]}")/lib.sh"

build_application flink FlinkCount.java
start_milepost
run_cases "$APPLICATIONS_DIR/flink_crash.py"
