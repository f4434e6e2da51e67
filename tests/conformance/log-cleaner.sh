#!/usr/bin/env bash
# Compares log cleaning (cleanup.policy=compact) with Apache Kafka's Cleaner. Both clean the same random logs repeatedly.
# After each pass the remaining batches must be equal: offsets, records, timestamps, producers and delete horizons.
#
#   log-cleaner.sh [CASES [SEED]]     CASES: number of logs, 200 by default. SEED: seed of the first one, 1 by default
#
# Starts no cluster. Needs a JDK and Maven.
set -u
HERE=$(cd "$(dirname "${BASH_SOURCE[0]}")" && pwd)
. "$HERE/../clients/install.sh"

install_java || exit 1
WORK=$(mktemp -d)
trap 'rm -rf "$WORK"' EXIT
export CASES=${1:-200} SEED=${2:-1}
export LOG_CLEANER_COMPARISON="exec java -Xmx512m -XX:+UseSerialGC -Dlog4j2.level=ERROR \
    -cp '$(cat "$STOCK_BUILD/kafka-tools.classpath")' '$HERE/log-cleaner/LogCleanerComparison.java' '$WORK'"
cd "$HERE/../.." &&
    cargo test --quiet -p milepost-records --lib -- --ignored --nocapture --exact \
        lifecycle::log_cleaner::kafka_test::the_same_records_remain_as_with_apache_kafka
