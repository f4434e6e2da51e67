"""The burst of all_features.sh: for a minute, a default producer in each zone offers more than the cluster takes.

usage: all_features_burst.py TOPIC MILEPOST PROPERTY=VALUE…

The producers have no idempotence. None may get an error, every record must be stored, and at most 5 % may be repeated.
"""

import random
import sys
import time
from concurrent.futures import ThreadPoolExecutor

from confluent_kafka import Consumer, KafkaError, Producer, TopicPartition

TOPIC, ZONES, PARTITIONS, SECONDS = sys.argv[1], ["az1", "az2", "az3"], 3, 60
MILEPOST = {"bootstrap.servers": sys.argv[2], "log_level": 0} | dict(text.split("=", 1) for text in sys.argv[3:])
VALUE = random.Random(1).randbytes(2000)


def write(zone):
    """Returns the number of records."""
    errors, written, was_full = [], 0, False
    producer = Producer(MILEPOST | {"client.id": f"burst,zone={zone}", "delivery.report.only.error": True,
                                    "on_delivery": lambda error, _: errors.append(error)})
    end = time.monotonic() + SECONDS
    while time.monotonic() < end:
        try:
            producer.produce(TOPIC, VALUE, f"{zone} {written}")
            written += 1
        except BufferError:
            was_full = True
            producer.poll(0.1)
    assert producer.flush(330) == 0 and not errors, f"{zone}: {len(errors)} records failed: {errors[:1]}"
    assert was_full, f"{zone}: the load did not exceed the capacity"
    return written


def stored_keys():
    consumer = Consumer(MILEPOST | {"group.id": "unused", "enable.auto.commit": False, "enable.partition.eof": True,
                                    "client.id": "burst,zone=az1"})
    consumer.assign([TopicPartition(TOPIC, index, 0) for index in range(PARTITIONS)])
    ended = set()
    while len(ended) < PARTITIONS:
        record = consumer.poll(120)
        assert record is not None, "no record within 120 s"
        if record.error():
            assert record.error().code() == KafkaError._PARTITION_EOF, record.error()
            ended.add(record.partition())
        else:
            assert record.value() == VALUE, f"{record.key()} has another value"
            yield record.key().decode()


def main():
    began = time.monotonic()
    with ThreadPoolExecutor(len(ZONES)) as pool:
        counts = dict(zip(ZONES, pool.map(write, ZONES), strict=True))
    seconds, written, stored = time.monotonic() - began, sum(counts.values()), list(stored_keys())
    assert set(stored) == {f"{zone} {n}" for zone, count in counts.items() for n in range(count)}, "the topic has other records"
    print(f"burst: {written * len(VALUE) / 1e6:.0f} MB in {seconds:.0f} s; {len(stored) - written} of {written} records repeated")
    assert len(stored) <= 1.05 * written


main()
