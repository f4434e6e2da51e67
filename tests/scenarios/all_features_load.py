"""The steady load of all_features.sh, until SIGTERM: 2 MB and 770 records a second.

usage: all_features_load.py TABLE MILEPOST PROPERTY=VALUE…

Consumers, also slow ones, and the table must get every record in order. Each rejected record must get a dead letter.
"""

import json
import os
import random
import signal
import sys
import threading
import time
import traceback
from collections import Counter

from confluent_kafka import (
    AcknowledgeType,
    Consumer,
    KafkaException,
    Producer,
    ShareConsumer,
    TopicPartition,
)
from confluent_kafka.admin import (
    AdminClient,
    AlterConfigOpType,
    ConfigEntry,
    ConfigResource,
)
from pyiceberg.table import StaticTable
from waiting import wait_until

MILEPOST = {"bootstrap.servers": sys.argv[2], "log_level": 0} | dict(text.split("=", 1) for text in sys.argv[3:])
PARTITIONS = 3
NOISE = random.Random(1).randbytes(20_000)
# Records a second, and the value of a record's number.
TOPICS = {
    "bulk": (200, lambda n: NOISE[n % 10_000:][:10_000]),
    "events": (500, lambda n: json.dumps({"n": n, "text": f"event {n}"}).encode()),
    "jobs": (20, lambda n: b"%d" % n),
    "count-data": (50, lambda n: n.to_bytes(8, "big")),
}
stopped = threading.Event()


