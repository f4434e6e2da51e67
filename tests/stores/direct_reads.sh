#!/usr/bin/env bash
# Runs record_commands.sh, which reads with signed ranges, on servers of launch.sh.
#
#   tests/stores/direct_reads.sh [SERVER…]
set -u
# shellcheck source=lib.sh
. "$(dirname "${BASH_SOURCE[0]}")/lib.sh"

test_server() { # NAME
    use_server "$1"
    CLUSTER_STORE=$CLUSTER_STORE TEST_DIR=$TEST_DIR/cluster "$STORES/../scenarios/record_commands.sh"
}

[ $# -gt 0 ] || set -- minio-2025
# shellcheck source=../clients/install.sh
. "$STORES/../clients/install.sh"
{ install_kcat && install_java "" && install_python; } || fail "installing the clients"
run_cases test_server "$@"
