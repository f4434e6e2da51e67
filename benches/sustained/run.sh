#!/usr/bin/env bash
# Milepost and Apache Kafka under sustained load. `--help` lists the workloads; docs/performance.md has the method.
# Needs a JDK with Maven, and 12 GB of memory, because the S3 server keeps its objects there.
# shellcheck disable=SC1091
set -eu
here=$(dirname "${BASH_SOURCE[0]}")
export PROFILE=${PROFILE:-release} CARGO_INCREMENTAL=${CARGO_INCREMENTAL:-0} PYTHONDONTWRITEBYTECODE=1
. "$here/../../tests/lib/tools.sh"
. "$here/../../tests/clients/kafka_cluster.sh"

debian_program kcat kcat
cluster_build
CLASSPATH=$(cat "$KAFKA_CLASSPATH") exec python3 "$here/main.py" --out "$CLUSTER_TARGET/sustained" "$@"
