#!/usr/bin/env bash
# Prints the latency of an ordinary client before and during attacks: 10,000 TLS handshakes that never finish, requests
# with one byte per second, TLS to a PLAINTEXT listener and the reverse, frames of 100 MiB that stop after 12 bytes, and
# long polls. No request of this client may fail.
#
#   tests/scenarios/hostile_connections.sh
#
# Settings: SECONDS_EACH=30, PROFILE=dev. Needs openssl.
set -u
. "$(dirname "${BASH_SOURCE[0]}")/../lib/test_cluster.sh"
. "$(dirname "${BASH_SOURCE[0]}")/../lib/listeners.sh"
. "$(dirname "${BASH_SOURCE[0]}")/../lib/certificates.sh"

ulimit -n 12000 || fail "this needs 12,000 open files"
cluster_build && create_authorities >/dev/null && create_broker_certificates >/dev/null || fail "creating certificates"
use_broker_certificates
add_listeners SSL || fail "choosing ports"
# The default is less on machines with little memory.
export MILEPOST_REQUEST_BYTES_MAX=100MiB
cluster_start "$TEST_DIR" 1 || fail "starting the broker"
python3 "$CLUSTER_ROOT/tests/scenarios/hostile_connections.py" "${CLUSTER_KAFKA[1]}" "${LISTENER[SSL]%%,*}" "$CA" \
    "${SECONDS_EACH:-30}" || fail "the ordinary client"
kill -0 "${CLUSTER_PIDS[1]}" 2>/dev/null || fail "the broker exited unexpectedly"
