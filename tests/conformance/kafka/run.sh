#!/usr/bin/env bash
# Runs Apache Kafka's published integration tests against Milepost. Every test must pass, need Kafka's internals, or
# be explained in the file `exceptions`. ../README.md is the manual.
#
#   run.sh [MODE] [LIST…]      the lists core, clients, streams and tools; all by default
#
#   --resume       runs only the tests without a result
#   --failed       runs only the unexplained failures and the tests that pass despite an exception
#   --verdict      runs nothing, and prints the verdict on the stored results
#
# Settings:
#   ONLY='PATTERN…'           runs and judges only the tests whose CLASS.METHOD matches one of these shell patterns
#   JOBS=6                    tests at once; with TARGET=kafka 2
#   JOBS_MAX                  tests at once while the machine has idle CPU time; four times JOBS
#   REPEATS=3                 of tests with a wrong result: some depend on timing, or on which broker serves a partition
#   TEST_SECONDS_MAX=180      for one invocation
#   RESULTS                   directory of the results; target/conformance/kafka/results/TARGET
#   CLUSTER_PORTS_FROM=20000  a whole run uses about 5,000 ports
#   TARGET, PROFILE, CLUSTER_PREBUILT as in the other suites
set -euo pipefail
HERE=$(cd "$(dirname "${BASH_SOURCE[0]}")" && pwd)
# shellcheck source=../../../examples/cluster.sh
. "$HERE/../../../examples/cluster.sh"
# shellcheck source=install.sh
. "$HERE/install.sh"

usage() { echo "usage: [TARGET=kafka] $0 [--resume|--failed|--verdict] [core|clients|streams|tools]…" >&2 && exit 2; }

verdict() { python3 -B "$HERE/verdict.py" --target "$TARGET" --only "${ONLY:-}" "$@" "$RESULTS" "${LISTS[@]}"; }

# In memory, a sync costs nothing. The JVM also loads native libraries from this directory.
make_data_dir() {
    local free_bytes
    free_bytes=$(findmnt --noheadings --bytes --first-only --output AVAIL,OPTIONS /dev/shm | awk '!/noexec/ { print $1 }')
    if [ "${free_bytes:-0}" -gt $((4 << 30)) ]; then mktemp -d -p /dev/shm; else mktemp -d; fi
}

# The JVM kills its brokers when it gets SIGTERM.
clean_up() {
    jobs -pr | xargs -r kill
    wait
    rm -rf "$DATA_DIR"
}

run_tests() { # PATTERNS
    local jobs=${JOBS:-2}
    install_kafka_tests
    if [ "$TARGET" = milepost ]; then
        cluster_build
        jobs=${JOBS:-6}
    fi
    DATA_DIR=$(make_data_dir)
    trap clean_up EXIT
    trap 'exit 130' INT TERM
    MILEPOST_LOG_FILTER=${MILEPOST_LOG_FILTER:-error,milepost=warn} java "${CHEAP_JVM[@]}" "@$HERE/jvm.options" \
        -cp "$(kafka_tests_classpath "$TARGET")" -Djava.io.tmpdir="$DATA_DIR" \
        -Dharness.binary="${CLUSTER_BIN:-}/milepost" -Dharness.lists="$HERE/lists" -Dharness.results="$RESULTS" \
        -Dharness.patterns="$1" -Dharness.resume="$RESUME" -Dharness.ports="${CLUSTER_PORTS_FROM:-20000}" \
        -Dharness.jobs="$jobs" -Dharness.jobs.max="${JOBS_MAX:-$((4 * jobs))}" \
        -Dharness.seconds.max="${TEST_SECONDS_MAX:-180}" harness.Runner "${LISTS[@]}" &
    wait $!
    rm -rf "$DATA_DIR"
}

TARGET=${TARGET:-milepost} MODE='' RESUME=false
RESULTS=${RESULTS:-$KAFKA_TESTS_BUILD/results/$TARGET}
[[ $TARGET == milepost || $TARGET == kafka ]] || usage
if [[ ${1:-} == -* ]]; then MODE=$1 && shift; fi
[ $# -gt 0 ] || set -- core clients streams tools
LISTS=("$@")
for list in "${LISTS[@]}"; do [ -f "$HERE/lists/$list" ] || usage; done

patterns=${ONLY:-*}
case $MODE in
'') ;;
--resume) RESUME=true ;;
--failed) patterns=$(verdict --print-reruns) ;;
--verdict) patterns= ;;
*) usage ;;
esac
[ -z "$patterns" ] || run_tests "$patterns"
RESUME=false
for ((repeat = 0; repeat < ${REPEATS:-3}; repeat++)); do
    patterns=$(verdict --print-reruns)
    [[ $MODE != --verdict && -n $patterns ]] || break
    echo "repeating: $patterns"
    JOBS=2 JOBS_MAX=4 run_tests "$patterns"
done
verdict
