"""Each rejected record reaches the dead letter topic, through kills of all leaders and an outage of the store."""

import threading
import time

from cluster import HTTP, ZONES, http, spawn
from confluent_kafka import AcknowledgeType, KafkaException, Producer, ShareConsumer
from confluent_kafka.admin import (
    AdminClient,
    AlterConfigOpType,
    ConfigEntry,
    ConfigResource,
)
from waiting import wait_until

RECORDS, PARTITIONS = 9000, 3
GROUP_CONFIGS = {
    "errors.deadletterqueue.topic.name": "dlq.jobs",
    "errors.deadletterqueue.copy.record.enable": "true",
    "share.auto.offset.reset": "earliest",
}


def prepare(cluster, group_configs=GROUP_CONFIGS):
    cluster.must(f"topics create jobs --partitions {PARTITIONS}")
    cluster.must("topics create dlq.jobs --partitions 2 --config errors.deadletterqueue.group.enable=true")
    configs = [ConfigEntry(name, value, incremental_operation=AlterConfigOpType.SET) for name, value in group_configs.items()]
    admin = AdminClient(cluster.client(ZONES[0]))
    for future in admin.incremental_alter_configs([ConfigResource("group", "workers", incremental_configs=configs)]).values():
        future.result(60)
    producer = Producer(cluster.client(ZONES[0], enable_idempotence=True, batch_num_messages=20, compression_type="lz4"))
    for n in range(RECORDS):
        producer.produce("jobs", f"{n % PARTITIONS}-{n // PARTITIONS}", partition=n % PARTITIONS)
    assert producer.flush(120) == 0


def reject_every_third(cluster, seen, stop):
    config = cluster.client(ZONES[0], group_id="workers", share_acknowledgement_mode="explicit", max_poll_records=20)
    consumer = ShareConsumer(config)
    consumer.subscribe(["jobs"])
    while not stop.wait(0.12):
        try:
            for record in consumer.poll(0.5):
                consumer.acknowledge(record, AcknowledgeType.ACCEPT if record.offset() % 3 else AcknowledgeType.REJECT)
                seen.add(record.value())
        except KafkaException as error:
            print(error)


def waiting(cluster):
    lines = (line for n in cluster.all for line in http(n, HTTP, "/metrics").splitlines())
    return sum(int(line.split()[1]) for line in lines if line.startswith("milepost_dead_letters_waiting"))


def dead_letters(cluster):
    prepare(cluster)
    seen, stop = set(), threading.Event()
    spawn(reject_every_third, cluster, seen, stop)
    for n in cluster.all:
        wait_until(lambda count=len(seen) + 200: len(seen) > count, "more records", 90)  # noqa: B008
        cluster.restart(n)
    wait_until(lambda count=len(seen) + 200: len(seen) > count, "more records", 90)  # noqa: B008
    cluster.is_relay_down = True
    wait_until(lambda: waiting(cluster) > 0, "letters that wait for the store", 60)
    time.sleep(35)  # a write times out
    kept = waiting(cluster)
    assert kept > 0
    for n in cluster.all:
        cluster.restart(n)
    cluster.is_relay_down = False

    def read():
        return cluster.read(ZONES[1], [("dlq.jobs", 0), ("dlq.jobs", 1)])

    expected = {f"{p}-{offset}".encode() for p in range(PARTITIONS) for offset in range(0, RECORDS // PARTITIONS, 3)}
    wait_until(lambda: {letter.value() for letter in read()} >= expected, "all letters", 240, pause=5)
    stop.set()
    letters = read()
    for letter in letters:
        partition, offset = (int(dict(letter.headers())[f"__dlq.errors.{name}"]) for name in ("partition", "offset"))
        assert (letter.value().decode(), letter.partition(), offset % 3) == (f"{partition}-{offset}", partition % 2, 0)
    print(f"{len(letters)} letters for {len(expected)} rejected records; {kept} waited through the outage")


def share_reads_hang(cluster):
    """Records that cannot be read use up no delivery."""
    prepare(cluster, GROUP_CONFIGS | {"share.record.lock.duration.ms": "15000"})
    # The first request for a coordinator creates a topic, which needs the store.
    admin = AdminClient(cluster.client(ZONES[0]))
    wait_until(lambda: admin.describe_consumer_groups(["other"])["other"].result(60), "a coordinator", 90, retry_on=KafkaException)
    cluster.restart(*cluster.all)
    cluster.store_delay = lambda _: 40
    consumer = ShareConsumer(cluster.client(ZONES[0], group_id="workers", max_poll_records=RECORDS))
    consumer.subscribe(["jobs"])
    end = time.monotonic() + 55
    while time.monotonic() < end:
        assert not consumer.poll(1)
    cluster.store_delay = lambda _: 0
    assert {record.delivery_count() for record in wait_until(lambda: consumer.poll(1), "records", 120)} == {1}
