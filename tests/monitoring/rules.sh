#!/usr/bin/env bash
# Checks the example configuration of Prometheus, and runs the unit tests of the alert rules.
set -u
. "$(dirname "${BASH_SOURCE[0]}")/lib.sh"

install_prometheus || fail "installing Prometheus"
cd "$CLUSTER_ROOT/packaging/monitoring" || exit
promtool check config prometheus.yml && promtool test rules alerts_test.yml table_alerts_test.yml || fail "the alert rules"
