#!/usr/bin/env bash
# Measures mirrors of Apache Kafka. Each copy must equal its source; the figures are only printed.
#
#   tests/mirror/size.sh [CASE…]
#
#   backlog      MB of records, written by producers, copied by a mirror, and copied by MirrorMaker 2: rate, CPU time and PUTs of the
#                brokers until the records are compacted, fetched bytes, and bytes between zones
#   memory       a backlog of 20 times MEMORY_MIB: the largest memory of a broker, which must stay below that
#   neighbours   the latency of another producer, alone and while that backlog is copied at half of the possible rate
#   partitions   PARTITIONS partitions are copied, verified and promoted
#
# Settings: MB=1500, MEMORY_MIB=512, PARTITIONS=10000, PROFILE=release. A PUT takes 60 ms and a GET 30 ms. The store is in
# memory, and needs about 40 times MEMORY_MIB. Needs a JDK with Maven, and `ss` of iproute2.
set -u
export PROFILE=${PROFILE:-release} MB=${MB:-1500} MEMORY_MIB=${MEMORY_MIB:-512} PARTITIONS=${PARTITIONS:-10000} SECONDS_MAX=900
# shellcheck source=lib.sh
. "$(dirname "${BASH_SOURCE[0]}")/lib.sh"

unset JDK_JAVA_OPTIONS
install_java mirror || fail "installing MirrorMaker"
export MIRROR_MAKER_CLASSPATH=$STOCK_BUILD/kafka-mirror.classpath MILEPOST_MEMORY=${MEMORY_MIB}MiB
export MILEPOST_COMPACTION_DELAY_MAX=10s MILEPOST_GC_INTERVAL=5s MILEPOST_RESTORE_WINDOW=0s MILEPOST_DELETED_TOPIC_RETENTION=0s
KAFKA_HEAP=1g CLUSTER_S3_ARGS="--put-latency-ms 60 --get-latency-ms 30" start_clusters
export METRICS="${CLUSTER_METRICS[*]}" PIDS="${CLUSTER_PIDS[*]:1}"
run_cases "$MIRROR_DIR/size.py" "$@"
