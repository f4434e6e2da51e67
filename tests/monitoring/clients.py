"""Unmodified Kafka clients for the tests of monitoring. Producers and consumers run until they are killed.

usage: clients.py BOOTSTRAP create TOPIC [CONFIG=VALUE...]
       clients.py BOOTSTRAP produce TOPIC ZONE RECORDS_PER_SECOND [RECORD_BYTES]
       clients.py BOOTSTRAP flood TOPIC ZONE
       clients.py BOOTSTRAP consume TOPIC ZONE
       clients.py BOOTSTRAP leave-open TOPIC

An empty ZONE is a client without a zone. The environment variable ACKS sets the acks of a producer.
"""

import os
import sys
import time

from confluent_kafka import Consumer, Producer
from confluent_kafka.admin import AdminClient, NewTopic

PARTITIONS = 3


def settings(name, zone):
    return {"bootstrap.servers": sys.argv[1], "client.id": f"{name},zone={zone}" if zone else name, "log_level": 2}


def create(topic, *configs):
    admin = AdminClient(settings("admin", "az1"))
    new_topic = NewTopic(topic, PARTITIONS, config=dict(config.split("=") for config in configs))
    admin.create_topics([new_topic])[topic].result()


def produce(topic, zone, records_per_second, record_bytes="200"):
    producer = Producer({**settings("producer", zone), "linger.ms": 0, "acks": os.environ.get("ACKS", "all")})
    while True:
        started = time.monotonic()
        producer.produce(topic, os.urandom(int(record_bytes)))
        producer.flush(5)
        time.sleep(max(0, started + 1 / float(records_per_second) - time.monotonic()))


def flood(topic, zone):
    """As fast as the default settings of Java allow."""
    producer = Producer({**settings("flood", zone), "enable.idempotence": True, "batch.size": 16384})
    while True:
        while len(producer) < 1000:
            producer.produce(topic, bytes(1000), partition=0)
        producer.poll(0.1)


def consume(topic, zone):
    group = {"group.id": f"readers-{zone}", "auto.offset.reset": "earliest", "auto.commit.interval.ms": 1000}
    consumer = Consumer({**settings("consumer", zone), **group, "session.timeout.ms": 10_000})
    consumer.subscribe([topic])
    while True:
        consumer.poll(1)


def leave_open(topic):
    producer = Producer({**settings("producer", "az1"), "transactional.id": "open", "transaction.timeout.ms": 15_000})
    producer.init_transactions()
    producer.begin_transaction()
    producer.produce(topic, "open")
    producer.flush()


{"create": create, "produce": produce, "flood": flood, "consume": consume, "leave-open": leave_open}[sys.argv[2]](*sys.argv[3:])
