#!/usr/bin/env bash
# Runs three brokers in three zones with one S3 server, all on loopback.
#
#   examples/three-node.sh            starts the cluster, prints how to connect, and stops it on Ctrl-C. A broker that
#                                     exits can be restarted
#   examples/three-node.sh --check    writes BYTES (100 MB) through the broker of each zone, reads everything in every
#                                     zone, checks counts, order and checksums, prints the requests to S3 and the bytes
#                                     sent between brokers, and stops the cluster. Exits with 0 if all checks passed
#   examples/three-node.sh --restore  writes records with kcat, kills all brokers, deletes their data directories, and
#                                     restores the cluster from the bucket. Exits with 0 if all records are back
#
# PROFILE=release builds for measurements. DATA=DIR keeps data, logs and process ids (broker-N.pid) in DIR. If the
# default ports (9000, 9092, 9192, 9292 and the following) are in use, others are chosen.
set -u
HERE=$(cd "$(dirname "${BASH_SOURCE[0]}")" && pwd)
. "$HERE/cluster.sh"
. "$HERE/../tests/clients/build.sh"

CHECK= RESTORE=
case "${1:-}" in
"") ;;
--check) CHECK=1 ;;
--restore) RESTORE=1 && debian_program kcat kcat || exit 1 ;;
*) sed -n '2,13s/^# \{0,1\}//p' "$0" >&2 && exit 2 ;;
esac
WORK=${DATA:-$(mktemp -d)}
if [ -e "$WORK/broker-1" ]; then
    echo "$WORK has the brokers of an earlier run, whose objects were only in memory: use another DATA" >&2
    exit 1
fi

finish() {
    local code=$?
    cluster_stop
    if [ "$code" -ne 0 ] && [ "$code" -ne 130 ]; then
        cluster_logs >&2
        echo "data and logs are kept in $WORK" >&2
    elif [ -z "${DATA:-}" ]; then
        rm -rf "$WORK"
    fi
    exit "$code"
}
trap finish EXIT
trap 'exit 130' INT TERM

# Joins addresses to "name=address,…".
with_names() { # PREFIX ADDRESS…
    local prefix=$1 n=0 address pairs=
    shift
    for address in "$@"; do n=$((n + 1)) && pairs+=${pairs:+,}$prefix$n=$address; done
    echo "$pairs"
}

demonstrate_restore() {
    local n
    echo "--- writing 1000 records"
    "$CLUSTER_BIN/milepost" topics create numbers --config retention.ms=-1 --bootstrap "$CLUSTER_BOOTSTRAP" || return
    seq 1000 | kcat -b "$CLUSTER_BOOTSTRAP" -X enable.idempotence=true -P -t numbers || return
    echo "--- killing all brokers and deleting their data directories"
    cluster_lose_disks 1 2 3
    echo "--- milepost restore --store '$CLUSTER_STORE' --verify"
    cluster_restore --verify || return
    echo "--- milepost restore --store '$CLUSTER_STORE' --execute"
    cluster_restore --execute || return
    echo "--- starting the brokers as before"
    for n in 1 2 3; do cluster_launch_broker "$n"; done
    cluster_wait_ready || return
    kcat -b "$CLUSTER_BOOTSTRAP" -C -t numbers -o beginning -e -q | cmp - <(seq 1000) || return
    "$CLUSTER_BIN/milepost" audit --bootstrap "$CLUSTER_BOOTSTRAP" || return
    echo "restore: all 1000 records are back, in order"
}

if [ -n "$CHECK" ]; then
    build_rdkafka_cases || { echo "building the client failed" >&2 && exit 1; }
fi
cluster_start "$WORK" 3 || { echo "the cluster did not start" >&2 && exit 1; }

if [ -n "$CHECK" ]; then
    "$RDKAFKA_CASES" check --bootstrap "$CLUSTER_BOOTSTRAP" --bytes-per-zone "${BYTES:-100000000}" \
        --zones "$(with_names az "${CLUSTER_KAFKA[@]}")" --metrics "$(with_names '' "${CLUSTER_METRICS[@]}")" \
        --s3 "$CLUSTER_S3" || exit 1
    "$CLUSTER_BIN/milepost" audit --bootstrap "$CLUSTER_BOOTSTRAP" || exit 1
    echo "check: passed"
    exit 0
fi

if [ -n "$RESTORE" ]; then
    demonstrate_restore
    exit
fi

cat <<EOF
three brokers are ready
  az1  ${CLUSTER_KAFKA[1]}   console http://${CLUSTER_METRICS[1]}/
  az2  ${CLUSTER_KAFKA[2]}   console http://${CLUSTER_METRICS[2]}/
  az3  ${CLUSTER_KAFKA[3]}   console http://${CLUSTER_METRICS[3]}/
  S3   $CLUSTER_S3   counters at /_milepost/stats
  logs $CLUSTER_DIR/logs

write in one zone, read in another:
  seq 100 | kcat -b $CLUSTER_BOOTSTRAP -X client.id=app,zone=az1 -P -t numbers
  kcat -b $CLUSTER_BOOTSTRAP -X client.id=app,zone=az2 -C -t numbers -o beginning -e

Ctrl-C stops the cluster.
EOF
# Runs as long as the S3 server. Prints a message when a broker exits, and restarts it when its number is typed.
watch_brokers() {
    local n status ended=()
    while kill -0 "${CLUSTER_PIDS[0]}"; do
        for n in 1 2 3; do
            if [ -n "${ended[n]:-}" ] || kill -0 "${CLUSTER_PIDS[n]}"; then continue; fi
            wait "${CLUSTER_PIDS[n]}"
            status=$? ended[n]=1
            echo "broker $n has exited with status $status; to restart it, type $n and Enter"
        done
        n=
        # An exit code above 128 is a timeout. Otherwise there is no terminal, and read returns immediately.
        read -r -t 1 n || [ $? -gt 128 ] || sleep 1
        case $n in
        [123]) if [ -n "${ended[n]:-}" ]; then
            ended[n]=
            cluster_launch_broker "$n"
            echo "broker $n started"
        fi ;;
        esac
    done
}
# Suppresses the messages that the shell prints about killed children.
watch_brokers 2>/dev/null
echo "the S3 server has exited and its objects are lost" >&2
exit 1
