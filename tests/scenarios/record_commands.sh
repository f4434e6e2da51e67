#!/usr/bin/env bash
# Compares `milepost read` with Kafka's console consumer, and `milepost write` with kcat. Then kills an export, and the
# broker of a running `write`. Reads use signed ranges.
#
#   tests/scenarios/record_commands.sh
#
# Settings: PROFILE=dev, OLD_BINARY (brokers of a release without direct reads).
set -u -o pipefail
HERE=$(dirname "${BASH_SOURCE[0]}")
. "$HERE/../lib/test_cluster.sh"
. "$HERE/../clients/lib.sh"
. "$HERE/../clients/install.sh"

milepost() { "$CLUSTER_BIN/milepost" "$@"; }
run_kcat() { timeout 120 kcat -b "$CLUSTER_BOOTSTRAP" "$@"; }
long_lines() { seq -f '%01000.0f' 60000; }

# One producer for each codec. Their transactions overlap, and a third of them abort.
write_transactions() { # TOPIC
    "$STOCK_BUILD/python/bin/python" - "$CLUSTER_BOOTSTRAP" "$1" <<'EOF'
import random, sys
from confluent_kafka import Producer

producers = [
    Producer({"bootstrap.servers": sys.argv[1], "transactional.id": codec, "compression.type": codec})
    for codec in ["none", "gzip", "snappy", "lz4", "zstd"]
]
for producer in producers:
    producer.init_transactions()
for turn in range(3):
    for number, producer in enumerate(producers):
        producer.begin_transaction()
        for n in range(40):
            producer.produce(sys.argv[2], key=f"{number}-{turn * 9 + n}", value="é" * n + random.randbytes(30 * n).hex() or None)
        producer.flush()
    for number, producer in enumerate(producers):
        producer.commit_transaction() if (turn + number) % 3 else producer.abort_transaction()
EOF
}

java_records() { # TOPIC ISOLATION
    java -Xmx256m -XX:TieredStopAtLevel=1 -Dfile.encoding=UTF-8 -Dlog4j2.level=OFF -cp "$(cat "$STOCK_BUILD/kafka-tools.classpath")" \
        org.apache.kafka.tools.consumer.ConsoleConsumer --bootstrap-server "$CLUSTER_BOOTSTRAP" --topic "$1" --partition 0 \
        --offset earliest --isolation-level "$2" --timeout-ms 10000 --property=print.{timestamp,offset,key}=true |
        sed -n 's/^[A-Za-z]*Time://p'
}

own_records() { # TOPIC ISOLATION
    milepost read "$1" --isolation "$2" --json | python3 -c 'import json, sys
for r in map(json.loads, sys.stdin):
    print(r["timestamp"], "Offset:%d" % r["offset"], r["key"], "null" if r["value"] is None else r["value"], sep="\t")'
}

has_records() { same "$(milepost read "$1" --isolation read_uncommitted | wc -l)" "$2"; } # TOPIC COUNT

is_direct() { [ -n "${OLD_BINARY:-}" ] || milepost read "$1" 2>&1 >/dev/null | grep 'read directly'; } # TOPIC

reads_changing_logs() { "$STOCK_BUILD/python/bin/python" "$HERE/changing_logs.py" "$CLUSTER_BIN/milepost" "$CLUSTER_BOOTSTRAP"; }

reads_like_java() { # TOPIC CONFIG RECORDS
    local isolation
    milepost topics create "$1" --partitions 1 --config "$2" --config max.compaction.lag.ms=1000 && write_transactions "$1" || return
    for _ in $(seq 9); do until_true has_records "$1" "$3" && break; done
    has_records "$1" "$3" && until_true is_direct "$1" || return
    for isolation in read_committed read_uncommitted; do
        diff <(java_records "$1" $isolation) <(own_records "$1" $isolation) || return
    done
}

partitions_like_kcat() {
    local topic
    for topic in own kcat; do milepost topics create $topic --partitions 7 || return; done
    seq 1 37 20000 | sed 's/.*/é&:&/' >"$TEST_DIR/keys"
    milepost write own --key-separator : --header a=b --compression snappy <"$TEST_DIR/keys" &&
        run_kcat -P -t kcat -K : -H a=b -X partitioner=murmur2 <"$TEST_DIR/keys" || return
    for topic in own kcat; do run_kcat -C -q -e -t $topic -f '%p %o %k %s %h\n' | sort >"$TEST_DIR/$topic" || return; done
    [ -s "$TEST_DIR/own" ] && diff "$TEST_DIR/own" "$TEST_DIR/kcat"
}

has_started() { [ -n "$(milepost read long --count 1)" ]; }

writes_once_although_its_broker_is_killed() {
    milepost topics create long --partitions 1 || return
    long_lines | milepost write long --bootstrap "${CLUSTER_KAFKA[3]}" &
    local writer=$!
    until_true has_started && kill -0 $writer && kill -KILL "${CLUSTER_PIDS[3]}" && wait $writer &&
        cmp <(long_lines) <(milepost read long)
}

# The quota makes the export slow enough.
continues_a_killed_export() {
    local command=("$CLUSTER_BIN/milepost" read long --format value --output "$TEST_DIR/export")
    echo client.id=slow >"$TEST_DIR/slow.properties"
    milepost quotas set --client-id slow consumer_byte_rate=2MB || return
    "${command[@]}" --command-config "$TEST_DIR/slow.properties" 2>"$TEST_DIR/progress" &
    until_true grep -q 'records exported' "$TEST_DIR/progress" && kill -KILL $! || return
    wait
    "${command[@]}" && cmp <(long_lines) "$TEST_DIR/export/long-0.txt"
}

{ install_kcat && install_java "" && install_python; } || fail "installing the clients"
if [ -n "${OLD_BINARY:-}" ]; then
    # shellcheck disable=SC2034
    CLUSTER_BINARY=('' "$OLD_BINARY" "$OLD_BINARY" "$OLD_BINARY")
else
    export MILEPOST_DIRECT_READS=signed MILEPOST_RESTORE_WINDOW=0s
fi
MILEPOST_COMPACTION_DELAY_MAX=1s MILEPOST_GC_INTERVAL=1s cluster_start "$TEST_DIR/cluster" 3 || fail "starting the cluster"
export MILEPOST_BOOTSTRAP=$CLUSTER_BOOTSTRAP
claim "reads append times like Java" reads_like_java appended message.timestamp.type=LogAppendTime 600
# The committed transactions have 254 distinct keys.
claim "reads a cleaned log like Java" reads_like_java cleaned cleanup.policy=compact 254
[ -n "${OLD_BINARY:-}" ] || claim "reads changing logs" reads_changing_logs
for name in partitions_like_kcat writes_once_although_its_broker_is_killed continues_a_killed_export; do claim $name $name; done
tally record_commands || fail "a command"
