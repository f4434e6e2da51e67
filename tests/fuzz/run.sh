#!/usr/bin/env bash
# Coverage-guided fuzzing with libFuzzer. Prints for each target the number of inputs tried, the coverage and the number
# of panics. A target ends with the first panic, and also with an input that takes 10 s or 2 GB. The script then prints
# the path of this input, and fails.
#
#   tests/fuzz/run.sh [SECONDS] [TARGET…]      default: 60 s for each target in src/bin
#
# Needs a C++ compiler. The next run continues with the inputs found so far, which are in target/fuzz/corpus.
set -u
cd "$(dirname "${BASH_SOURCE[0]}")" || exit 1
seconds=${1:-60}
targets=("${@:2}")
[ ${#targets[@]} -gt 0 ] || targets=(src/bin/*.rs)
out=${CARGO_TARGET_DIR:-$(cd ../.. && pwd)/target}/fuzz
host=$(rustc --print host-tuple) || exit 1
trap 'exit 130' INT TERM

# The flags of cargo-fuzz without a sanitizer. Because of --target, they do not apply to build scripts and macros.
flags=-Cpasses=sancov-module
for option in level=4 inline-8bit-counters pc-table trace-compares; do
    flags+=" -Cllvm-args=-sanitizer-coverage-$option"
done
RUSTFLAGS=$flags CARGO_TARGET_DIR=$out cargo build --quiet --release --target "$host" || exit 1

# Runs one target, and prints a line with its results.
fuzz() {
    local target=$1 log=$out/$1.log code inputs coverage
    mkdir -p "$out/corpus/$target"
    "$out/$host/release/$target" "$out/corpus/$target" "seeds/$target" -max_total_time="$seconds" -max_len=1024 \
        -timeout=10 -print_final_stats=1 -artifact_prefix="$out/$target-" >"$log" 2>&1
    code=$?
    inputs=$(sed -n 's/^stat::number_of_executed_units: *//p' "$log")
    coverage=$(grep -o ' cov: [0-9]*' "$log" | tail -n 1)
    printf '%-20s %10d inputs, coverage %6d, %d panics\n' "$target" "${inputs:-0}" "${coverage#* cov: }" \
        "$(grep -c ' panicked at ' "$log")"
    [ "$code" -eq 0 ] || grep -A 3 -e ' panicked at ' -e '^SUMMARY' -e 'Test unit written' "$log" >&2
    return "$code"
}

failed=0
for target in "${targets[@]}"; do
    fuzz "$(basename "$target" .rs)" || failed=1
done
exit "$failed"
