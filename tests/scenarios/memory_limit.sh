#!/usr/bin/env bash
# Runs the load benchmark and the tests with very many connections, with each broker in a control group of 1 GiB. The
# brokers get no setting for memory. Prints their peaks. None may be killed or exceed the limit.
#
#   tests/scenarios/memory_limit.sh [CASE…]     cases: throughput slow-store connections hostile replays
#
# Settings: LIMIT_MIB=1024, MB=300 (`--mb` of the benchmark), SECONDS_EACH=20, CGROUP (a directory in which control
# groups with a memory limit can be created; found by default), CLUSTER_PREBUILT=DIR (also with the benchmark `load`).
# Needs root, or a delegated control group. Works with cgroup v1 and v2.
set -u
export PROFILE=release SECONDS_EACH=${SECONDS_EACH:-20}
. "$(dirname "${BASH_SOURCE[0]}")/../lib/test_cluster.sh"

CASES=("$@")
[ "${#CASES[@]}" -gt 0 ] || CASES=(throughput slow-store connections hostile replays)
SCENARIOS=$CLUSTER_ROOT/tests/scenarios

load() { # SCENARIO
    local arguments=("$1" --runs 1 --mb "${MB:-300}" --binary "$TEST_DIR/bin/milepost")
    if [ -n "${CLUSTER_PREBUILT:-}" ]; then
        limited "$CLUSTER_PREBUILT/load" "${arguments[@]}"
    else
        limited cargo bench --quiet --manifest-path "$CLUSTER_ROOT/Cargo.toml" --bench load -- "${arguments[@]}"
    fi
}

scenario() { limited env -u TEST_DIR CLUSTER_PREBUILT="$TEST_DIR/bin" "$SCENARIOS/$1"; }
limited() { python3 "$SCENARIOS/memory_limit.py" "${LIMIT_MIB:-1024}" "$@"; }

cluster_build || fail "building"
mkdir "$TEST_DIR/bin" && ln -s "$CLUSTER_BIN/examples" "$TEST_DIR/bin/examples"
# Replaces the broker: enters a new control group, and removes the sizes that the tests set.
cat >"$TEST_DIR/bin/milepost" <<WRAPPER
#!/usr/bin/env bash
set -e
[ "\$1" != serve ] || python3 "$SCENARIOS/memory_limit.py" enter \$\$
unset MILEPOST_MEMORY_BYTES_MAX MILEPOST_CACHE_BYTES
arguments=()
while [ \$# -gt 0 ]; do
    case \$1 in --memory-bytes-max | --cache-bytes | --socket-buffer-bytes) shift ;; *) arguments+=("\$1") ;; esac
    shift
done
exec "$CLUSTER_BIN/milepost" "\${arguments[@]}"
WRAPPER
chmod +x "$TEST_DIR/bin/milepost"

failed=()
for case in "${CASES[@]}"; do
    echo "== $case"
    case $case in
    throughput | slow-store) load "$case" ;;
    connections) scenario many_connections.sh ;;
    replays) limited env CLUSTER_PREBUILT="$TEST_DIR/bin" "$CLUSTER_ROOT/benches/sustained/run.sh" ten-replays --seconds 60 ;;
    hostile) scenario hostile_connections.sh ;;
    *) fail "no such case: $case" ;;
    esac || failed+=("$case")
done
[ "${#failed[@]}" -eq 0 ] || fail "${failed[*]}"
