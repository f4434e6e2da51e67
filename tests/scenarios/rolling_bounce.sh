#!/usr/bin/env bash
# Clients write and read while every minute one of four brokers is stopped or killed (SIGKILL) and restarted. Each
# client sets a zone in its client id and rack. Every client must continue after every restart, and must read every
# record that was acknowledged to it.
#
#   tests/scenarios/rolling_bounce.sh [MINUTES]     10 by default
#
# Settings: CLIENTS="java librdkafka franz kafkajs kafka-go", RATE=50 (records per second and client),
# PROGRESS_SECONDS_MAX=30, DOWN_SECONDS=5, PERIOD_SECONDS=60, PROFILE=dev, TARGET=milepost.
#
# Topics have three replicas, so each broker lacks some partitions. It still serves them to clients in its zone.
set -u
. "$(dirname "${BASH_SOURCE[0]}")/../lib/test_cluster.sh"
. "$(dirname "${BASH_SOURCE[0]}")/../lib/default_producers.sh"
. "$(dirname "${BASH_SOURCE[0]}")/../clients/install.sh"

MINUTES=${1:-10} RATE=${RATE:-50} DOWN_SECONDS=${DOWN_SECONDS:-5} PERIOD_SECONDS=${PERIOD_SECONDS:-60}
PROGRESS_SECONDS_MAX=${PROGRESS_SECONDS_MAX:-30}
read -ra CLIENTS <<<"${CLIENTS:-java librdkafka franz kafkajs kafka-go}"
BOUNCES=$TEST_DIR/bounces
declare -A PID=()

launch() { # NAME ZONE
    local topic=bounce-$1 out=$TEST_DIR/$1.progress command
    case $1 in
    java) command=(java -Xmx256m -XX:+UseSerialGC -Dlog4j2.level=ERROR -cp "$(cat "$STOCK_BUILD/kafka-tools.classpath")" "$STOCK_DIR/java/Bounce.java") ;;
    librdkafka) command=("$STOCK_BUILD/python/bin/python" "$STOCK_DIR/python/bounce.py") ;;
    kafkajs) command=(env "NODE_PATH=$STOCK_BUILD/kafkajs/node_modules" node "$STOCK_DIR/kafkajs/bounce.js") ;;
    franz | kafka-go) command=("$STOCK_BUILD/$1" bounce) ;;
    *) fail "no such client: $1" ;;
    esac
    : >"$out"
    "${command[@]}" "$CLUSTER_BOOTSTRAP" "$topic" "$2" "$RATE" >"$out" 2>"$TEST_DIR/$1.err" &
    PID[$1]=$!
}

end_clients() {
    local name
    for name in "${!PID[@]}"; do kill "$@" "${PID[$name]}" 2>/dev/null; done
}
# `finish` uses the current exit code. Without arguments `wait` would wait for the brokers.
trap 'code=$?; end_clients -9; [ "${#PID[@]}" -eq 0 ] || wait "${PID[@]}" 2>/dev/null; (exit "$code"); finish' EXIT

check_clients() {
    local name
    for name in "${CLIENTS[@]}"; do
        kill -0 "${PID[$name]}" 2>/dev/null || fail "$name exited: $(tail -n 5 "$TEST_DIR/$name.err")"
    done
}

# Waits until every client has written and read records.
wait_until_started() {
    local name deadline=$((SECONDS + 120))
    for name in "${CLIENTS[@]}"; do
        until awk '$2 > 0 && $3 > 0 { found = 1 } END { exit !found }' "$TEST_DIR/$name.progress"; do
            check_clients
            [ "$SECONDS" -lt "$deadline" ] || fail "$name did not start: $(tail -n 3 "$TEST_DIR/$name.progress" "$TEST_DIR/$name.err")"
            sleep 0.2
        done
    done
}

# Other processes could take the ports of a broker while it is down, so the test runs in its own network namespace if
# possible.
if [ -z "${OWN_NETWORK:-}" ]; then
    install_clients "${CLIENTS[@]}" || fail "installing the clients"
    build_rdkafka_cases || fail "building the default producers"
    cluster_build || fail "building the cluster"
    export TEST_DIR OWN_NETWORK=no
    if unshare -n ip link set lo up 2>/dev/null; then
        # Bash does not export arrays.
        exec env CLIENTS="${CLIENTS[*]}" unshare -n bash -c 'ip link set lo up && OWN_NETWORK=yes exec "$0" "$@"' "$0" "$@"
    fi
fi
cluster_start "$TEST_DIR" 4 || fail "starting the cluster"
: >"$BOUNCES"
for at in "${!CLIENTS[@]}"; do launch "${CLIENTS[at]}" "az$((1 + at % 4))"; done
wait_until_started
default_producers_start "$CLUSTER_ZONES"

echo "${#CLIENTS[@]} clients at $RATE records per second each; a bounce every $PERIOD_SECONDS s for $MINUTES min"
for bounce in $(seq $((MINUTES * 60 / PERIOD_SECONDS))); do
    # Only brokers with a client in their zone.
    began=$SECONDS victim=$((1 + (bounce - 1) % 4 % ${#CLIENTS[@]})) kind=stop
    [ $((bounce % 2)) -eq 0 ] && kind=kill
    echo "$(date +%s%3N) $kind $victim" >>"$BOUNCES"
    case $kind in
    kill) cluster_kill_broker "$victim" ;;
    stop) kill "${CLUSTER_PIDS[victim]}" && wait "${CLUSTER_PIDS[victim]}" ;;
    esac
    sleep "$DOWN_SECONDS"
    cluster_launch_broker "$victim"
    cluster_wait_ready || fail "broker $victim did not recover"
    check_clients
    echo "bounce $bounce: $kind of broker $victim, cluster ready after $((SECONDS - began)) s"
    while [ $((SECONDS - began)) -lt "$PERIOD_SECONDS" ]; do sleep 0.2; done
done
check_clients
echo "$(date +%s%3N) end 0" >>"$BOUNCES"
end_clients
for name in "${CLIENTS[@]}"; do
    wait "${PID[$name]}"
    code=$?
    # Java handles SIGTERM in a shutdown hook and then exits with 143.
    [ "$code" -eq 0 ] || { [ "$name" = java ] && [ "$code" -eq 143 ]; } || fail "$name exited with $code: $(tail -n 5 "$TEST_DIR/$name.err")"
done
PID=()
python3 "$CLUSTER_ROOT/tests/scenarios/rolling_bounce.py" "$TEST_DIR" "$PROGRESS_SECONDS_MAX" "${CLIENTS[@]}" || fail "a client was stuck"
default_producers_finish
audit || fail "auditing the store"
