# shellcheck shell=bash
# Apache Kafka with the same functions as examples/cluster.sh, so that tests for Milepost can be validated with Kafka
# first and compared with it. To be sourced by bash.
#
# The brokers are Kafka's own server from Maven Central, each with a KRaft controller. There are no zones: CLUSTER_ZONES
# stays empty.
#
# For brokers beside a Milepost cluster, or on other addresses, in a shell of their own:
#   kafka_format N      writes the config of broker N from the variables of examples/cluster.sh, and formats its directory
#   kafka_serve N       replaces the shell with broker N
#
# Settings: KAFKA_PROPERTIES (additional lines for the brokers' config), KAFKA_SERVER_VERSION (that of java/pom.xml),
# KAFKA_HEAP=512m, KAFKA_LOG_LEVEL=INFO.

. "$(dirname "${BASH_SOURCE[0]}")/../../examples/cluster.sh"

KAFKA_CLASSPATH=$CLUSTER_TARGET/clients/kafka-server${KAFKA_SERVER_VERSION:+-$KAFKA_SERVER_VERSION}.classpath

cluster_build() {
    local pom=$CLUSTER_ROOT/tests/clients/java/pom.xml
    [ "$KAFKA_CLASSPATH" -nt "$pom" ] && return 0
    mkdir -p "$(dirname "$KAFKA_CLASSPATH")"
    mvn -q -B -Dstyle.color=never -f "$pom" -Pserver ${KAFKA_SERVER_VERSION:+"-Dkafka.version=$KAFKA_SERVER_VERSION"} \
        dependency:build-classpath -Dmdep.outputFile="$KAFKA_CLASSPATH"
}

cluster_start_store() {
    CLUSTER_ZONES=
    local n
    for n in $(seq "$CLUSTER_BROKERS"); do kafka_format "$n" || return 1; done
}

cluster_launch_broker() {
    kafka_serve "$1" &
    CLUSTER_PIDS[$1]=$!
}

kafka_format() {
    local n=$1 voter voters=() replication=$((CLUSTER_BROKERS < 3 ? CLUSTER_BROKERS : 3))
    for voter in $(seq "$CLUSTER_BROKERS"); do voters+=("$((${CLUSTER_FIRST_ID:-1} + voter - 1))@${CLUSTER_INTERNAL[voter]}"); done
    mkdir -p "$CLUSTER_DIR/broker-$n" "$CLUSTER_DIR/logs"
    cat >"$CLUSTER_DIR/broker-$n.properties" <<EOF
node.id=$((${CLUSTER_FIRST_ID:-1} + n - 1))
process.roles=broker,controller
listeners=PLAINTEXT://${CLUSTER_KAFKA[n]}${CLUSTER_LISTENERS[n]:-},CONTROLLER://${CLUSTER_INTERNAL[n]}
controller.listener.names=CONTROLLER
controller.quorum.voters=$(IFS=,; echo "${voters[*]}")
log.dirs=$CLUSTER_DIR/broker-$n
broker.rack=az$n
default.replication.factor=$replication
min.insync.replicas=$((replication > 1 ? 2 : 1))
offsets.topic.replication.factor=$replication
transaction.state.log.replication.factor=$replication
transaction.state.log.min.isr=1
share.coordinator.state.topic.replication.factor=$replication
share.coordinator.state.topic.min.isr=1
group.initial.rebalance.delay.ms=0
${KAFKA_PROPERTIES:-}
EOF
    (kafka_java kafka.tools.StorageTool format -t bWlsZXBvc3Qta2Fma2EtMQ -c "$CLUSTER_DIR/broker-$n.properties" \
        --ignore-formatted) >>"$CLUSTER_DIR/logs/format.log" 2>&1
}

kafka_serve() { kafka_java kafka.Kafka "$CLUSTER_DIR/broker-$1.properties" >>"$CLUSTER_DIR/logs/broker-$1.log" 2>&1; }

# Replaces the subshell with Java, so that the process id of the subshell is that of Java.
kafka_java() {
    exec java "-Xmx${KAFKA_HEAP:-512m}" "-Dlog4j2.level=${KAFKA_LOG_LEVEL:-INFO}" -cp "$(cat "$KAFKA_CLASSPATH")" "$@"
}
