#!/usr/bin/env bash
# Each alert fires after its fault in a cluster that Prometheus scrapes, and ends after the repair. Without a fault,
# no alert is active. The durations in the rules are shortened to seconds. At the end, every query of the dashboard must
# return data, and the metrics of rules, dashboard and docs/metrics.md must be those that the brokers have exported.
#
#   tests/monitoring/alerts.sh [FAULT…]      all by default; with a selection, the checks at the end are omitted
#
# Needs permission to mount, and openssl. Settings: PROFILE=dev; OTHER_BINARY, another version of milepost (by default a
# copy of this one in which the version is overwritten).
set -u
. "$(dirname "${BASH_SOURCE[0]}")/lib.sh"
. "$(dirname "${BASH_SOURCE[0]}")/../lib/health.sh"
. "$(dirname "${BASH_SOURCE[0]}")/mirror_faults.sh"

# The last four need other stores or another start, and get clusters of their own.
ALL_FAULTS=(disk_and_certificate misbehaving_clients many_small_writes failing_lists failing_puts failing_journal lost_brokers
    frozen_broker reader_and_transaction expiration_rule bucket_conflict undecodable_batch other_version lost_cluster changed_log_entry wrong_zone
    restore_risks full_state refused_dead_letters failing_mirror small_batches lost_bucket missing_objects taken_keys late_brokers)
# A client counts as misaligned for a minute after its last request, and returns to a restarted broker only with its next
# metadata. So the end of MilepostClientsCrossZones is awaited only after these faults.
WITH_ALIGNED_CLIENTS=" disk_and_certificate failing_puts lost_bucket "
DISK=$TEST_DIR/regional/broker-3 DISK_MIB=64

fires() {
    monitor fires "$@" >"$TEST_DIR/last" || fail "$FAULT: an alert did not fire"
    tee -a "$TEST_DIR/fired" <"$TEST_DIR/last"
}

on_broker() { echo "{instance=\"${CLUSTER_METRICS[$1]}\"}"; }

fail_store() { # OPERATION
    curl -sf "$CLUSTER_S3/_milepost/faults" -d "{\"operation\": \"$1\", \"rate\": 1, \"fault\": \"internal_error\"}" \
        >/dev/null || fail "adding a fault"
}

repair_store() { curl -sf -X DELETE "$CLUSTER_S3/_milepost/faults" >/dev/null || fail "removing the faults"; }

restart_brokers() {
    local n
    for n in "$@"; do cluster_launch_broker "$n"; done
    cluster_wait_ready || fail "$FAULT: the cluster did not recover"
    monitor wait-for 'sum(milepost_ready) == 3' || fail "$FAULT: a broker is not ready"
}

# install_certificate DAYS: replaces the certificate of all brokers by one for 90 days, of which DAYS are left.
install_certificate() (
    cd "$(mktemp -d -p "$TEST_DIR")" && touch index || exit
    printf '%s\n' '[ca]' default_ca=ca database=index serial=serial new_certs_dir=. policy=policy default_md=sha256 \
        '[policy]' commonName=supplied '[extensions]' basicConstraints=CA:FALSE >config
    openssl req -new -newkey ec -pkeyopt ec_paramgen_curve:P-256 -noenc -subj /CN=kafka -keyout key.pem -out request &&
        openssl ca -batch -config config -extensions extensions -rand_serial -notext -selfsign -keyfile key.pem \
            -in request -startdate "$(date -ud "$(($1 - 90)) days" +%y%m%d%H%M%SZ)" -days "$1" >>key.pem &&
        mv key.pem "$TEST_DIR/keystore.pem"
) 2>>"$TEST_DIR/openssl.log"

disk_and_certificate() {
    head -c "$(($(df --output=avail -k "$DISK" | tail -n 1) - 4096))K" /dev/zero >"$DISK/filler"
    install_certificate 2
    fires "MilepostDiskNearlyFull$(on_broker 3)" 'MilepostCertificateExpiresSoon{listener="SSL"}'
    rm "$DISK/filler"
    install_certificate 90
}

