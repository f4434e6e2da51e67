#!/usr/bin/env bash
# Upgrades three brokers in every order and back, while producers, consumers, a group and transactions run. Their history
# must have no violation, and no client may get an error. Then raises the format level: its formats must be used from
# then on and not before, and the old binary must refuse to start. The storage class `journal` becomes the default
# under load afterwards. See docs/upgrades.md.
#
#   tests/upgrade.sh [COMMIT]      the old release; by default that in tests/release
#
# The new binary is this checkout with the feature test-format-level. Both are optimized.
#
# Settings: OLD_BINARY and NEW_BINARY (used instead of building them), ORDERS="123 132 213 231 312 321", RATE=200
# (records per second and writer), PAUSE_SECONDS=2 (between two restarts).
set -u
. "$(dirname "${BASH_SOURCE[0]}")/lib/test_cluster.sh"
. "$(dirname "${BASH_SOURCE[0]}")/lib/rolling_restart.sh"
. "$(dirname "${BASH_SOURCE[0]}")/lib/releases.sh"
. "$(dirname "${BASH_SOURCE[0]}")/clients/install.sh"

ORDERS=${ORDERS:-123 132 213 231 312 321} RELEASE=${1:-$(cat "$CLUSTER_ROOT/tests/release")}
OLD=$TEST_DIR/old/milepost NEW=$TEST_DIR/new/milepost OUT=$TEST_DIR/out
# So that both releases compact each other's objects.
export MILEPOST_COMPACTION_DELAY_MAX=20s

# The binary with the feature must not stay in the target directory.
build_new() (
    cd "$CLUSTER_ROOT" && cargo build --config tests/optimized.toml --features test-format-level --bin milepost &&
        mv "$CLUSTER_TARGET/debug/milepost" "$NEW"
)

prepare_binaries() {
    mkdir -p "$TEST_DIR/old" "$TEST_DIR/new"
    if [ -n "${NEW_BINARY:-}" ]; then cp "$NEW_BINARY" "$NEW"; else build_new; fi || fail "building the new binary"
    cluster_build || fail "building the cluster"
    use_release "$RELEASE"
    cp "$OLD_BINARY" "$OLD" || fail "copying the old binary"
    # `audit` and brokers without CLUSTER_BINARY use the new binary.
    ln -s "$CLUSTER_BIN/examples" "$TEST_DIR/new/examples"
    CLUSTER_PREBUILT=$TEST_DIR/new
}

report() { # BINARY EXPRESSION: evaluates a Python expression on `c`, the output of `milepost cluster`
    "$1" cluster --bootstrap "$CLUSTER_BOOTSTRAP" --json 2>>"$TEST_DIR/logs/commands.log" | tee "$TEST_DIR/report.json" |
        python3 -c "import json, sys; c = json.load(sys.stdin); print($2)"
}

expect_report() { # BINARY EXPRESSION VALUE
    local found
    found=$(report "$1" "$2")
    [ "$found" = "$3" ] || fail "$2 is '$found', not '$3', according to $1: $(cat "$TEST_DIR/report.json")"
}

expect_error() { # PATTERN COMMAND…
    ! "${@:2}" >"$OUT" 2>&1 && grep -qE "$1" "$OUT" || fail "${*:2}: expected the error '$1', got: $(cat "$OUT")"
    echo "  refused: $(grep -E "$1" "$OUT" | head -n 1)"
}

finalize() { "$NEW" finalize-upgrade --bootstrap "$CLUSTER_BOOTSTRAP" "$@"; }

kafka_features() {
    java -Xmx256m -Dlog4j2.level=ERROR -cp "$(cat "$STOCK_BUILD/kafka-tools.classpath")" \
        org.apache.kafka.tools.FeatureCommand --bootstrap-server "$CLUSTER_BOOTSTRAP" "$@"
}

