#!/usr/bin/env bash
# Three zones, each with a broker and its own bucket (an S3 server). Under load one zone fails with its broker and all
# data in its bucket. No acknowledged record may be lost or become unreadable, and writes must continue. The zone
# returns with an empty bucket, and the brokers must restore three copies of every object. Then another zone fails, to
# check the restored copies.
#
#   tests/scenarios/zone_loss.sh [KIND…]     kinds: kill hang
#
# Settings: SECONDS_LOST=20, RATE=500 (records per second and writer), VICTIM=2, PROFILE=dev.
#
# kill: broker and S3 server are killed (SIGKILL) and the bucket is emptied. hang: the S3 server is frozen (SIGSTOP) and
# keeps its data.
#
# With CLUSTER_CLASS=journal or auto the bucket is regional, and the copies of a zone are in the journal of its broker.
# kill: the broker loses its disk. hang: it is frozen for SECONDS_LOST, and then killed. It returns with its old files.
set -u
[ -n "${CLUSTER_CLASS:-}" ] || CLUSTER_STORES=zonal
. "$(dirname "${BASH_SOURCE[0]}")/../lib/test_cluster.sh"

read -ra KINDS <<<"${*:-kill hang}"
SECONDS_LOST=${SECONDS_LOST:-20} RATE=${RATE:-500} VICTIM=${VICTIM:-2}
NEXT=$((VICTIM % 3 + 1))
COPIES_SECONDS_MAX=240
# Small caches, so that reads use the buckets.
export MILEPOST_CACHE_BYTES=4MiB MILEPOST_OBJECT_BYTES=4MiB MILEPOST_STORE_COMPARE_EVERY=10s

check_recorder() { kill -0 "$TEST_CHILD" 2>/dev/null || fail "the recorder exited: $(tail -n 3 "$TEST_DIR/run.out")"; }

# record HISTORY
record() {
    "$RDKAFKA_HISTORY" run --bootstrap "$CLUSTER_BOOTSTRAP" --zones "$CLUSTER_ZONES" --history "$1" \
        --records-per-second "$RATE" >"$TEST_DIR/run.out" 2>&1 &
    TEST_CHILD=$!
}

# Stops the load. The recorder then reads everything again in every zone.
stop_recording() {
    check_recorder
    kill -TERM "$TEST_CHILD"
    wait "$TEST_CHILD" || fail "the recorder: $(cat "$TEST_DIR/run.out")"
    TEST_CHILD=
}

wait_replicated() {
    cluster_wait_ready >&2 || return 1
    python3 "$CLUSTER_ROOT/tests/lib/wait_replicated.py" 60 "${CLUSTER_METRICS[@]}" >/dev/null
}

# Audits the store and prints the number of copies.
copies() {
    "$CLUSTER_BIN/milepost" audit --bootstrap "$CLUSTER_BOOTSTRAP" >"$TEST_DIR/audit.out" 2>&1 &&
        sed -n 's/^copies: //p' "$TEST_DIR/audit.out"
}

# listed_brokers N: prints the number of brokers in a Metadata response (version 1, no topics) of broker N.
listed_brokers() {
    python3 -c 'import sys, kafka_client
print(int.from_bytes(kafka_client.Client(sys.argv[1]).call(3, 1, bytes(4))[:4], "big"))' "${CLUSTER_KAFKA[$1]}"
}

# audit_without ZONE KIND: checks that the remaining copies are complete. A dead broker is a fault for the audit as long
# as Metadata responses list it.
audit_without() {
    local n counted began=$SECONDS
    for n in 1 2 3; do
        until [ "az$n" = "$1" ] || [ "$(listed_brokers "$n")" = 2 ]; do
            [ $((SECONDS - began)) -lt 30 ] || fail "$2: broker $n still lists the broker of $1"
            sleep 1
        done
    done
    counted=$(copies) || fail "$2: the audit without $1: $(cat "$TEST_DIR/audit.out")"
    echo "$2: without $1: ${counted:+copies: $counted; }$(tail -n 1 "$TEST_DIR/audit.out")"
}

# fail_zone KIND ZONE
fail_zone() {
    echo "$(date +%s%N) empty $2" >>"$TEST_DIR/faults-$1"
    if [ "$1" = hang ]; then kill -STOP "${CLUSTER_S3_PIDS[$2]}"; else cluster_kill_store "$2"; fi
    cluster_kill_broker "$2"
}

