#!/usr/bin/env bash
# Applications move from Apache Kafka to Milepost and back, and lose and repeat nothing.
#
# - Groups of Java and librdkafka (both protocols) and of franz-go continue at their offsets and commit, although Kafka's leader
#   epochs are in their commits. Half of them move before the promotion and run through it.
# - So does a consumer that stores its offsets and leader epochs elsewhere.
# - An exactly-once Streams application (tests/conformance/streams) has each result once, with its old state directory and with
#   an empty one.
# - The promotion waits for records, transactions and members at the source, and survives three kills of the controller. A
#   producer that restarts during it loses nothing.
# - A write to Kafka after the promotion is reported, and `copy-back` refuses that topic.
# - `copy-back` is killed three times and writes no duplicate. Groups continue in Kafka.
#
# Settings: KAFKA_VERSION (4.0 or later), PROFILE=dev. Needs a JDK with Maven, and Go.
set -u
# shellcheck source=lib.sh
. "$(dirname "${BASH_SOURCE[0]}")/lib.sh"

build_clients
start_clusters
run_cases "$MIRROR_DIR/cutover.py"
