"""The producers of latency_for_price.sh.

usage: latency_for_price.py BOOTSTRAP METRICS_ADDRESS...
"""

import random
import re
import struct
import sys
import time
from urllib.request import urlopen

from confluent_kafka import Producer

from kafka_client import Client
from kafka_wire import string

TOPIC, PARTITIONS, ZONES = "latency", 256, 3
MEASURED_SECONDS = 30
INCREMENTAL_ALTER_CONFIGS, BROKER_RESOURCE = 44, 4


def produce(producers, seconds):
    """Returns the latencies in ms, sorted."""
    latencies, end = [], time.monotonic() + seconds

    def delivered(error, record):
        if error:
            sys.exit(str(error))
        latencies.append(record.latency() * 1000)

    while time.monotonic() < end:
        for producer in producers:
            producer.produce(TOPIC, bytes(1000), partition=random.randrange(PARTITIONS), on_delivery=delivered)
            producer.poll(0)
        time.sleep(0.004)
    return sorted(latencies)


def count_puts(addresses):
    pages = (urlopen(f"http://{address}/metrics").read().decode() for address in addresses)
    return sum(int(re.search(r"^milepost_upload_objects_total (\d+)", page, re.M)[1]) for page in pages)


def main(bootstrap, *metrics):
    admin = Client(bootstrap.split(",")[0])
    if code := admin.create(TOPIC, [], PARTITIONS, 3):
        sys.exit(f"creating the topic: error {code}")
    config = {"bootstrap.servers": bootstrap, "linger.ms": 0, "topic.metadata.refresh.interval.ms": 2000}
    producers = [Producer(config | {"client.id": f"latency,zone=az{zone + 1}"}) for zone in range(ZONES)]
    # The controller divides the requests of a zone every 30 s.
    for brokers, settle_seconds in [(2, 10), (1, 100)]:
        change = string("milepost.serving.brokers.min") + b"\0" + string(str(brokers))
        admin.call(INCREMENTAL_ALTER_CONFIGS, 0, struct.pack(">ibhi", 1, BROKER_RESOURCE, 0, 1) + change + b"\0")
        produce(producers, settle_seconds)
        puts = count_puts(metrics)
        latencies = produce(producers, MEASURED_SECONDS)
        rate = (count_puts(metrics) - puts) / MEASURED_SECONDS / ZONES
        p50, p99 = (latencies[int(len(latencies) * part)] for part in (0.5, 0.99))
        print(f"{brokers} serving per zone: p50 {p50:.0f} ms, p99 {p99:.0f} ms, {rate:.1f} PUT/s per zone", flush=True)


if __name__ == "__main__":
    main(*sys.argv[1:])
