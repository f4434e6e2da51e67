# shellcheck shell=bash
# Fills the disk that holds one broker's Raft log. To be sourced by store_failures.sh, whose functions it uses.
#
# The broker must log the reason and exit, while clients continue with the other brokers. If it is restarted on the full
# disk, it must log the reason and exit again. When there is space, it must start with its old data.

DISK_BROKER=3 DISK_MIB=48 DISK_SECONDS_MAX=40 DISK=

# Mounts a small disk for the broker's data directory before the cluster starts.
prepare_disk_full() {
    [[ " ${KINDS[*]} " == *" disk-full "* ]] || return 0
    local dir=$TEST_DIR/broker-$DISK_BROKER
    mkdir -p "$dir"
    if mount -t tmpfs -o "size=${DISK_MIB}m" tmpfs "$dir" 2>/dev/null; then
        DISK=$dir
        trap 'code=$?; umount -l "$DISK"; (exit "$code"); finish' EXIT
    fi
}

# Waits until the broker exits. Fails unless its exit code is 1.
wait_exit() {
    local waited=0
    while kill -0 "${CLUSTER_PIDS[DISK_BROKER]}" 2>/dev/null; do
        [ $((waited += 1)) -le $((DISK_SECONDS_MAX * 10)) ] || return 1
        sleep 0.1
    done
    wait "${CLUSTER_PIDS[DISK_BROKER]}" 2>/dev/null
    [ $? -eq 1 ]
}

# expect_log TEXT: fails unless the broker logged a line with TEXT since mark_log.
mark_log() { LOG_LINES=$(wc -l <"$TEST_DIR/logs/broker-$DISK_BROKER.log"); }
expect_log() {
    tail -n "+$((LOG_LINES + 1))" "$TEST_DIR/logs/broker-$DISK_BROKER.log" | grep -m1 -- "$1" ||
        fail "disk-full: the broker did not log: $1"
}

disk_full() {
    if [ -z "$DISK" ]; then
        echo "disk-full: skipped, no permission to mount"
        return
    fi
    local began healed
    reset_peaks
    record disk-full
    sleep 6
    check_recorder disk-full
    mark_log
    began=$(now)
    # Fails when the disk is full.
    head -c "$((DISK_MIB + 1))M" /dev/zero >"$DISK/filler" 2>/dev/null
    wait_exit || fail "disk-full: the broker did not exit"
    expect_log 'raft log.*No space left' >&2
    expect_log 'broker failed, shutting down' >&2
    sleep 5
    check_recorder disk-full
    mark_log
    cluster_launch_broker "$DISK_BROKER"
    wait_exit || fail "disk-full: the broker started on a full disk"
    expect_log 'No space left' >&2
    rm "$DISK/filler"
    cluster_launch_broker "$DISK_BROKER"
    cluster_wait_ready || fail "disk-full: the broker did not recover"
    healed=$(now)
    sleep 10
    finish_kind disk-full "$began" "$healed" -
}