# Restarts a broker with another binary. The commands of both versions must get the status of all brokers.
switch() { # N BINARY
    CLUSTER_BINARY[$1]=$2
    restart_broker "$1"
    local n binary upgraded=()
    for n in $(seq "$CLUSTER_BROKERS"); do [ "${CLUSTER_BINARY[n]}" = "$OLD" ] || upgraded+=("$n"); done
    for binary in "$OLD" "$NEW"; do
        expect_report "$binary" "c['format_level'], all(b['answers'] for b in c['brokers']),
            [b['broker'] for b in c['brokers'] if b['format_levels']['max'] > c['format_level']]" \
            "$OLD_LEVEL True [$(IFS=,; echo "${upgraded[*]}" | sed 's/,/, /g')]"
    done
}

# Starts broker N with the old binary. It must exit with the reason.
start_old_binary() { # N
    local log=$CLUSTER_DIR/logs/broker-$1.log lines deadline=$((SECONDS + CLUSTER_READY_SECONDS_MAX))
    touch "$log" && lines=$(wc -l <"$log")
    CLUSTER_BINARY[$1]=$OLD
    cluster_launch_broker "$1"
    while kill -0 "${CLUSTER_PIDS[$1]}" 2>/dev/null; do
        [ "$SECONDS" -lt "$deadline" ] || fail "broker $1 runs with the old binary"
        sleep 0.05
    done
    ! wait "${CLUSTER_PIDS[$1]}" || fail "the old binary exited with 0"
    expect_error "^milepost: .*has format level $NEW_LEVEL, but this release" sh -c "tail -n +$((lines + 1)) '$log'; false"
    CLUSTER_BINARY[$1]=$NEW
}

# Its only seed is the broker itself, so it opens its replica of the root shard before it has registered.
start_old_binary_without_seeds() { # N
    local own=${CLUSTER_INTERNAL[$1]}
    local CLUSTER_SEEDS=1 CLUSTER_INTERNAL=([1]=$own [$1]=$own)
    start_old_binary "$1"
}

wait_for_test_formats() { # N FORMAT…
    local format deadline=$((SECONDS + CLUSTER_READY_SECONDS_MAX))
    for format in "${@:2}"; do
        until grep -q "test format used.*$format" "$CLUSTER_DIR/logs/broker-$1.log"; do
            [ "$SECONDS" -lt "$deadline" ] || fail "broker $1 has not used the $format of level $NEW_LEVEL"
            sleep 0.1
        done
    done
    echo "  broker $1 has used the formats of level $NEW_LEVEL: ${*:2}"
}

upgrade_and_return() { # ORDER
    local n order=$(fold -w 1 <<<"$1")
    echo "upgrade in order $1"
    for n in $order; do switch "$n" "$NEW"; done
    echo "downgrade in order $1"
    for n in $order; do switch "$n" "$OLD"; done
}

# The broker that created the cluster is upgraded last, and is down when the level is raised.
upgrade_and_finalize() {
    local n last
    for n in 1 2 3; do ! grep -q '"founder": true' "$CLUSTER_DIR/broker-$n/node.json" || last=$n; done
    echo "upgrade of all brokers except $last"
    for n in 1 2 3; do [ "$n" = "$last" ] || switch "$n" "$NEW"; done
    expect_error "broker $last does not support format level" finalize
    # Compares the snapshots of all replicas, written by both versions.
    "$OLD" audit --bootstrap "$CLUSTER_BOOTSTRAP" >"$OUT" 2>&1 && audit >"$OUT" 2>&1 || fail "audit: $(cat "$OUT")"
    stop_broker "$last"
    expect_error "broker $last does not support format level" finalize
    CLUSTER_BINARY[last]=$NEW
    cluster_launch_broker "$last"
    wait_until_ready
    NEW_LEVEL=$(report "$NEW" "c['brokers'][0]['format_levels']['max']")
    finalize --dry-run || fail "the dry run"
    sleep "${PAUSE_SECONDS:-2}"
    expect_report "$OLD" "c['format_level']" "$OLD_LEVEL"
    ! grep 'test format used' "$CLUSTER_DIR"/logs/broker-*.log || fail "a format was used below its level"

    echo "raising the level while broker $last is down"
    stop_broker "$last"
    finalize || fail "raising the level"
    start_old_binary "$last"
    start_old_binary_without_seeds "$last"
    cluster_launch_broker "$last"
    wait_until_ready
    for n in 1 2 3; do wait_for_test_formats "$n" root_entry shard_entry request; done
    expect_error "cannot be lowered" finalize --level "$OLD_LEVEL"
    # This command reads snapshots, whereas `cluster` gets its report from a broker.
    expect_error "use the release that the brokers run" "$OLD" audit --bootstrap "$CLUSTER_BOOTSTRAP"
    restart_broker 1
}

