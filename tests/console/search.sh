#!/usr/bin/env bash
# Opens the record browser in Chromium: 1,000 partitions, searches with their limit, the live tail, schemas, and the commands
# for changes. Takes about three minutes.
#
#   SCREENSHOTS=DIR   keeps a picture of every screen: both themes, 1280 and 390 pixels wide
set -uo pipefail
here=$(cd "$(dirname "${BASH_SOURCE[0]}")" && pwd)
# shellcheck source=../lib/test_cluster.sh
. "$here/../lib/test_cluster.sh"
# shellcheck source=../clients/install.sh
. "$here/../clients/install.sh"
# shellcheck source=install.sh
. "$here/install.sh"

install_browser || fail "installation"
cluster_start "$TEST_DIR" 3 || fail "the cluster did not start"
PATH=$CLUSTER_BIN:$PATH MILEPOST_BOOTSTRAP=${CLUSTER_KAFKA[2]} CONSOLE=http://${CLUSTER_METRICS[1]} \
    node "$STOCK_BUILD/console/search.js" || fail "browser"
echo PASSED
