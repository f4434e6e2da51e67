"""Writes and reads with librdkafka until it is stopped by tests/lib/bounce_clients.sh. Prints its progress five times per second.

usage: bounce.py BOOTSTRAP TOPIC ZONE RECORDS_PER_SECOND

The environment can have the settings for TLS and SASL that tests/scenarios/secured_clients.sh describes.
"""

import signal
import sys
import threading
import time

from confluent_kafka import Consumer, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, NewTopic
from secured import security_settings

PARTITIONS = 3
PATIENCE_SECONDS = 60


def main(bootstrap, topic, zone, per_second):
    common = security_settings()
    common |= {"bootstrap.servers": bootstrap, "client.id": f"librdkafka,zone={zone}", "client.rack": zone}
    counts = {"acked": 0, "read": 0, "failed": 0}
    numbers = {"acked": set(), "read": set()}
    stopping, draining = threading.Event(), threading.Event()
    signal.signal(signal.SIGTERM, lambda *_: stopping.set())
    admin = AdminClient(common)
    admin.create_topics([NewTopic(topic, PARTITIONS, 3)])[topic].result()

    def failed(error):
        counts["failed"] += 1

    def count(kind, error, message):
        if not error:
            numbers[kind].add(message.value().split()[0])
        counts["failed" if error else kind] += 1

    def read():
        consumer = Consumer(
            common
            # The group is never joined: partitions are assigned manually, and no offsets are committed.
            | {"group.id": "bounce", "enable.auto.commit": False, "auto.offset.reset": "error", "error_cb": failed}
        )
        consumer.assign([TopicPartition(topic, partition, 0) for partition in range(PARTITIONS)])
        while not draining.is_set():
            for message in consumer.consume(500, 0.2):
                count("read", message.error(), message)
        consumer.close()

    def print_progress():
        print(int(time.time() * 1000), counts["acked"], counts["read"], counts["failed"], flush=True)

    def print_periodically():
        while not draining.wait(0.2):
            print_progress()

    threads = [threading.Thread(target=work) for work in (read, print_periodically)]
    for thread in threads:
        thread.start()
    producer = Producer(common | {"enable.idempotence": True, "linger.ms": 5, "error_cb": failed})

    def delivered(error, message):
        count("acked", error, message)

    sequence, started = 0, time.monotonic()
    while not stopping.is_set():
        while sequence < (time.monotonic() - started) * per_second:
            try:
                producer.produce(topic, f"{sequence} {0:0100d}", partition=sequence % PARTITIONS, callback=delivered)
            except BufferError:
                break
            sequence += 1
        producer.poll(0.02)
    producer.flush(PATIENCE_SECONDS)
    deadline = time.monotonic() + PATIENCE_SECONDS
    while not numbers["acked"] <= numbers["read"] and time.monotonic() < deadline:
        time.sleep(0.05)
    draining.set()
    for thread in threads:
        thread.join()
    print_progress()
    if lost := numbers["acked"] - numbers["read"]:
        sys.exit(f"{len(lost)} acknowledged records were never read")


if __name__ == "__main__":
    main(sys.argv[1], sys.argv[2], sys.argv[3], int(sys.argv[4]))
