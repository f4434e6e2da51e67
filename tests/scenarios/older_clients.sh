#!/usr/bin/env bash
# Older releases of clients, as products embed them, write and read at once while their broker is killed, all brokers restart,
# and their broker is drained and stopped. Each must continue within 10 s, as producer and as consumer, and must read every
# record that was acknowledged to it.
#
#   tests/scenarios/older_clients.sh [NAME@VERSION…]      all by default
#
# Settings: RATE=10 (records per second and client), PROGRESS_SECONDS_MAX=10.
set -u
HERE=$(cd "$(dirname "${BASH_SOURCE[0]}")" && pwd)
# shellcheck source=../lib/test_cluster.sh
. "$HERE/../lib/test_cluster.sh"
# shellcheck source=../lib/bounce_clients.sh
. "$HERE/../lib/bounce_clients.sh"

RATE=${RATE:-10} PROGRESS_SECONDS_MAX=${PROGRESS_SECONDS_MAX:-10}
# A client that only waits for its broker must fail.
DOWN_SECONDS=$((PROGRESS_SECONDS_MAX + 5))
CLIENTS=("$@")
[ $# -gt 0 ] || CLIENTS=(
    java@{2.8.2,3.3.2,3.9.1} sarama@1.45.0 kafka-go@0.4.47 franz@1.18.1
    # The versions of confluent-kafka, whose wheels contain librdkafka. No wheel has its versions 2.7 and 2.9.
    librdkafka@{1.9.2,2.0.2,2.1.1,2.2.0,2.3.0,2.4.0,2.5.3,2.6.1,2.8.2,2.10.1,2.11.1,2.12.2,2.13.2,2.14.2,2.15.1,2.16.2,2.17.0}
)

drain() { timeout 240 "$CLUSTER_BIN/milepost" brokers drain "$@" --bootstrap "$CLUSTER_BOOTSTRAP" >/dev/null; }

stop() { # N
    note_bounce stop "$1"
    { kill "${CLUSTER_PIDS[$1]}" && wait "${CLUSTER_PIDS[$1]}"; } || fail "broker $1 did not stop cleanly"
}

start() { # N
    note_bounce start "$1"
    cluster_launch_broker "$1"
    cluster_wait_ready || fail "broker $1 did not recover"
    sleep 5
    check_clients
}

install_clients "${CLIENTS[@]}" || fail "installing the clients"
cluster_start "$TEST_DIR" 3 || fail "starting the cluster"
# Broker 3 serves all clients, but leads only some of their shards. So most get another leader without an election.
# One at a time, so that the topics of consecutive versions are in different shards.
for name in "${CLIENTS[@]}"; do
    launch "$name" az3
    wait_until_started
done

note_bounce kill 3
cluster_kill_broker 3
sleep "$DOWN_SECONDS"
start 3

for broker in 1 2 3; do
    stop "$broker"
    start "$broker"
done

note_bounce drain 3
drain 3 || fail "draining broker 3"
sleep 5
stop 3
sleep "$DOWN_SECONDS"
start 3
drain 3 --cancel || fail "cancelling the drain"
sleep "$DOWN_SECONDS"

finish_clients "$PROGRESS_SECONDS_MAX"
audit || fail "auditing the store"
