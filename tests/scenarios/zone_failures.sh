#!/usr/bin/env bash
# Each of three zones is killed in turn (SIGKILL), as soon as `milepost cluster` reports that any one may fail. Producers,
# groups, transactions and topic creation must continue, and no acknowledged record may be lost.
#
#   tests/scenarios/zone_failures.sh                    4, 6, 7 and 12 brokers, each at-once and by-zone
#   tests/scenarios/zone_failures.sh BROKERS START      one cluster
#
# START is at-once, by-zone or upgraded. For the last, OLD_BINARY creates the cluster zone by zone. It is upgraded under
# load, and keeps its format level. If OLD_BINARY is set, the first form includes this with six brokers.
# shellcheck disable=SC1091 # the libraries are checked by themselves
set -u
if [ $# -eq 0 ]; then
    for brokers in 4 6 7 12; do "$0" "$brokers" at-once && "$0" "$brokers" by-zone || exit; done
    [ -z "${OLD_BINARY:-}" ] || "$0" 6 upgraded
    exit
fi
. "$(dirname "${BASH_SOURCE[0]}")/../lib/test_cluster.sh"
. "$(dirname "${BASH_SOURCE[0]}")/../lib/default_producers.sh"
. "$(dirname "${BASH_SOURCE[0]}")/../lib/health.sh"
. "$(dirname "${BASH_SOURCE[0]}")/../clients/install.sh"

BROKERS=$1 START=${2:-} TOPICS=() UNFENCED_UNTIL=0

brokers_of() { seq "$1" 3 "$BROKERS"; } # ZONE

# Each new topic is placed in the shard with the fewest partitions.
create_topics() { # TOTAL
    while [ "${#TOPICS[@]}" -lt "$1" ]; do
        TOPICS+=("topic-${#TOPICS[@]}")
        milepost topics create "${TOPICS[-1]}" --partitions 1 --replication-factor 3 >/dev/null || fail "creating a topic"
    done
}

# The first shards get their partitions before the last zone exists.
start_by_zone() {
    local n started=0
    for n in $(brokers_of 1) $(brokers_of 2) $(brokers_of 3); do
        start_brokers "$n"
        [ $((started += 1)) -lt 3 ] || create_topics "$started"
    done
}

check_clients() { # STEP
    local result
    { echo "$1" >&"$TO_CLIENTS" && read -r result <&"$FROM_CLIENTS"; } || fail "$1: $(tail "$TEST_DIR/logs/clients.log")"
    echo "$1: $result"
}

upgrade() {
    local n
    milepost cluster | grep -E '^(The cluster needs|Any one zone)'
    for n in $(seq "$BROKERS"); do
        kill "${CLUSTER_PIDS[n]}" && wait "${CLUSTER_PIDS[n]}"
        unset "CLUSTER_BINARY[n]"
        start_brokers "$n"
    done
    UNFENCED_UNTIL=$(date +%s%N)
    milepost cluster | grep '^cluster '
}

fail_zone() { # ZONE
    local n brokers began=$SECONDS
    mapfile -t brokers < <(brokers_of "$1")
    eventually prints '^Any one zone may fail' milepost cluster
    echo "any zone may fail after $((SECONDS - began)) s"
    for n in "${brokers[@]}"; do cluster_kill_broker "$n"; done
    check_clients "without az$1"
    # Also the shards that these clients do not use.
    eventually prints '^Every shard has a leader' milepost health
    start_brokers "${brokers[@]}"
}

install_python || fail "installing the client"
prepare_cluster "$BROKERS"
echo "--- $BROKERS brokers, $START"
case $START in
at-once) start_brokers "${!CLUSTER_KAFKA[@]}" && create_topics "$BROKERS" ;;
by-zone) start_by_zone ;;
upgraded)
    # shellcheck disable=SC2034 # for cluster_launch_broker
    for n in $(seq "$BROKERS"); do CLUSTER_BINARY[n]=${OLD_BINARY:?}; done
    start_by_zone
    ;;
*) fail "START is at-once, by-zone or upgraded" ;;
esac
default_producers_start az1,az2,az3
coproc CLIENTS {
    exec "$STOCK_BUILD/python/bin/python" -u "$CLUSTER_ROOT/tests/scenarios/zone_failures.py" "$CLUSTER_BOOTSTRAP" \
        "${TOPICS[@]}" 2>"$TEST_DIR/logs/clients.log"
}
# Bash closes the original descriptors when the process ends.
exec {FROM_CLIENTS}<&"${CLIENTS[0]}" {TO_CLIENTS}>&"${CLIENTS[1]}"
trap 'fail "the clients have exited"' PIPE
check_clients "with all zones"
[ "$START" != upgraded ] || upgrade
for zone in 1 2 3; do fail_zone "$zone"; done
check_clients end
default_producers_finish --unfenced-until "$UNFENCED_UNTIL"
eventually audit
echo "passed after $SECONDS s"
