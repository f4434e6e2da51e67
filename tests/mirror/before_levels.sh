#!/usr/bin/env bash
# Follows "Data of 586fbfd" in docs/upgrades.md: a mirror moves the records, offsets, configs and groups of three brokers of that
# commit to a new cluster.
#
# Settings: OLD_BINARY (used instead of building 586fbfd), PROFILE=dev.
set -u
# shellcheck source=lib.sh
. "$(dirname "${BASH_SOURCE[0]}")/lib.sh"

# In the same directory as tests/upgrade.sh.
build_old() {
    local source=$CLUSTER_TARGET/releases/586fbfd
    OLD_BINARY=$source/target/debug/milepost
    mkdir -p "$source" && git -C "$CLUSTER_ROOT" archive 586fbfd | tar -x -C "$source" &&
        (cd "$source" && CARGO_TARGET_DIR=$source/target cargo build --quiet --locked --bin milepost)
}

free_address() { echo "127.0.0.1:$(python3 "$CLUSTER_ROOT/examples/free_ports.py" $((KAFKA_PORTS_FROM + $1)))"; }

start_old() {
    local n listen=() internal=()
    for n in 1 2 3; do listen[n]=$(free_address $((10 * n))) internal[n]=$(free_address $((100 + 10 * n))); done
    KAFKA_BOOTSTRAP=$(IFS=, && echo "${listen[*]}")
    for n in 1 2 3; do
        "$OLD_BINARY" serve --broker-id "$n" --zone "az$n" --listen "${listen[n]}" --internal-listen "${internal[n]}" \
            --seeds "$(IFS=, && echo "${internal[*]}")" --data-dir "$TEST_DIR/old/$n" --store "file://$TEST_DIR/old/objects" \
            >"$TEST_DIR/old-$n.log" 2>&1 &
        KAFKA_PIDS[n]=$!
    done
}

[ -n "${OLD_BINARY:-}" ] || build_old || fail "building the old binary"
install_python || fail "installing the client"
start_old
mkdir -p "$SOURCES" && echo "bootstrap.servers=$KAFKA_BOOTSTRAP" >"$SOURCES/old.properties"
export MILEPOST_MIRROR_SOURCES_DIR=$SOURCES
cluster_start "$TEST_DIR/milepost" 3 || fail "starting the new cluster"
run_cases "$MIRROR_DIR/before_levels.py"
