"""More load of all_features.sh, until SIGTERM: records with early acknowledgement, and transactions and a group in Kafka.

usage: all_features.py KAFKA MILEPOST PROPERTY=VALUE…

Then the copy must have the committed records and the offset of the group. Crashes may lose early records, but few.
"""

import signal
import sys
import threading
import time
from functools import partial
from itertools import count

from confluent_kafka import (
    Consumer,
    KafkaError,
    KafkaException,
    Producer,
    TopicPartition,
)
from confluent_kafka.admin import AdminClient, NewTopic
from waiting import wait_until

KAFKA = {"bootstrap.servers": sys.argv[1], "log_level": 0}
MILEPOST = {"bootstrap.servers": sys.argv[2], "log_level": 0} | dict(text.split("=", 1) for text in sys.argv[3:])
PARTITIONS = 3
stopped = threading.Event()
signal.signal(signal.SIGTERM, lambda *_: stopped.set())


def create(cluster, topic, **options):
    admin = AdminClient(cluster)
    admin.create_topics([NewTopic(topic, PARTITIONS, **options)])[topic].result()


def read(topic):
    consumer = Consumer(MILEPOST | {"group.id": "unused", "enable.auto.commit": False, "enable.partition.eof": True})
    consumer.assign([TopicPartition(topic, index, 0) for index in range(PARTITIONS)])
    values, ended = [], set()
    while len(ended) < PARTITIONS:
        message = consumer.poll(120)
        assert message and (not message.error() or message.error().code() == KafkaError._PARTITION_EOF), topic
        if message.error():
            ended.add(message.partition())
        else:
            values.append(int(message.value()))
    return values


def write():
    """Returns the committed and the early values, and the last offset of the group."""
    source, early = Producer(KAFKA | {"transactional.id": "source"}), Producer(MILEPOST | {"acks": 1, "client.id": "early,zone=az3"})
    group, committed, acknowledged = Consumer(KAFKA | {"group.id": "mirrored", "enable.auto.commit": False}), [], []
    source.init_transactions(120)
    for turn in count(1):
        values = range(30 * turn, 30 * turn + 30)
        source.begin_transaction()
        for value in values:
            source.produce("mirrored", str(value), partition=value % PARTITIONS)
            early.produce("early", str(value), on_delivery=lambda error, sent: error or acknowledged.append(int(sent.value())))
            early.poll(0)
            time.sleep(0.03)
        source.flush(120)
        if turn % 4:
            source.commit_transaction(120)
            committed += values
        else:
            source.abort_transaction(120)
        commit = partial(group.commit, offsets=[TopicPartition("mirrored", 0, turn)], asynchronous=False)
        wait_until(commit, "a commit in Kafka", 120, retry_on=KafkaException)
        if stopped.is_set():
            early.flush(120)
            return committed, set(acknowledged), turn


def main():
    create(KAFKA, "mirrored")
    create(MILEPOST, "early", config={"milepost.acks.early": "true"})
    committed, acknowledged, offset = write()
    group = Consumer(MILEPOST | {"group.id": "mirrored"})
    # The offset is copied after the records.
    wait_until(lambda: group.committed([TopicPartition("mirrored", 0)], 60)[0].offset == offset, "the copied offset", 120, 1)
    assert sorted(read("mirrored")) == committed, "the copy has other committed records"
    lost = len(acknowledged - set(read("early")))
    print(f"mirror: {len(committed)} committed records; early acknowledgement: {lost} of {len(acknowledged)} records lost")
    assert lost < len(acknowledged) / 50


main()
