#!/usr/bin/env bash
# The tests of milepost-tables, with real brokers, catalogs and engines.
#
#   tests/tables/run.sh --build        checks the format, builds the program with clippy, and installs the Python packages
#   tests/tables/run.sh [ARGUMENT…]    also runs pytest with these arguments, in this directory
#
# Settings: TABLES_BINARY, which replaces the build; PROFILE and CLUSTER_PREBUILT as in examples/cluster.sh.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")"
. ../../examples/cluster.sh
. ../lib/tools.sh

install_packages() { # DIRECTORY
    python3 -m venv "$1" && "$1/bin/pip" install --quiet --disable-pip-version-check --no-compile -r requirements.txt
}

build() (
    cd ../../src/tables
    cargo fmt --check
    RUSTC_WORKSPACE_WRAPPER=clippy-driver CLIPPY_ARGS=-Dwarnings \
        cargo build --locked --profile "$profile" --target-dir "$CLUSTER_TARGET/tables"
)

profile=${PROFILE:-dev} python=tables-$(sha256sum requirements.txt | cut -c -8)
install_once "$python" install_packages
[ -n "${TABLES_BINARY:-}" ] || build
[ "${1:-}" != --build ] || exit 0
debian_program kcat kcat
cluster_build
export CLUSTER_BIN TOOLS_DIR TABLES_BINARY=${TABLES_BINARY:-$CLUSTER_TARGET/tables/${profile/dev/debug}/milepost-tables}
PYTHONPATH=$PWD/../lib PYTHONPYCACHEPREFIX=$TOOLS_DIR/$python/cache exec "$TOOLS_DIR/$python/bin/pytest" -p no:cacheprovider --tb=short "$@"
