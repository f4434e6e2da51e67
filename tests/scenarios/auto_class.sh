#!/usr/bin/env bash
# With the storage class `auto`, the load rises from 0.02 to 30 MB/s and falls again, in four minutes. No client may get
# an error, and no record may be lost or reordered. A broker changes its class at most twice, and ends on the journal.
#
#   tests/scenarios/auto_class.sh [CASE…]      all by default
#
# tuned: a Java producer with large batches in each zone. Every broker must use the bucket at the peak.
# untuned: one Java producer with default settings on one partition. On the bucket its window limits it.
#
# Settings: PEAK=30 (MB/s), PROFILE=release. The S3 server needs up to 5 GB of memory.
set -u
export PROFILE=${PROFILE:-release}
. "$(dirname "${BASH_SOURCE[0]}")/../lib/test_cluster.sh"
. "$(dirname "${BASH_SOURCE[0]}")/../clients/install.sh"

export CLUSTER_CLASS=auto CLUSTER_S3_ARGS="--put-latency-ms 60 --get-latency-ms 30"

[ $# -gt 0 ] || set -- tuned untuned
install_java '' || fail "installing the Java client"
for name in "$@"; do
    cluster_start "$TEST_DIR/$name" 3 || fail "starting the cluster"
    CLASSPATH=$(cat "$STOCK_BUILD/kafka-tools.classpath") PYTHONPATH=$CLUSTER_ROOT/benches/sustained:$PYTHONPATH \
        python3 -B "$CLUSTER_ROOT/tests/scenarios/auto_class.py" "$name" "${PEAK:-30}" "$CLUSTER_BOOTSTRAP" "$CLUSTER_DIR/logs" ||
        fail "the $name producer"
    check_journal_used
    cluster_stop
done
echo "storage class auto: $*: no error, no reordering, no flapping"
