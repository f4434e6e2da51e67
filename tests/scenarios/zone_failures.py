"""The clients of zone_failures.sh: in each zone an idempotent producer, a transactional one and a group.

usage: zone_failures.py BOOTSTRAP TOPIC...

For each line of the input it creates a topic, waits for a new round of all clients, and prints the seconds that both
took. After the line `end` it reads all topics again, and compares them with what was acknowledged.
"""

import itertools
import os
import sys
import threading
import time
import traceback
from collections import defaultdict

from confluent_kafka import (
    Consumer,
    KafkaError,
    KafkaException,
    Producer,
    TopicPartition,
)
from confluent_kafka.admin import AdminClient, NewTopic
from waiting import wait_until

BOOTSTRAP, *TOPICS = sys.argv[1:]
SECONDS_MAX = 120


def config(zone):
    return {"bootstrap.servers": BOOTSTRAP, "client.id": f"test,zone={zone}", "log_level": 3}


def new_consumer(zone, group):
    own = {"group.id": group, "enable.auto.commit": False, "auto.offset.reset": "earliest"}
    return Consumer(config(zone) | own | {"isolation.level": "read_committed"})


def succeeds(call, *arguments, **options):
    try:
        call(*arguments, **options)
    except KafkaException as error:
        print(f"retrying after {error}", file=sys.stderr)
        return False
    return True


class Reader:
    """Collects the values of each topic and key. A group may receive an offset again, but with the same record."""

    def __init__(self, consumer):
        self.consumer, self.records, self.values = consumer, {}, defaultdict(list)

    def has_read(self, expected):
        for message in self.consumer.consume(10_000, 0.1):
            if message.error():
                print(message.error(), file=sys.stderr)
                continue
            place, record = (message.topic(), message.offset()), (message.key().decode(), message.value().decode())
            assert record[1] != "aborted", place
            if place not in self.records:
                self.values[message.topic(), record[0]].append(record[1])
            assert self.records.setdefault(place, record) == record, place
        return all(self.values[key] == values for key, values in expected.items())


class Clients(threading.Thread):
    def __init__(self, zone):
        super().__init__(daemon=True)
        self.zone, self.rounds, self.stopping = zone, 0, threading.Event()
        self.acknowledged = defaultdict(list)
        self.plain = Producer(config(zone) | {"enable.idempotence": True})
        self.transactional = Producer(config(zone) | {"transactional.id": zone, "transaction.timeout.ms": 300_000})
        self.group = Reader(new_consumer(zone, zone))

    def run(self):
        self.transactional.init_transactions(SECONDS_MAX)
        self.group.consumer.subscribe(TOPICS)
        while not self.stopping.wait(0.5):
            self.write(self.plain, "plain", str(self.rounds))
            self.transactional.begin_transaction()
            if self.rounds % 2:
                self.write(self.transactional, "transactional", "aborted")
                self.transactional.abort_transaction(SECONDS_MAX)
                self.transactional.begin_transaction()
            self.write(self.transactional, "transactional", str(self.rounds))
            self.transactional.commit_transaction(SECONDS_MAX)
            wait_until(lambda: self.group.has_read(self.acknowledged), f"the group of {self.zone} reads", SECONDS_MAX, 0.05)
            wait_until(self.commit, f"the group of {self.zone} commits", SECONDS_MAX, 0.05)
            self.rounds += 1
        committed = self.group.consumer.committed(self.offsets, SECONDS_MAX)
        assert [p.offset for p in committed] == [p.offset for p in self.offsets], committed
        self.group.consumer.close()

    def write(self, producer, kind, value):
        key, results = f"{self.zone} {kind}", []
        for topic in TOPICS:
            producer.produce(topic, value, key, on_delivery=lambda error, _: results.append(error))
        producer.flush(SECONDS_MAX)
        assert results == [None] * len(TOPICS), f"{key}: {results}"
        if value != "aborted":
            for topic in TOPICS:
                self.acknowledged[topic, key].append(value)

    def commit(self):
        self.group.has_read({})  # Takes part in a rebalance.
        last = dict(self.group.records.keys())
        self.offsets = [TopicPartition(topic, 0, offset + 1) for topic, offset in last.items()]
        return succeeds(self.group.consumer.commit, offsets=self.offsets, asynchronous=False)


def create_and_write(topic):
    admin = AdminClient(config("az1"))

    def create():
        error = admin.create_topics([NewTopic(topic, 1, 3)], request_timeout=10)[topic].exception()
        if error and error.args[0].code() != KafkaError.TOPIC_ALREADY_EXISTS:
            # librdkafka keeps waiting for a controller that died before it connected, until it gets new metadata.
            admin.list_topics(timeout=10)
            raise error

    wait_until(lambda: succeeds(create), f"creating {topic}", SECONDS_MAX, 0.05)
    producer, results = Producer(config("az1") | {"enable.idempotence": True}), []
    producer.produce(topic, "0", "first", on_delivery=lambda error, _: results.append(error))
    producer.flush(SECONDS_MAX)
    assert results == [None], f"{topic}: {results}"


def check_progress(zones, topic):
    # The round that is running may have done most of its work before the failure.
    began, goals = time.monotonic(), {clients: clients.rounds + 2 for clients in zones}
    create_and_write(topic)
    created = time.monotonic() - began
    wait_until(lambda: all(clients.rounds >= goal for clients, goal in goals.items()), "a new round", SECONDS_MAX, 0.05)
    print(f"new topic after {created:.1f} s, new round of all clients after {time.monotonic() - began:.1f} s")


def exit_on_failure(failure):
    traceback.print_exception(failure.exc_value)
    os._exit(1)


def main():
    threading.excepthook = exit_on_failure
    zones, expected = [Clients(zone) for zone in ("az1", "az2", "az3")], {}
    for clients in zones:
        clients.start()
    for step in itertools.count():
        if input() == "end":
            break
        check_progress(zones, f"new-{step}")
        expected[f"new-{step}", "first"] = ["0"]
    for clients in zones:
        clients.stopping.set()
    for clients in zones:
        clients.join()
        expected |= clients.acknowledged
    reader = Reader(new_consumer("az1", "check"))
    reader.consumer.assign([TopicPartition(topic, 0, 0) for topic in {topic for topic, _ in expected}])
    wait_until(lambda: reader.has_read(expected), "reading each acknowledged record once and in order", SECONDS_MAX, 0.05)
    reader.consumer.close()
    print(f"{len(reader.records)} records and {sum(clients.rounds for clients in zones)} transactions, none lost")


main()
