#!/usr/bin/env bash
# Partial failures of real brokers. While a fault lasts, the clients of all zones must work again within 30 s, and `health`
# must name the cause. Afterwards they must return to their zones. No record may be lost, repeated or reordered.
# Only producers without idempotence may repeat a record, and the history checker checks their order.
#
#   tests/gray/run.sh [CASE…]      the cases of cases.py; by default those of a few minutes
#
# Faults of the network need root and nft. With both, each case has its own network namespace, without a route out.
#
# Settings: JOBS=1 (cases at once; needs root), FAULT_SECONDS (default: that of the case).
set -u
HERE=$(cd "$(dirname "${BASH_SOURCE[0]}")" && pwd)
# shellcheck source=../lib/test_cluster.sh
. "$HERE/../lib/test_cluster.sh"
# shellcheck source=../clients/install.sh
. "$HERE/../clients/install.sh"

install_python || fail "installing the client"
build_rdkafka_cases || fail "building the default producers"
cluster_build || fail "building the broker"
cc -std=c23 -O1 -shared -fPIC -o "$TEST_DIR/shim.so" "$HERE/shim.c" -ldl || fail "building the shim"
export CLUSTER_BIN RDKAFKA_HISTORY TEST_DIR PYTHONDONTWRITEBYTECODE=1 CLASSPATH_FILE=$STOCK_BUILD/kafka-tools.classpath OWN_NETWORK=
main=("$STOCK_BUILD/python/bin/python" "$HERE/main.py")
cases=${*:-$("${main[@]}")}
[[ $cases != *java* ]] || install_clients java || fail "installing the Java client"
if { command -v nft && unshare --net ip link set lo up; } >/dev/null 2>&1; then
    OWN_NETWORK=1 main=(unshare --net "${main[@]}")
else
    JOBS=1
fi
xargs -P "${JOBS:-1}" -n 1 timeout --foreground 30m "${main[@]}" <<<"$cases" || fail "a case"
