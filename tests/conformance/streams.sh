#!/usr/bin/env bash
# A Kafka Streams application that counts exactly once (streams/Count.java), with state stores, changelogs, standby
# replicas and a repartition topic, while its instances are closed, killed and restarted, and brokers are killed.
#
# Unlike Kafka's own tests, these programs check every result, not only the last one of each key.
set -u
. "$(dirname "${BASH_SOURCE[0]}")/lib.sh"
. "$(dirname "${BASH_SOURCE[0]}")/java.sh"
PROGRAMS=$CONFORMANCE_BUILD/streams
declare -A INSTANCES=()

build() {
    install_java && install_java streams || return
    rm -rf "$PROGRAMS" && mkdir -p "$PROGRAMS"
    javac -d "$PROGRAMS" -cp "$(cat "$STOCK_BUILD/kafka-streams.classpath")" "$CONFORMANCE_DIR"/streams/*.java
}

program() { # CLASS ARGUMENT…
    local class=$1
    shift
    exec java -Xmx256m -XX:TieredStopAtLevel=1 -XX:+UseSerialGC -Dlog4j2.level=WARN \
        -cp "$PROGRAMS:$(cat "$STOCK_BUILD/kafka-streams.classpath")" "$class" "$CLUSTER_BOOTSTRAP" "$@"
}

begin_application() { # NAME
    APPLICATION=$1-$RUN INSTANCES=()
    local name
    for name in data keys buckets; do topic "$APPLICATION-$name" 4 || return; done
}

# Starts instance N with the state directory of its last run.
start_instance() { # N [PROPERTY=VALUE…]
    local n=$1 log=$CONFORMANCE_LOGS/$APPLICATION-$1.log
    shift
    echo "--- started" >>"$log"
    program Count "$APPLICATION" "$TEST_DIR/$APPLICATION-$n" "group.protocol=${PROTOCOL:-classic}" "$@" >>"$log" 2>&1 &
    INSTANCES[$n]=$!
}

# Waits until the instances have joined and restored their state since their last start.
wait_until_running() { # N…
    local n until=$((SECONDS + 90))
    for n in "$@"; do
        until awk '/^--- started/ { up = 0 } / REBALANCING -> RUNNING/ { up = 1 } END { exit !up }' "$CONFORMANCE_LOGS/$APPLICATION-$n.log"; do
            kill -0 "${INSTANCES[$n]}" 2>/dev/null || { echo "instance $n exited unexpectedly" && return 1; }
            [ "$SECONDS" -lt "$until" ] || { echo "instance $n is not running" && return 1; }
            sleep 0.5
        done
    done
}

close_instance() { # N
    kill "${INSTANCES[$1]}" 2>/dev/null || { echo "instance $1 exited unexpectedly" && return 1; }
    wait_for "${INSTANCES[$1]}" 90
    tail -n 3 "$CONFORMANCE_LOGS/$APPLICATION-$1.log" | grep -q ' closed$' || { echo "instance $1 was not closed" && return 1; }
}
kill_instance() { # N
    kill -9 "${INSTANCES[$1]}" 2>/dev/null || { echo "instance $1 exited unexpectedly" && return 1; }
    wait "${INSTANCES[$1]}" 2>/dev/null
    return 0
}
end_instances() {
    local n
    for n in "${!INSTANCES[@]}"; do kill -9 "${INSTANCES[$n]}" 2>/dev/null && wait "${INSTANCES[$n]}" 2>/dev/null; done
}

# Waits until everything is written and counted, closes all instances and checks the results.
verify() { # WRITER
    wait_for "$1" $((BOUNCE_SECONDS + 300)) || { echo "the writer failed with exit code $?" && return 1; }
    (program Verify "$APPLICATION" wait 180) || return
    local n
    for n in "${!INSTANCES[@]}"; do close_instance "$n" || return; done
    (program Verify "$APPLICATION" check) && no_open_transactions
}

# Checks with Kafka's own tool that the application has no ongoing transaction.
no_open_transactions() {
    # shellcheck disable=SC2046
    tool 60 TransactionsCommand $(at) list >"$CONFORMANCE_LOGS/$APPLICATION.transactions" || return
    ! grep "^$APPLICATION" "$CONFORMANCE_LOGS/$APPLICATION.transactions" | grep -v -e CompleteCommit -e CompleteAbort -e Empty
}

# Runs COMMAND while a writer runs, and then checks the results. Stops all processes in any case.
application() { # NAME COUNT PER_SECOND COMMAND…
    local writer code
    begin_application "$1" || return
    program Generate "$APPLICATION" "$2" "$3" &
    writer=$!
    shift 3
    "$@" && verify "$writer"
    code=$?
    end_instances
    kill "$writer" 2>/dev/null
    return "$code"
}

one() { start_instance 1 && wait_until_running 1; }

# An instance is added; the first is killed and restarted with its state.
changing() {
    start_instance 1 && wait_until_running 1 && start_instance 2 && wait_until_running 2 && sleep 3 &&
        kill_instance 1 && sleep 2 && start_instance 1 && wait_until_running 1
}

three() { start_instance 1 && start_instance 2 && start_instance 3 && wait_until_running 1 2 3; }

# Closes or kills one of the three instances and restarts it.
restart_one() { # TIMES
    local n=$(($1 % 3 + 1))
    if [ $(($1 % 2)) -eq 0 ]; then close_instance "$n"; else kill_instance "$n"; fi && start_instance "$n"
}

restart_many() { # TIMES
    local times
    three || return
    for times in $(seq "$1"); do restart_one "$times" && wait_until_running $((times % 3 + 1)) || return; done
}

# Static members that return before their session times out.
static_members() {
    start_instance 1 group.instance.id=one && start_instance 2 group.instance.id=two && wait_until_running 1 2 && sleep 3 &&
        close_instance 1 && sleep 2 && start_instance 1 group.instance.id=one && wait_until_running 1 &&
        kill_instance 2 && sleep 2 && start_instance 2 group.instance.id=two && wait_until_running 2
}

# The only instance loses its state directory after its changelogs were cleaned: first when it is closed, then when it is
# killed while it counts.
losing_state() {
    local name=$APPLICATION-1 second
    start_instance 1 && wait_until_running 1 && wait_for_exit "$writer" && (program Verify "$APPLICATION" wait 180) &&
        wait_until_cleaned 120 "$APPLICATION-keys-changelog" "$APPLICATION-buckets-changelog" &&
        close_instance 1 && rm -r "${TEST_DIR:?}/$name" && start_instance 1 && wait_until_running 1 || return
    program Generate "$APPLICATION" 10000 1000 &
    second=$!
    sleep 4
    kill_instance 1 && rm -r "${TEST_DIR:?}/$name" && start_instance 1 && wait_until_running 1 && wait "$second"
}
wait_for_exit() { while kill -0 "$1" 2>/dev/null; do sleep 0.2; done; }

brokers_killed() { three && bounce; }
brokers_and_instances_killed() { three && bounce restart_one; }

# Runs COMMAND with the protocol of KIP-1071, in which standbys and sessions are configs of the group.
in_streams_group() { # COMMAND…
    local configs=streams.num.standby.replicas=1
    if [ "${TARGET:-milepost}" = milepost ]; then
        "$CLUSTER_BIN/milepost" config set group.streams.min.session.timeout.ms=15000 --bootstrap "$CLUSTER_BOOTSTRAP" || return
        configs+=,streams.session.timeout.ms=15000
    fi
    tool 60 ConfigCommand --bootstrap-server "$CLUSTER_BOOTSTRAP" --alter --group "$APPLICATION" --add-config "$configs" && PROTOCOL=streams "$@"
}

has_standbys() {
    tool 60 streams.StreamsGroupCommand --bootstrap-server "$CLUSTER_BOOTSTRAP" --describe --members --group "$APPLICATION" |
        grep 'STANDBY: *[0-9]'
}

# Each broker is killed in turn, so the coordinator is too.
killed_with_standbys() { brokers_and_instances_killed && wait_until_running 1 2 3 && has_standbys; }

# The instances keep running while all disks are lost.
restored() {
    [ "${TARGET:-milepost}" = milepost ] || return 0
    local n
    start_instance 1 && start_instance 2 && wait_until_running 1 2 && sleep 5 || return
    cluster_lose_disks 1 2 3 && cluster_restore --execute || return
    for n in 1 2 3; do cluster_launch_broker "$n"; done
    cluster_wait_ready && (program Generate "$APPLICATION" 5000 500)
}

# The group keeps its offsets when it becomes a Streams group, and a classic one again.
migrated() {
    local protocol
    for protocol in classic streams; do
        # A classic instance does not leave its group, so its session has to end.
        PROTOCOL=$protocol one && sleep 5 && close_instance 1 && sleep 17 || return
    done
    PROTOCOL=classic one
}

build || fail "Kafka Streams"
clean_often
quick counts_once_while_an_instance_is_killed
begin streams 4 0
try counts_once application one 10000 2000 one
try counts_once_while_an_instance_is_killed application changing 10000 400 changing
try counts_once_while_instances_come_and_go application going 60000 1000 restart_many 6
try counts_once_with_static_members application static 20000 500 static_members
try counts_once_with_state_restored_from_cleaned_changelogs application restored 20000 2000 losing_state
try counts_once_while_brokers_are_killed application bounced $((BOUNCE_SECONDS * 500)) 500 brokers_killed
try counts_once_while_brokers_and_instances_are_killed application both $((BOUNCE_SECONDS * 500)) 500 brokers_and_instances_killed
try streams_group_counts_once_through_kills application killed $((BOUNCE_SECONDS * 500)) 500 in_streams_group killed_with_standbys
try streams_group_counts_once_through_migrations application migrated 20000 200 in_streams_group migrated
try streams_group_counts_once_through_a_restore application lost 20000 200 in_streams_group restored
end