class Sequence:
    """Record n is in partition n % PARTITIONS. Records may repeat only once, after the offset gap of the restore."""

    def __init__(self, name):
        self.name, self.repeated, self.has_gap = name, 0, set()
        self.next_numbers, self.next_offsets = list(range(PARTITIONS)), [0] * PARTITIONS

    def add(self, partition, offset, n):
        expected, expected_offset = self.next_numbers[partition], self.next_offsets[partition]
        if (n, offset) != (expected, expected_offset):
            # A consumer that had read the whole tail has already passed the gap.
            is_restore = offset >= expected_offset and n <= expected and partition not in self.has_gap
            assert is_restore, f"{self.name}: record {n} at {offset} instead of {expected} at {expected_offset}"
            self.has_gap.add(partition)
            self.repeated += (expected - n) // PARTITIONS
        self.next_numbers[partition], self.next_offsets[partition] = n + PARTITIONS, offset + 1

    def count(self):
        return sum(n // PARTITIONS for n in self.next_numbers)


def client(zone, **settings):
    return MILEPOST | {"client.id": f"load,zone={zone}"} | {name.replace("_", "."): value for name, value in settings.items()}


def spawn(function, *args):
    threading.Thread(target=function, args=args, daemon=True).start()


def end_process(_kind, error, _trace, _thread=None):
    traceback.print_exception(error)
    os._exit(1)


def write():
    """Keeps the rates on average. Fails if the brokers are five minutes behind."""
    def refuse(error, _):
        raise KafkaException(error)

    producer = Producer(client("az1", enable_idempotence=True, message_timeout_ms=0, linger_ms=100,
                               delivery_report_only_error=True, queue_buffering_max_messages=230_000))
    written, began = Counter(), time.monotonic()
    while not stopped.wait(0.1):
        for topic, (rate, value) in TOPICS.items():
            for n in range(written[topic], int((time.monotonic() - began) * rate)):
                key = n % (7 * PARTITIONS) if topic == "count-data" else n
                producer.produce(topic, value(n), str(key), n % PARTITIONS, on_delivery=refuse)
                written[topic] += 1
        producer.poll(0)
    assert producer.flush(120) == 0
    print(f"written in {time.monotonic() - began:.0f} s: {dict(written)}")
    return written


def records(topic, zone, pause_seconds=0, start=None):
    """With a pause, the consumer falls behind the caches whenever it has read for as long."""
    consumer = Consumer(client(zone, group_id="unused", enable_auto_commit=False, auto_offset_reset="error",
                               queued_max_messages_kbytes=8000, fetch_queue_backoff_ms=50))
    consumer.assign([start] if start else [TopicPartition(topic, index, 0) for index in range(PARTITIONS)])
    while True:
        stopped.wait(pause_seconds)
        end = time.monotonic() + (pause_seconds or 60)
        while time.monotonic() < end:
            for record in consumer.consume(1000, 0.5):
                assert not record.error(), f"{topic}: {record.error()}"
                yield record


def start_consumer(topic, zone, pause_seconds=0):
    def check():
        for record in records(topic, zone, pause_seconds):
            n = int(record.key())
            assert record.value() == TOPICS[topic][1](n), f"{topic}: record {n} has another value"
            if n < sequence.next_numbers[record.partition()]:
                former = TopicPartition(topic, record.partition(), n // PARTITIONS)
                assert next(records(topic, zone, start=former)).offset() == record.offset(), f"{topic} has record {n} twice"
            sequence.add(record.partition(), record.offset(), n)

    sequence = Sequence(f"{topic} in {zone}")
    spawn(check)
    return topic, sequence


def reject_every_fifth():
    configs = {"errors.deadletterqueue.topic.name": "dlq.jobs", "errors.deadletterqueue.copy.record.enable": "true",
               "share.auto.offset.reset": "earliest"}
    entries = [ConfigEntry(*config, incremental_operation=AlterConfigOpType.SET) for config in configs.items()]
    admin, group = AdminClient(MILEPOST), ConfigResource("group", "workers", incremental_configs=entries)
    admin.incremental_alter_configs([group])[group].result(120)
    consumer = ShareConsumer(client("az3", group_id="workers", share_acknowledgement_mode="explicit"))
    consumer.subscribe(["jobs"])
    while True:
        time.sleep(0.5)
        try:
            for record in consumer.poll(1):
                consumer.acknowledge(record, AcknowledgeType.ACCEPT if int(record.key()) % 5 else AcknowledgeType.REJECT)
        except KafkaException as error:
            print(f"share consumer: {error}", file=sys.stderr)


def table_rows():
    sequence, columns = Sequence("the table"), ("_kafka_partition", "_kafka_offset", "n", "_kafka_error")
    rows = StaticTable.from_metadata(sys.argv[1]).scan(selected_fields=columns).to_arrow().sort_by("_kafka_offset")
    for partition, offset, n, error in zip(*(rows[name].to_pylist() for name in columns), strict=True):
        if error:
            assert error.startswith("gap:"), error
        else:
            sequence.add(partition, offset, n)
    return sequence.count()


def main():
    signal.signal(signal.SIGTERM, lambda *_: stopped.set())
    sys.excepthook, threading.excepthook = end_process, lambda args: end_process(*args)
    consumers = [start_consumer("bulk", "az1"), start_consumer("bulk", "az3", 45), start_consumer("events", "az2", 120)]
    letters = set()
    spawn(reject_every_fifth)
    spawn(letters.update, (int(record.value()) for record in records("dlq.jobs", "az3")))
    written = write()
    consumers.append(start_consumer("events", "az1"))
    for topic, sequence in consumers:
        wait_until(sequence.count, f"all records of {sequence.name}", 300, accept=written[topic].__eq__)
        print(f"{sequence.name}: {sequence.count()} records, {sequence.repeated} read again after the restore")
    assert consumers[-1][1].repeated == 0, "the topic has records twice"
    rejected = set(range(0, written["jobs"], 5))
    wait_until(lambda: len(rejected - letters), "all dead letters", 300, accept=lambda missing: missing == 0)
    rows = wait_until(table_rows, "all rows", 300, pause=10, accept=written["events"].__eq__)
    print(f"dead letters for {len(letters)} records, of which {len(rejected)} were rejected; {rows} records in the table", flush=True)
    os._exit(0)


main()
