#!/usr/bin/env bash
# All brokers are killed and lose their disks three times. The third restore is from a copy of the bucket, and leaves gaps of
# 2^30 offsets. Java, librdkafka and franz-go keep running, each with an idempotent producer, a consumer without a group and
# one in a group. So do a share group and an exactly-once Streams application. restore_clients.py checks their results.
#
#   tests/scenarios/restore_clients.sh
set -u
# shellcheck source=restore_lib.sh
. "$(dirname "${BASH_SOURCE[0]}")/restore_lib.sh"
# shellcheck source=../lib/default_producers.sh
. "$CLUSTER_ROOT/tests/lib/default_producers.sh"
PYTHON=$STOCK_BUILD/python/bin/python STOP=$TEST_DIR/stop

step() { "$PYTHON" "$CLUSTER_ROOT/tests/scenarios/restore_clients.py" "$1" "$CLUSTER_BOOTSTRAP" "$TEST_DIR" || fail "$1"; }

launch() { # NAME COMMAND…
    "${@:2}" "$CLUSTER_BOOTSTRAP" "$STOP" >"$TEST_DIR/$1.out" 2>"$TEST_DIR/logs/$1.log" &
}

{ install_python && install_java streams && install_go franz; } || fail "installing the clients"
CLUSTER_STORES=directory prepare_cluster 3
start_all
step prepare
default_producers_start "$CLUSTER_ZONES"
launch java java -Xmx384m -XX:+UseSerialGC -XX:TieredStopAtLevel=1 -Djava.io.tmpdir="$TEST_DIR" \
    -cp "$(cat "$STOCK_BUILD/kafka-streams.classpath")" "$STOCK_DIR/java/Restore.java"
launch librdkafka "$PYTHON" "$STOCK_DIR/python/restore.py"
launch franz "$STOCK_BUILD/franz" restore
step wait

for _ in 1 2; do
    cluster_lose_disks 1 2 3
    restore --execute
    start_all
    step wait
done

cluster_lose_disks 1 2 3
mv "$TEST_DIR/store" "$TEST_DIR/copy"
export CLUSTER_STORE=file://$TEST_DIR/copy
prints '[-]-accept-loss' cluster_restore --execute || fail "a copy was restored without --accept-loss"
restore --execute --accept-loss
start_all
step wait

touch "$STOP"
step check
default_producers_finish --restores "$RESTORES"
audit_after_collection
echo "restore with running clients: passed after $SECONDS s"
