#!/usr/bin/env bash
# Real clients on Milepost and Apache Kafka. Each form has its own `--help`; docs/performance.md has the method.
#
#   run.sh [WORKLOAD…]                  sustained load and replays
#   run.sh compare [PART…]              the comparison with warm Kafka in an emulated cloud
#   run.sh shapes [SHAPE…]              consumers that are behind, and applications that were not tuned
#   run.sh latency table [ROW…]         the storage classes, with clients that have default settings
#   run.sh latency chart [MB/S…]        latency and dollars against load
#   run.sh direct-reads [MB [READERS…]] kcat and `milepost read` on a compacted backlog
#
# All but `direct-reads` need a JDK with Maven. `latency` also needs Go, npm, and `ss` of iproute2. The S3 server keeps its
# objects in memory, which takes up to 12 GB.
# shellcheck disable=SC1091
set -eu
here=$(dirname "${BASH_SOURCE[0]}")
export PROFILE=${PROFILE:-release} CARGO_INCREMENTAL=${CARGO_INCREMENTAL:-0} PYTHONDONTWRITEBYTECODE=1
. "$here/../../tests/clients/install.sh"
. "$here/../../tests/clients/kafka_cluster.sh"

name=sustained program=main.py
case ${1:-} in
compare | shapes | latency | direct-reads) name=$1 program=${1/-/_}.py && shift ;;
esac

if [ "$name" = latency ]; then
    install_clients librdkafka kafkajs sarama
    export STOCK_DIR STOCK_BUILD NODE_PATH=$STOCK_BUILD/kafkajs/node_modules
else
    install_kcat
fi
if [ "$name" != direct-reads ]; then
    cluster_build
    CLASSPATH=$(cat "$KAFKA_CLASSPATH")
    export CLASSPATH
fi
exec python3 "$here/$program" --out "$CLUSTER_TARGET/$name" "$@"
