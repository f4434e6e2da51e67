"""changing_logs.py MILEPOST BOOTSTRAP: reads three topics again and again while transactions are written to them.

Each read must match what the producers were told, although compaction, cleaning and retention replace the extents.
"""

import json
import random
import subprocess
import sys
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor

from confluent_kafka import Producer

MILEPOST, BOOTSTRAP = sys.argv[1:]
TOPICS = {"kept": "retention.ms=-1", "keyed": "cleanup.policy=compact", "expiring": "retention.ms=10000"}
TURNS = 30


def write():
    """Returns the key, the value and the outcome of each record, by topic and offset."""
    written, rng = {topic: {} for topic in TOPICS}, random.Random(1)
    producers = [
        Producer({"bootstrap.servers": BOOTSTRAP, "transactional.id": codec, "compression.type": codec})
        for codec in ["none", "gzip", "snappy", "lz4", "zstd"]
    ]
    for producer in producers:
        producer.init_transactions()
    for _ in range(TURNS):
        outcomes = [rng.random() < 0.7 for _ in producers]
        for producer, commits in zip(producers, outcomes, strict=True):

            def delivered(error, message, commits=commits):
                assert error is None, error
                written[message.topic()][message.offset()] = (message.key().decode(), message.value().decode(), commits)

            producer.begin_transaction()
            for topic in [*TOPICS] * rng.randint(1, 20):
                producer.produce(topic, rng.randbytes(1500).hex(), str(rng.randrange(150)), on_delivery=delivered)
        for producer in producers:
            producer.flush()
        for producer, commits in zip(producers, outcomes, strict=True):
            producer.commit_transaction() if commits else producer.abort_transaction()
        time.sleep(0.5)
    return written


def check(topic, isolation, result, written):
    """Returns whether cleaning or retention had removed records."""
    assert result.returncode == 0 or topic == "expiring" and "were deleted" in result.stderr, result.stderr
    visible = {at: record for at, record in sorted(written.items()) if record[2] or isolation == "read_uncommitted"}
    records = [json.loads(line) for line in result.stdout.splitlines()]
    offsets = [record["offset"] for record in records]
    assert offsets == sorted(set(offsets))
    assert all(visible[record["offset"]][:2] == (record["key"], record["value"]) for record in records)
    missing = {at for at in visible if offsets and at < offsets[-1]} - set(offsets)
    latest = {key: at for at, (key, _, is_committed) in visible.items() if is_committed}
    for at in missing:
        assert topic == "expiring" and at < offsets[0] or topic == "keyed" and at not in latest.values(), (topic, at)
    return bool(missing)


def main():
    for topic, config in TOPICS.items():
        configs = [f"--config={config}", "--config=max.compaction.lag.ms=1000"]
        subprocess.run([MILEPOST, "topics", "create", topic, "--partitions=1", *configs], check=True)
    writing, reads, seen = ThreadPoolExecutor().submit(write), [], Counter()
    while not writing.done():
        for topic in TOPICS:
            for isolation in ["read_committed", "read_uncommitted"]:
                command = [MILEPOST, "read", topic, "--json", "--isolation", isolation]
                reads.append((topic, isolation, subprocess.run(command, capture_output=True, text=True, check=False)))
        time.sleep(1)
    for topic, isolation, result in reads:
        is_shortened = check(topic, isolation, result, writing.result()[topic])
        seen[topic] += "directly" in result.stderr and (is_shortened or topic == "kept")
    print(f"{len(reads)} reads; direct ones of a changed log: {dict(seen)}")
    assert all(seen.values())


main()
