#!/usr/bin/env bash
# Opens the console of a busy three-zone cluster in Chromium: content, API, accessibility, hostile names, a killed broker
# and a lost quorum. Takes about four minutes.
#
#   SCREENSHOTS=DIR   keeps a picture of every screen: both themes, 1280 and 390 pixels wide
#   WARM_UP=SECONDS   load before the first page is opened (45); 300 fills the charts
#   HOSTILE_NAME=     an empty value leaves out the hostile group and client, for pictures in the documentation
set -uo pipefail
here=$(cd "$(dirname "${BASH_SOURCE[0]}")" && pwd)
. "$here/../lib/test_cluster.sh"
. "$here/../clients/install.sh"
. "$here/install.sh"

install_python && install_browser || fail "installation"
export HOSTILE_NAME=${HOSTILE_NAME-'"><img src=x onerror=alert(1)></script>&name=x'}
CLUSTER_S3_ARGS="--put-latency-ms 35 --get-latency-ms 15"
CLUSTER_ARGS[3]="--console false"
cluster_start "$TEST_DIR" 3 || fail "the cluster did not start"
"$STOCK_BUILD/python/bin/python" "$here/load.py" "${CLUSTER_KAFKA[@]}" >"$TEST_DIR/logs/load.log" 2>&1 &
TEST_CHILD=$!
sleep "${WARM_UP:-45}"

status() { curl -s -o /dev/null -w '%{http_code}' "http://${CLUSTER_METRICS[3]}$1"; }
[ "$(status /) $(status /api/v1/topics) $(status /metrics)" = "404 404 200" ] || fail "--console false has no effect"
CONSOLE=http://${CLUSTER_METRICS[1]} BROKER_PIDS="${CLUSTER_PIDS[*]:1}" node "$STOCK_BUILD/console/browser.js" || fail "browser"
echo PASSED
