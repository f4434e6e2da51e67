#!/usr/bin/env bash
# The archive is complete, and the API server of the oldest supported Kubernetes accepts the chart. The commands of its pods run as
# local processes, and form a secured cluster over IPv6. packaging/test.sh has real nodes.
#
#   tests/packages/run.sh [ARGUMENT OF PYTEST…]
set -u
HERE=$(cd "$(dirname "${BASH_SOURCE[0]}")" && pwd)
# shellcheck source=../lib/test_cluster.sh
. "$HERE/../lib/test_cluster.sh"
# shellcheck source=../lib/tools.sh
. "$HERE/../lib/tools.sh"

install_once package-tests micromamba create -y -q -c conda-forge kubernetes-{server,client}=1.30 kubernetes-helm=4 etcd \
    pytest pyyaml -p || fail "installing Kubernetes"
debian_program kcat kcat || fail "installing kcat"
cluster_build || fail "building the broker"
export PATH=$CLUSTER_BIN:$TOOLS_DIR/package-tests/bin:$PATH PACKAGES=$TEST_DIR/packages
"$CLUSTER_ROOT/packaging/build.sh" --binary "$CLUSTER_BIN/milepost" --out "$PACKAGES" tar chart || fail "building the packages"
python3 -B -m pytest -q -p no:cacheprovider --basetemp "$TEST_DIR/tests" "$HERE" "$@" || fail "pytest"
