"""In each zone: an idempotent and a default producer for each class, a transactional one, a group, and new consumers. Also new topics."""

import collections
import itertools
import math
import os
import re
import subprocess
import threading
from dataclasses import dataclass
from pathlib import Path
from time import monotonic

from cluster import KAFKA, ZONES, host, spawn
from confluent_kafka import (
    Consumer,
    KafkaError,
    KafkaException,
    Producer,
    TopicPartition,
)
from waiting import wait_until

CLASSES = ["regional", "journal"]


@dataclass
class Operation:
    start: float
    end: float = math.inf


def retried(step):
    while True:
        try:
            return step(10)
        except KafkaException as error:
            if not error.args[0].retriable():
                raise


class DefaultProducers:
    """The producers without idempotence of the history checker. They keep their timeouts also if a fault hides a broker."""

    def __init__(self, cluster, kind):
        self.program, self.history = os.environ["RDKAFKA_HISTORY"], cluster.directory / f"defaults-{kind}.jsonl"
        self.history.touch()
        arguments = f"""--only-defaults true --bootstrap {cluster.client(None)["bootstrap.servers"]} --zones {",".join(ZONES)}
            --topic-config milepost.storage.class={kind} --records-per-second 4"""
        command = [self.program, "run", "--history", self.history, *arguments.split()]
        self.process = cluster.processes[f"defaults-{kind}"] = subprocess.Popen(command)
        wait_until(lambda: '"f":"updated"}' in self.history.read_text(), "the default producers", 90)

    def check(self, may_time_out):
        self.process.terminate()
        assert self.process.wait(240) == 0, "the default producers have failed"
        result = subprocess.run([self.program, "check", "--history", self.history], text=True, capture_output=True, check=False)
        assert result.returncode == 0, result.stdout + result.stderr
        errors = set(re.findall(r"returned to clients \d+ times: (.*)", result.stdout))
        assert errors <= ({"MessageTimedOut"} if may_time_out else set()), f"the default producers got {errors}"


