#!/usr/bin/env bash
# With `auto_restore`, the controller loses its disk just after another broker has joined with a new one, before the log
# archive has that. The cluster must return by itself, with its records.
#
#   tests/scenarios/restore_staggered.sh
set -u
export MILEPOST_AUTO_RESTORE=true MILEPOST_ARCHIVE_INTERVAL=1h CLUSTER_S3_ARGS="--put-latency-ms 30"
# shellcheck source=../lib/test_cluster.sh
. "$(dirname "${BASH_SOURCE[0]}")/../lib/test_cluster.sh"

milepost() { "$CLUSTER_BIN/milepost" "$@" --bootstrap "$CLUSTER_BOOTSTRAP"; }

cluster_start "$TEST_DIR" 3 || fail "starting the cluster"
milepost topics create numbers --partitions 1 --config milepost.archive.strict=true || fail "creating the topic"
seq 1000 | milepost write numbers || fail "writing"
controller=$(milepost cluster --json | python3 -c 'import json, sys; print(json.load(sys.stdin)["shards"][0]["leader"])')
other=$((controller % 3 + 1))
cluster_lose_disks "$other"
cluster_launch_broker "$other"
deadline=$((SECONDS + 330))
until [ -e "$TEST_DIR/broker-$other/node.json" ] || [ "$SECONDS" -gt "$deadline" ]; do sleep 0.005; done
cluster_lose_disks "$controller"
ready=0
until [ "$ready" -eq 3 ]; do
    [ "$SECONDS" -lt "$deadline" ] || fail "the cluster has not returned"
    sleep 1
    ready=0
    for n in 1 2 3; do
        kill -0 "${CLUSTER_PIDS[n]}" 2>/dev/null || cluster_launch_broker "$n"
        ! curl -sf -o /dev/null "http://${CLUSTER_METRICS[n]}/ready" || ready=$((ready + 1))
    done
done
milepost read numbers | cmp - <(seq 1000) || fail "records are missing"
grep -q 'cluster restored' "$TEST_DIR"/logs/broker-*.log || fail "no restore was needed, so the test has missed its race"
echo "restore_staggered: passed after $SECONDS s"
