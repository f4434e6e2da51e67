"""The cases of kills.sh. Usage: kills.py KILLS SEED"""

import random
import sys
import threading
import time
from concurrent.futures import Future
from itertools import count

from clusters import (
    SECONDS_MAX,
    check,
    compare,
    controller,
    describe,
    eventually,
    kafka,
    milepost,
    mirror,
    numbered,
    run,
    same,
    shell,
    verify,
    wait_for,
)
from confluent_kafka import KafkaException

KILLS, SEED = map(int, sys.argv[1:])
TOPICS, PARTITIONS = ["plain", "mixed"], 3
rng, stopped, workers = random.Random(SEED), threading.Event(), []


def start(work, *arguments):
    """A daemon thread, so that a failed test does not wait for its retries."""
    def call():
        try:
            result.set_result(work(*arguments))
        except Exception as error:  # noqa: BLE001
            result.set_exception(error)

    result = Future()
    workers.append(result)
    threading.Thread(target=call, daemon=True).start()


def write_idempotently():
    """Returns the topics and keys of the acknowledged records."""
    producer, keys = kafka.producer(compression_type="lz4", message_timeout_ms=900_000), []
    for first in count(0, 12):
        for topic in TOPICS:
            for record in numbered(range(first, first + 12), PARTITIONS):
                producer.produce(topic, on_delivery=lambda error, sent: error or keys.append((sent.topic(), sent.key())), **record)
        producer.poll(0)
        if stopped.wait(0.4):
            same(producer.flush(SECONDS_MAX), 0, "unacknowledged records")
            return keys


def end_transaction(end):
    while True:
        try:
            return end(SECONDS_MAX)
        except KafkaException as error:
            if not error.args[0].retriable():
                raise


def write_transactions(name):
    """Returns the topics and keys of the committed records."""
    producer, keys = kafka.producer(transactional_id=name, transaction_timeout_ms=600_000, compression_type="zstd"), []
    for turn in count():
        if stopped.is_set():
            return keys
        written = [f"{name}-{turn}-{n}".encode() for n in range(12)]
        try:
            producer.begin_transaction()
            for n, key in enumerate(written):
                producer.produce("mixed", key=key, value=key * 5, partition=n % PARTITIONS)
                producer.poll(0.08)
            producer.flush(SECONDS_MAX)
            if turn % 3:
                end_transaction(producer.commit_transaction)
                keys += [("mixed", key) for key in written]
                continue
        except KafkaException as error:
            if not error.args[0].txn_requires_abort():
                raise
        end_transaction(producer.abort_transaction)


def commit_ends():
    while not stopped.wait(2):
        kafka.commit("reader", "plain", kafka.offsets("plain"))
    return []


def check_progress():
    for worker in workers:
        check(not worker.done(), f"a client has ended: {worker.done() and worker.exception()}")
    for topic in TOPICS:
        ends = kafka.offsets(topic)
        eventually(lambda topic=topic, ends=ends: check(
            all(copied > end for copied, end in zip(milepost.offsets(topic), ends)), f"{topic} does not pass {ends}: {describe()}"
        ), 1)
    committed = milepost.committed("reader", "plain")
    ends = milepost.offsets("plain")
    check(all(offset <= end for offset, end in zip(committed, ends)), f"{committed} is after {ends}")


def check_in_sync():
    for topic in [*TOPICS, "__consumer_offsets", "__transaction_state"]:
        same({len(partition.in_sync) for partition in kafka.metadata(topic)[1]}, {3}, f"replicas of {topic} in sync")


def the_mirror_follows_the_load():
    kafka.wait_ready()
    for topic in TOPICS:
        kafka.create(topic, PARTITIONS)
    start(write_idempotently)
    start(write_transactions, "first")
    start(write_transactions, "second")
    start(commit_ends)
    mirror("create", "old", "--topics", ".*", "--groups", ".*")
    check_progress()
    eventually(check_in_sync)


def the_copy_advances_after_each_kill():
    for kill in range(KILLS):
        time.sleep(rng.random())
        if kill % 2:
            broker = rng.choice(kafka.metadata("mixed")[1]).leader
            shell("kafka_kill", broker)
            shell("kafka_launch", broker)
            eventually(lambda broker=broker: check(
                broker not in [partition.leader for partition in kafka.metadata("mixed")[1]], "the killed broker still leads"))
            check_progress()
            kafka.wait_ready()
            eventually(check_in_sync)
        else:
            broker = controller() if kill % 4 else rng.randint(1, 3)
            shell("cluster_kill_broker", broker)
            # Otherwise the broker returns before its partitions have moved.
            if rng.random() < 0.5:
                check_progress()
            shell("cluster_launch_broker", broker)
            shell("cluster_wait_ready")
            check_progress()
        print(f"kill {kill + 1}: broker {broker} of {'Kafka' if kill % 2 else 'Milepost'}")
    return f"{KILLS} kills, seed {SEED}"


def there_is_no_difference():
    stopped.set()
    acknowledged = sorted(key for worker in workers for key in worker.result(SECONDS_MAX))
    eventually(lambda: same(kafka.offsets("mixed", committed=True), kafka.offsets("mixed"), "the stable offsets in Kafka"))
    batches = compare(*TOPICS)
    same(sorted((topic, record[2]) for topic in TOPICS for record in milepost.read(topic)), acknowledged, "the records")
    eventually(lambda: same(milepost.committed("reader", "plain"), kafka.committed("reader", "plain"), "the group's offsets"))
    for topic in TOPICS:
        wait_for(topic, lambda topic: (topic["state"], topic["problems"], topic["skipped_records"]) == ("mirroring", [], 0))
    epochs = len({batch.epoch for batch in milepost.batches("mixed")})
    return f"{len(acknowledged)} committed records, {batches} batches, {epochs} leader epochs in a partition"


def verify_passes():
    verify(".*")


run(the_mirror_follows_the_load, the_copy_advances_after_each_kill, there_is_no_difference, verify_passes)
