#!/usr/bin/env bash
# The storage classes beside three brokers of Apache Kafka. `--help` lists the rows and systems.
#
#   benches/latency/run.sh table [ROW…] [--systems A,B]      clients with default settings
#   benches/latency/run.sh chart [MB/S…] [--systems A,B]     latency and dollars against load
#
# Needs a JDK with Maven, Go, npm, and `ss` of iproute2.
set -eu
here=$(dirname "${BASH_SOURCE[0]}")
export PROFILE=${PROFILE:-release} CARGO_INCREMENTAL=${CARGO_INCREMENTAL:-0} PYTHONDONTWRITEBYTECODE=1
. "$here/../../tests/clients/install.sh"

install_java ''
install_python
install_kafkajs
install_go sarama
export STOCK_DIR STOCK_BUILD NODE_PATH=$STOCK_BUILD/kafkajs/node_modules PYTHONPATH=$here/../sustained
CLASSPATH=$(cat "$STOCK_BUILD/kafka-tools.classpath") exec python3 "$here/latency.py" --out "${STOCK_BUILD%/*}/latency" "$@"
