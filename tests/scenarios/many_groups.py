"""Commits offsets for many groups, and collects their lag. Each of the 1,000 partitions of a topic has two records.

usage: many_groups.py MILEPOST HOST:PORT METRICS_ADDRESS BROKER_PID TOPICS GROUPS OFFSETS_PER_GROUP
"""

import json
import re
import struct
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from urllib.request import urlopen

from kafka_client import Client
from kafka_wire import string
from waiting import wait_until

MILEPOST, ADDRESS, METRICS, PID = sys.argv[1:5]
TOPICS, GROUPS, OFFSETS = map(int, sys.argv[5:])
THREADS, SCRAPERS = 16, 20
FIND_COORDINATOR, OFFSET_COMMIT = 10, 8


def try_commit(client_of, number):
    """Group N is at offset N % 3 in some partitions of one topic."""
    group, first = f"group-{number}", number // TOPICS * OFFSETS
    found = client_of(ADDRESS).call(FIND_COORDINATOR, 0, string(group))
    if found[:2] != b"\0\0":
        return False
    coordinator = f"{found[8:-4].decode()}:{struct.unpack('>i', found[-4:])[0]}"
    body = string(group) + struct.pack(">i", -1) + string("") + struct.pack(">qi", -1, 1)
    body += string(f"topic-{number % TOPICS}") + struct.pack(">i", OFFSETS)
    body += b"".join(struct.pack(">iq", (first + n) % 1000, number % 3) + string("") for n in range(OFFSETS))
    return client_of(coordinator).call(OFFSET_COMMIT, 2, body)[-2:] == b"\0\0"


def commit(numbers):
    clients = {}
    client_of = lambda address: clients.get(address) or clients.setdefault(address, Client(address, timeout=120))
    for number in numbers:
        wait_until(lambda number=number: try_commit(client_of, number), f"the commit of group {number}", 60, 0.2)


def get(path):
    return urlopen(f"http://{METRICS}{path}", timeout=120).read().decode()


def traffic():
    """Frames and bytes of status requests and their responses."""
    text = get("/metrics")
    lines = lambda unit: re.findall(rf'^milepost_peer_\w*{unit}\w*{{.*kind="shard_\w+".*}} (\d+)', text, re.M)
    return sum(map(int, lines("frames"))), sum(map(int, lines("bytes")))


def peak_memory_mb():
    return int(re.search(r"VmHWM:\s*(\d+)", open(f"/proc/{PID}/status").read())[1]) // 1000


def timed(action):
    began = time.monotonic()
    return action(), time.monotonic() - began


def main():
    with ThreadPoolExecutor(THREADS) as pool:
        list(pool.map(commit, (range(first, GROUPS, THREADS) for first in range(THREADS))))
    expected = {f"group-{number}": (2 - number % 3) * OFFSETS for number in range(GROUPS)}
    outputs = {}
    for command in "topics list", "groups describe group-0", "groups list":
        arguments = [MILEPOST, *command.split(), "--bootstrap", ADDRESS, "--json"]
        outputs[command], seconds = timed(lambda: subprocess.check_output(arguments))
        print(f"{command}: {seconds:.2f} s")
    assert {group["group"]: group["lag"] for group in json.loads(outputs["groups list"])["groups"]} == expected

    memory, before = peak_memory_mb(), traffic()
    with ThreadPoolExecutor(SCRAPERS) as pool:
        texts, seconds = timed(lambda: list(pool.map(get, ["/metrics/cluster"] * SCRAPERS)))
    frames, sent = (after - before for after, before in zip(traffic(), before))
    # Ages differ between two collections.
    assert len(set(texts)) == 1, "concurrent scrapes do not share a collection"
    lags = re.findall(r'^kafka_consumergroup_lag_sum{consumergroup="(.*?)".*} (\d+)', texts[0], re.M)
    assert {group: int(lag) for group, lag in lags} == expected
    series = sum(not line.startswith("#") for line in texts[0].splitlines())
    print(f"{SCRAPERS} concurrent scrapes: {seconds:.2f} s, {series} series, {len(texts[0]) / 1e6:.1f} MB each")
    print(f"between brokers: {frames} frames, {sent / 1e6:.2f} MB; peak memory {memory} MB before, {peak_memory_mb()} MB after")


main()
