# shellcheck shell=bash
# The applications of all_features.sh: its steady load, a burst, a Streams group, a table, and a topic that is purged and restored.

install_applications() {
    install_tables && install_java streams || return
    STREAMS=(java -Xmx512m -XX:TieredStopAtLevel=1 -XX:+UseSerialGC -Dlog4j2.level=WARN
        -cp "$TEST_DIR/classes:$(cat "$STOCK_BUILD/kafka-streams.classpath")")
    javac -d "$TEST_DIR/classes" "${STREAMS[@]: -2}" "$CLUSTER_ROOT"/tests/conformance/streams/*.java
}

create_topic() { # NAME ARGUMENT…
    { milepost topics create --partitions 3 "$@" && milepost acls create --user app --operation all --topic "$1"; } >/dev/null ||
        fail "creating $1"
}

# Before other clients take the CPU time.
prepare_applications() {
    local topic
    for topic in burst events jobs ledger count-{data,keys,buckets}; do create_topic "$topic"; done
    create_topic bulk --config retention.ms=600000
    create_topic dlq.jobs --config errors.deadletterqueue.group.enable=true
    milepost acls create --user app --operation all --prefixed --topic count- --transactional-id count- >/dev/null || fail "ACLs"
    seq 50000 | milepost write ledger || fail "writing the ledger"
    LEDGER=$(records_of ledger) || fail "reading the ledger"
}

start_applications() {
    start_client load "$TABLES_PYTHON/bin/python" "$SCENARIOS/all_features_load.py" "$TEST_DIR/lake/milepost/events" \
        "$CLUSTER_BOOTSTRAP" "${APP[@]}"
    start_client table "$TABLES_BINARY" run events --format json --warehouse "$TEST_DIR/lake" --commit-interval 20s \
        --bootstrap "$CLUSTER_BOOTSTRAP" --command-config "$TEST_DIR/app.properties"
    start_client streams "${STREAMS[@]}" Count "$CLUSTER_BOOTSTRAP" count "$TEST_DIR/streams" group.protocol=streams \
        num.stream.threads=1 commit.interval.ms=2000 security.protocol=SASL_SSL sasl.mechanism=SCRAM-SHA-256 \
        ssl.truststore.type=PEM "ssl.truststore.location=$CA" \
        "sasl.jaas.config=org.apache.kafka.common.security.scram.ScramLoginModule required username=app password=$SECRET;"
}

records_of() ( # TOPIC
    set -o pipefail
    milepost read "$1" --format json --no-direct | sed "s/\"$1\"//" | sort | cksum
)

check_restored_topic() { [ "$(records_of ledger-before)" = "$LEDGER" ] || fail "the restored topic has other records"; }

restore_topic() {
    local before
    before=$(date -u +%FT%TZ)
    milepost topics delete ledger --purge >/dev/null 2>&1 || fail "purging the ledger"
    milepost topics restore ledger --to "$before" --as ledger-before --execute >/dev/null || fail "restoring the ledger"
    check_restored_topic
    echo "$((SECONDS - BEGAN)) s: a topic was purged and restored"
}

# Not with start_client, whose low priority would make the burst too weak.
burst() {
    "$PYTHON" "$SCENARIOS/all_features_burst.py" burst "$CLUSTER_BOOTSTRAP" "${APP[@]}" || fail "the burst"
    milepost topics delete burst >/dev/null || fail "deleting the topic of the burst"
    wait_healthy
    echo "$((SECONDS - BEGAN)) s: the burst has ended"
}

finish_applications() {
    stop_client load && cat "$TEST_DIR/load.out"
    stop_client table
    check_restored_topic
    # Verify has no login.
    milepost acls create --user ANONYMOUS --operation read --prefixed --topic count- --group count >/dev/null || fail "ACLs"
    "${STREAMS[@]}" Verify "${CLUSTER_KAFKA[1]}" count wait 300 || fail "the Streams group is behind"
    stop_client streams 143
    "${STREAMS[@]}" Verify "${CLUSTER_KAFKA[1]}" count check || fail "the results of the Streams group"
}
