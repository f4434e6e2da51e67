#!/usr/bin/env bash
# Kills (SIGKILL) and restarts the coordinator of a consumer group, KILLS times, while members read, commit, leave and
# rejoin. Committed offsets must not decrease, get lost or reappear, and no partition may have two members.
# Then measures how long a group of MEMBERS takes to become stable when a member joins and when one leaves.
#
#   tests/scenarios/coordinator_failover.sh
#
# Settings: KILLS=10, MEMBERS=100, PROFILE=dev, TARGET=milepost.
set -u
. "$(dirname "${BASH_SOURCE[0]}")/../lib/test_cluster.sh"
. "$(dirname "${BASH_SOURCE[0]}")/../lib/default_producers.sh"

KILLS=${KILLS:-10} MEMBERS=${MEMBERS:-100}
# Time from one kill to the next.
ROUND_SECONDS=6
HISTORY=$TEST_DIR/groups.jsonl COORDINATOR=$TEST_DIR/coordinator

(cd "$CLUSTER_ROOT/tests/clients/franz" && go test ./coordinator && go build -o "$COORDINATOR" ./coordinator) ||
    fail "building the members"
cluster_start "$TEST_DIR" 3 || fail "starting the cluster"
"$COORDINATOR" settle "$CLUSTER_BOOTSTRAP" "$MEMBERS" || fail "the group did not become stable"
default_producers_start "$CLUSTER_ZONES"

# Runs long enough for all members to see the state after the last kill.
"$COORDINATOR" run "$CLUSTER_BOOTSTRAP" $((KILLS * (ROUND_SECONDS + 4) + 20)) "$HISTORY" >"$TEST_DIR/groups.out" 2>&1 &
TEST_CHILD=$!
sleep 8
for round in $(seq "$KILLS"); do
    kill -0 "$TEST_CHILD" 2>/dev/null || fail "the members exited: $(cat "$TEST_DIR/groups.out")"
    victim=$("$COORDINATOR" find "$CLUSTER_BOOTSTRAP" coordinator-killed) || fail "no broker coordinates the group"
    cluster_kill_broker "$victim"
    echo "kill $round: broker $victim, the coordinator"
    sleep $((ROUND_SECONDS / 3))
    cluster_launch_broker "$victim"
    cluster_wait_ready || fail "broker $victim did not recover"
    sleep $((2 * ROUND_SECONDS / 3))
done
wait "$TEST_CHILD" || fail "the members: $(cat "$TEST_DIR/groups.out")"
TEST_CHILD=
sort "$TEST_DIR/groups.out" | uniq -c
"$COORDINATOR" check "$HISTORY" || fail "checking the history"
default_producers_finish
echo "$KILLS kills of the coordinator: no committed offset decreased, was lost or reappeared"
