"""Light traffic that gives every screen of the console something to show. Runs until it is killed.

usage: load.py BOOTSTRAP_AZ1 BOOTSTRAP_AZ2 BOOTSTRAP_AZ3
"""

import math
import os
import sys
import time

from confluent_kafka import Consumer, KafkaException, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, NewTopic

BROKERS = dict(zip(["az1", "az2", "az3"], sys.argv[1:]))
# Name: partitions, zone of the producer, records per second, bytes per record.
TOPICS = {
    "clicks": (12, "az1", 100, 4000),
    "orders": (6, "az2", 40, 1500),
    "payments": (3, "az3", 20, 800),
    "app-logs": (6, "az3", 50, 4000),
    "inventory": (3, "az1", 10, 500),
}
CONFIGS = {"payments": {"milepost.storage.class": "journal"}, "inventory": {"milepost.storage.class": "auto"}}
TICKS_PER_SECOND = 5


def client(name, zone):
    return {"bootstrap.servers": BROKERS[zone], "client.id": f"{name},zone={zone}", "log_level": 0}


def consumer(group, topics, config):
    member = Consumer({**config, "group.id": group, "auto.offset.reset": "earliest", "enable.auto.commit": False})
    member.subscribe(topics)
    return member


def create_topics(admin):
    topics = [NewTopic(name, partitions, 3, config=CONFIGS.get(name, {})) for name, (partitions, *_) in TOPICS.items()]
    topics.append(NewTopic("sensors", 40, 3))
    topics.append(NewTopic("customer-profiles", 3, 3, config={"cleanup.policy": "compact"}))
    for created in admin.create_topics(topics).values():
        created.result()


def main():
    create_topics(admin := AdminClient(client("admin", "az1")))
    del admin
    producers = {zone: Producer({**client("shop", zone), "linger.ms": 20}) for zone in BROKERS}
    # Its five requests in flight have one partition each, so it cannot keep up.
    limited = Producer({**client("gateway", "az2"), "enable.idempotence": True})
    # This client has no zone, so it uses the brokers of all zones.
    unaligned = {"bootstrap.servers": BROKERS["az2"], "client.id": "warehouse-sync", "log_level": 0}
    # Each with the most records that it reads per tick.
    consumers = [
        (consumer("search-indexer", ["orders", "inventory"], client("indexer", "az2")), 500),
        (consumer("fraud-check", ["payments"], client("fraud", "az3")), 500),
        (consumer("billing", ["orders", "payments"], client("billing-1", "az1")), 1),
        (consumer("billing", ["orders", "payments"], client("billing-2", "az2")), 1),
        (consumer("warehouse", ["clicks"], unaligned), 500),
    ]
    if hostile := os.environ.get("HOSTILE_NAME"):
        consumers.append((consumer(hostile, ["app-logs"], {**unaligned, "client.id": hostile}), 500))
        idle = Consumer({**client("report", "az1"), "group.id": ".."})
        idle.commit(offsets=[TopicPartition("inventory", 0, 0)], asynchronous=False)
    payload = os.urandom(4000)
    for tick in range(sys.maxsize):
        wave = 1 + 0.3 * math.sin(tick / 70) + 0.1 * math.sin(tick / 23)
        for topic, (partitions, zone, rate, size) in TOPICS.items():
            for index in range(round(rate * wave / TICKS_PER_SECOND)):
                try:
                    producers[zone].produce(topic, payload[:size], partition=(tick + index) % partitions)
                except BufferError:
                    pass  # The test has stopped the brokers.
            producers[zone].poll(0)
        for partition in range(40):
            limited.produce("sensors", payload[:100], partition=partition)
        limited.poll(0)
        for member, records_max in consumers:
            records = [record for record in member.consume(records_max, 0) if not record.error()]
            try:
                if records:
                    member.commit(asynchronous=True)
            except KafkaException:
                pass  # The group is rebalancing.
        time.sleep(1 / TICKS_PER_SECOND)


main()
