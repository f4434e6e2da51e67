# shellcheck shell=bash
# Part of stored_cluster.sh: a restored topic, dead letters that wait, a Streams group, and the configs and ACLs of format level 3.
# Only recording needs a JDK with Maven.

prints() { milepost "${@:2}" | tr -s ' \n' ' ' | tee /dev/stderr | grep -E "$1"; } # PATTERN ARGUMENT…
allow_letters() { milepost topics alter dlq.jobs --config "errors.deadletterqueue.group.enable=$1"; }
has_letters() { milepost read dlq.jobs | sort -nu | cmp - <(seq 5 5 100); }
has_streams_group() { prints '[Ss]treams.* count-data 0 100 ' groups describe count; }

record_streams_group() {
    local path
    install_java streams || fail "installing Kafka Streams"
    path=$TEST_DIR/classes:$(cat "$STOCK_BUILD/kafka-streams.classpath")
    javac -d "$TEST_DIR/classes" -cp "$path" "$HERE"/../conformance/streams/*.java || fail "compiling the application"
    create count-data && create count-keys && create count-buckets
    java -cp "$path" Generate "$CLUSTER_BOOTSTRAP" count 100 100 || fail "writing its input"
    # It is killed, so that the group keeps its members.
    timeout -s KILL 60 java -cp "$path" Count "$CLUSTER_BOOTSTRAP" count "$TEST_DIR/streams" group.protocol=streams
    eventually has_streams_group
}

record_level_3() {
    local before
    install_python || fail "installing the clients"
    create purged && append purged 1 100
    create jobs && append jobs 1 100
    create dlq.jobs && allow_letters true
    "$STOCK_BUILD/python/bin/python" "$HERE/reject_jobs.py" "$CLUSTER_BOOTSTRAP" || fail "rejecting records"
    create typed --config milepost.value.schema.ids=17
    milepost config set offset.metadata.max.bytes=1234 || fail "setting a limit"
    milepost acls create --user alice --operation read --topic jobs --host 192.0.2.0/24 || fail "creating an ACL"
    before=$(date -u +%FT%TZ)
    record_streams_group
    milepost topics delete purged --purge || fail "purging the topic"
    milepost topics restore purged --to "$before" --as restored --execute || fail "restoring the topic"
}

check_level_3() {
    eventually has_records restored 100
    eventually has_streams_group
    eventually prints count-data read __consumer_offsets --format json
    eventually prints 'offset.metadata.max.bytes cluster 1234' config get
    eventually prints 192.0.2.0/24 acls list
    eventually prints 'milepost.value.schema.ids.17' topics describe typed
    eventually has_records dlq.jobs 0
    eventually allow_letters true
    eventually has_letters
}