# restore_zone KIND ZONE
restore_zone() {
    if [ "$1" = hang ]; then kill -CONT "${CLUSTER_S3_PIDS[$2]}"; else cluster_launch_store "$2" || return 1; fi
    cluster_launch_broker "$2"
}

# wait_three_copies KIND BEGAN
wait_three_copies() {
    local counted
    until counted=$(copies) && [[ $counted =~ ^3\ of\ [0-9]+\ objects$ ]]; do
        [ $((SECONDS - $2)) -lt "$COPIES_SECONDS_MAX" ] || fail "$1: timed out waiting for three copies: $counted"
        sleep 2
    done
    echo "$1: copies: $counted, $((SECONDS - $2)) s after the zone returned; $(tail -n 1 "$TEST_DIR/audit.out")"
}

round() {
    local kind=$1 began history=$TEST_DIR/history-$1.jsonl
    record "$history"
    sleep 3
    wait_replicated || fail "the cluster did not recover"
    sleep 8
    fail_zone "$kind" "$VICTIM"
    echo "$kind: zone az$VICTIM failed, its broker and its bucket"
    sleep "$SECONDS_LOST"
    # The recorder reads everything again in every zone. Brokers of other zones serve the clients of the failed one.
    stop_recording
    cat "$TEST_DIR/run.out"
    "$RDKAFKA_HISTORY" check --history "$history" --faults "$TEST_DIR/faults-$kind" || fail "$kind: the history"
    if [ "$kind" = kill ]; then
        audit_without "az$VICTIM" "$kind"
    fi

    began=$SECONDS
    record "$TEST_DIR/history-$kind-repair.jsonl"
    restore_zone "$kind" "$VICTIM" || fail "zone az$VICTIM did not recover"
    wait_replicated || fail "$kind: the cluster did not recover"
    echo "$kind: recovered $((SECONDS - began)) s after the zone returned"
    stop_recording
    "$RDKAFKA_HISTORY" check --history "$TEST_DIR/history-$kind-repair.jsonl" >"$TEST_DIR/check.out" ||
        fail "$kind: the history during the repair: $(cat "$TEST_DIR/check.out")"
    tail -n 1 "$TEST_DIR/check.out"
    wait_three_copies "$kind" "$began"
    echo "$kind: abandoned copies $(metric_sum zonal_given_up_total), restored $(metric_sum zonal_repaired_total)," \
        "late $(metric_sum zonal_late_total), LISTs $(metric_sum zonal_lists_total) in $(metric_sum zonal_compared_total) comparisons"

    # The restored copies must be complete.
    fail_zone "$kind-next" "$NEXT"
    audit_without "az$NEXT" "$kind"
    began=$SECONDS
    restore_zone "$kind-next" "$NEXT" && wait_replicated || fail "zone az$NEXT did not recover"
    wait_three_copies "$kind, az$NEXT" "$began"
}

# journal_round KIND ZONE
journal_round() {
    local history=$TEST_DIR/history-$1-$2.jsonl faults=$TEST_DIR/faults-$1-$2
    record "$history"
    sleep 3
    wait_replicated || fail "the cluster did not recover"
    sleep 8
    check_journal_used
    echo "$(date +%s%N) empty $2" >"$faults"
    if [ "$1" = hang ]; then kill -STOP "${CLUSTER_PIDS[$2]}"; else cluster_lose_disks "$2"; fi
    sleep "$SECONDS_LOST"
    if [ "$1" = hang ]; then cluster_kill_broker "$2"; fi
    stop_recording
    "$RDKAFKA_HISTORY" check --history "$history" --faults "$faults" || fail "$1: the history without az$2"
    audit_without "az$2" "$1"
    cluster_launch_broker "$2"
    wait_replicated || fail "zone az$2 did not recover"
    audit || fail "$1: the audit after az$2 has returned"
}

build_rdkafka_cases || fail "building the client"
cluster_start "$TEST_DIR" 3 || fail "starting the cluster"
for kind in "${KINDS[@]}"; do
    if [ -n "${CLUSTER_CLASS:-}" ]; then
        for zone in "$VICTIM" "$NEXT"; do journal_round "$kind" "$zone"; done
    else
        round "$kind"
    fi
done
for n in 1 2 3; do
    kill -0 "${CLUSTER_PIDS[n]}" 2>/dev/null || fail "broker $n exited unexpectedly"
done
echo "zone loss: ${KINDS[*]}: nothing lost, writes continued, all zones recovered"
