"""Starts of brokers while the store is down, and the last copy of journal records."""

import os
import shutil
import signal
import time

from clocks import write
from cluster import RELAY, STORE, ZONES, http
from confluent_kafka import Consumer, Producer, TopicPartition
from waiting import wait_until


def restart_in_turn(cluster, _):
    cluster.drop(cluster.all, [0], f"tcp dport {STORE}")
    for n, how in zip(cluster.all, [signal.SIGKILL, signal.SIGTERM, signal.SIGKILL], strict=True):
        time.sleep(40)
        cluster.restart(n, how=how)
    assert not cluster.healed.is_set()
    # No memory has the first records now. The requests behind their Fetch must not wait for the store.
    reader = Consumer(cluster.client(ZONES[0], group_id="behind"))
    reader.assign([TopicPartition("regional1", 0, 0)])
    for _ in range(10):
        assert reader.poll(1) is None
        reader.get_watermark_offsets(TopicPartition("regional1", 0), timeout=8)
    assert len(cluster.logged("starting without the object store")) == len(cluster.all)


def create_topics(cluster, kind):
    for n in cluster.all:
        cluster.must(f"topics create {kind}{n} --partitions 1 --config milepost.storage.class={kind}")
    producer = Producer(cluster.client(ZONES[0], enable_idempotence=True))
    write(cluster, producer, kind)
    return producer


def expect_records(cluster, kind, count):
    for zone in ZONES:
        assert len(cluster.read(zone, [(f"{kind}{n}", 0) for n in cluster.all])) == count * len(cluster.all)


def expect_exits(cluster, brokers, reason):
    assert [cluster.processes[n].wait(90) for n in brokers] == [1] * len(brokers)
    assert cluster.logged(reason)


def continue_without_store(cluster):
    producers = {kind: create_topics(cluster, kind) for kind in ("regional", "journal")}
    group = Consumer(cluster.client(ZONES[0], group_id="g"))
    group.commit(offsets=[TopicPartition("regional1", 0, 0)], asynchronous=False)
    time.sleep(2)  # the first segment is stored
    cluster.is_relay_down = True
    write(cluster, producers["journal"], "journal")
    expect_records(cluster, "regional", 1)
    expect_records(cluster, "journal", 2)
    for n in cluster.all:
        cluster.restart(n)
    group.commit(offsets=[TopicPartition("regional1", 0, 1)], asynchronous=False)
    assert "object store fail" in cluster.problems()
    cluster.is_relay_down = False
    time.sleep(1)
    cluster.is_relay_down = True
    cluster.restart(1)
    cluster.expire_keys(*cluster.all)
    cluster.is_relay_down = False
    time.sleep(4)
    cluster.heal()
    for kind, count in ("regional", 2), ("journal", 3):
        write(cluster, producers[kind], kind)
        expect_records(cluster, kind, count)
    cluster.must(f"audit --store {cluster.store}")


def start_from_old_disks(cluster):
    producer = create_topics(cluster, "regional")
    cluster.stop_brokers(*cluster.all)
    for n in cluster.all:
        shutil.copytree(cluster.directory / f"broker-{n}", cluster.directory / f"other-{n}")
    cluster.restart(*cluster.all)
    write(cluster, producer, "regional")

    def swap_disks(*brokers):
        cluster.stop_brokers(*brokers)
        for n in brokers:
            for source, target in ("broker", "aside"), ("other", "broker"), ("aside", "other"):
                (cluster.directory / f"{source}-{n}").rename(cluster.directory / f"{target}-{n}")
            cluster.start_broker(n)

    starts = len(cluster.logged("accepting clients"))
    cluster.is_relay_down = True
    swap_disks(1)
    expect_exits(cluster, [1], "is an old copy")
    swap_disks(2, 3)
    cluster.start_broker(1)
    expect_exits(cluster, cluster.all, "waiting for the object store")
    assert len(cluster.logged("accepting clients")) == starts
    cluster.is_relay_down = False
    swap_disks(*cluster.all)
    cluster.wait_for_ready(*cluster.all)
    expect_records(cluster, "regional", 2)


