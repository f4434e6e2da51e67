# shellcheck shell=bash
# Installs Kafka's test jars, compiles the harness and patches Kafka's classes, each once. To be sourced by bash, after
# examples/cluster.sh.
KAFKA_TESTS_DIR=$(cd "$(dirname "${BASH_SOURCE[0]}")" && pwd)
KAFKA_TESTS_BUILD=$CLUSTER_TARGET/conformance/kafka
# Little code runs often enough to pay for the optimizing compiler.
CHEAP_JVM=(-XX:TieredStopAtLevel=1 -XX:+UseSerialGC)

install_kafka_tests() {
    local jars=$KAFKA_TESTS_BUILD/classpath classes=$KAFKA_TESTS_BUILD/classes
    mkdir -p "$KAFKA_TESTS_BUILD"
    if [ ! "$jars" -nt "$KAFKA_TESTS_DIR/pom.xml" ]; then
        rm -f "$jars" # Maven does not write an unchanged file
        MAVEN_OPTS="${MAVEN_OPTS:-} ${CHEAP_JVM[*]}" mvn -q -B -Dstyle.color=never -f "$KAFKA_TESTS_DIR/pom.xml" \
            dependency:build-classpath -Dmdep.outputFile="$jars" || return
    fi
    [[ -e $classes/built && -z $(find "$KAFKA_TESTS_DIR/src" "$jars" -newer "$classes/built") ]] && return
    rm -rf "$classes"
    javac "${CHEAP_JVM[@]/#/-J}" -proc:none -d "$classes/own" -cp "$(cat "$jars")" "$KAFKA_TESTS_DIR"/src/*.java &&
        java "${CHEAP_JVM[@]}" -cp "$classes/own:$(cat "$jars")" harness.Patches "$classes" && touch "$classes/built"
}

# The patched classes stand before the jars, and hide the originals.
kafka_tests_classpath() { # TARGET
    echo "$KAFKA_TESTS_BUILD/classes/$1:$KAFKA_TESTS_BUILD/classes/own:$(cat "$KAFKA_TESTS_BUILD/classpath")"
}
