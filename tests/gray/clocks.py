"""A wrong clock must delete nothing, and leave no lasting time."""

import json
import time

from cluster import zone_of
from confluent_kafka import Producer
from waiting import wait_until


def write(cluster, producer, prefix):
    errors = []
    for n in cluster.all:
        producer.produce(f"{prefix}{n}", b"x", on_delivery=lambda error, _: errors.append(error))
    producer.flush(20)
    assert errors == [None] * len(cluster.all), errors


def wrong_clock(error_seconds):
    def fault(cluster, victim):
        zone = zone_of(victim)
        for prefix, config in ("stamped", "message.timestamp.type=LogAppendTime"), ("short", "retention.ms=8000"):
            for n in cluster.all:
                cluster.must(f"topics create {prefix}{n} --config {config}")
        for words in "create before", "create during", "delete before":
            cluster.must(f"topics {words}")
        plain = Producer(cluster.client(zone, enable_idempotence=True))
        transactional = Producer(cluster.client(zone, transactional_id="clock"))
        transactional.init_transactions(20)

        cluster.shim(victim, clock_seconds=error_seconds)
        cluster.must("topics delete during", via=victim)
        write(cluster, plain, "stamped")
        transactional.begin_transaction()
        write(cluster, transactional, "short")
        transactional.commit_transaction(20)
        write(cluster, plain, "short")
        cluster.healed.wait()
        cluster.shim(victim)

        for topic in "before", "during":
            cluster.must(f"topics undelete {topic}")
        write(cluster, plain, "stamped")
        ages = [time.time() - record.timestamp()[1] / 1000 for record in cluster.read(zone, [(f"stamped{n}", 0) for n in cluster.all])]
        assert len(ages) == 2 * len(cluster.all) and all(-5 < age < 120 for age in ages), f"ages of appended records: {ages}"
        wait_until(lambda: not cluster.read(zone, [(f"short{n}", 0) for n in cluster.all]), "retention after a marker", 30)
        point = json.loads(cluster.must(f"restore --verify --store {cluster.store} --to 3s --json"))["time_ms"] / 1000
        assert abs(time.time() - point) < 30, "the restore point is not recent"

    return fault


def recover_from_future_times(cluster):
    """A single broker cannot notice its wrong clock. Records that a producer has dated in the future must stay."""
    configs = {"stamped": "message.timestamp.type=LogAppendTime", "marked": "cleanup.policy=delete"}
    configs["dated"] = f"message.timestamp.after.max.ms={1 << 50}"
    for prefix, config in configs.items():
        cluster.must(f"topics create {prefix}1 --partitions 1 --config {config} --config retention.ms=-1")
    plain = Producer(cluster.client("az1"))
    transactional = Producer(cluster.client("az1", transactional_id="clock"))
    transactional.init_transactions(20)
    plain.produce("dated1", b"x", timestamp=int(time.time() + 86400) * 1000)

    def write_with_wrong_clock():
        cluster.shim(1, clock_seconds=600)
        write(cluster, plain, "stamped")
        transactional.begin_transaction()
        write(cluster, transactional, "marked")
        transactional.commit_transaction(20)
        time.sleep(1)  # for the marker
        cluster.shim(1)
        write(cluster, plain, "marked")

    def is_compacted(prefix):
        return json.loads(cluster.must(f"topics describe {prefix}1 --json"))["partitions"][0]["levels"][0] == 0

    write_with_wrong_clock()
    wait_until(lambda: all(map(is_compacted, configs)), "extents", 150, pause=3)
    write_with_wrong_clock()
    for prefix in configs:
        cluster.must(f"topics alter {prefix}1 --config retention.ms=8000")
    wait_until(lambda: not cluster.read("az1", [("stamped1", 0), ("marked1", 0)]), "retention", 60, pause=2)
    write(cluster, plain, "stamped")
    (record,) = cluster.read("az1", [("stamped1", 0)])
    assert abs(time.time() - record.timestamp()[1] / 1000) < 30
    assert cluster.read("az1", [("dated1", 0)])
