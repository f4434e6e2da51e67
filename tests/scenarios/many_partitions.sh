#!/usr/bin/env bash
# Three brokers with 100,000 partitions. Prints how long a broker needs until it is ready again: after a clean stop, after
# SIGKILL, and with an emptied data directory, when it copies all shards from the others.
#
#   tests/scenarios/many_partitions.sh [TOPICS]     100 by default, with 1,000 partitions each
#
# Settings: BATCHES=10 (for each partition), PROFILE=release.
set -u
# The times are those of the brokers alone.
export PROFILE=${PROFILE:-release} CLUSTER_S3_ARGS=${CLUSTER_S3_ARGS:-}
. "$(dirname "${BASH_SOURCE[0]}")/../lib/test_cluster.sh"

TOPICS=${1:-100} PARTITIONS=1000 BATCHES=${BATCHES:-10} SECONDS_MAX=120
SCENARIOS=$(dirname "${BASH_SOURCE[0]}")

# Waits until broker $1 is ready, and prints the seconds since $2 (in ns).
wait_ready() {
    until curl -sf "http://${CLUSTER_METRICS[$1]}/ready" >/dev/null; do
        kill -0 "${CLUSTER_PIDS[$1]}" 2>/dev/null || fail "broker $1 exited unexpectedly"
        [ $((($(date +%s%N) - $2) / 1000000000)) -lt "$SECONDS_MAX" ] || fail "broker $1 is not ready after $SECONDS_MAX s"
        sleep 0.02
    done
    seconds_since "$2"
}

seconds_since() { awk -v ms=$((($(date +%s%N) - $1) / 1000000)) 'BEGIN { printf "%.2f s", ms / 1000 }'; }

wait_replicated() { python3 "$CLUSTER_ROOT/tests/lib/wait_replicated.py" "$SECONDS_MAX" "${CLUSTER_METRICS[@]}"; }

cluster_start "$TEST_DIR" 3 || fail "starting the cluster"
python3 "$SCENARIOS/many_partitions.py" "${CLUSTER_KAFKA[1]}" "$TOPICS" "$PARTITIONS" "$BATCHES" || fail "writing"
wait_replicated >/dev/null || fail "the cluster is not fully replicated"
for n in 1 2 3; do
    awk -v n="$n" '/VmRSS/ { printf "broker %d: %d MB of memory\n", n, $2 / 1000 }' "/proc/${CLUSTER_PIDS[n]}/status"
done

for kind in stop kill empty; do
    case $kind in
    stop) kill "${CLUSTER_PIDS[2]}" && wait "${CLUSTER_PIDS[2]}" ;;
    kill) cluster_kill_broker 2 ;;
    empty) cluster_kill_broker 2 && rm -rf "$CLUSTER_DIR/broker-2" ;;
    esac
    sleep 2
    began=$(date +%s%N)
    cluster_launch_broker 2
    ready=$(wait_ready 2 "$began") || exit 1
    wait_replicated >/dev/null || fail "$kind: the cluster is not fully replicated"
    echo "$kind: ready after $ready, all shards replicated after $(seconds_since "$began")"
done
audit || fail "auditing the store"
