"""A producer and two consumers of librdkafka. tests/scenarios/restore_clients.py describes the output.

usage: restore.py BOOTSTRAP STOP_FILE
"""

import os
import sys
import threading
import time

from confluent_kafka import Consumer, Producer, TopicPartition

TOPIC, PARTITIONS, PAUSE_SECONDS = "librdkafka", 2, 0.025
COMMON = {"bootstrap.servers": sys.argv[1], "client.id": "librdkafka,zone=az2"}


def write(line):
    """Unlike `print`, does not mix the lines of threads."""
    os.write(sys.stdout.fileno(), f"{line}\n".encode())


def report(role, error, message):
    if error:
        write(f"error {role} {error}")
    else:
        offset = -1 if message.offset() is None else message.offset()
        write(f"{role} {message.partition()} {offset} {message.value().decode()}")


def consume(role):
    settings = {"auto.offset.reset": "error", "auto.commit.interval.ms": 500, "check.crcs": True}
    consumer = Consumer(COMMON | settings | {"group.id": TOPIC, "enable.auto.commit": role == "group"})
    if role == "group":
        consumer.subscribe([TOPIC])
    else:
        consumer.assign([TopicPartition(TOPIC, partition, 0) for partition in range(PARTITIONS)])
    while True:
        if (message := consumer.poll(1)) is not None:
            report(role, message.error(), message)


def produce():
    producer, sent = Producer(COMMON | {"enable.idempotence": True, "linger.ms": 50}), 0
    while not os.path.exists(sys.argv[2]):
        producer.produce(TOPIC, str(sent), partition=sent % PARTITIONS, on_delivery=lambda *r: report("producer", *r))
        sent += 1
        producer.poll(0)
        time.sleep(PAUSE_SECONDS)
    producer.flush()
    write(f"sent {sent}")


for name in ["assigned", "group"]:
    threading.Thread(target=consume, args=[name]).start()
produce()
