#!/usr/bin/env bash
# With the storage class `auto`, a producer with default settings must get what it offers in every five seconds. A tuned producer
# at the same broker must stay on the bucket. Then the topic gets the class `regional`, and the commands must name the limited producer.
#
#   tests/scenarios/untuned_producers.sh [CLIENT…]      java, java-zstd, kafka-python, librdkafka; all by default
#
# Settings: SECONDS_EACH=70, RATE=5000 (records of 1,000 bytes per second). The S3 server needs up to 8 GB of memory.
# On two cores, kafka-python can miss its rate with a test or release build. Set CLUSTER_PREBUILT to use the broker of the packages.
set -u
. "$(dirname "${BASH_SOURCE[0]}")/../lib/test_cluster.sh"
. "$(dirname "${BASH_SOURCE[0]}")/../clients/install.sh"

export TEST_DIR CLUSTER_CLASS=auto CLUSTER_S3_ARGS="--put-latency-ms 60 --get-latency-ms 30"

[ $# -gt 0 ] || set -- java java-zstd kafka-python librdkafka
{ install_java '' && install_python; } || fail "installing the clients"
cluster_start "$TEST_DIR/cluster" 3 || fail "starting the cluster"
CLASSPATH=$(cat "$STOCK_BUILD/kafka-tools.classpath") MILEPOST=$CLUSTER_BIN/milepost BOOTSTRAP=$CLUSTER_BOOTSTRAP METRICS=${CLUSTER_METRICS[1]} \
    "$STOCK_BUILD/python/bin/python" -B "$CLUSTER_ROOT/tests/scenarios/untuned_producers.py" "$@" || fail "the producers"
