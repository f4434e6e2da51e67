#!/usr/bin/env bash
# Checks how a broker process works with its environment: systemd, the log, variables of Kubernetes, and the instance
# metadata of EC2.
#
#   tests/scenarios/process.sh
#
# Settings: PROFILE=dev.
set -u
. "$(dirname "${BASH_SOURCE[0]}")/../lib/test_cluster.sh"

CLUSTER_DIR=$TEST_DIR CLUSTER_BROKERS=1
mkdir -p "$CLUSTER_DIR/logs"
cluster_build && cluster_choose_ports && cluster_start_store || fail "starting the store"
python3 "$CLUSTER_ROOT/tests/scenarios/process.py" "$CLUSTER_BIN/milepost" "$CLUSTER_S3" || fail "the broker process"
