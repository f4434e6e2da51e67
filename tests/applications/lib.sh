# shellcheck shell=bash
# Builds the applications of this directory. Their cases use `run_cases` and clusters.py of tests/mirror. To be sourced by bash.
#
# Settings: SECONDS_MAX=600 (for each wait), and those of examples/cluster.sh. Needs a JDK with Maven.
APPLICATIONS_DIR=$(cd "$(dirname "${BASH_SOURCE[0]}")" && pwd)
# shellcheck source=../mirror/lib.sh
. "$APPLICATIONS_DIR/../mirror/lib.sh"
# On a busy machine, Spark needs minutes to start.
export SECONDS_MAX=${SECONDS_MAX:-600}

# Installs a profile of pom.xml, compiles the program, and exports CLASSPATH.
build_application() { # PROFILE SOURCE
    local pom=$APPLICATIONS_DIR/pom.xml libraries=$TOOLS_DIR/$1.classpath
    install_python || fail "installing the Python clients"
    [ "$libraries" -nt "$pom" ] ||
        mvn -q -B -Dstyle.color=never -Dmaven.repo.local="$TOOLS_DIR/maven" -f "$pom" -P"$1" dependency:build-classpath \
            -Dmdep.outputFile="$libraries" -Dmdep.regenerateFile=true || fail "installing $1"
    CLASSPATH=$TEST_DIR/classes:$(cat "$libraries")
    export CLASSPATH
    javac -J-XX:TieredStopAtLevel=1 -J-XX:+UseSerialGC -proc:none -d "$TEST_DIR/classes" "$APPLICATIONS_DIR/$2" || fail "compiling $2"
}

start_milepost() {
    cluster_start "$TEST_DIR/milepost" 3 || fail "starting Milepost"
    # clusters.py needs an address for Kafka, also if no case uses it.
    KAFKA_BOOTSTRAP=$CLUSTER_BOOTSTRAP
}

kill_brokers() {
    kill -9 "${CLUSTER_PIDS[@]:1}" || return
    wait "${CLUSTER_PIDS[@]:1}" || true
} 2>/dev/null

start_brokers() {
    local n
    for n in 1 2 3; do cluster_launch_broker "$n"; done
    cluster_wait_ready
}