# A consumer hangs, and a producer has no zone.
misbehaving_clients() {
    kill -STOP "${LOAD_PIDS[1]}"
    start_clients produce events-az2 "" 2 20000
    fires 'MilepostGroupLagGrows{group="readers-az1"}' MilepostClientsCrossZones
    kill -CONT "${LOAD_PIDS[1]}"
    stop_processes "$CLIENTS_PID"
}

# Producers wait for each record, so each needs a PUT request.
many_small_writes() {
    local zone pids=()
    for zone in az1 az2 az3; do
        start_clients produce "events-$zone" "$zone" 100
        pids+=("$CLIENTS_PID")
    done
    fires MilepostRequestBudgetExhausted MilepostCostAbovePlan
    stop_processes "${pids[@]}"
}

small_batches() {
    clients create bulk || fail "creating a topic"
    start_clients flood bulk az1
    fires MilepostProducersLimited
    stop_processes "$CLIENTS_PID"
}

# Groups are used before two brokers join, and one of those drains.
late_brokers() {
    stop_monitored_cluster
    CLUSTER_STORES='' CLUSTER_SEEDS=1 CLUSTER_DIR=$TEST_DIR/grown
    mkdir -p "$CLUSTER_DIR/logs" && cluster_choose_ports && cluster_start_store || fail "starting the store"
    cluster_launch_broker 1
    CLUSTER_BROKERS=1 cluster_wait_ready || fail "starting broker 1"
    start_load 1
    eventually milepost groups describe readers-az1
    cluster_launch_broker 2
    CLUSTER_BROKERS=2 cluster_wait_ready && milepost brokers drain 2 || fail "draining broker 2"
    cluster_launch_broker 3
    cluster_wait_ready || fail "starting broker 3"
    start_prometheus scaled
    fires MilepostCoordinatorsFragile
    milepost brokers drain 2 --cancel || fail "the repair"
}

# Two records of a batch have the same offset.
undecodable_batch() {
    python3 - "${CLUSTER_BOOTSTRAP%%,*}" <<'END' || fail "writing the batch"
import sys
from kafka_client import Client, batch, record
client = Client(sys.argv[1])
assert client.create("table", [("cleanup.policy", "compact"), ("max.compaction.lag.ms", "1000")], replicas=3) == 0
assert client.produce("table", batch([record(0), record(0)])) == 0
END
    fires MilepostLogCleaningFails
}

frozen_broker() {
    kill -STOP "${CLUSTER_PIDS[2]}"
    fires 'MilepostBrokerImpaired{broker="2",cause="silent"}'
    kill -CONT "${CLUSTER_PIDS[2]}"
}

failing_lists() {
    fail_store list
    fires MilepostGarbageCollectionLate
    repair_store
}

bucket_conflict() {
    local id request=(curl -sf --aws-sigv4 aws:amz:us-east-1:s3 -u "$AWS_ACCESS_KEY_ID:$AWS_SECRET_ACCESS_KEY"
        -H 'x-amz-content-sha256: UNSIGNED-PAYLOAD')
    id=$(sed -n 's/.*"cluster_id": "\(.*\)".*/\1/p' "$CLUSTER_DIR/broker-1/node.json")
    request+=("$CLUSTER_S3/milepost/cluster/$id-1/owner/conflict-")
    "${request[@]}" -X PUT -d milepost || fail "writing a conflict object"
    fires MilepostBucketConflict
    "${request[@]}" -X DELETE || fail "deleting the conflict object"
}

# Without a restart, the gauge would stay for an hour.
expiration_rule() {
    local n settings=(curl -sf -o /dev/null -X PUT "$CLUSTER_S3/_milepost/settings" -d)
    "${settings[@]}" '{"put_response_headers": {"x-amz-expiration": "rule-id=\"all\""}}' || fail "adding the rule"
    fires 'MilepostBucketExpiresObjects{bucket="regional"}'
    "${settings[@]}" '{}' || fail "removing the rule"
    for n in 1 2 3; do
        stop_processes "${CLUSTER_PIDS[n]}"
        restart_brokers "$n"
    done
}

