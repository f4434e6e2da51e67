#!/usr/bin/env bash
# Every public Rust item of each release still exists, with the same signature, and no trait requires more. That includes
# the items that are hidden from the documentation. tests/broker/released_types.rs finds new fields and variants.
#
#   tests/promises/rust_api.sh              checks every tests/golden/releases/*/rust_api.txt.gz
#   tests/promises/rust_api.sh RELEASE      records that list, and closed_types.rs, from this checkout
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/../.."
export LC_ALL=C
WORK=$(realpath -m "${CARGO_TARGET_DIR:-target}")/rust-api RELEASES=tests/golden/releases
CRATES=("$WORK"/json/milepost{,_client,_raft,_reader,_security,_shard,_types}.json)

# `cargo doc` would check all dependencies again. For doctests, cargo gives rustdoc the libraries that other tests have built.
document() {
    rm -rf "$WORK/json"
    RUSTDOC=$PWD/tests/promises/rust_api/rustdoc JSON_DIR=$WORK/json cargo test --locked --workspace --doc
}

list_items() {
    # Programs cannot name `Freeze` on stable Rust, or rely on the lack of a trait. The methods of clap's traits follow
    # from their `impl` lines, but are listed differently if they are derived.
    "$WORK/debug/rust-api" "${CRATES[@]}" | grep -Ev 'core::marker::Freeze for |^impl.* !core::' |
        grep -Ev '::(augment_subcommands(_for_update)?|(update_)?from_arg_matches_mut)[<(]'
    python3 tests/promises/rust_api/closed.py traits "${CRATES[@]}"
    # We export its exhaustive enum `ApiKey`.
    cargo pkgid proto-kafka | sed 's/.*#//'
}

# A signature names types by the private module that defines them, which may change. Only the item itself keeps its path.
without_private_paths() {
    sed -E '/^impl/!s/milepost/%/; s/ for milepost/ for %/; s/milepost[a-z_]*(::[a-z_0-9]+)*::([A-Z])/\2/g; s/%/milepost/g' | sort -u
}

# The lists come from several releases of Rust. Those differ in the modules of `std::io`, in `Self` for the type of a derived
# method, and in what `derive(PartialEq, Eq)` adds for the compiler's own use.
without_compiler_details() {
    sed -E '/::assert_fields_are_eq\(/d; s/^impl<.*> (core::marker::StructuralPartialEq )/impl \1/
        s/\b(std|alloc|core)::io(::[a-z_]+)*::/std::io::/g
        :self; s/^(pub fn [a-z_0-9:]+([A-Z][^(]*)::(clone|cmp|default|eq|partial_cmp)\(.*)\bSelf\b/\1\2/; t self'
}

if [[ $(rustc --version) != 'rustc 1.100.'* ]]; then
    echo "FAILED: the reader of the lists needs the rustdoc of Rust 1.100: update tests/promises/rust_api/Cargo.toml"
    exit 1
fi
cargo build --quiet --locked --manifest-path tests/promises/rust_api/Cargo.toml --target-dir "$WORK"
document
list_items | sort -u >"$WORK/current.txt"
if [ $# -gt 0 ]; then
    mkdir -p "$RELEASES/$1"
    gzip -9 <"$WORK/current.txt" >"$RELEASES/$1/rust_api.txt.gz"
    python3 tests/promises/rust_api/closed.py types "${CRATES[@]}" >"$RELEASES/$1/closed_types.rs"
fi

zcat "$RELEASES"/*/rust_api.txt.gz | without_compiler_details | without_private_paths >"$WORK/released.txt"
without_compiler_details <"$WORK/current.txt" | without_private_paths | comm -23 "$WORK/released.txt" - >"$WORK/missing.txt"
sed 's/^/FAILED: no longer offered: /' "$WORK/missing.txt"
echo "$(wc -l <"$WORK/missing.txt") of $(wc -l <"$WORK/released.txt") items are missing in $WORK/current.txt"
[ -s "$WORK/released.txt" ] && [ ! -s "$WORK/missing.txt" ]
