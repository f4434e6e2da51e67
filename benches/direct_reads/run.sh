#!/usr/bin/env bash
# Reads a compacted backlog with kcat and with `milepost read`, each after a restart of the broker. Prints the time and the
# memory of the readers, and the work of the broker and of the store.
#
#   benches/direct_reads/run.sh [MB [READERS…]]      1,000 MB, with 1 and with 10 readers; the store keeps them in memory
# shellcheck disable=SC1091
set -u
export PROFILE=${PROFILE:-release} MILEPOST_DIRECT_READS=signed MILEPOST_COMPACTION_DELAY_MAX=10s MILEPOST_GC_INTERVAL=2s \
    MILEPOST_RESTORE_WINDOW=0s CLUSTER_S3_ARGS="--get-latency-ms 30"
. "$(dirname "${BASH_SOURCE[0]}")/../../tests/lib/test_cluster.sh"
. "$CLUSTER_ROOT/tests/clients/install.sh"
MB=${1:-1000} READERS=${*:2}

measure() { # NAME READERS COMMAND…
    cluster_kill_broker 1
    cluster_launch_broker 1
    cluster_wait_ready || fail "restarting the broker"
    python3 "$CLUSTER_ROOT/benches/direct_reads/readers.py" "${CLUSTER_PIDS[1]}" "${CLUSTER_METRICS[1]}" "${CLUSTER_S3[0]}" "$MB" "$@" ||
        fail "$1"
}

is_compacted() { "$CLUSTER_BIN/milepost" read backlog --format batches 2>&1 >/dev/null | grep -Eq '^(99|100) %'; }

install_kcat || fail "installing kcat"
cluster_start "$TEST_DIR" 1 || fail "starting the broker"
export MILEPOST_BOOTSTRAP=$CLUSTER_BOOTSTRAP
"$CLUSTER_BIN/milepost" topics create backlog --partitions 8 || fail "creating the topic"
head -n "${MB}000" <(yes "$(printf %0999d 0)") | "$CLUSTER_BIN/milepost" write backlog || fail "writing"
for _ in {1..10}; do sleep 15 && is_compacted && break; done
for readers in ${READERS:-1 10}; do
    # With its default pause of a second after a full queue, kcat would mostly wait.
    measure kcat "$readers" kcat -C -q -e -b "$CLUSTER_BOOTSTRAP" -t backlog -X queued.max.messages.kbytes=262144 -X queued.min.messages=1000000
    measure "read --no-direct" "$readers" "$CLUSTER_BIN/milepost" read backlog --no-direct
    measure read "$readers" "$CLUSTER_BIN/milepost" read backlog
done
"$CLUSTER_BIN/milepost" audit
