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

# The wheel confluent-kafka contains the librdkafka of its version. The library does not depend on the version of Python.
unpack_librdkafka() { # VERSION DIRECTORY
    python3 -m venv "$2/venv" &&
        "$2/venv/bin/pip" install --quiet --disable-pip-version-check --no-deps --only-binary :all: --python-version 3.15 \
            --target "$2/wheel" "confluent-kafka==$1" &&
        mv "$2/wheel/confluent_kafka.libs" "$2/lib" && rm -rf "$2/venv" "$2/wheel" &&
        ln -sr "$2"/lib/librdkafka-*.so* "$2/lib/librdkafka.so"
}

# Links the library of the wheel. If there is none for this system, the same version is compiled, which takes minutes.
rdkafka_cargo() ( # COMMAND
    local version=2.16.2 options=()
    local libraries=$TOOLS_DIR/confluent-kafka-$version/lib
    if install_once "confluent-kafka-$version" unpack_librdkafka "$version"; then
        export CARGO_ENCODED_RUSTFLAGS=-L$libraries$'\x1f'-Clink-arg=-Wl,-rpath,$libraries
        # Replaces the build script of rdkafka-sys, which would need pkg-config.
        options=(--no-default-features --config "target.$(rustc --print host-tuple).rdkafka.rustc-link-lib=['rdkafka']")
    else
        echo "no prebuilt librdkafka: compiling it" >&2
    fi
    cd "$RDKAFKA_CASES_DIR" && CARGO_TARGET_DIR=$RDKAFKA_CASES_TARGET cargo "$1" --quiet --locked "${options[@]}"
)

build_rdkafka_cases() { rdkafka_cargo build; }
