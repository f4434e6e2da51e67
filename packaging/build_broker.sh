#!/usr/bin/env bash
# Builds the broker of the packages with the profile `dist`, and prints its path.
#
#   packaging/build_broker.sh [--pgo]
#
# --pgo adds profile-guided optimization; allow three hours on two cores. A first build counts its branches and calls while
# the load benchmark runs. The second build is optimized for these counts.
set -euo pipefail
[[ $* == '' || $* == --pgo ]] || { sed -n '2,7s/^# \{0,1\}//p' "$0" >&2 && exit 2; }
. "$(dirname "${BASH_SOURCE[0]}")/install_tools.sh"
TARGET_DIR=$(realpath -m "$TARGET_DIR")
cd "$ROOT"
# Packages have line tables also for C code, which .cargo/config.toml turns off.
dist_cargo() { CFLAGS=${CFLAGS:-} CXXFLAGS=${CXXFLAGS:-} cargo "$@"; }

if [ "${1:-}" != --pgo ]; then
    dist_cargo build --locked --profile dist --bin milepost --target-dir "$TARGET_DIR"
    echo "$TARGET_DIR/dist/milepost"
    exit
fi

HOST=$(rustc --print host-tuple)
LLVM_VERSION=$(rustc --version --verbose | sed -n 's/^LLVM version: \([0-9]*\).*/\1/p')
# The format of the counts changes with LLVM's major version.
PROFDATA=$(PATH=$(rustc --print sysroot)/lib/rustlib/$HOST/bin:$PATH command -v "llvm-profdata-$LLVM_VERSION" llvm-profdata | head -n 1) || true
if [[ -z $PROFDATA || $("$PROFDATA" --version 2>&1) != *"version $LLVM_VERSION."* ]]; then
    echo "--pgo needs llvm-profdata of LLVM $LLVM_VERSION: run 'rustup component add llvm-tools', or put it on PATH" >&2
    exit 1
fi
PROFILES=$TARGET_DIR/profiles

# build NAME LINK_OPT_LEVEL FLAG…: prints the path of the binary. With a target, the flags do not apply to build scripts and macros.
build() {
    CARGO_ENCODED_RUSTFLAGS=$(IFS=$'\x1f' && echo "${*:3}") dist_cargo rustc --locked --profile dist --bin milepost \
        --target "$HOST" --target-dir "$TARGET_DIR/$1" -- "-Copt-level=$2" && echo "$TARGET_DIR/$1/$HOST/dist/milepost"
}

# The load generator shares its libraries with the optimized broker of the tests. The two variables would rebuild them.
train() {
    env -u MILEPOST_BUILD_COMMIT -u SOURCE_DATE_EPOCH LLVM_PROFILE_FILE="$PROFILES/%m.profraw" cargo bench --locked \
        --profile dev --config tests/optimized.toml --bench load -- --binary "$instrumented" --seconds 3 "$@" >&2
}

install_debian_packages procps
# The counters are added before the link, so a quick link is enough. Another Cargo profile would rename the functions.
instrumented=$(build instrumented 1 -Cprofile-generate -Cdebuginfo=0)

rm -rf "$PROFILES"
train throughput polls
train objects sequential transactional --runs 1
# Few bytes, because the counts of their loops would make all other code appear rarely used.
train compressed tls --runs 1 --mb 100

# Functions that did not run are optimized for size, which keeps the image within its limit.
"$PROFDATA" merge --output "$PROFILES/merged.profdata" "$PROFILES"/*.profraw
build optimized 3 "-Cprofile-use=$PROFILES/merged.profdata"
