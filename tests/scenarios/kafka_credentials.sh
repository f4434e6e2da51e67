#!/usr/bin/env bash
# Certificates and keys from the usual recipes with OpenSSL and keytool work, and so does kafka-python 2.0 with SASL.
# Expired and foreign certificates are refused. What is not supported has an error with its fix.
#
#   tests/scenarios/kafka_credentials.sh
set -u
. "$(dirname "${BASH_SOURCE[0]}")/../lib/test_cluster.sh"
. "$(dirname "${BASH_SOURCE[0]}")/../clients/install.sh"

OLD_CLIENT=$STOCK_BUILD/kafka-python-2.0.6
PYTHONPATH=$OLD_CLIENT:$PYTHONPATH
install_python || fail "installing the Python clients"
[ -d "$OLD_CLIENT" ] || "$STOCK_BUILD/python/bin/pip" install -q --target "$OLD_CLIENT" kafka-python==2.0.6 || fail "installing kafka-python"
cluster_build || fail "building the broker"
read -ra ports < <(python3 "$CLUSTER_ROOT/examples/free_ports.py" $((${CLUSTER_PORTS_FROM:-9000} + 501)) $((${CLUSTER_PORTS_FROM:-9000} + 502)) | xargs)
CLUSTER_DIR=$TEST_DIR
cd "$TEST_DIR" && mkdir -p logs || exit 1
python3 -B "$CLUSTER_ROOT/tests/scenarios/kafka_credentials.py" "$CLUSTER_BIN/milepost" "${ports[@]}" || fail "a credential"
