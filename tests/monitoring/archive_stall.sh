#!/usr/bin/env bash
# While only the log archive cannot be written, plain producers and consumers continue, memory stays bounded, and the
# alert fires. After the repair the archive catches up, and the cluster can be restored.
#
#   tests/monitoring/archive_stall.sh [SECONDS]      how long the stall continues after the alert; 60 by default
#
# Settings: RATE=20 (Produce requests per second and zone), GROWTH_MIB_MAX=32 (of a broker, after the alert), PROFILE=dev.
# Each compaction takes 25 MiB for some seconds, so the lowest value of the last 30 s counts. In a stall of many minutes, the memory
# levels off about 40 MiB higher.
set -u
. "$(dirname "${BASH_SOURCE[0]}")/lib.sh"

# Exchanges the directory of the archive with a file. That must be atomic, because a PUT creates missing directories.
exchange_archive() {
    python3 - "$CLUSTER_DIR"/store/*/archive "$CLUSTER_DIR/exchanged" <<'END' || fail "exchanging the archive"
import ctypes, os, sys
AT_FDCWD, RENAME_EXCHANGE = -100, 2
first, second = map(os.fsencode, sys.argv[1:])
if ctypes.CDLL(None, use_errno=True).renameat2(AT_FDCWD, first, AT_FDCWD, second, RENAME_EXCHANGE):
    sys.exit(os.strerror(ctypes.get_errno()))
END
}

resident_mib() { awk '/^VmRSS/ { print int($2 / 1024) }' "/proc/${CLUSTER_PIDS[$1]}/status"; }

health() { "$CLUSTER_BIN/milepost" health --bootstrap "$CLUSTER_BOOTSTRAP"; }

expect_state() { # STATE
    local deadline=$((SECONDS + 30))
    until curl -sf "http://${CLUSTER_METRICS[1]}/api/v1/recovery" | grep -q "\"state\":\"$1\""; do
        [ "$SECONDS" -lt "$deadline" ] || fail "the console does not show the state $1"
        sleep 1
    done
}

check_load() { # SECONDS
    local n before=() after=() now metric end=$((SECONDS + $1))
    for n in 1 2 3; do before[n]=$(resident_mib "$n"); done
    while sleep 1 && ((SECONDS <= end)); do
        ((SECONDS >= end - 30)) || continue
        for n in 1 2 3; do
            now=$(resident_mib "$n") || fail "broker $n has exited"
            ((now >= ${after[n]:-now + 1})) || after[n]=$now
        done
    done
    for n in 1 2 3; do
        echo "broker $n: RSS ${before[n]} MiB at the alert, ${after[n]} MiB $1 s later"
        [ $((after[n] - before[n])) -le "${GROWTH_MIB_MAX:-32}" ] || fail "the memory of broker $n grows"
    done
    for metric in 'milepost_requests_total{api="Produce",error="NONE"}' kafka_consumergroup_current_offset_sum; do
        monitor wait-for "count(min_over_time(delta(${metric}[20s])[$(($1 + 60))s:5s]) > 0) == 3" ||
            fail "$metric has stopped in a zone"
    done
}

main() {
    local report
    prepare_monitoring
    # The cache is full before the alert, so its growth does not count.
    export MILEPOST_CACHE_BYTES=16MiB
    CLUSTER_STORES=directory
    cluster_start "$TEST_DIR" 3 || fail "starting the cluster"
    start_load "${RATE:-20}" 20000
    start_prometheus scaled
    monitor wait-for 'count(kafka_consumergroup_current_offset_sum > 0) == 3' || fail "the groups did not commit"
    expect_state current

    touch "$CLUSTER_DIR/exchanged"
    exchange_archive
    monitor fires MilepostArchiveStalled || fail "the alert did not fire"
    expect_state stalled
    report=$(health 2>&1) && fail "the cluster counts as healthy"
    grep 'critical: The log archive is' <<<"$report" || fail "milepost health does not name the archive: $report"
    check_load "${1:-60}"

    exchange_archive
    monitor wait-for 'max(milepost_archive_lag_seconds) < 5 unless on () ALERTS{alertname="MilepostArchiveStalled"}' ||
        fail "the archive did not catch up"
    expect_state current
    "$CLUSTER_BIN/milepost" restore --verify --store "$CLUSTER_STORE" || fail "the cluster cannot be restored"
    echo "passed after $SECONDS s"
}

main "$@"; exit