class Load:
    def __init__(self, cluster):
        self.cluster, self.stop = cluster, threading.Event()
        self.operations, self.errors = collections.defaultdict(list), []
        self.acknowledged, self.committed, self.aborted = {}, set(), set()
        self.seen = {client + zone: {} for zone in ZONES for client in ["", "java-"][: 1 + cluster.case.has_java]}
        self.partitions = {}
        # A topic has one shard, and there is a shard for each broker.
        for kind in [*CLASSES, "txn"]:
            for n in cluster.all:
                cluster.must(f"topics create {kind}{n} --partitions 2" + " --config milepost.storage.class=journal" * (kind == "journal"))
            self.partitions[kind] = [(f"{kind}{n}", index) for index in (0, 1) for n in cluster.all]
        self.default_producers = [DefaultProducers(cluster, kind) for kind in CLASSES]
        self.writers = [spawn(self.guard, self.produce, zone, kind) for zone in ZONES for kind in CLASSES]
        self.writers += [spawn(self.guard, self.keep_transacting, zone) for zone in ZONES]
        for zone in ZONES:
            spawn(self.guard, self.consume, zone)
        if cluster.case.has_java:
            self.writers.append(spawn(self.run_java))

    def has_started(self):
        kinds = 7 if self.cluster.case.has_java else 4
        return len(self.operations) == kinds * len(ZONES) and self.committed and not self.unfinished(monotonic() - 2)

    def run_java(self):
        arguments = [Path(__file__).with_name("Clients.java"), self.cluster.client(None)["bootstrap.servers"], str(len(self.cluster.all))]
        command = ["java", "-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC", "-cp", Path(os.environ["CLASSPATH_FILE"]).read_text(), *arguments]
        java = self.cluster.processes["java"] = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE)
        spawn(lambda: self.stop.wait() and java.stdin.close())
        begun = {}
        for line in java.stdout:
            match line.strip().split(b" ", 1):
                case b"begin", value:
                    begun[value] = self.begin(*value.decode().split()[:2])
                case b"acknowledged", value:
                    begun[value].end = self.acknowledged[value] = monotonic()
                case b"committed", value:
                    begun[value].end = monotonic()
                    self.committed.add(value)
                case b"read", rest:
                    reader, value = rest.split(b" ", 1)
                    self.seen[reader.decode()].setdefault(value, monotonic())
                case b"error", text:
                    self.errors.append(text)

    def add_new_clients(self):
        spawn(self.repeat, "all", "create", self.create_topic)
        for zone in ZONES:
            spawn(self.repeat, zone, "start", self.start_consumer)

    def guard(self, work, *args):
        try:
            work(*args)
        except (KafkaException, SystemError) as error:
            self.errors.append(f"{work.__name__} {args}: {error}")

    def begin(self, zone, kind):
        self.operations[zone, kind].append(operation := Operation(monotonic()))
        return operation

    def produce(self, zone, kind):
        producer = Producer(self.cluster.client(zone, enable_idempotence=True))
        for number, (topic, partition) in enumerate(itertools.cycle(self.partitions[kind])):
            operation = self.begin(zone, kind)

            def delivered(error, message, operation=operation):
                operation.end = monotonic()
                if not error:
                    self.acknowledged[message.value()] = operation.end
                elif error.code() != KafkaError._MSG_TIMED_OUT or self.cluster.case.seconds_max:
                    self.errors.append(f"{zone} {kind}: {error}")

            producer.produce(topic, f"{zone} {kind} {number}", partition=partition, on_delivery=delivered)
            while (left := operation.start + 0.5 - monotonic()) > 0.002:
                producer.poll(left)
            if self.stop.is_set():
                return producer.flush(90)

    def keep_transacting(self, zone):
        """As in Kafka, a producer is fenced if its transaction times out."""
        numbers = itertools.count()
        while True:
            try:
                return self.transact(zone, numbers)
            except KafkaException as error:
                if error.args[0].code() != KafkaError._FENCED or self.cluster.case.seconds_max:
                    raise
                self.operations[zone, "txn"][-1].end = monotonic()

    def transact(self, zone, numbers):
        producer = Producer(self.cluster.client(zone, transactional_id=f"t-{zone}"))
        retried(producer.init_transactions)
        partitions = itertools.cycle(self.partitions["txn"])

        def attempt(*_):
            number = next(numbers)
            values = [f"{zone} txn{nth} {number}".encode() for nth in (0, 1)]
            try:
                producer.begin_transaction()
                for value, (topic, partition) in zip(values, partitions, strict=False):
                    producer.produce(topic, value, partition=partition)
                retried(producer.commit_transaction)
            except KafkaException as error:
                if not error.args[0].txn_requires_abort():
                    raise
                retried(producer.abort_transaction)
                self.aborted.update(values)
                return False
            self.committed.update(values)
            return True

        self.repeat(zone, "txn", attempt, pause=1.5)

    def consume(self, zone):
        pending, positions, committed_at = [], {}, 0

        def on_commit(error, partitions):
            while pending and not error and not any(partition.error for partition in partitions):
                pending.pop().end = monotonic()

        config = self.cluster.client(zone, group_id=f"g-{zone}", auto_offset_reset="earliest", enable_auto_commit=False)
        consumer = Consumer(config | {"on_commit": on_commit})
        consumer.subscribe([f"{kind}{n}" for kind in CLASSES for n in self.cluster.all])
        while True:
            message = consumer.poll(0.5)
            if message is not None and not message.error():
                self.seen[zone].setdefault(message.value(), monotonic())
                positions[message.topic(), message.partition()] = message.offset() + 1
            if positions and monotonic() > committed_at + 2:
                committed_at = monotonic()
                if not self.stop.is_set():
                    pending.append(self.begin(zone, "commit"))
                consumer.commit(offsets=[TopicPartition(*partition, offset) for partition, offset in positions.items()])

    def repeat(self, zone, kind, attempt, pause=5):
        numbers = itertools.count()
        while not self.stop.wait(pause):
            operation = self.begin(zone, kind)
            while not attempt(zone, next(numbers)):
                threading.Event().wait(1)
            operation.end = monotonic()

    def create_topic(self, _, number):
        return self.cluster.command(f"topics create new{number}", seconds=20).returncode == 0

    def start_consumer(self, zone, _):
        """A new client has to find the coordinator."""
        consumer = Consumer(self.cluster.client(zone, group_id=f"g-{zone}", bootstrap_servers=f"{host(self.cluster.witness)}:{KAFKA}"))
        try:
            return not consumer.committed([TopicPartition("regional1", 0)], 8)[0].error
        except KafkaException:
            return False
        finally:
            spawn(consumer.close)

    def with_reads(self):
        """A read lasts from the acknowledgement of a record to its arrival."""
        records = list(self.acknowledged.items())
        reads = {(zone, "read"): [Operation(at, self.seen[zone].get(value, math.inf)) for value, at in records] for zone in self.seen}
        return dict(self.operations) | reads

    def unfinished(self, before):
        return [name for name, all_ in self.with_reads().items() if any(of.start < before and of.end == math.inf for of in all_)]

    def check_records(self):
        for producers in self.default_producers:
            producers.check(may_time_out=not self.cluster.case.seconds_max)
        for zone in ZONES:
            records = self.cluster.read(zone, [partition for of_kind in self.partitions.values() for partition in of_kind])
            values, last = {record.value() for record in records}, {}
            assert not (lost := (self.acknowledged.keys() | self.committed) - values), f"{len(lost)} records are lost"
            assert len(records) == len(values), "records are repeated"
            assert not self.aborted & values, "aborted records are visible"
            for record in records:
                writer, _, number = record.value().split()
                key = writer, record.topic(), record.partition()
                assert last.get(key, -1) < int(number), f"records of {key} are out of order"
                last[key] = int(number)
