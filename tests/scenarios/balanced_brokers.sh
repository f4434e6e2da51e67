#!/usr/bin/env bash
# Twelve brokers in three zones, and one topic. Producers in each zone, and others without a zone, write the same amount
# to every partition. Every broker must receive its share: at most 1.25 times the mean.
#
#   tests/scenarios/balanced_brokers.sh [SECONDS]     30 by default
#
# Settings: BROKERS=12, PARTITIONS=256, RATE=2000000 (bytes per second and producer), PROFILE=release.
set -u
export PROFILE=${PROFILE:-release}
. "$(dirname "${BASH_SOURCE[0]}")/../lib/test_cluster.sh"

RUN_SECONDS=${1:-30} BROKERS=${BROKERS:-12} PARTITIONS=${PARTITIONS:-256} RATE=${RATE:-2000000}
CLUSTER_SEEDS=3 CLUSTER_ZONE_COUNT=3

# Bytes that a broker has received from clients.
received() {
    curl -s "http://${CLUSTER_METRICS[$1]}/metrics" |
        awk '/^milepost_client_bytes_total.direction="received"/ { sum += $2 } END { printf "%.0f", sum }'
}

build_rdkafka_cases || fail "building the client"
cluster_start "$TEST_DIR" "$BROKERS" || fail "starting the cluster"
"$RDKAFKA_ZONE_LOAD" create --bootstrap "$CLUSTER_BOOTSTRAP" --topic wide --partitions "$PARTITIONS" || fail "no topic"
before=()
for n in $(seq "$BROKERS"); do before[n]=$(received "$n"); done
producers=()
for zone in az1 az2 az3 none; do
    { echo begin; sleep "$RUN_SECONDS"; echo halt; } | "$RDKAFKA_ZONE_LOAD" run --bootstrap "$CLUSTER_BOOTSTRAP" \
        --zone "$zone" --topic wide --partitions "$PARTITIONS" --bytes-per-second "$RATE" --linger-ms 100 \
        >"$TEST_DIR/$zone.out" 2>&1 &
    producers+=($!)
done
wait_all "${producers[@]}" || fail "a producer: $(tail -n 3 "$TEST_DIR"/*.out)"

echo "| broker | zone | MB received |"
echo "|---|---|---|"
for n in $(seq "$BROKERS"); do
    echo "$n az$(((n - 1) % 3 + 1)) $(($(received "$n") - before[n]))"
done | awk -v max=1.25 '
    { printf "| %d | %s | %.1f |\n", $1, $2, $3 / 1e6; sum += $3; if ($3 > most) most = $3 }
    END { printf "the busiest has %.2f times the mean\n", most * NR / sum; exit most * NR / sum > max }
' || fail "the brokers are not balanced"
