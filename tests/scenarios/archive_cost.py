"""The workload of archive_cost.sh.

usage: archive_cost.py BOOTSTRAP S3_URL TURNS TURN_SECONDS IDLE_SECONDS METRICS_ADDRESS…
"""

import statistics
import struct
import sys
import time
from collections import defaultdict
from urllib.request import urlopen

from archive_scale import store_requests
from confluent_kafka import Producer
from kafka_client import Client
from kafka_wire import string

BOOTSTRAP, S3, TURNS, SECONDS, IDLE_SECONDS, *METRICS = sys.argv[1:]
DOLLARS_PER_REQUEST = {"put": 5e-6, "list": 5e-6, "get": 4e-7, "head": 4e-7, "delete": 0}
MONTH_SECONDS = 30 * 86400
VALUE = b"x" * 1000


def metric(name):
    lines = [line for address in METRICS for line in urlopen(f"http://{address}/metrics").read().decode().splitlines()]
    values = [float(line.split()[-1]) for line in lines if line.startswith(name)]
    assert values, name
    return sum(values)


def switch_archive(client, value):
    """IncrementalAlterConfigs for all brokers."""
    body = struct.pack(">ibhi", 1, 4, 0, 1) + string("milepost.archive.enable") + b"\0" + string(value) + b"\0"
    assert client.call(44, 0, body)[8:10] == b"\0\0"
    time.sleep(2)


def produce(producers, samples):
    """25 records a second in each zone, which is enough to use all PUTs of the budget."""

    def delivered(error, message):
        assert error is None, error
        samples["Produce, ms"].append(message.latency() * 1000)

    requests, sent, began = store_requests(S3), metric("milepost_peer_bytes_sent_total"), time.monotonic()
    for _ in range(25 * int(SECONDS)):
        for producer in producers:
            producer.produce("records", VALUE, on_delivery=delivered)
        for _ in range(8):
            time.sleep(0.005)
            for producer in producers:
                producer.poll(0)
    assert not any(producer.flush(30) for producer in producers)
    seconds = time.monotonic() - began
    dollars = sum(DOLLARS_PER_REQUEST[kind] * count for kind, count in (store_requests(S3) - requests).items())
    samples["requests, $ a month"].append(dollars / seconds * MONTH_SECONDS)
    samples["between zones, B/s"].append((metric("milepost_peer_bytes_sent_total") - sent) / seconds)


def commit(producer, samples):
    for _ in range(20):
        began = time.monotonic()
        producer.begin_transaction()
        producer.produce("records", VALUE)
        producer.commit_transaction(30)
        samples["transaction, ms"].append((time.monotonic() - began) * 1000)
        time.sleep(0.2)


def stay_idle():
    """Before the load, because compaction follows that for ten minutes."""
    # The settled watermarks follow within this time.
    time.sleep(15)
    requests, segments = store_requests(S3), metric("milepost_archive_segments_total")
    time.sleep(int(IDLE_SECONDS))
    segments = metric("milepost_archive_segments_total") - segments
    print(f"{IDLE_SECONDS} idle seconds: {segments:.0f} segments, all requests {dict(store_requests(S3) - requests)}")
    assert segments == 0


def main():
    client = Client(BOOTSTRAP.split(",")[0])
    assert client.create("records", [], partitions=12, replicas=3) == 0
    producers = [Producer({"bootstrap.servers": BOOTSTRAP, "client.id": f"cost,zone=az{zone}"}) for zone in (1, 2, 3)]
    transactional = Producer({"bootstrap.servers": BOOTSTRAP, "transactional.id": "cost"})
    transactional.init_transactions(60)
    stay_idle()
    off, on = defaultdict(list), defaultdict(list)
    for value, samples in [("false", off), ("true", on)] * int(TURNS):
        switch_archive(client, value)
        produce(producers, samples)
        commit(transactional, samples)
    for name in off:
        without, archived = statistics.median(off[name]), statistics.median(on[name])
        print(f"{name:20} off {without:8.1f}   on {archived:8.1f}   {archived / without:.3f} x")


main()
