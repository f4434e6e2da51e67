#!/usr/bin/env bash
# Every client reads a topic after log cleaning: with gaps, batches with holes, and ranges without any record. Each reader
# prints "OFFSET KEY" for the given number of records.
#
#   tests/scenarios/cleaned_topic.sh [SUITE…]      suites as in tests/clients/run.sh; all by default
#
# Settings: TARGET=milepost, CLUSTER_CLASS (journal or auto), PROFILE=dev.
set -u
. "$(dirname "${BASH_SOURCE[0]}")/../lib/test_cluster.sh"
. "$CLUSTER_ROOT/tests/clients/install.sh"
. "$CLUSTER_ROOT/tests/clients/lib.sh"

TOPIC=cleaned PYTHON=$STOCK_BUILD/python/bin/python
# shellcheck disable=SC2034 # read by cluster_start
KAFKA_PROPERTIES=log.cleaner.backoff.ms=200
export MILEPOST_COMPACTION_DELAY_MAX=1s MILEPOST_COMPACTED_OBJECT_BYTES=1MiB
# A single broker does not use the journal.
if [ -n "${CLUSTER_CLASS:-}" ]; then brokers=3; else brokers=1; fi

reader() { timeout 60 "$@" "$CLUSTER_BOOTSTRAP" "$TOPIC" "$count"; }

read_with() {
    case $1 in
    rdkafka)
        build_rdkafka_cases &&
            timeout 60 "$RDKAFKA_CASES" keys --bootstrap "$CLUSTER_BOOTSTRAP" --topic "$TOPIC" --records "$count"
        ;;
    confluent | kafka-python) reader "$PYTHON" "$STOCK_DIR/python/cleaned.py" "$1" ;;
    kcat) install_kcat && timeout 60 kcat -b "$CLUSTER_BOOTSTRAP" -C -t "$TOPIC" -o beginning -e -q -f '%o %k\n' ;;
    java)
        install_java '' >&2 && timeout 60 java -XX:TieredStopAtLevel=1 -cp "$(cat "$STOCK_BUILD/kafka-tools.classpath")" \
            org.apache.kafka.tools.consumer.ConsoleConsumer --bootstrap-server "$CLUSTER_BOOTSTRAP" --topic "$TOPIC" \
            --partition 0 --offset earliest --max-messages "$count" --formatter-property print.offset=true \
            --formatter-property print.key=true --formatter-property print.value=false | sed 's/^Offset://; s/\t/ /'
        ;;
    franz | kafka-go | sarama) install_go "$1" && reader "$STOCK_BUILD/$1" keys ;;
    kafkajs) install_kafkajs && NODE_PATH=$STOCK_BUILD/kafkajs/node_modules reader node "$STOCK_DIR/kafkajs/keys.js" ;;
    *) echo "no such suite" >&2 && return 2 ;;
    esac
}

reads_to_the_end() { read_with "$1" >"$TEST_DIR/$1" && diff "$TEST_DIR/expected" "$TEST_DIR/$1"; }

install_python || fail "installing the client"
MILEPOST_GROUP_INITIAL_REBALANCE_DELAY=0s cluster_start "$TEST_DIR" "$brokers" || fail "starting the cluster"
timeout 120 "$PYTHON" "$STOCK_DIR/python/cleaned.py" write "$CLUSTER_BOOTSTRAP" "$TOPIC" >"$TEST_DIR/expected" ||
    fail "the topic was not cleaned"
check_journal_used
count=$(wc -l <"$TEST_DIR/expected")

[ $# -gt 0 ] || set -- rdkafka confluent kafka-python kcat java franz kafkajs kafka-go sarama
for suite in "$@"; do claim "$suite reads a cleaned topic to its end" reads_to_the_end "$suite"; done
tally "cleaned topic"
