# shellcheck shell=bash
# Builds the librdkafka programs once and sets RDKAFKA_CASES, RDKAFKA_HISTORY and RDKAFKA_ZONE_LOAD. To be sourced by
# bash.
RDKAFKA_CASES_DIR=$(cd "$(dirname "${BASH_SOURCE[0]}")/rdkafka" && pwd)
# A separate directory, because cargo locks it during a build.
RDKAFKA_CASES_TARGET=${CARGO_TARGET_DIR:-$(cd "$RDKAFKA_CASES_DIR/../../.." && pwd)/target}/clients/rdkafka
RDKAFKA_CASES=$RDKAFKA_CASES_TARGET/debug/rdkafka-cases
RDKAFKA_HISTORY=$RDKAFKA_CASES_TARGET/debug/history
RDKAFKA_ZONE_LOAD=$RDKAFKA_CASES_TARGET/debug/zone-load

. "$RDKAFKA_CASES_DIR/../../lib/tools.sh"

# Links the build of conda-forge. Without micromamba or pkg-config, the same version is compiled, which takes minutes.
rdkafka_cargo() ( # COMMAND
    local version=2.12.1 features=()
    local libraries=$TOOLS_DIR/librdkafka-$version/lib
    if command -v pkg-config >/dev/null && install_conda librdkafka "$version"; then
        export PKG_CONFIG_PATH=$libraries/pkgconfig CARGO_ENCODED_RUSTFLAGS=-Clink-arg=-Wl,-rpath,$libraries
        features=(--no-default-features --features rdkafka/dynamic-linking)
    fi
    cd "$RDKAFKA_CASES_DIR" && CARGO_TARGET_DIR=$RDKAFKA_CASES_TARGET cargo "$1" --quiet --locked "${features[@]}"
)

build_rdkafka_cases() { rdkafka_cargo build; }
