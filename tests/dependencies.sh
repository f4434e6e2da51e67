#!/usr/bin/env bash
# Checks the dependencies with cargo-deny and the rules in deny.toml: licences, sources, banned crates and advisories.
#
# Tests download only from package registries. So advisories are checked only if this machine has a copy of the RustSec
# database. `cargo deny fetch db` gets or updates one.
set -eu
cd "$(dirname "${BASH_SOURCE[0]}")/.."
. tests/lib/tools.sh
VERSION=0.19.0

if ! conda_program cargo-deny cargo-deny "$VERSION"; then
    # Building it takes several minutes.
    install_once "cargo-deny-$VERSION" cargo install --quiet --locked --debug "cargo-deny@$VERSION" --root
    PATH=$PATH:$TOOLS_DIR/cargo-deny-$VERSION/bin
fi

checks=(licenses sources bans)
if compgen -G "${CARGO_HOME:-$HOME/.cargo}/advisory-dbs/*/crates" >/dev/null; then
    checks+=(advisories)
else
    echo "advisories are not checked: there is no copy of the RustSec database"
fi
for manifest in Cargo.toml src/tables/Cargo.toml; do
    cargo fetch --quiet --locked --manifest-path "$manifest"
    cargo deny --manifest-path "$manifest" check --disable-fetch "${checks[@]}"
done
