# shellcheck shell=bash
# Runs the steps of tests/run.sh, and prints their results and times at the end, also after a signal. To be sourced by
# bash.
#
#   step NAME [VARIABLE=VALUE…] COMMAND…    runs the command with its own TEST_DIR, and exits if it fails
#   start_background FUNCTION               runs the steps of the function with the CPU time that other steps leave
#   wait_for_background FUNCTION            waits for them and prints their output, and exits if one has failed
#
# Settings: STEP_TIMEOUT=1h, TEST_DIR (a new directory), KEEP=1 (keeps the files even if all steps pass),
# CONTINUE_AFTER_FAILURE=1 (a failed step only changes the exit code at the end).

TEST_DIR=${TEST_DIR:-$(mktemp -d)}
STEP_RESULTS=$TEST_DIR/steps
RUNNING_STEP=
declare -A BACKGROUND_PIDS=()
mkdir -p "$TEST_DIR" && : >"$STEP_RESULTS"

step() {
    check_background
    read_cpu_seconds
    RUNNING_STEP=$1 STEP_START=$SECONDS STEP_CPU_START=$CPU_SECONDS
    # A compiler without disk space fails in odd ways.
    printf '\n=== %s (after %d s, %s free)\n' "$1" "$SECONDS" "$(df -h --output=avail . | tail -n 1 | tr -d ' ')"
    # `timeout` forwards signals to all processes of the step. Bash handles signals during `wait`, but not during a command.
    TEST_DIR=$TEST_DIR/${1// /-} timeout -k 60 "${STEP_TIMEOUT:-1h}" env "${@:2}" > >(tee -i "$TEST_DIR/$1.out") 2>&1 &
    wait $!
    case $? in
    0) record_step passed ;;
    124) record_step TIMEOUT; [ -n "${CONTINUE_AFTER_FAILURE:-}" ] || exit 1 ;;
    *) record_step FAILED; [ -n "${CONTINUE_AFTER_FAILURE:-}" ] || exit 1 ;;
    esac
}

# The CPU time of all children of this shell that have ended.
read_cpu_seconds() {
    local fields
    read -ra fields <"/proc/$BASHPID/stat"
    CPU_SECONDS=$(((fields[15] + fields[16]) / $(getconf CLK_TCK)))
}

record_step() { # RESULT
    read_cpu_seconds
    printf '%-8s %5d s %6d s %6d s  %s\n' "$1" "$STEP_START" $((SECONDS - STEP_START)) \
        $((CPU_SECONDS - STEP_CPU_START)) "$RUNNING_STEP" >>"$STEP_RESULTS"
    RUNNING_STEP=
}

start_background() {
    (
        BACKGROUND_PIDS=()
        trap stop_steps EXIT
        chrt --idle --pid 0 "$BASHPID"
        "$1"
    ) >"$TEST_DIR/$1.log" 2>&1 &
    BACKGROUND_PIDS[$1]=$!
}

wait_for_background() {
    [ -n "${BACKGROUND_PIDS[$1]:-}" ] || return 0
    wait "${BACKGROUND_PIDS[$1]}"
    local code=$?
    unset "BACKGROUND_PIDS[$1]"
    cat "$TEST_DIR/$1.log"
    [ "$code" -eq 0 ] || exit 1
}

# Reports a failure in the background before the next step instead of at the end.
check_background() {
    local name
    for name in "${!BACKGROUND_PIDS[@]}"; do
        kill -0 "${BACKGROUND_PIDS[$name]}" 2>/dev/null || wait_for_background "$name"
    done
}

stop_steps() {
    trap '' TERM # a signal to the process group is followed by one from the parent
    [ -z "$RUNNING_STEP" ] || record_step stopped
    jobs -p | xargs -r kill 2>/dev/null
    wait
}

# A reader of a long output may get only its end.
repeat_failures() {
    awk '$1 == "FAILED" || $1 == "TIMEOUT" { print $8 }' "$STEP_RESULTS" | while read -r name; do
        printf '\n=== %s did not pass\n' "$name"
        { grep -a -m 8 FAIL "$TEST_DIR/$name.out" || tail -n 8 "$TEST_DIR/$name.out"; } | cut -c 1-400
    done
}

finish_steps() {
    local code=$?
    stop_steps
    if [ "$code" -eq 0 ] && grep -qv '^passed' "$STEP_RESULTS"; then code=1; fi
    repeat_failures
    printf '\nresult     start duration      CPU  step\n'
    sort -s -n -k 2,2 "$STEP_RESULTS"
    if [ "$code" -eq 0 ] && [ -z "${KEEP:-}" ]; then rm -rf "$TEST_DIR"; else echo "logs and data are in $TEST_DIR"; fi
    if [ "$code" -eq 0 ]; then echo "everything passed after $SECONDS s"; else echo "FAILED after $SECONDS s"; fi
    exit "$code"
}
trap finish_steps EXIT
trap 'exit 130' HUP INT TERM
