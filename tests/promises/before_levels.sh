#!/usr/bin/env bash
# A data directory and a bucket of commit 586fbfd are refused with their name, and no file in them is changed.
set -u
HERE=$(cd "$(dirname "${BASH_SOURCE[0]}")" && pwd)
# shellcheck source=../lib/test_cluster.sh
. "$HERE/../lib/test_cluster.sh"
OLD=$TEST_DIR/old

# Without the times of directories: the probe of a bucket writes and deletes an object.
listing() { find "$OLD" -type f -printf '%p %s %m %T@\n' -o -printf '%p %m\n' | sort; }

refused() { # ARGUMENT…
    local output before
    before=$(listing)
    output=$(timeout 60 "$CLUSTER_BIN/milepost" "$@" 2>&1) && fail "$* has succeeded"
    echo "$output" | tail -n 1
    [[ $output == *'"Data of 586fbfd"'* && $output != *damaged* ]] || fail "$* does not say what the data is"
    diff <(echo "$before") <(listing) || fail "$* has changed files"
}

cluster_build || fail "building the broker"
mkdir "$OLD"
tar -C "$OLD" --no-same-owner -xzf "$HERE/../golden/releases/586fbfd/data.tar.gz" || fail "unpacking the data"
ports=(--listen 127.0.0.1:0 --internal-listen 127.0.0.1:0)
refused serve "${ports[@]}" --data-dir "$OLD"
refused config check --probe-store --data-dir "$OLD"
refused serve "${ports[@]}" --data-dir "$OLD" --store "file://$TEST_DIR/new-bucket"
refused serve "${ports[@]}" --data-dir "$TEST_DIR/new" --store "file://$OLD/objects"
