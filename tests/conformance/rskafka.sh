#!/usr/bin/env bash
# The tests of rskafka, a client with its own implementation of the protocol and the batch format.
set -u
. "$(dirname "${BASH_SOURCE[0]}")/lib.sh"
export TEST_SECONDS_MAX=${TEST_SECONDS_MAX:-120}

# The version of rsasl in its lock file does not compile with current versions of Rust.
newer_rsasl() { (cd "$CONFORMANCE_BUILD/rskafka" && cargo update --quiet -p rsasl --precise 2.3.1); }

{ crate_source rskafka 0.6.0 && newer_rsasl && programs=$(crate_tests rskafka client consumer produce_consume producer); } ||
    fail "building rskafka's tests"
[ -z "${BUILD_ONLY:-}" ] || exit 0
quick client.test_plain client.test_topic_crud client.test_produce_empty client.test_consume_empty client.test_get_offset \
    client.test_produce_consume_size_cutoff client.test_delete_records consumer.test_stream_consumer_start_at_0 \
    consumer.test_stream_consumer_offset_out_of_range produce_consume.test_produce_rskafka_consume_rskafka_zstd \
    produce_consume.test_produce_rskafka_consume_rdkafka_lz4 producer.test_batch_producer
# One test waits for a topic that does not exist, with an old Metadata request that would create it. Another connects to
# port 9000 and expects that nothing listens there.
export MILEPOST_AUTO_CREATE_TOPICS=false KAFKA_PROPERTIES=auto.create.topics.enable=false CLUSTER_PORTS_FROM=9400
begin rskafka 1 0
# Without the Java client half of the interoperability tests would pass without doing anything.
export TEST_INTEGRATION=1 TEST_JAVA_INTEROPT=1 TEST_BROKER_IMPL=kafka KAFKA_CONNECT=$CLUSTER_BOOTSTRAP
# shellcheck disable=SC2086 # the paths of programs have no blanks
rust_tests $programs
end
