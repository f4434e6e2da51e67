"""Creates topics and writes batches to each of their partitions.

usage: many_partitions.py HOST:PORT TOPICS PARTITIONS_PER_TOPIC BATCHES_PER_PARTITION
"""

import struct
import sys
import time

from kafka_client import Client, batch, record
from kafka_wire import Reader, string

NO_ERROR = 0
RETRYABLE = {3, 5, 6, 7}


def write(client, topic, partitions, records):
    """Writes the same batch to every partition. Returns the error codes that occurred."""
    body = struct.pack(">hhii", -1, -1, 30_000, 1) + string(topic) + struct.pack(">i", partitions)
    body += b"".join(struct.pack(">ii", index, len(records)) + records for index in range(partitions))
    response = Reader(client.call(0, 8, body))
    response.take("i"), response.string(), response.take("i")
    errors = set()
    for _ in range(partitions):
        # Index, error, three offsets and times, an empty list of record errors, and a message.
        errors.add(response.take("ihqqqi")[1])
        response.string()
    return errors - {NO_ERROR}


def main(address, topics, partitions, batches):
    client = Client(address, timeout=120)
    records = batch([record(0)])
    began = time.monotonic()
    for number in range(int(topics)):
        error = client.create(f"topic-{number}", [], int(partitions), replicas=3)
        if error != NO_ERROR:
            sys.exit(f"topic {number}: error {error}")
    created = time.monotonic()
    for _ in range(int(batches)):
        for number in range(int(topics)):
            deadline = time.monotonic() + 30
            while errors := write(client, f"topic-{number}", int(partitions), records):
                if errors - RETRYABLE or time.monotonic() > deadline:
                    sys.exit(f"topic {number}: errors {errors}")
                time.sleep(0.1)
    print(f"topics created in {created - began:.1f} s, records written in {time.monotonic() - created:.1f} s")


main(*sys.argv[1:])
