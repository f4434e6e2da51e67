#!/usr/bin/env bash
# Checks that steps.sh reports every failure, and leaves no process running.
set -u
cd "$(dirname "${BASH_SOURCE[0]}")" || exit
WORK=$(mktemp -d)
trap 'rm -rf "$WORK"' EXIT
mkfifo "$WORK/started"

passes() { step background true; }
fails() { step background false; step unreachable true; }
# All of its processes hold a lock.
hangs() { step hanging flock "$TEST_DIR/lock" sh -c "echo >'$TEST_DIR/started'; sleep 600"; }
wait_until_hanging() { read -r <"$TEST_DIR/started"; }
export -f passes fails hangs wait_until_hanging

expect() { # EXIT_CODE RESULTS SCRIPT
    local actual
    TEST_DIR=$WORK KEEP=1 bash -uc ". ./steps.sh; $3" >"$WORK/output" 2>&1
    actual="$? $(awk '$3 == "s" { print $8 ":" $1 }' "$WORK/output" | sort | xargs)"
    flock --timeout 60 "$WORK/lock" true || actual+=", and a running process"
    [ "$actual" = "$1 $2" ] || { printf 'FAILED: %s\nexpected %s, got %s\n' "$3" "$1 $2" "$actual" && exit 1; }
}

expect 0 'background:passed first:passed' 'start_background passes; step first true; wait_for_background passes'
expect 1 'first:FAILED' 'step first false; step unreachable true'
expect 1 'first:TIMEOUT' 'STEP_TIMEOUT=0.1; step first sleep 600; step unreachable true'
expect 1 'background:FAILED' 'start_background fails; wait_for_background fails'
expect 1 'background:FAILED' 'start_background fails; tail --pid $! -f /dev/null; step unreachable true'
expect 1 'first:FAILED hanging:stopped' 'start_background hangs; wait_until_hanging; step first false'
expect 1 'first:FAILED second:passed' 'CONTINUE_AFTER_FAILURE=1; step first false; step second true'
expect 1 'background:FAILED unreachable:passed' 'CONTINUE_AFTER_FAILURE=1; start_background fails; wait_for_background fails'
expect 1 'first:FAILED' 'step first sh -c "echo FAILED: the reason; seq 100; false"'
[ "$(grep -c 'FAILED: the reason' "$WORK/output")" = 2 ] || { echo "FAILED: the reason is not repeated" && exit 1; }
expect 130 'hanging:stopped' '{ wait_until_hanging; kill $$; } & hangs'
../run.sh no_such_step 2>/dev/null && echo "FAILED: a selection without a step has passed" && exit 1
echo "steps: passed"