def start_with_wrong_store(cluster):
    producer = create_topics(cluster, "journal")
    cluster.stop_brokers(3)
    cluster.start_broker(3, store=f"s3://gray/c?endpoint=http://127.0.0.1:{STORE + 2}")
    expect_exits(cluster, [3], "waiting for the object store")
    cluster.restart(3)

    cluster.is_relay_down = True
    write(cluster, producer, "journal")
    cluster.stop_brokers(1)
    cluster.start_broker(1, store=cluster.store.replace("gray/c", "gray/typo"))
    cluster.wait_for_ready(1)
    cluster.is_relay_down = False
    expect_exits(cluster, [1], "wrong store")
    assert list(cluster.directory.glob("broker-1/journal/*")), "the journal went to the wrong bucket"
    cluster.restart(1)
    expect_records(cluster, "journal", 2)


def start_with_failing_operation(cluster):
    """While only PUTs fail, the journal still works. A broker that has not checked its bucket must hold no second copy."""
    producer = create_topics(cluster, "journal")
    http(0, STORE, "/_milepost/faults", {"operation": "delete", "rate": 1, "fault": "slow_down"}, "POST")
    cluster.stop_brokers(2)
    cluster.start_broker(2)
    expect_exits(cluster, [2], "waiting for the object store")
    http(0, STORE, "/_milepost/faults", {"operation": "put", "rate": 1, "fault": "slow_down"}, "POST")
    cluster.restart(2)
    producer.produce("journal1", b"x")
    producer.flush(3)
    assert not list(cluster.directory.glob("broker-2/journal/*"))
    http(0, STORE, "/_milepost/faults", method="DELETE")
    assert producer.flush(30) == 0


def start_after_restore(cluster):
    """The restore reaches the store, and the brokers do not."""
    create_topics(cluster, "regional")
    cluster.drop(cluster.all, [0], f"tcp dport {RELAY}")
    restore = f"restore --execute --force --store {cluster.store}"
    assert (result := cluster.command(restore, seconds=90)).returncode == 0, result.stderr
    cluster.restart(1)
    results = []
    stale = Producer(cluster.client(ZONES[0], message_timeout_ms=15000))
    stale.produce("regional1", b"x", on_delivery=lambda error, _: results.append(error))
    stale.flush(2)
    cluster.reconnect()
    expect_exits(cluster, cluster.all, "the cluster was restored")
    stale.flush(20)
    assert results[0], "the replaced cluster has acknowledged a record"
    cluster.restart(*cluster.all)
    expect_records(cluster, "regional", 1)


def store_short_copy_first(cluster):
    """Power fails, and the writer's disk loses synced bytes. Compaction stores the records again, from the backup's file."""
    producer = create_topics(cluster, "journal")
    cluster.is_relay_down = True
    for _ in range(8):
        write(cluster, producer, "journal")
    cluster.stop_brokers(*cluster.all)
    cluster.is_relay_down = False
    file = max(cluster.directory.glob("broker-1/journal/*"), key=os.path.getsize)
    os.truncate(file, file.stat().st_size // 2)
    cluster.start_broker(1)
    wait_until(lambda: not file.exists(), "the upload of the short copy", 30)
    cluster.restart(2, 3)
    expect_records(cluster, "journal", 9)
    audit = f"audit --store {cluster.store}"
    assert cluster.command(audit).returncode == 1
    wait_until(lambda: cluster.command(audit).returncode == 0, "compaction", 150, pause=5)
    (kept,) = cluster.directory.glob("broker-2/journal/*")
    kept.unlink()
    cluster.restart(*cluster.all)
    expect_records(cluster, "journal", 9)


SCENARIOS = [continue_without_store, start_from_old_disks, start_with_wrong_store, start_with_failing_operation,
             start_after_restore, store_short_copy_first]
