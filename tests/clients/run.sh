#!/usr/bin/env bash
# Runs the test suites for unmodified clients against a cluster. Each suite installs its dependencies.
#
#   run.sh BOOTSTRAP [SUITE…]       suites: rdkafka confluent kafka-python kcat java franz kafkajs kafka-go sarama
#
# BROKERS=N is the number of brokers (1); ZONES=az1=HOST:PORT,… adds cases with zones. JOBS=3 suites run at the same time,
# because they mostly wait. Prints one line per suite at the end; logs are in target/clients/logs. Exits with 1 if a case
# failed or a suite did not finish.
set -u
HERE=$(cd "$(dirname "${BASH_SOURCE[0]}")" && pwd)
. "$HERE/build.sh"
. "$HERE/install.sh"
export PYTHONPATH=$HERE/../lib
BOOTSTRAP=$1
shift
BUILD=$STOCK_BUILD
mkdir -p "$BUILD/logs"

suite() {
    case $1 in
    rdkafka) build_rdkafka_cases && "$RDKAFKA_CASES" cases --bootstrap "$BOOTSTRAP" ;;
    confluent) install_python && "$BUILD/python/bin/python" "$HERE/python/cases.py" confluent "$BOOTSTRAP" ;;
    kafka-python) install_python && "$BUILD/python/bin/python" "$HERE/python/cases.py" kafka_python "$BOOTSTRAP" ;;
    kcat) install_kcat && "$HERE/kcat/run.sh" "$BOOTSTRAP" ;;
    java) "$HERE/java/run.sh" "$BOOTSTRAP" ;;
    franz | kafka-go | sarama) install_go "$1" && "$BUILD/$1" "$BOOTSTRAP" ;;
    kafkajs) install_kafkajs && NODE_PATH=$BUILD/kafkajs/node_modules node "$HERE/kafkajs/cases.js" "$BOOTSTRAP" ;;
    *) echo "no such suite" && return 2 ;;
    esac
}

# The longest ones first.
[ $# -gt 0 ] || set -- java rdkafka sarama confluent kafka-python franz kcat kafkajs kafka-go
# Two suites share this installation.
[[ " $* " != *" confluent "* ]] || install_python || exit
for name in "$@"; do
    while [ "$(jobs -pr | wc -l)" -ge "${JOBS:-3}" ]; do sleep 0.2; done
    rm -f "$BUILD/logs/$name.passed"
    { suite "$name" >"$BUILD/logs/$name.log" 2>&1 && touch "$BUILD/logs/$name.passed"; } &
done
wait

failed=0 lines=()
for name in "$@"; do
    log=$BUILD/logs/$name.log
    echo "--- $name"
    grep -E '^(ok|FAILED) ' "$log"
    line=$(grep -E ': [0-9]+ passed, [0-9]+ failed$' "$log" | tail -n 1)
    if [ ! -e "$BUILD/logs/$name.passed" ]; then
        failed=1
        tail -n 40 "$log" | cut -c1-400
    fi
    lines+=("${line:-$name: 0 passed, 1 failed}")
done
echo "--- clients"
printf '%s\n' "${lines[@]}"
exit "$failed"
