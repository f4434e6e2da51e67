"""The clients of backfill.sh.

usage: backfill.py write|read|compact BOOTSTRAP S3_URL MB PARTITIONS
"""

import itertools
import os
import sys
import time

from confluent_kafka import Consumer, Producer

from soak_load import read_partition
from soak_samples import PRICES, Store

TOPIC, RECORD_BYTES = "backfill", 50_000
TRANSACTIONAL = {"transactional.id": "backfill", "transaction.timeout.ms": 3_600_000}
# Merges of extents are planned once a minute.
IDLE_SECONDS = 70


def write(config, records, partitions):
    """Writes the records behind an open transaction, which stops object compaction."""
    transactional = Producer(config | TRANSACTIONAL)
    transactional.init_transactions()
    transactional.begin_transaction()
    for partition in range(partitions):
        transactional.produce(TOPIC, bytes(RECORD_BYTES), partition=partition)
    transactional.flush(60)
    producer = Producer(config | {"enable.idempotence": True, "batch.size": 250_000})
    for _ in range(records - 1):
        for partition in range(partitions):
            producer.produce(TOPIC, bytes(RECORD_BYTES), partition=partition)
        while len(producer) > 200:
            producer.poll(0.01)
    # Exits without ending the transaction.
    os._exit(producer.flush(60) != 0)


def compact(config, store):
    """Aborts the transaction, and waits until no more objects are written."""
    Producer(config | TRANSACTIONAL).init_transactions()
    puts = None
    while puts != (puts := store.requests()["put"]):
        time.sleep(IDLE_SECONDS)


def read(config, store, records):
    settings = {"group.id": "backfill", "isolation.level": "read_uncommitted", "fetch.queue.backoff.ms": 10}
    consumer = Consumer(config | settings | {"enable.auto.commit": False})
    before = store.requests()["get"]
    found = sum(1 for _ in itertools.islice(read_partition(consumer, TOPIC, 0), records))
    gets = store.requests()["get"] - before
    print(f"{found * RECORD_BYTES / 1e6:.0f} MB read with {gets} GET requests for ${gets * PRICES['get']:.6f}")
    sys.exit(found != records)


def main(command, bootstrap, url, mb, partitions):
    config, records = {"bootstrap.servers": bootstrap}, int(mb) * 1_000_000 // RECORD_BYTES
    if command == "write":
        write(config, records, int(partitions))
    elif command == "compact":
        compact(config, Store(url))
    else:
        read(config, Store(url), records)


if __name__ == "__main__":
    main(*sys.argv[1:])
