#!/usr/bin/env bash
# No alert fires under a normal load. Prometheus has the unmodified rules and intervals. Each of three zones has a broker,
# a bucket, a producer and a consumer group. Prints every alert that was pending or firing, and fails if one was firing.
#
#   tests/monitoring/quiet.sh [MINUTES]      60 by default, at least 2
#
# Settings: RATE=4 (Produce requests per second and zone), PROFILE=dev.
set -u
. "$(dirname "${BASH_SOURCE[0]}")/lib.sh"

main() {
    local seconds=$((${1:-60} * 60)) n
    prepare_monitoring
    . "$CLUSTER_ROOT/tests/lib/certificates.sh"
    create_authorities >/dev/null && signed_certificate kafka -days 90 || fail "creating a certificate"
    for n in 1 2 3; do CLUSTER_LISTENERS[n]=,SSL://127.0.0.1:$(free_port $((400 + n))); done
    export MILEPOST_SSL_KEYSTORE_LOCATION=$CERTIFICATES/kafka.pem MILEPOST_COST_PLAN_DOLLARS_PER_MONTH=500
    CLUSTER_STORES=zonal CLUSTER_S3_ARGS="--put-latency-ms 10 --get-latency-ms 5"
    cluster_start "$TEST_DIR" 3 || fail "starting the cluster"
    start_load "${RATE:-4}"
    start_prometheus original
    echo "Prometheus is at http://$PROMETHEUS until $(date -d "$seconds seconds" +%T)"
    sleep "$seconds" &
    wait $!
    monitor report "$seconds" || fail "the cluster was not quiet"
}

# On one line, because bash reads a script while it runs.
main "$@"; exit
