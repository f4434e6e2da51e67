#!/usr/bin/env bash
# Floods three brokers, each in a control group of 1 GiB, with one kind of replicated state after the other. `health` must
# warn first. Then the flood must be refused with the name of its kind, existing clients must continue, and no broker may be killed.
#
#   tests/scenarios/state_floods.sh [KIND…]      all by default, each in a new cluster
#
# Settings: PROFILE=dev, and CGROUP as for memory_limit.sh. Needs openssl, and root or a delegated control group.
set -u
. "$(dirname "${BASH_SOURCE[0]}")/../lib/test_cluster.sh"
SCENARIOS=$CLUSTER_ROOT/tests/scenarios

flood() { # KIND
    local n
    printf '%s\n' '#!/bin/sh' "python3 '$SCENARIOS/memory_limit.py' enter \$\$ && exec '$CLUSTER_BIN/milepost' \"\$@\"" \
        >"$TEST_DIR/limited"
    chmod +x "$TEST_DIR/limited"
    unset MILEPOST_MEMORY_BYTES_MAX MILEPOST_CACHE_BYTES
    export MILEPOST_GROUP_INITIAL_REBALANCE_DELAY=0s
    if [ "$1" = acls ]; then
        export CLUSTER_INTERNAL_TLS=require MILEPOST_AUTHORIZER=acl MILEPOST_SUPER_USERS=User:ANONYMOUS
    fi
    for n in 1 2 3; do CLUSTER_BINARY[n]=$TEST_DIR/limited; done
    cluster_start "$TEST_DIR" 3 || fail "starting the cluster"
    python3 "$SCENARIOS/state_floods.py" "$1" "$CLUSTER_BIN/milepost" "$CLUSTER_DIR/logs" "$CLUSTER_BOOTSTRAP" \
        "${CLUSTER_METRICS[@]}" || fail "the flood of $1"
    for n in 1 2 3; do kill -0 "${CLUSTER_PIDS[n]}" || fail "broker $n has exited"; done
}

cluster_build || fail "building"
if [ -n "${MEMORY_LIMIT_GROUP:-}" ]; then
    flood "$1"
    exit
fi
[ $# -gt 0 ] || set -- producers transactional_ids groups members share_partitions topics configs quotas users acls
failed=()
for kind in "$@"; do
    echo "== $kind"
    env -u TEST_DIR CLUSTER_PREBUILT="$CLUSTER_BIN" python3 "$SCENARIOS/memory_limit.py" 1024 "$0" "$kind" || failed+=("$kind")
done
[ "${#failed[@]}" -eq 0 ] || fail "${failed[*]}"
