#!/usr/bin/env bash
# Three brokers lose their disks under load and are restored from the bucket, repeatedly. The history of the clients, which
# keep running, must have no violation. The audit must pass, also after compaction and garbage collection.
#
#   tests/scenarios/restore.sh [ROUNDS [VARIANT…]]      10 rounds of all-disks by default
#
#   all-disks   SIGKILL of all brokers. In every second round one of them is killed up to a second earlier
#   plain       the same without transactions, so that the archive is written less often and the tail is longer
#   zonal       as all-disks, with a bucket in each zone
#   one-bucket  as zonal, and one bucket is replaced by an empty one
#   survivor    two brokers lose their disks. The restore must read the state of the third
#   one-shard   partitions are assigned to one broker each. One broker loses its disk, and the others continue
#   running     the old cluster keeps writing and collecting garbage until it is fenced
#   paused      the old cluster is stopped with SIGSTOP, and continues after the restore
#   auto        as all-disks, with `auto_restore` instead of the command, and with strict topics
#
# Settings: RATE=40 (records per second and writer), TRANSACTIONS=3 (workers with transactions), PROFILE=dev.
set -u
ROUNDS=${1:-10} VARIANT=${2:-all-disks}
if [ $# -gt 2 ]; then
    for variant in "${@:2}"; do "$0" "$ROUNDS" "$variant" || exit; done
    exit
fi
# shellcheck source=restore_lib.sh
. "$(dirname "${BASH_SOURCE[0]}")/restore_lib.sh"

has_exited() { ! kill -0 "${CLUSTER_PIDS[$1]}" 2>/dev/null; } # N

expect_failure_of() { # N
    eventually has_exited "$1"
    wait "${CLUSTER_PIDS[$1]}"
    [ $? -eq 1 ] || fail "broker $1 of the old incarnation did not exit with 1"
}

# Fenced brokers must exit, and then start again on their data directories.
replace_fenced() { # N…
    local n
    for n in "$@"; do expect_failure_of "$n"; done
    tail -n 1 "$TEST_DIR/logs/broker-$1.log" | grep -q 'was restored' || fail "broker $1 did not name the reason"
    start_all
}

lose_all_disks() { # A B C
    if [ $((ROUND % 2)) -eq 0 ]; then
        cluster_lose_disks "$1"
        shift
        sleep "0.$((RANDOM % 10))"
    fi
    cluster_lose_disks "$@"
}

restore_all_disks() { # A B C
    lose_all_disks "$@"
    restore --execute
    start_all
}

# Always the same zone, because its copies may not be repaired before the next round.
restore_with_empty_bucket() { # A B C
    lose_all_disks "$@"
    cluster_kill_store 1
    cluster_launch_store 1 || fail "starting the S3 server"
    restore --execute
    start_all
}

restore_with_survivor() { # A B C
    cluster_lose_disks "$1" "$2"
    # Without --force, the restore is refused until the survivor has noticed the loss of the leader.
    eventually prints '^exit code 22' is_ready "$3"
    restore --execute
    replace_fenced "$3"
}

restore_one_shard() { # A B C
    cluster_lose_disks "$1"
    eventually prints 'Shards? .* no quorum' milepost health
    eventually has_recorded "$(wc -c <"$HISTORY_FILE")" '"status":{"at"'
    HAD_UNAVAILABLE_SHARD=true restore --execute --force
    replace_fenced "$2" "$3"
}

restore_running() { # A B C
    prints '[-]-force' cluster_restore --execute || fail "the restore of a running cluster was not refused"
    eventually metric_exceeds gc_objects_deleted_total "$(metric gc_objects_deleted_total)"
    wait_for_load
    restore --execute --force
    replace_fenced "$@"
}

restore_paused() { # A B C
    kill -STOP "${CLUSTER_PIDS[@]:1}"
    prints '[-]-force' cluster_restore --execute || fail "the restore of a paused cluster was not refused"
    restore --execute --force
    kill -CONT "${CLUSTER_PIDS[@]:1}"
    replace_fenced "$@"
}

# Restarts brokers that have exited. Succeeds if all are ready.
supervise() {
    local n
    for n in 1 2 3; do ! has_exited "$n" || cluster_launch_broker "$n"; done
    is_ready 1 && is_ready 2 && is_ready 3
}

restore_automatically() { # A B C
    lose_all_disks "$@"
    # Changes nothing. The checker needs the gaps.
    IS_STRICT=true restore --verify
    eventually supervise
}

ACTION=restore_all_disks RECORDER_ARGS=()
case $VARIANT in
all-disks) ;;
plain) TRANSACTIONS=0 ;;
zonal) export CLUSTER_STORES=zonal ;;
one-bucket) ACTION=restore_with_empty_bucket && export CLUSTER_STORES=zonal ;;
survivor) ACTION=restore_with_survivor ;;
one-shard) ACTION=restore_one_shard RECORDER_ARGS=(--single-replicas 3) ;;
running) ACTION=restore_running ;;
paused) ACTION=restore_paused ;;
auto)
    ACTION=restore_automatically RECORDER_ARGS=(--topic-config milepost.archive.strict=true)
    export MILEPOST_AUTO_RESTORE=true
    ;;
*) fail "no such variant: $VARIANT" ;;
esac

# With latency, most kills interrupt a PUT.
export CLUSTER_S3_ARGS=${CLUSTER_S3_ARGS:---put-latency-ms 30}
prepare_cluster 3
start_all
start_recorder "${RECORDER_ARGS[@]}"
wait_for_load
for ROUND in $(seq "$ROUNDS"); do
    # The loss falls into any phase of archiving, compaction and garbage collection.
    sleep "$((RANDOM % 5)).$((RANDOM % 10))"
    began=$SECONDS
    "$ACTION" $((ROUND % 3 + 1)) $(((ROUND + 1) % 3 + 1)) $(((ROUND + 2) % 3 + 1))
    [ "$(json "j['incarnation']" <"$REPORT")" -eq "$ROUND" ] || fail "round $ROUND restored another incarnation"
    echo "round $ROUND: ready after $((SECONDS - began)) s"
    wait_for_load
done
check_history
[ "$VARIANT" != survivor ] || grep -Eq '"shards_from_brokers": *[1-9]' "$RESTORES" || fail "no survivor was used"
audit_after_collection
echo "restore, $VARIANT: $ROUNDS rounds passed after $SECONDS s"
