#!/usr/bin/env bash
# Follows docs/migration.md with three brokers of Apache Kafka and three of Milepost: its source file and all its commands work
# as they are written, with other addresses. Records keep their offsets, and a group that moves over and back receives each one
# once. migration.py has the clients and the checks.
#
# Settings: KAFKA_VERSION, PROFILE=dev. Needs a JDK with Maven.
set -u
HERE=$(cd "$(dirname "${BASH_SOURCE[0]}")" && pwd)
# shellcheck source=../mirror/lib.sh
. "$HERE/../mirror/lib.sh"

start_clusters
run_cases "$HERE/migration.py" "$CLUSTER_ROOT/docs/migration.md"
