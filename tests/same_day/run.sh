#!/usr/bin/env bash
# Gives Milepost and Apache Kafka the same faults, under the producers of four clients with their default settings, and prints a table.
# Milepost must lose no acknowledged record, and no attempt may follow a record that was sent after its record's acknowledgement.
# docs/tested-faults.md describes the method and the columns. Needs root, nft and tc.
#
#   tests/same_day/run.sh [FAULT…]      frozen, cut_off, killed, rolling_restart, burst, slow_disk_and_crash, outage; by default all
#
# Settings: SYSTEMS="Milepost Kafka".
set -u
HERE=$(cd "$(dirname "${BASH_SOURCE[0]}")" && pwd)
# shellcheck source=../lib/test_cluster.sh
. "$HERE/../lib/test_cluster.sh"
# shellcheck source=../clients/install.sh
. "$HERE/../clients/install.sh"

python3 -B -m doctest "$HERE/counts.py" || fail "the examples of counts.py"
install_clients java librdkafka kafkajs || fail "installing the clients"
go build -C "$STOCK_DIR/sarama" -o "$TEST_DIR/sarama" "$HERE/producers.go" || fail "building the producers of Sarama"
bash -c '. "$0" && cluster_build' "$STOCK_DIR/kafka_cluster.sh" || fail "installing Apache Kafka"
cluster_build || fail "building the broker"
cc -std=c23 -O1 -shared -fPIC -o "$TEST_DIR/shim.so" "$HERE/../gray/shim.c" -ldl || fail "building the shim"

export CLUSTER_BIN STOCK_BUILD TEST_DIR OWN_NETWORK=1 PYTHONPATH=$PYTHONPATH:$HERE/../gray
unshare --net "$STOCK_BUILD/python/bin/python" -B "$HERE/day.py" "$@" &
TEST_CHILD=$!
wait "$TEST_CHILD" || fail "the day"
TEST_CHILD=