switch_to_journal() {
    echo "the journal becomes the default"
    local deadline=$((SECONDS + CLUSTER_READY_SECONDS_MAX)) n
    [ "$(metric_sum journal_chunks_total)" = 0 ] || fail "the journal was used before it was selected"
    cluster_set_class journal || fail "setting the default storage class"
    for n in 1 2 3; do
        until [ "$(metric_sum journal_chunks_total "$n")" -gt 0 ]; do
            [ "$SECONDS" -lt "$deadline" ] || fail "broker $n has not written a chunk"
            sleep 0.5
        done
    done
    restart_broker 2
}

join_after_finalizing() {
    echo "a fourth broker joins"
    local from=${CLUSTER_PORTS_FROM:-9000} ports
    ports=($(python3 "$CLUSTER_ROOT/examples/free_ports.py" $((from + 95)) $((from + 195)) $((from + 295))))
    CLUSTER_KAFKA[4]=127.0.0.1:${ports[0]} CLUSTER_INTERNAL[4]=127.0.0.1:${ports[1]} CLUSTER_METRICS[4]=127.0.0.1:${ports[2]}
    start_old_binary 4
    expect_report "$NEW" "len(c['brokers'])" 3
    cluster_launch_broker 4
    wait_for_test_formats 4 root_entry request
}

# Without another broker, the old binary has only the data directory to find the level.
start_old_binary_alone() {
    local n before
    for n in 4 3 2 1; do stop_broker "$n"; done
    echo "the old binary starts alone"
    checksums() { find "$CLUSTER_DIR/broker-2" -type f -exec cksum {} + | sort; }
    before=$(checksums)
    start_old_binary 2
    [ "$(checksums)" = "$before" ] || fail "the old binary has changed the data directory"
}

raise_with_kafka_features() {
    echo "kafka-features, with one broker"
    CLUSTER_BINARY=([1]=$OLD)
    cluster_start "$TEST_DIR/single" 1 || fail "starting the broker"
    expect_error "broker 1 does not support format level" kafka_features upgrade --feature "milepost.format=$NEW_LEVEL"
    stop_broker 1
    CLUSTER_BINARY[1]=$NEW
    cluster_launch_broker 1
    wait_until_ready
    kafka_features upgrade --feature "milepost.format=$NEW_LEVEL" || fail "kafka-features upgrade"
    kafka_features describe | grep -E "milepost.format.*FinalizedVersionLevel: $NEW_LEVEL\b" || fail "kafka-features describe"
    wait_for_test_formats 1 root_entry
    expect_error "cannot be lowered" kafka_features downgrade --unsafe --feature "milepost.format=$OLD_LEVEL"
}

prepare_binaries
install_java || fail "installing Kafka's tools"
CLUSTER_BINARY=([1]=$OLD [2]=$OLD [3]=$OLD)
cluster_start "$TEST_DIR" 3 || fail "starting the cluster"
wait_until_ready
OLD_LEVEL=$(report "$OLD" "c['format_level']") || fail "reading the format level"
history_start
for order in $ORDERS; do upgrade_and_return "$order"; done
upgrade_and_finalize
switch_to_journal
history_finish
restarts=$(wc -l <"$FAULTS")
join_after_finalizing
start_old_binary_alone
cluster_stop

raise_with_kafka_features
cluster_stop

CLUSTER_BINARY=()
cluster_start "$TEST_DIR/created" 1 || fail "creating a cluster with the new binary"
expect_report "$NEW" "c['format_level']" "$NEW_LEVEL"
echo "upgrade from level $OLD_LEVEL to $NEW_LEVEL: $restarts restarts without a violation or an error of a client"
