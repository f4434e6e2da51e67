"""Writes and deletes keys of a compacted topic until SIGTERM. Then the topic must have the last value of every key, and
log cleaning must have removed most others.

usage: compacted_topic.py BOOTSTRAP [PROPERTY=VALUE…]
"""

import random
import signal
import sys
import threading

from confluent_kafka import Consumer, Producer
from confluent_kafka.admin import AdminClient, NewTopic

from soak_load import read_partition

TOPIC, PARTITIONS = "compacted", 3
# The keys in use change with time, so that the last values of most keys go through many cleaning passes.
KEYS_IN_USE, RECORDS_PER_KEY = 50, 20


def write(config):
    """Returns the last value of each key, and the number of records."""
    stopped = threading.Event()
    signal.signal(signal.SIGTERM, lambda *_: stopped.set())
    producer = Producer(config | {"enable.idempotence": True})
    latest, results, count = {}, [], 0
    while not stopped.wait(0.005):
        key = b"%d" % (count // RECORDS_PER_KEY + random.randrange(KEYS_IN_USE))
        latest[key] = None if random.random() < 0.1 else b"%d" % count
        producer.produce(TOPIC, latest[key], key, on_delivery=lambda error, _: results.append(error))
        producer.poll(0)
        count += 1
    # Readers wait for the last offset, so it must not be a tombstone.
    for partition in range(PARTITIONS):
        producer.produce(TOPIC, b"end", b"end", partition)
    if producer.flush(120) or any(results):
        sys.exit(f"records were not acknowledged: {set(map(str, filter(None, results)))}")
    return latest, count


def main(bootstrap, *properties):
    config = {"bootstrap.servers": bootstrap, "log_level": 0} | dict(text.split("=", 1) for text in properties)
    admin = AdminClient(config)
    cleaning = {"cleanup.policy": "compact", "min.cleanable.dirty.ratio": "0.01", "delete.retention.ms": "5000"}
    admin.create_topics([NewTopic(TOPIC, PARTITIONS, config=cleaning)])[TOPIC].result()
    latest, written = write(config)
    consumer = Consumer(config | {"group.id": "compacted", "enable.auto.commit": False})
    records = [record for partition in range(PARTITIONS) for record in read_partition(consumer, TOPIC, partition)]
    found = {record.key(): record.value() for record in records}
    wrong = [key for key, value in latest.items() if found.get(key) != value]
    print(f"compacted topic: {written} records written, {len(records)} left, {len(wrong)} of {len(latest)} keys wrong")
    sys.exit(bool(wrong) or len(records) > written / 2)


if __name__ == "__main__":
    main(*sys.argv[1:])
