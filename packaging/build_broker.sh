#!/usr/bin/env bash
# Builds the broker of the packages with the profile `dist`, and prints its path.
#
#   packaging/build_broker.sh [--pgo]
#
# --pgo adds profile-guided optimization; allow four hours on two cores. A first build counts its branches and calls while
# the load benchmark runs. The second build is optimized for these counts.
set -euo pipefail
[[ $* == '' || $* == --pgo ]] || { sed -n '2,7s/^# \{0,1\}//p' "$0" >&2 && exit 2; }
. "$(dirname "${BASH_SOURCE[0]}")/install_tools.sh"
TARGET_DIR=$(realpath -m "$TARGET_DIR")
cd "$ROOT"
if [ "${1:-}" != --pgo ]; then
    cargo build --locked --profile dist --bin milepost --target-dir "$TARGET_DIR"
    echo "$TARGET_DIR/dist/milepost"
    exit
fi

HOST=$(rustc --print host-tuple)
LLVM_VERSION=$(rustc --version --verbose | sed -n 's/^LLVM version: \([0-9]*\).*/\1/p')
PROFILES=$TARGET_DIR/profiles

# build NAME FLAG…: prints the path of the binary. With a target, the flags do not apply to build scripts and macros.
build() {
    CARGO_ENCODED_RUSTFLAGS=$(IFS=$'\x1f' && echo "${*:2}") cargo build --locked --profile dist --bin milepost \
        --target "$HOST" --target-dir "$TARGET_DIR/$1" && echo "$TARGET_DIR/$1/$HOST/dist/milepost"
}

train() {
    LLVM_PROFILE_FILE=$PROFILES/%m.profraw cargo bench --locked --bench load -- --binary "$instrumented" --seconds 3 "$@" >&2
}

install_debian_packages "llvm-$LLVM_VERSION" procps
instrumented=$(build instrumented -Cprofile-generate)

rm -rf "$PROFILES"
train throughput polls
train objects sequential transactional --runs 1
# Few bytes, because the counts of their loops would make all other code appear rarely used.
train compressed tls --runs 1 --mb 100

# Functions that did not run get no profile (--sparse), and rarely used ones are not optimized for size (-pgso).
"llvm-profdata-$LLVM_VERSION" merge --sparse --output "$PROFILES/merged.profdata" "$PROFILES"/*.profraw
build optimized "-Cprofile-use=$PROFILES/merged.profdata" -Cllvm-args=-pgso=false
