#!/usr/bin/env bash
# Three brokers with a bucket in each zone. All clients are in az2, by `zone_cidrs`. Those of the topic `wrong` have az1 in
# their client id, and the buckets fail some requests.
# - `milepost cluster` names the wrong clients and their fix within a minute, and no others.
# - `milepost cost` charges each topic its own part.
# - The requests in the metrics and in the cost are those that the S3 servers have counted.
#
#   tests/scenarios/cost.sh
#
# Settings: PROFILE=dev. WHOLE=1 also waits until the corrected clients are no longer listed.
set -u
. "$(dirname "${BASH_SOURCE[0]}")/../lib/test_cluster.sh"

milepost() { "$CLUSTER_BIN/milepost" "$@" --bootstrap "$CLUSTER_BOOTSTRAP"; }
misaligned() { milepost cluster | sed -n '/^MISALIGNED CLIENT/,$p'; }

# start_clients TOPIC ZONE BYTES_PER_SECOND: a producer and a consumer. They run until `stop_clients TOPIC`.
declare -A clients
start_clients() {
    touch "$TEST_DIR/$1.running"
    {
        echo begin
        while [ -e "$TEST_DIR/$1.running" ] && kill -0 $$ 2>/dev/null; do sleep 0.2; done
        echo halt
    } | "$RDKAFKA_ZONE_LOAD" run --bootstrap "${CLUSTER_KAFKA[2]}" --zone "$2" --topic "$1" --partitions 2 --read 0,1 \
        --bytes-per-second "$3" --linger-ms 100 >>"$TEST_DIR/$1.out" 2>&1 &
    clients[$1]=$!
}
stop_clients() {
    rm "$TEST_DIR/$1.running"
    wait "${clients[$1]}" || fail "the clients of $1: $(tail -n 3 "$TEST_DIR/$1.out")"
}

# A request costs a dollar, so the cost shows the number of requests.
printf '[zonal]\nput_thousand = 1000\nget_thousand = 1000\nupload_gb = 0\nretrieval_gb = 0\n' >"$TEST_DIR/prices.toml"
export MILEPOST_ZONE_CIDRS=127.0.0.0/8=az2 MILEPOST_PRICES_FILE=$TEST_DIR/prices.toml
CLUSTER_STORES=zonal
build_rdkafka_cases || fail "building the client"
cluster_start "$TEST_DIR" 3 || fail "starting the cluster"
for topic in right wrong; do milepost topics create "$topic" --partitions 2 || fail "creating $topic"; done
for fault in put:internal_error put:lost_response get:slow_down; do
    curl -sf "${CLUSTER_S3[2]}/_milepost/faults" \
        -d "{\"operation\": \"${fault%:*}\", \"rate\": 0.1, \"fault\": \"${fault#*:}\"}" >/dev/null || fail "no fault"
done

start_clients right az2 400000
start_clients wrong az1 100000
started=$SECONDS
until misaligned | grep -Eq '^zone-load,zone=az1 +127.0.0.1 +az2 +az1 .* set client.id=zone-load,zone=az2$'; do
    ((SECONDS - started < 60)) || fail "the client in the wrong zone is not named: $(misaligned)"
    sleep 0.5
done
echo "the client in the wrong zone is named after $((SECONDS - started)) s"
milepost cost --seconds 12 || fail "milepost cost"
[ "$(misaligned | wc -l)" = 2 ] || fail "other clients are named: $(misaligned)"
stop_clients wrong
stop_clients right
python3 "$CLUSTER_ROOT/tests/scenarios/cost.py" "${CLUSTER_METRICS[*]}" "${CLUSTER_S3[*]}" || fail "wrong cost"

if [ -n "${WHOLE:-}" ]; then
    start_clients wrong az2 100000
    started=$SECONDS
    while [ -n "$(misaligned)" ]; do
        ((SECONDS - started < 90)) || fail "the corrected client is still named: $(misaligned)"
        sleep 2
    done
    echo "the corrected client is no longer named after $((SECONDS - started)) s"
    stop_clients wrong
fi
