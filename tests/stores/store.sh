#!/usr/bin/env bash
# Tests whether Milepost works on an object store. Credentials come from the environment, as for a broker.
#
#   tests/stores/store.sh URL        such as 's3://bucket/tests?region=eu-west-1'
#
# 1. The probe of `config check`, and the contract suite of src/storage/conformance.rs.
# 2. Three brokers on this machine write more objects than one page of a listing has. They must be compacted, and one
#    garbage collection must delete them.
# 3. Under the history checker, brokers are killed. Then all lose their disks, and are restored from the store.
# 4. The audit must pass, also after compaction and garbage collection.
#
# The test reads, writes and deletes only below a new random prefix of URL, and changes no setting of the bucket. The
# objects of its cluster remain there: it prints the prefix at the end, also after a failure.
#
# Settings: KILLS=3, OBJECTS=1100 (0 omits step 2), CONTRACT=1 (0 omits the contract suite), LIB_TESTS (the program with
# the unit tests, instead of building it), RATE=10 (records per second and writer), TRANSACTIONS=3 (workers), PROFILE=dev,
# MILEPOST_ALLOW_STORE_WITHOUT_TLS.
set -u
[[ $# -eq 1 && $1 =~ ^([a-z0-9]+://[^?,#]+)(\?[^,#]*)?$ ]] || { echo "usage: $0 URL (of one bucket)" >&2 && exit 2; }
PREFIX=${BASH_REMATCH[1]%/}/milepost-test-$(python3 -c 'import secrets; print(secrets.token_hex(8))') || exit
export CLUSTER_STORES=external CLUSTER_STORE=$PREFIX${BASH_REMATCH[2]}
# These could be the settings of a real cluster.
for name in "${!MILEPOST_@}"; do [ "$name" = MILEPOST_ALLOW_STORE_WITHOUT_TLS ] || unset "$name"; done
# shellcheck source=../scenarios/restore_lib.sh
. "$(dirname "${BASH_SOURCE[0]}")/../scenarios/restore_lib.sh"
OBJECTS=${OBJECTS:-1100} RATE=${RATE:-10}

# Keeps the exit code for `finish`.
print_remains() { echo "objects of this test may remain below $PREFIX/" && return "$1"; } # CODE

check_contract() {
    local tests=(cargo test --quiet --manifest-path "$CLUSTER_ROOT/Cargo.toml" -p milepost-storage --lib --)
    local log=$TEST_DIR/logs/contract.log
    [ -z "${LIB_TESTS:-}" ] || tests=("$LIB_TESTS")
    RUST_BACKTRACE=0 MILEPOST_TEST_STORE_URL=$CLUSTER_STORE "${tests[@]}" conformance::url --ignored >"$log" 2>&1 ||
        fail "the contract suite"
    grep '^test result: ok. [1-9]' "$log" || fail "the contract suite has no tests"
}

# The last objects of a broker may be left for the next cycle.
has_deleted_in_one_cycle() {
    local most
    most=$(grep -ho 'objects_deleted=[0-9]*' "$TEST_DIR"/logs/broker-*.log | cut -d = -f 2 | sort -n | tail -n 1)
    echo "one garbage collection has deleted ${most:-0} objects" && [ "${most:-0}" -ge $((OBJECTS * 95 / 100)) ]
}

start_with_garbage() {
    local n
    MILEPOST_GC_INTERVAL=1h MILEPOST_PUTS_PER_SECOND=1000 MILEPOST_PUTS_BURST=1000 start_all
    milepost topics create garbage --partitions 1 || fail "creating a topic"
    python3 "$CLUSTER_ROOT/tests/stores/write_objects.py" garbage "$OBJECTS" \
        "${CLUSTER_KAFKA[@]}" || fail "writing $OBJECTS objects"
    eventually is_compacted
    audit || fail "auditing the store with its garbage"
    for n in 1 2 3; do cluster_kill_broker "$n"; done
    start_all
    eventually has_deleted_in_one_cycle
    cat "$TEST_DIR/last"
}

prepare_cluster 3
trap 'print_remains $?; finish' EXIT
"$CLUSTER_BIN/milepost" config check --store "$CLUSTER_STORE" --probe-store || fail "the probe has refused the store"
[ "${CONTRACT:-1}" -eq 0 ] || check_contract
if [ "$OBJECTS" -gt 0 ]; then start_with_garbage; else start_all; fi
start_recorder --topics-max 6
wait_for_load
for round in $(seq "${KILLS:-3}"); do
    cluster_kill_broker $((round % 3 + 1))
    wait_for_load
    cluster_launch_broker $((round % 3 + 1))
    wait_until_ready
done
cluster_lose_disks 1 2 3
restore --execute
start_all
wait_for_load
check_history
audit_after_collection
metric_exceeds compaction_pointers_replaced_total 0 || fail "the restored cluster has compacted nothing"
echo "after the restore: $(metric compaction_pointers_replaced_total) pointers compacted," \
    "$(metric gc_objects_deleted_total) objects deleted, $(metric 'gc_bytes ') bytes of records left"
echo "the store has passed after $SECONDS s"
