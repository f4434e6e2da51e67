"""Writes numbered records with librdkafka, and compares them with the contents of the topic."""

import signal
import sys
import time
from collections import defaultdict
from contextlib import closing

from confluent_kafka import Consumer, KafkaError, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, NewTopic

ZONES = ["az1", "az2", "az3"]
WAIT_SECONDS_MAX = 300


def client_config(bootstrap, zone):
    return {"bootstrap.servers": bootstrap, "client.id": f"numbered,zone={zone}", "log_level": 2, "reconnect.backoff.max.ms": 500,
            # Clients return to the broker of their zone soon after its restart.
            "topic.metadata.refresh.interval.ms": 5000}


def create_topic(bootstrap, topic, partitions, config):
    admin = AdminClient({"bootstrap.servers": bootstrap})
    admin.create_topics([NewTopic(topic, partitions, config=config)])[topic].result()


def ticks_until_sigterm(seconds):
    signals = []
    signal.signal(signal.SIGTERM, lambda number, _: signals.append(number))
    print("writing", flush=True)
    while not signals:
        yield
        time.sleep(seconds)


class Writer:
    """Has one record in flight per partition. So retries of the client cannot reorder records, even without idempotence."""

    def __init__(self, name, topic, partitions, config):
        self.name, self.topic, self.producer = name, topic, Producer(config)
        self.idle = list(range(partitions))
        # The times of the acknowledgements, by partition and number of the record.
        self.acknowledged = [[] for _ in range(partitions)]
        self.without_offset = 0

    def send(self):
        self.producer.poll(0)
        if self.idle:
            partition = self.idle.pop(0)
            value = f"{len(self.acknowledged[partition]):100}"
            self.producer.produce(self.topic, value, self.name, partition, on_delivery=self.on_delivery)

    def on_delivery(self, error, message):
        if error:
            sys.exit(f"{self.name}: {error}")
        self.acknowledged[message.partition()].append(time.time())
        self.without_offset += message.offset() is None or message.offset() < 0
        self.idle.append(message.partition())

    def finish(self):
        """Returns the number of records."""
        if left := self.producer.flush(WAIT_SECONDS_MAX):
            sys.exit(f"{self.name}: {left} records have no result")
        return sum(map(len, self.acknowledged))


def open_reader(topic, partitions, config):
    consumer = Consumer(config | {"group.id": "unused", "enable.auto.commit": False, "check.crcs": True})
    consumer.assign([TopicPartition(topic, partition, 0) for partition in range(partitions)])
    return closing(consumer)


def read_all(bootstrap, topic, partitions):
    """Returns the numbers of the committed records, by name of the writer and partition."""
    numbers, unfinished = defaultdict(list), set(range(partitions))
    with open_reader(topic, partitions, {"bootstrap.servers": bootstrap, "enable.partition.eof": True}) as consumer:
        while unfinished:
            message = consumer.poll(WAIT_SECONDS_MAX)
            if message is None:
                sys.exit(f"{len(unfinished)} partitions could not be read to their end")
            elif not message.error():
                numbers[message.key().decode(), message.partition()].append(int(message.value()))
            elif message.error().code() == KafkaError._PARTITION_EOF:
                unfinished.discard(message.partition())
            else:
                sys.exit(f"reading: {message.error()}")
    return numbers
