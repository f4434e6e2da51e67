#!/usr/bin/env bash
# An operator ignores the guide: after a promotion, the addresses of Apache Kafka lead to Milepost, while clients of Java,
# librdkafka and franz-go keep running. No consumer may skip a record, and no acknowledged record may be dropped, although
# local producers write to the same partition. A client may end with an error, and is then restarted. The result names these.
#
# Settings: KAFKA_VERSION (4.0 or later), PROFILE=dev. Needs a JDK with Maven, and Go.
set -u
# shellcheck source=lib.sh
. "$(dirname "${BASH_SOURCE[0]}")/lib.sh"

build_clients
start_clusters
run_cases "$MIRROR_DIR/running_clients.py"
