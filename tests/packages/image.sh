#!/usr/bin/env bash
# Runs the image with runc, in network namespaces of its own. HAProxy maps ports as Docker would.
#
# - With the variables of the Testcontainers example in docs/install.md, the broker waits for a file that arrives in two parts. Then it
#   serves a client on a port that was mapped after the start. SIGTERM ends the wait, although the broker is process 1.
# - The variables of examples/compose.yaml serve both listeners, and its health check passes.
# - A variable of Kafka causes a warning with its counterpart.
# - With a hard limit of 1,024 open files, 200 connections work.
#
# Settings: PROFILE=dev; IMAGE=FILE uses this archive of packaging/build.sh. Needs root on Debian.
set -u
HERE=$(cd "$(dirname "${BASH_SOURCE[0]}")" && pwd)
# shellcheck source=../lib/test_cluster.sh
. "$HERE/../lib/test_cluster.sh"
# shellcheck source=../clients/install.sh
. "$HERE/../clients/install.sh"
# shellcheck source=../../packaging/install_tools.sh
. "$HERE/../../packaging/install_tools.sh"

YAML=pyyaml-6.0.5
{
    install_debian_packages haproxy iproute2 runc zstd && install_python &&
        install_once $YAML "$STOCK_BUILD/python/bin/pip" install -q pyyaml==6.0.5 --target
} || fail "installing the tools"
if [ -z "${IMAGE:-}" ]; then
    cluster_build || fail "building the broker"
    "$CLUSTER_ROOT/packaging/build.sh" --binary "$CLUSTER_BIN/milepost" --out "$TEST_DIR/packages" image || fail "building the image"
    IMAGE=$(echo "$TEST_DIR"/packages/*-image-*.tar)
fi
PYTHONPATH+=:$TOOLS_DIR/$YAML
unshare --net --mount "$STOCK_BUILD/python/bin/python" -B -u "$HERE/image.py" "$IMAGE" "$TEST_DIR" || fail "see above"
