# shellcheck shell=bash
# Three brokers of Apache Kafka as the source of a mirror, and three of Milepost. To be sourced by bash.
#
#   start_clusters      starts both. SOURCES is the `mirror_sources_dir`, and has the source `old`
#   run_cases SCRIPT    runs a Python script that is built on clusters.py, and the functions of the shell that it requests
#   kafka_launch N      restarts broker N of Kafka
#   kafka_kill N        kills it with SIGKILL
#
# Settings: KAFKA_VERSION (that of tests/clients/java/pom.xml), KAFKA_HEAP=384m, SECONDS_MAX=240 (for each wait), KEEP_GOING=1 (after a failed
# case), and those of examples/cluster.sh for Milepost.
# KAFKA_PROPERTIES has more lines for Kafka's brokers, and KAFKA_LISTENERS[N] more listeners, each with a comma before it.
MIRROR_DIR=$(cd "$(dirname "${BASH_SOURCE[0]}")" && pwd)
# shellcheck source=../lib/test_cluster.sh
. "$MIRROR_DIR/../lib/test_cluster.sh"
# shellcheck source=../clients/install.sh
. "$MIRROR_DIR/../clients/install.sh"

CLUSTER_READY_SECONDS_MAX=300 SOURCES=$TEST_DIR/sources KAFKA_DIR=$TEST_DIR/kafka KAFKA_PIDS=() KAFKA_LISTENERS=()
SOURCE_ARGS=()
KAFKA_PORTS_FROM=$((${CLUSTER_PORTS_FROM:-9000} + 400))
# These processes are short and do little.
export JDK_JAVA_OPTIONS='-XX:TieredStopAtLevel=1 -XX:+UseSerialGC'

# Runs a command with the functions of kafka_cluster.sh. Call it in a subshell, which keeps those of the Milepost cluster.
# shellcheck disable=SC2034 # kafka_cluster.sh reads the variables
as_kafka() { # COMMAND…
    local KAFKA_SERVER_VERSION=${KAFKA_VERSION:-} KAFKA_HEAP=${KAFKA_HEAP:-384m}
    local CLUSTER_DIR=$KAFKA_DIR CLUSTER_BROKERS=3 CLUSTER_PORTS_FROM=$KAFKA_PORTS_FROM
    # shellcheck source=/dev/null
    . "$STOCK_DIR/kafka_cluster.sh"
    "$@"
}

install_kafka() {
    cluster_build && echo "source: $(grep -o 'kafka_2.13-[0-9.]*[0-9]' "$KAFKA_CLASSPATH" | head -1)"
}

# Formats the directories of Kafka, and prints its addresses.
# shellcheck disable=SC2034 # kafka_cluster.sh reads the variables
configure_kafka() {
    local n CLUSTER_LISTENERS=()
    for n in 1 2 3; do CLUSTER_LISTENERS[n]=${KAFKA_LISTENERS[n]:-}; done
    local KAFKA_PROPERTIES="auto.create.topics.enable=false
auto.leader.rebalance.enable=false
offsets.topic.num.partitions=3
transaction.state.log.num.partitions=3
log.cleaner.backoff.ms=1000
log.cleaner.dedupe.buffer.size=4194304
log.retention.hours=100
controller.quorum.fetch.timeout.ms=6000
controller.quorum.election.timeout.ms=3000
${KAFKA_PROPERTIES:-}"
    cluster_choose_ports && cluster_start_store && echo "$CLUSTER_BOOTSTRAP"
}

kafka_launch() { # N
    as_kafka kafka_serve "$1" &
    KAFKA_PIDS[$1]=$!
}

kafka_kill() { # N
    kill -9 "${KAFKA_PIDS[$1]}" || return
    wait "${KAFKA_PIDS[$1]}" 2>/dev/null
    unset "KAFKA_PIDS[$1]"
}

start_clusters() {
    local n
    { install_python && (as_kafka install_kafka); } || fail "installing Kafka and the clients"
    KAFKA_BOOTSTRAP=$(as_kafka configure_kafka) || fail "formatting Kafka: $(cat "$KAFKA_DIR/logs/format.log")"
    for n in 1 2 3; do kafka_launch "$n"; done
    mkdir -p "$SOURCES" && echo "bootstrap.servers=$KAFKA_BOOTSTRAP" >"$SOURCES/old.properties"
    export MILEPOST_MIRROR_SOURCES_DIR=$SOURCES MILEPOST_GROUP_INITIAL_REBALANCE_DELAY=0s
    cluster_start "$TEST_DIR/milepost" 3 || fail "starting Milepost"
}

