#!/usr/bin/env bash
# Follows "Move from Kafka" in docs/flink.md. Flink jobs stop with a savepoint on Apache Kafka, and start from it on Milepost.
#
# - A savepoint with transactions of Kafka fails the job. With a new uid for the sink, the job writes each result once.
# - The savepoint of an idle job needs no change.
set -u
# shellcheck source=lib.sh
. "$(dirname "${BASH_SOURCE[0]}")/lib.sh"

build_application flink FlinkCount.java
start_clusters
run_cases "$APPLICATIONS_DIR/flink_move.py"
