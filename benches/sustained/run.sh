#!/usr/bin/env bash
# Milepost and Apache Kafka under sustained load. `--help` lists the workloads; docs/performance.md has the method.
# `run.sh compare` is the comparison with warm Kafka in an emulated cloud. It has its own `--help`.
# Needs a JDK with Maven, and 12 GB of memory, because the S3 server keeps its objects there.
# shellcheck disable=SC1091
set -eu
here=$(dirname "${BASH_SOURCE[0]}")
export PROFILE=${PROFILE:-release} CARGO_INCREMENTAL=${CARGO_INCREMENTAL:-0} PYTHONDONTWRITEBYTECODE=1
. "$here/../../tests/lib/tools.sh"
. "$here/../../tests/clients/kafka_cluster.sh"

program=main.py out=$CLUSTER_TARGET/sustained
if [ "${1:-}" = compare ]; then
    program=compare.py out=$CLUSTER_TARGET/compare
    shift
fi

debian_program kcat kcat
cluster_build
CLASSPATH=$(cat "$KAFKA_CLASSPATH") exec python3 "$here/$program" --out "$out" "$@"
