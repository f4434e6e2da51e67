#!/usr/bin/env bash
# Follows docs/migration.md: MirrorMaker 2, with the configuration of that page, copies topics and the offsets of groups
# from Apache Kafka to three Milepost brokers while a producer writes. Then the clients move. migration.py has the steps
# and the checks.
#
# Settings: PROFILE=dev. Needs a JDK with Maven.
set -u
HERE=$(cd "$(dirname "${BASH_SOURCE[0]}")" && pwd)
. "$HERE/../lib/test_cluster.sh"
. "$HERE/../clients/install.sh"
trap 'code=$?; [ ! -e "$TEST_DIR/kafka/pids" ] || "$STOCK_DIR/kafka.sh" stop "$TEST_DIR/kafka"; (exit $code); finish' EXIT

install_python && install_java mirror || fail "installing the clients"
cluster_start "$TEST_DIR/milepost" 3 || fail "starting Milepost"
kafka=$(CLUSTER_PORTS_FROM=$((${CLUSTER_PORTS_FROM:-9000} + 400)) CLUSTER_READY_SECONDS_MAX=180 \
    "$STOCK_DIR/kafka.sh" start "$TEST_DIR/kafka" 1) || fail "starting Kafka"
kafka=${kafka##*bootstrap }

step() { "$STOCK_BUILD/python/bin/python" "$HERE/migration.py" "$1" "$kafka" "$CLUSTER_BOOTSTRAP"; }
step fill || fail "writing to Kafka"

# shellcheck disable=SC2016 # the backticks are those of Markdown
sed -n '/^```properties/,/^```$/{/^```/!p}' "$CLUSTER_ROOT/docs/migration.md" |
    sed "s/kafka-1:9092/$kafka/; s/milepost-1:9092/$CLUSTER_BOOTSTRAP/" >"$TEST_DIR/mm2.properties"
java -Xmx512m -XX:TieredStopAtLevel=1 -XX:+UseSerialGC -Dlog4j2.level=INFO -cp "$(cat "$STOCK_BUILD/kafka-mirror.classpath")" \
    org.apache.kafka.connect.mirror.MirrorMaker "$TEST_DIR/mm2.properties" --clusters milepost \
    >"$CLUSTER_DIR/logs/mirror-maker.log" 2>&1 &
TEST_CHILD=$!
step mirror || fail "copying"
kill "$TEST_CHILD" && wait "$TEST_CHILD"
TEST_CHILD=
step move || fail "moving the clients"
audit >/dev/null || fail "auditing the store"
echo "migration: passed after $SECONDS s"
