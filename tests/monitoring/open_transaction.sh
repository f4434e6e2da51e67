#!/usr/bin/env bash
# An open transaction stops a group. The console of every broker names it, metrics have its age, and the log has its
# timeout and the rebalance of the group. The group keeps its series of lag in a cluster with over 10,000 partitions.
#
#   tests/monitoring/open_transaction.sh
set -u
. "$(dirname "${BASH_SOURCE[0]}")/../lib/test_cluster.sh"
. "$(dirname "${BASH_SOURCE[0]}")/../clients/install.sh"

eventually() { # COMMAND…
    local deadline=$((SECONDS + 120))
    until "$@"; do
        [ "$SECONDS" -lt "$deadline" ] || fail "$*"
        sleep 1
    done
}
page_has() { curl -fs "http://${CLUSTER_METRICS[$1]}/$2" | grep -qF "$3"; } # BROKER PATH TEXT
metric_is() { test "$(metric_sum "$1")" "${@:2}"; }                         # NAME COMPARISON NUMBER
logged() { grep -q "$1" "$TEST_DIR"/logs/broker-*.log; }
create() { "$CLUSTER_BIN/milepost" topics create "$1" --partitions "$2" --bootstrap "$CLUSTER_BOOTSTRAP" || fail "creating $1"; }

install_python || fail "installing the Python clients"
cluster_start "$TEST_DIR" 3 || fail "starting the cluster"
create orders 1
"$STOCK_BUILD/python/bin/python" - "$CLUSTER_BOOTSTRAP" <<'PYTHON' || fail "the clients"
import sys
from confluent_kafka import Consumer, Producer

cluster = {"bootstrap.servers": sys.argv[1]}
plain = Producer(cluster)
plain.produce("orders", b"read")
assert plain.flush(60) == 0
consumer = Consumer(cluster | {"group.id": "billing", "auto.offset.reset": "earliest"})
consumer.subscribe(["orders"])
consumer.commit(consumer.poll(60), asynchronous=False)
consumer.close()
stuck = Producer(cluster | {"transactional.id": "<stuck>", "transaction.timeout.ms": 60000})
stuck.init_transactions(60)
stuck.begin_transaction()
stuck.produce("orders", b"open")
assert stuck.flush(60) == 0
PYTHON

eventually metric_is last_stable_offset_lag -eq 1
eventually metric_is transaction_open_seconds -ge 30
for n in 1 2 3; do
    eventually page_has "$n" 'api/v1/group?name=billing' '"transactional_id":"<stuck>"'
    eventually page_has "$n" 'group?name=billing' '&lt;stuck&gt;'
done
eventually logged 'rebalance started.*billing'
eventually logged 'transaction timed out.*<stuck>'
eventually metric_is last_stable_offset_lag -eq 0
eventually metric_is transaction_open_seconds -eq 0

create wide 10000
eventually page_has 1 metrics/cluster 'milepost_cluster_omitted{kind="partition"} 10'
eventually page_has 1 metrics/cluster 'kafka_consumergroup_lag{consumergroup="billing",partition="0",topic="orders"} 2'
