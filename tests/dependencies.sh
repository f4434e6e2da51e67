#!/usr/bin/env bash
# Checks the dependencies with cargo-deny and the rules in deny.toml: licences, sources, banned crates and advisories.
#
# Tests download only from package registries. So advisories are checked only if this machine has a copy of the RustSec
# database. `cargo deny fetch db` gets or updates one.
set -eu
cd "$(dirname "${BASH_SOURCE[0]}")/.."
VERSION=0.19.0 TOOLS=${CARGO_TARGET_DIR:-$PWD/target}/cargo-deny
PATH=$TOOLS/bin:$PATH

# Building it takes several minutes.
command -v cargo-deny >/dev/null ||
    micromamba create -y -q -p "$TOOLS" -c conda-forge "cargo-deny=$VERSION" >/dev/null ||
    cargo install --quiet --locked --debug --root "$TOOLS" "cargo-deny@$VERSION"

checks=(licenses sources bans)
if compgen -G "${CARGO_HOME:-$HOME/.cargo}/advisory-dbs/*/crates" >/dev/null; then
    checks+=(advisories)
else
    echo "advisories are not checked: there is no copy of the RustSec database"
fi
cargo fetch --quiet --locked
cargo deny check --disable-fetch "${checks[@]}"
