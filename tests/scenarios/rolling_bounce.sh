#!/usr/bin/env bash
# Clients write and read while every minute one of four brokers is stopped or killed (SIGKILL) and restarted. Each
# client sets a zone in its client id and rack. Every client must continue after every restart, and must read every
# record that was acknowledged to it.
#
#   tests/scenarios/rolling_bounce.sh [MINUTES]     10 by default
#
# Settings: CLIENTS="java librdkafka franz kafkajs kafka-go", RATE=50 (records per second and client),
# PROGRESS_SECONDS_MAX=30, DOWN_SECONDS=5, PERIOD_SECONDS=60, PROFILE=dev, TARGET=milepost.
#
# Topics have three replicas, so each broker lacks some partitions. It still serves them to clients in its zone.
set -u
. "$(dirname "${BASH_SOURCE[0]}")/../lib/test_cluster.sh"
. "$(dirname "${BASH_SOURCE[0]}")/../lib/default_producers.sh"
. "$(dirname "${BASH_SOURCE[0]}")/../lib/bounce_clients.sh"

MINUTES=${1:-10} RATE=${RATE:-50} DOWN_SECONDS=${DOWN_SECONDS:-5} PERIOD_SECONDS=${PERIOD_SECONDS:-60}
PROGRESS_SECONDS_MAX=${PROGRESS_SECONDS_MAX:-30}
read -ra CLIENTS <<<"${CLIENTS:-java librdkafka franz kafkajs kafka-go}"

# Other processes could take the ports of a broker while it is down, so the test runs in its own network namespace if
# possible.
if [ -z "${OWN_NETWORK:-}" ]; then
    install_clients "${CLIENTS[@]}" || fail "installing the clients"
    build_rdkafka_cases || fail "building the default producers"
    cluster_build || fail "building the cluster"
    export TEST_DIR OWN_NETWORK=no
    if unshare -n ip link set lo up 2>/dev/null; then
        # Bash does not export arrays.
        exec env CLIENTS="${CLIENTS[*]}" unshare -n bash -c 'ip link set lo up && OWN_NETWORK=yes exec "$0" "$@"' "$0" "$@"
    fi
fi
cluster_start "$TEST_DIR" 4 || fail "starting the cluster"
for at in "${!CLIENTS[@]}"; do launch "${CLIENTS[at]}" "az$((1 + at % 4))"; done
wait_until_started
default_producers_start "$CLUSTER_ZONES"

echo "${#CLIENTS[@]} clients at $RATE records per second each; a bounce every $PERIOD_SECONDS s for $MINUTES min"
for bounce in $(seq $((MINUTES * 60 / PERIOD_SECONDS))); do
    # Only brokers with a client in their zone.
    began=$SECONDS victim=$((1 + (bounce - 1) % 4 % ${#CLIENTS[@]})) kind=stop
    [ $((bounce % 2)) -eq 0 ] && kind=kill
    note_bounce "$kind" "$victim"
    case $kind in
    kill) cluster_kill_broker "$victim" ;;
    stop) kill "${CLUSTER_PIDS[victim]}" && wait "${CLUSTER_PIDS[victim]}" ;;
    esac
    sleep "$DOWN_SECONDS"
    cluster_launch_broker "$victim"
    cluster_wait_ready || fail "broker $victim did not recover"
    check_clients
    echo "bounce $bounce: $kind of broker $victim, cluster ready after $((SECONDS - began)) s"
    while [ $((SECONDS - began)) -lt "$PERIOD_SECONDS" ]; do sleep 0.2; done
done
finish_clients "$PROGRESS_SECONDS_MAX"
default_producers_finish
audit || fail "auditing the store"
