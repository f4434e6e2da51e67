#!/usr/bin/env bash
# The clients of the history checker move from Apache Kafka to Milepost: idempotent and transactional producers, readers, and a
# group that copies exactly once. The controller is killed during the copy, and at each step of the promotion. The history of both
# clusters together must have no violation.
#
# Settings: KAFKA_VERSION, PROFILE=dev. Needs a JDK with Maven.
set -u
# shellcheck source=lib.sh
. "$(dirname "${BASH_SOURCE[0]}")/lib.sh"

build_rdkafka_cases || fail "building the clients"
start_clusters
run_cases "$MIRROR_DIR/history.py"
