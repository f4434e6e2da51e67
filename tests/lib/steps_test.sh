#!/usr/bin/env bash
# Checks that steps.sh reports every failure, and leaves no process running, which steps a tier has, and which `run.sh --resume` skips.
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
TEST_DIR=$WORK/test bash -c '. ./test_cluster.sh; fail inside | cat; true' 2>/dev/null &&
    echo "FAILED: a test has passed after a failure in a pipeline" && exit 1

# A checkout with a table of its own.
mkdir -p "$WORK/checkout/tests/lib" && cp steps.sh "$WORK/checkout/tests/lib" && cp ../run.sh "$WORK/checkout/tests" || exit
cd "$WORK/checkout" || exit
unset "${!GIT_@}"
printf '%s\n' 'first quick - 5m true' 'second ci - 5m test -e ../repaired' 'third ci - 5m true' \
    'fourth extended - 5m true' 'fifth full - 5m true' >tests/steps
git init -q && git add . && git -c user.name=test -c user.email=test@example.com -c commit.gpgsign=false commit -qnm steps || exit

expect_run() { # RESULTS ARGUMENT…
    local actual
    CARGO_TARGET_DIR=$WORK/target TEST_DIR=$WORK/run tests/run.sh "${@:2}" >"$WORK/output" 2>&1
    actual="$?$(awk '$3 == "s" { printf " %s:%s", $8, $1 }' "$WORK/output")"
    [ "$actual" = "$1" ] || { echo "FAILED: run.sh ${*:2}: expected $1, got $actual" && exit 1; }
}

expect_run '1 first:passed second:FAILED third:passed'
touch ../repaired
expect_run '0 second:passed' --resume
expect_run '0' --resume
expect_run '0 fourth:passed' --resume extended
rm ../repaired
expect_run '1 second:FAILED' second
expect_run '1 second:FAILED' --resume
for file in tests/steps new new; do
    echo >>"$file"
    expect_run '0 first:passed' --resume quick
done
# The first step ends only beside the second, and the third needs its result.
mkfifo ../beside
printf '%s\n' 'install ci - 1m cat ../beside && sleep 1 && touch ../installed &' 'unit quick - 1m echo >../beside' \
    'cluster ci - 1m test -e ../installed' >tests/steps
CARGO_TARGET_DIR=$WORK/target TEST_DIR=$WORK/run tests/run.sh >"$WORK/output" 2>&1 || { cat "$WORK/output" && exit 1; }
echo "steps: passed"
