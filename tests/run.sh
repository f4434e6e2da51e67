#!/usr/bin/env bash
# Runs steps of the table tests/steps.
#
#   tests/run.sh [--resume] [TIER|NAME…]      tiers: quick, ci (the default), extended, full, long; each includes those before it
#
# --resume skips the steps whose last run with the same files has passed. It does not compare environment variables.
# A failure in `quick` ends the run. After any other, it continues. The last lines have the result of each step.
set -u
cd "$(dirname "${BASH_SOURCE[0]}")/.." || exit
declare -A RANK=([quick]=1 [ci]=2 [extended]=3 [full]=4 [long]=5) TIER TOOLS TIMEOUT COMMAND
NAMES=() SELECTED=() BACKGROUND=() BESIDE_QUICK=() OPTIMIZED=() RESUME=

refuse() { echo "tests/run.sh: $*" >&2 && exit 2; }

read_table() {
    local name tier tools timeout command
    while read -r name tier tools timeout command; do
        [[ -n ${RANK[$tier]:-} && -z ${TIER[$name]:-} ]] || refuse "step $name is repeated, or has no tier"
        NAMES+=("$name") TIER[$name]=$tier TOOLS[$name]=${tools//,/ } TIMEOUT[$name]=$timeout COMMAND[$name]=$command
    done < <(grep '^[a-z]' tests/steps)
}

# Of the last commit, its changes and new files. Fails without git.
hash_files() (
    set -o pipefail
    { git rev-parse 'HEAD^{tree}' && git diff --binary HEAD && git ls-files -z --others --exclude-standard | xargs -0r sha256sum --; } |
        sha256sum | cut -c -16
) 2>/dev/null

select_steps() { # TIER|NAME…
    local name rank=0
    for name in "$@"; do
        [[ -n $name && -n ${RANK[$name]:-}${TIER[$name]:-} ]] || refuse "'$name' is no tier, and no step of tests/steps"
        [ "${RANK[$name]:-0}" -le "$rank" ] || rank=${RANK[$name]}
    done
    for name in "${NAMES[@]}"; do
        [[ ${RANK[${TIER[$name]}]} -le $rank || " $* " == *" $name "* ]] || continue
        [[ ${RANK[${TIER[$name]}]} -le ${RANK[extended]} || ${TOOLS[$name]} != *broker* ]] || OPTIMIZED=(--config tests/optimized.toml)
        [[ -n $RESUME && -e $PASSED/$name ]] && echo "skipped: $name has passed before" && continue
        if [[ ${COMMAND[$name]} == *' &' ]]; then BACKGROUND+=("$name"); else SELECTED+=("$name"); fi
        [ "${TIER[$name]}" != quick ] || BESIDE_QUICK+=("${BACKGROUND[@]}") BACKGROUND=()
    done
}

has_tool() {
    case $1 in
    -) ;;
    broker) has_tool cargo && has_tool curl && has_tool pgrep && has_tool python3 ;;
    cargo) cargo --version && has_tool cc && has_tool make ;;
    clippy | fmt) cargo "$1" --version ;;
    python3) python3 -c 'import ensurepip, venv' ;;
    root) [ "$EUID" -eq 0 ] ;;
    *) command -v "$1" ;;
    esac >/dev/null 2>&1
}

check_tools() {
    local name tool
    local -A needed_by=()
    for name in "${SELECTED[@]}" "${BESIDE_QUICK[@]}" "${BACKGROUND[@]}"; do
        for tool in ${TOOLS[$name]}; do needed_by[$tool]=$name; done
    done
    for tool in "${!needed_by[@]}"; do
        has_tool "$tool" || refuse "step ${needed_by[$tool]} needs '$tool': see the top of tests/steps"
    done
    NEEDS_BROKER=${needed_by[broker]:-}
}

# Clusters use a copy, because builds in the background lock the target directory and may replace its files.
build_broker() {
    local program
    step build cargo build "${OPTIMIZED[@]}" --bin milepost --example s3_server
    for program in milepost examples/s3_server; do
        install -D "${CARGO_TARGET_DIR:-target}/debug/$program" "$TEST_DIR/bin/$program" || exit
    done
}

run_steps() { # NAME…
    local name prebuilt
    for name in "$@"; do
        prebuilt=
        [[ ${TOOLS[$name]} != *broker* ]] || prebuilt=$TEST_DIR/bin
        rm -f "$PASSED/$name"
        STEP_TIMEOUT=${TIMEOUT[$name]} step "$name" CLUSTER_PREBUILT="$prebuilt" bash -c "${COMMAND[$name]% &}"
        if grep -q "^passed .* $name\$" "$STEP_RESULTS" && [ "$(hash_files)" = "$FILES" ]; then
            mkdir -p "$PASSED" && touch "$PASSED/$name"
        fi
    done
}

background_steps() { run_steps "${BACKGROUND[@]}"; }
steps_beside_quick() { CONTINUE_AFTER_FAILURE=1 run_steps "${BESIDE_QUICK[@]}"; }

# In a shell of its own, so that no step is charged the CPU time of the background when that ends.
foreground_steps() { # NAME…
    (
        BACKGROUND_PIDS=()
        trap stop_steps EXIT
        run_steps "$@"
    ) &
    wait $! || exit
}

[ "${1:-}" != --resume ] || { RESUME=1 && shift; }
FILES=$(hash_files) || [ -z "$RESUME" ] || refuse "--resume needs a git checkout"
PASSED=${CARGO_TARGET_DIR:-target}/passed/$FILES
read_table
select_steps "${@:-ci}"
check_tools
. tests/lib/steps.sh
start_background steps_beside_quick
while [ "${TIER[${SELECTED[0]:--}]:-}" = quick ]; do
    foreground_steps "${SELECTED[0]}"
    SELECTED=("${SELECTED[@]:1}")
done
[ -z "$NEEDS_BROKER" ] || build_broker
wait_for_background steps_beside_quick
CONTINUE_AFTER_FAILURE=1
start_background background_steps
foreground_steps "${SELECTED[@]}"
wait_for_background background_steps
