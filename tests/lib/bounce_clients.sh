# shellcheck shell=bash
# Runs the programs `bounce` of tests/clients, each with its own topic. To be sourced after test_cluster.sh. The script sets
# CLIENTS, with names for `install_clients`, and RATE (records per second and client).
. "$(dirname "${BASH_SOURCE[0]}")/../clients/install.sh"

declare -A PID=()

launch() { # NAME[@VERSION] ZONE
    local out=$TEST_DIR/$1.progress older=$TOOLS_DIR/${1/@/-} command
    local java=(java -Xmx256m -XX:+UseSerialGC -XX:TieredStopAtLevel=1 -Dlog4j2.level=ERROR -cp)
    case $1 in
    java) command=("${java[@]}" "$(cat "$STOCK_BUILD/kafka-tools.classpath")" "$STOCK_DIR/java/Bounce.java") ;;
    java@*)
        [ -e "$TEST_DIR/Bounce.class" ] || javac -J-XX:TieredStopAtLevel=1 -cp "$older/*" -d "$TEST_DIR" "$STOCK_DIR/java/Bounce.java"
        command=("${java[@]}" "$older/*:$TEST_DIR" Bounce)
        ;;
    librdkafka) command=("$STOCK_BUILD/python/bin/python" "$STOCK_DIR/python/bounce.py") ;;
    librdkafka@*)
        command=(env "PYTHONPATH=$older" "$TOOLS_DIR/python-$(python_for "${1#*@}")/bin/python" -B "$STOCK_DIR/python/bounce.py")
        ;;
    kafkajs) command=(env "NODE_PATH=$STOCK_BUILD/kafkajs/node_modules" node "$STOCK_DIR/kafkajs/bounce.js") ;;
    *@*) command=("$older/${1%@*}" bounce) ;;
    *) command=("$STOCK_BUILD/$1" bounce) ;;
    esac
    : >"$out"
    "${command[@]}" "$CLUSTER_BOOTSTRAP" "bounce-${1/@/-}" "$2" "$RATE" >"$out" 2>"$TEST_DIR/$1.err" &
    PID[$1]=$!
}

end_clients() { # SIGNAL
    local name
    for name in "${!PID[@]}"; do kill -s "$1" "${PID[$name]}" 2>/dev/null; done
}

# `finish` uses the current exit code. Without arguments `wait` would wait for the brokers.
finish_with_clients() {
    local code=$?
    end_clients KILL
    [ "${#PID[@]}" -eq 0 ] || wait "${PID[@]}" 2>/dev/null
    (exit "$code")
    finish
}
trap finish_with_clients EXIT

check_clients() {
    local name
    for name in "${!PID[@]}"; do
        kill -0 "${PID[$name]}" 2>/dev/null || fail "$name exited: $(tail -n 5 "$TEST_DIR/$name.err")"
    done
}

# Waits until every launched client has written and read records. Pauses count from then on.
wait_until_started() {
    local name deadline=$((SECONDS + 120))
    for name in "${!PID[@]}"; do
        until awk '$2 > 0 && $3 > 0 { found = 1 } END { exit !found }' "$TEST_DIR/$name.progress"; do
            check_clients
            [ "$SECONDS" -lt "$deadline" ] || fail "$name did not start: $(tail -n 3 "$TEST_DIR/$name.progress" "$TEST_DIR/$name.err")"
            sleep 0.2
        done
    done
    : >"$TEST_DIR/bounces"
    note_bounce start 0
}

note_bounce() { echo "$(date +%s%3N) $1 $2" >>"$TEST_DIR/bounces"; } # KIND BROKER

# Fails if a client has paused for longer than this, or has not read an acknowledged record.
finish_clients() { # SECONDS_MAX
    local name code failures=
    check_clients
    note_bounce end 0
    end_clients TERM
    for name in "${CLIENTS[@]}"; do
        wait "${PID[$name]}"
        code=$?
        # Java handles SIGTERM in a shutdown hook and then exits with 143.
        [[ $code -eq 0 || ($name == java* && $code -eq 143) ]] || failures+="$name exited with $code: $(tail -n 5 "$TEST_DIR/$name.err") "
    done
    PID=()
    python3 "$CLUSTER_ROOT/tests/scenarios/rolling_bounce.py" "$TEST_DIR" "$1" "${CLIENTS[@]}" || failures+="a client was stuck"
    [ -z "$failures" ] || fail "$failures"
}