# The programs of clients.py, and the Streams application.
build_clients() {
    install_java streams || fail "installing Kafka Streams"
    export FRANZ=$STOCK_BUILD/mirror-franz CLASSPATH
    CLASSPATH=$TEST_DIR/classes:$(cat "$STOCK_BUILD/kafka-streams.classpath")
    javac -d "$TEST_DIR/classes" "$MIRROR_DIR"/*.java "$MIRROR_DIR"/../conformance/streams/*.java || fail "compiling"
    (cd "$MIRROR_DIR/franz" && go build -o "$FRANZ" .) || fail "building the client in Go"
}

source_address() { echo "127.0.0.1:$(python3 "$CLUSTER_ROOT/examples/free_ports.py" $((KAFKA_PORTS_FROM + $1)))"; } # OFFSET

# Three brokers of Milepost take the place of Kafka, with a directory as their store.
use_milepost_source() { # PROGRAM
    local n listen=() internal=()
    for n in 1 2 3; do listen[n]=$(source_address $((10 * n))) internal[n]=$(source_address $((100 + 10 * n))); done
    KAFKA_BOOTSTRAP=$(IFS=, && echo "${listen[*]}")
    for n in 1 2 3; do
        SOURCE_ARGS[n]="--broker-id $n --zone az$n --listen ${listen[n]} --internal-listen ${internal[n]}"
        SOURCE_ARGS[n]+=" --seeds $(IFS=, && echo "${internal[*]}")"
    done
    SOURCE_PROGRAM=$1
    mkdir -p "$SOURCES" && echo "bootstrap.servers=$KAFKA_BOOTSTRAP" >"$SOURCES/old.properties"
}

launch_milepost_source() {
    local n
    for n in 1 2 3; do
        # shellcheck disable=SC2086 # several arguments
        "$SOURCE_PROGRAM" serve ${SOURCE_ARGS[n]} --data-dir "$TEST_DIR/old/$n" --store "file://$TEST_DIR/old/objects" \
            >>"$TEST_DIR/old-$n.log" 2>&1 &
        KAFKA_PIDS[n]=$!
    done
}

# Kills all brokers of the source at the same time.
kill_source() { kill -9 "${KAFKA_PIDS[@]}" && { wait "${KAFKA_PIDS[@]}" 2>/dev/null; KAFKA_PIDS=(); }; }

# The script writes a command to its descriptor 3, and reads the exit code from 4.
run_cases() { # SCRIPT [ARGUMENT…]
    local request
    mkfifo "$TEST_DIR/requests" "$TEST_DIR/responses" || return
    KAFKA=$KAFKA_BOOTSTRAP MILEPOST=$CLUSTER_BOOTSTRAP PROGRAM=$CLUSTER_BIN/milepost TEST_DIR=$TEST_DIR PYTHONPATH=$MIRROR_DIR:$PYTHONPATH \
        HISTORY=$RDKAFKA_HISTORY "$STOCK_BUILD/python/bin/python" -B -u "$@" 3>"$TEST_DIR/requests" 4<"$TEST_DIR/responses" &
    TEST_CHILD=$!
    while read -r -u 3 -a request; do
        "${request[@]}" 3<&- 4>&-
        echo $? >&4
    done 3<"$TEST_DIR/requests" 4>"$TEST_DIR/responses"
    wait "$TEST_CHILD" || fail "see above"
    TEST_CHILD=
    check_brokers
    audit >"$TEST_DIR/audit" 2>&1 || fail "the audit: $(cat "$TEST_DIR/audit")"
    echo "passed after $SECONDS s"
}

check_brokers() {
    local n
    for n in 1 2 3; do kill -0 "${CLUSTER_PIDS[n]}" || fail "broker $n has exited"; done
    ! grep -A 1 panicked "$TEST_DIR"/milepost/logs/broker-*.log || fail "a task of a broker has panicked"
}

stop_clusters() {
    local n code=$?
    for n in "${!KAFKA_PIDS[@]}"; do kafka_kill "$n"; done
    (exit "$code")
    finish
}
trap stop_clusters EXIT