failing_puts() {
    fail_store put
    # Without a change, the archive has nothing to write.
    timeout 5 "$CLUSTER_BIN/milepost" topics alter events-az1 --bootstrap "$CLUSTER_BOOTSTRAP" --config retention.ms=86400000 &&
        fail "a change was acknowledged without the archive"
    fires MilepostUploadsFail MilepostArchiveStalled
    repair_store
}

# Broker 1 cannot store its segments, and one of them is then damaged on its disk. The repair is that of the runbook.
failing_journal() {
    local files
    clients create quick milepost.storage.class=journal || fail "creating a topic"
    start_clients produce quick az1 20
    monitor wait-for "milepost_journal_chunks_total$(on_broker 1) > 0" || fail "the journal is not used"
    fail_store put
    fires "MilepostJournalSegmentOld$(on_broker 1)" "MilepostJournalFallsBack$(on_broker 1)"
    stop_processes "$CLIENTS_PID"
    cluster_kill_broker 1
    files=("$CLUSTER_DIR"/broker-1/journal/*)
    printf damaged | dd of="${files[0]}" bs=1 seek=20 conv=notrunc,nocreat status=none || fail "damaging a file"
    repair_store
    restart_brokers 1
    fires "MilepostJournalFileDamaged$(on_broker 1)"
    eventually "$CLUSTER_BIN/milepost" audit --bootstrap "$CLUSTER_BOOTSTRAP"
    rm "${files[0]}.damaged"
}

# No alert, but these metrics exist only afterwards.
reader_and_transaction() {
    clients leave-open events-az1 || fail "opening a transaction"
    monitor wait-for 'milepost_transaction_open_seconds and on (topic) milepost_last_stable_offset_lag' || fail "no open transaction"
    "$CLUSTER_BIN/milepost" read events-az1 --bootstrap "$CLUSTER_BOOTSTRAP" >/dev/null || fail "reading"
    monitor wait-for 'milepost_direct_read_bytes_total{topic="events-az1"}' || fail "no lookup was counted"
}

# The clients of az3 have to use brokers in other zones.
lost_brokers() {
    cluster_kill_broker 3
    fires 'MilepostShardAtMinimumMajority{shard="0"}' 'MilepostBrokerDown{broker="3"}' MilepostClientsCrossZones
    cluster_kill_broker 2
    fires 'MilepostShardWithoutLeader{shard="1"}' "MilepostBrokerNotReady$(on_broker 1)"
    restart_brokers 2 3
}

other_version() {
    local version
    mkdir -p "$TEST_DIR/other"
    cp "${OTHER_BINARY:-$CLUSTER_BIN/milepost}" "$TEST_DIR/other/milepost"
    if [ -z "${OTHER_BINARY:-}" ]; then
        read -r _ version _ < <("$CLUSTER_BIN/milepost" --version)
        LC_ALL=C sed -i "s/${version//./\\.}/9${version:1}/g" "$TEST_DIR/other/milepost"
    fi
    stop_processes "${CLUSTER_PIDS[2]}"
    CLUSTER_BIN=$TEST_DIR/other restart_brokers 2
    fires MilepostVersionsDiffer
    stop_processes "${CLUSTER_PIDS[2]}"
    restart_brokers 2
}

lost_cluster() {
    local n
    for n in 1 2 3; do cluster_kill_broker "$n"; done
    fires MilepostClusterDown
    restart_brokers 1 2 3
}

# The repair is that of the runbook.
changed_log_entry() {
    clients create changed retention.ms=123456789 || fail "creating a topic"
    cluster_kill_broker 2
    python3 "$COPY/change_log_entry.py" "$CLUSTER_DIR/broker-2" 123456789 123456780 || fail "changing the log"
    cluster_launch_broker 2
    fires 'MilepostReplicaDiverged{shard="0",broker="2"}'
    stop_processes "${CLUSTER_PIDS[2]}"
    rm -r "$CLUSTER_DIR/broker-2"
    restart_brokers 2
}

# Broker 3 restarts in az1. A fourth broker keeps the number of zones at three, but is down and gets no replica.
wrong_zone() {
    CLUSTER_KAFKA[4]=127.0.0.1:$(free_port 95) CLUSTER_INTERNAL[4]=127.0.0.1:$(free_port 195)
    CLUSTER_METRICS[4]=127.0.0.1:$(free_port 295)
    CLUSTER_ZONE_COUNT=4 start_brokers 4
    stop_processes "${CLUSTER_PIDS[4]}"
    stop_processes "${CLUSTER_PIDS[3]}"
    CLUSTER_ZONE_COUNT=2 restart_brokers 3
    fires 'MilepostZoneHasMajority{broker_zone="az1"}'
    stop_processes "${CLUSTER_PIDS[3]}"
    restart_brokers 3
    eventually unregister 4
    unset 'CLUSTER_KAFKA[4]' 'CLUSTER_INTERNAL[4]' 'CLUSTER_METRICS[4]' 'CLUSTER_PIDS[4]'
}

restore_risks() {
    local arguments=${CLUSTER_ARGS[2]}
    (umask 077 && openssl rand -hex 32 >"$TEST_DIR/keys")
    CLUSTER_ARGS[2]+=" --archive-key-file $TEST_DIR/keys --auto-restore true"
    stop_processes "${CLUSTER_PIDS[2]}"
    restart_brokers 2
    milepost topics create at-risk --config milepost.storage.class=journal || fail "creating a topic"
    fires MilepostArchiveKeysDiffer
    fires 'MilepostRestoreAtRisk{kind="auto_restore_journal"}'
    CLUSTER_ARGS[2]=$arguments
    stop_processes "${CLUSTER_PIDS[2]}"
    restart_brokers 2
}

full_state() {
    local arguments=${CLUSTER_ARGS[2]}
    CLUSTER_ARGS[2]+=" --state-bytes 32KiB"
    stop_processes "${CLUSTER_PIDS[2]}"
    restart_brokers 2
    fires "MilepostStateNearlyFull$(on_broker 2)"
    CLUSTER_ARGS[2]=$arguments
    stop_processes "${CLUSTER_PIDS[2]}"
    restart_brokers 2
}

refused_dead_letters() {
    local accepted=errors.deadletterqueue.group.enable=true
    clients create jobs && clients create dlq.jobs "$accepted" || fail "creating the topics"
    debian_program kcat kcat && seq 100 | kcat -P -b "$CLUSTER_BOOTSTRAP" -t jobs -p 0 || fail "writing records"
    "$STOCK_BUILD/python/bin/python" "$CLUSTER_ROOT/tests/promises/reject_jobs.py" "$CLUSTER_BOOTSTRAP" || fail "rejecting records"
    fires MilepostDeadLettersStalled
    milepost topics alter dlq.jobs --config "$accepted" || fail "the repair"
}

lost_bucket() {
    cluster_kill_store 2
    fires 'MilepostZoneBucketUnreachable{bucket="az2"}'
    cluster_launch_store 2 || fail "starting the bucket"
}

# The restart empties the caches.
missing_objects() {
    local n
    start_other_cluster directory
    for n in 1 2 3; do
        cluster_kill_broker "$n"
        CLUSTER_ARGS[n]="--compaction-delay-max 5s --erase-interval 30s"
    done
    rm -r "$CLUSTER_DIR"/store/*/wal
    restart_brokers 1 2 3
    fires MilepostObjectsDamaged MilepostCompactionStalled MilepostErasureLate MilepostRehearsalFails
    "$CLUSTER_BIN/milepost" repair --bootstrap "$CLUSTER_BOOTSTRAP" --accept-loss --topic=events-az{1,2,3} >/dev/null ||
        fail "the repair"
}

# Other bytes have the keys of four later objects of broker 1, below every hash. No retry can store these objects.
taken_keys() {
    local wal newest epoch sequence hash
    [ "${CLUSTER_STORES:-}" = directory ] || start_other_cluster directory
    clients create hasty milepost.acks.early=true || fail "creating a topic"
    ACKS=1 start_clients produce hasty az1 10
    monitor wait-for "milepost_early_records_total$(on_broker 1) > 0" || fail "no early acknowledgement"
    wal=$(echo "$CLUSTER_DIR"/store/*/wal)
    newest=$(find "$wal" -path '*/wal/*/1-*/*.1' -printf '%P\n' | cut -d/ -f2- | sort -V | tail -n 1)
    IFS=/. read -r epoch sequence _ <<<"$newest"
    for hash in {{0..9},{a..f}}{{0..9},{a..f}}; do
        mkdir -p "$wal/$hash/$epoch"
        tee "$wal/$hash/$epoch/$((sequence / 10 + 20))"{0..3}.{1,2} <<<other >/dev/null
    done
    fires "MilepostEarlyRecordsLost$(on_broker 1)"
    stop_processes "$CLIENTS_PID"
}

start_monitored_cluster() { # DIR
    cluster_start "$1" 3 || fail "starting the cluster"
    start_load 1
    start_prometheus scaled
    monitor wait-for 'count(kafka_consumergroup_current_offset_sum > 0) == 3' || fail "the groups did not commit"
    monitor exposition "${CLUSTER_METRICS[@]}" || fail "the responses of the brokers"
    monitor silent || fail "an alert is active without a fault"
}

start_regional_cluster() {
    local n
    mkdir -p "$DISK" && mount -t tmpfs -o "size=${DISK_MIB}m" tmpfs "$DISK" || fail "mounting a small disk"
    trap 'code=$?; umount -l "$DISK"; (exit "$code"); finish' EXIT
    install_certificate 90 || fail "creating a certificate"
    for n in 1 2 3; do
        CLUSTER_LISTENERS[n]=,SSL://127.0.0.1:$(free_port $((400 + n)))
        CLUSTER_ARGS[n]="--ssl-keystore-location $TEST_DIR/keystore.pem --gc-interval 6s --restore-window 6s --direct-reads signed"
        # One PUT request per second costs $13 a month.
        CLUSTER_ARGS[n]+=" --puts-per-second 6 --puts-burst 20 --cost-plan-dollars-per-month 170"
        CLUSTER_ARGS[n]+=" --mirror-sources-dir $TEST_DIR"
    done
    start_monitored_cluster "$TEST_DIR/regional"
}

stop_monitored_cluster() {
    monitor names >>"$TEST_DIR/names"
    stop_processes "$PROMETHEUS_PID" "${LOAD_PIDS[@]}"
    cluster_stop
    CLUSTER_LISTENERS=() CLUSTER_ARGS=()
}

start_other_cluster() { # zonal|directory
    stop_monitored_cluster
    CLUSTER_STORES=$1
    start_monitored_cluster "$TEST_DIR/$1"
}

main() {
    local faults=("$@") ignored
    [ $# -gt 0 ] || faults=("${ALL_FAULTS[@]}")
    prepare_monitoring
    start_regional_cluster
    for FAULT in "${faults[@]}"; do
        [[ " ${ALL_FAULTS[*]} " == *" $FAULT "* ]] || fail "no such fault: $FAULT"
        if [ "$FAULT" = lost_bucket ]; then
            [ $# -gt 0 ] || monitor dashboard "$SECONDS" || fail "the dashboard"
            start_other_cluster zonal
        fi
        echo "--- $FAULT (after $SECONDS s)"
        "$FAULT"
        ignored=MilepostClientsCrossZones
        [[ $WITH_ALIGNED_CLIENTS != *" $FAULT "* ]] || ignored=
        monitor silent "$ignored" || fail "$FAULT: an alert is still active after the repair"
    done
    monitor names >>"$TEST_DIR/names"
    [ $# -gt 0 ] || monitor coverage "$TEST_DIR/names" "$TEST_DIR/fired" || fail "rules, dashboard and documents"
    echo "passed after $SECONDS s"
}

main "$@"; exit
