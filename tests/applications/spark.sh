#!/usr/bin/env bash
# A query of Spark Structured Streaming copies the distinct committed records of a topic to another. The query and all brokers
# are killed, and it continues with the offsets and the state of its checkpoint. Spark's sink has no transactions, so the kill
# is between two batches: only then must each record be written once.
set -u
# shellcheck source=lib.sh
. "$(dirname "${BASH_SOURCE[0]}")/lib.sh"

build_application spark SparkDistinct.java
start_milepost
run_cases "$APPLICATIONS_DIR/spark.py"
