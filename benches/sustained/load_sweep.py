"""Measures latency and cost at rising loads, with the steady clients: 12 partitions, each read once.

Dollars are requests that the stores have counted and bytes that the kernel has counted, at the list prices of AWS.
Storage and machines are left out. So is compaction, unless it runs during the few seconds of a load.
"""

import json
import re
import subprocess
import sys
import time
from collections.abc import Callable, Iterator

from measure import GET_DOLLARS, PUT_DOLLARS
from processes import Cluster, Figures, http, pause_load, start_load
from report import Row
from systems import TOPIC_CONFIGS, Setup, start
from workloads import Workload

LOADS = [0.02, 0.2, 1, 3, 10, 30]
GIB, MONTH_SECONDS = 1 << 30, 730 * 3600
CROSS_ZONE_DOLLARS = 0.02 / GIB
# For a PUT, a GET, a byte written and a byte read.
STANDARD, EXPRESS = (PUT_DOLLARS, GET_DOLLARS, 0, 0), (1.13e-6, 3e-8, 0.0032 / GIB, 0.0006 / GIB)
# Of TCP, IP and Ethernet, as in benches/cross_zone.
HEADER_BYTES = 66
# `auto` changes its class after three comparisons, ten seconds apart.
AUTO_SECONDS, AUTO_LOAD_MIN = 42, 3

COLUMNS = [{
    "MB/s": "{mb_per_second:.3g}",
    "acknowledged, p50 / p99 ms": "{produced_p50:.0f} / {produced_p99:.0f}",
    "consumed, p50 ms": "{consumed_p50:.0f}",
    "PUTs, GETs per second": "{puts_per_second:.1f}, {gets_per_second:.1f}",
    "bytes between zones per byte": "{crossed_per_byte:.2f}",
    "$ per month": "{dollars_per_month:,.0f}",
}]


def crossed_bytes(cluster: Cluster) -> dict[tuple[str, str], float]:
    """The bytes that each open socket has sent to another zone. Two thirds of Kafka's clients are not in the leader's zone."""
    lines = subprocess.check_output(["ss", "-tinpHO", "state", "established"], text=True).splitlines()
    sent, of_brokers = {}, set()
    for line in lines:
        local, peer = (address.rsplit(":", 1)[1] for address in line.split()[2:4])
        fields = dict(re.findall(r"\b(pid|bytes_sent|segs_out)[:=](\d+)", line))
        sent[local, peer] = int(fields.get("bytes_sent", 0)) + HEADER_BYTES * int(fields.get("segs_out", 0))
        if fields.get("pid") in cluster.pids:
            of_brokers.add((local, peer))
    # By the number of ends that are brokers.
    shares = [0, 0 if cluster.store else 2 / 3, 1]
    return {(local, peer): size * shares[len({(local, peer), (peer, local)} & of_brokers)] for (local, peer), size in sent.items()}


def store_usage(cluster: Cluster) -> Figures:
    usage = {"puts": 0.0, "gets": 0.0, "dollars": 0.0, "seconds": time.monotonic()}
    for url in filter(None, [cluster.store, *cluster.zonal_stores]):
        stats = json.loads(http(f"{url}/_milepost/stats"))
        puts, gets = (sum(stats["requests"].get(name, 0) for name in names) for names in [("put", "list"), ("get", "head")])
        amounts, prices = (puts, gets, stats["bytes_in"], stats["bytes_out"]), STANDARD if url == cluster.store else EXPRESS
        usage["puts"] += puts
        usage["gets"] += gets
        usage["dollars"] += sum(amount * price for amount, price in zip(amounts, prices, strict=True))
    return usage


def observe(cluster: Cluster, results: Callable[[], Figures], seconds: float) -> Figures:
    sockets, before = crossed_bytes(cluster), store_usage(cluster)
    results()
    time.sleep(seconds)
    crossed = sum(size - sockets.get(ports, 0) for ports, size in crossed_bytes(cluster).items())
    used = {name: value - before[name] for name, value in store_usage(cluster).items()}
    figures = results()
    return figures | {
        "mb_per_second": figures["produced_bytes"] / 1e6 / used["seconds"],
        "puts_per_second": used["puts"] / used["seconds"],
        "gets_per_second": used["gets"] / used["seconds"],
        "crossed_per_byte": crossed / figures["produced_bytes"],
        "dollars_per_month": (used["dollars"] + crossed * CROSS_ZONE_DOLLARS) / used["seconds"] * MONTH_SECONDS,
    }


def wait_for_choice(cluster: Cluster) -> None:
    """Returns early if all brokers have left the journal."""
    deadline, before = time.monotonic() + AUTO_SECONDS, None
    while (chunks := [broker["journal_chunks_total"] for broker in cluster.metrics()]) != before and time.monotonic() < deadline:
        before = chunks
        time.sleep(1.5)


def sweep(system: str, loads: list[float], seconds: float) -> Iterator[Row]:
    is_kafka = system == "kafka"
    workload = Workload(system, 12, mb_per_second=10 if is_kafka else 1, batch_bytes=262_144, linger_ms=5,
                        acks="1" if system == "early" else "all", configs=TOPIC_CONFIGS[system])
    # A steady load has spent the saved requests, which a new broker would use for the first hour.
    setup = None if is_kafka else Setup(has_zonal_buckets=system == "zonal", puts_burst=5)
    with start(setup) as cluster, start_load(cluster, workload, keep=True) as results:
        # For the JVMs.
        time.sleep(5 * seconds if is_kafka else seconds)
        pause_load(results)
        for load in sorted(loads):
            results(load)
            time.sleep(1.5)
            if system == "auto" and load >= AUTO_LOAD_MIN:
                wait_for_choice(cluster)
            figures = observe(cluster, results, seconds) | {"offered": load}
            print(system, {name: round(value, 2) for name, value in figures.items()}, file=sys.stderr)
            yield Row(f"{load:g} MB/s", system, figures)
