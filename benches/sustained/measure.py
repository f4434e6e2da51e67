"""Runs one workload on a cluster. Each function yields named rows of figures."""

import json
import os
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace

from processes import Cluster, Figures, busy_percent, check_memory, replay, start_load
from workloads import COMPACTED, KEPT, STEADY, Workload

Rows = Iterator[tuple[str, Figures]]

# List prices of S3 Standard. LIST is left out, because garbage collection runs 360 times as often as by default.
PUT_DOLLARS, GET_DOLLARS = 5e-6, 4e-7
SAMPLE_SECONDS = 3
WARM_UP_SECONDS_MAX = 600
# Two windows are too few: while a JVM compiles, its CPU time can stay high for minutes.
LEVEL_WINDOWS = 3
LEVEL_RATIO_MAX = 1.1
# On a saturated machine, the CPU time is also level while the JVM compiles.
COMPILER_SHARE_MAX = 0.05


def warm_until_level(cluster: Cluster, results: Callable[[], Figures], seconds_max: float, windows_max: int = 10) -> Figures:
    """Waits until the CPU time per GB of the last windows differs by at most LEVEL_RATIO_MAX, and little is compiled."""
    window = seconds_max / windows_max
    costs: list[float] = []
    is_level = False
    while not is_level and len(costs) < windows_max:
        before = cluster.counters()
        time.sleep(window)
        produced = results()["produced_bytes"]
        used = cluster.since(before)
        compiler_share = used["compiler"] / used["cpu"]
        costs.append(used["cpu"] / max(produced, 1) * 1e9)
        last = costs[-LEVEL_WINDOWS:]
        is_level = produced > 0 and len(last) == LEVEL_WINDOWS and max(last) <= LEVEL_RATIO_MAX * min(last)
        is_level &= compiler_share <= COMPILER_SHARE_MAX
        print(f"warm-up: {costs[-1]:.0f} CPU-s per GB, {compiler_share:.0%} for the compiler", file=sys.stderr)
    return {"warm_up_seconds": len(costs) * window, "is_level": is_level}


def warm_kafka(cluster: Cluster) -> None:
    with start_load(cluster, STEADY) as results:
        end = warm_until_level(cluster, results, WARM_UP_SECONDS_MAX)
    print(f"Kafka's CPU per GB was {'level' if end['is_level'] else '**not level**'} after {end['warm_up_seconds']:.0f} s.\n")


def observe(cluster: Cluster, workload: Workload, results: Callable[[], Figures], seconds: float) -> Figures:
    first, before = cluster.metrics(), cluster.counters()
    results()
    memory: list[float] = []
    ages, throttled = [], 0.0
    while time.monotonic() < before["seconds"] + seconds or len(memory) < 3:
        time.sleep(SAMPLE_SECONDS)
        check_memory()
        last = cluster.metrics()
        memory.append(cluster.memory_mb())
        ages.append(max((broker["write_ahead_pointer_age_seconds"] for broker in last), default=0))
        throttled = max([throttled, *(broker["throttled_shards"] for broker in last)])
    figures, used = results(), cluster.since(before)
    produced = figures["produced_bytes"]
    if not produced:
        raise SystemExit(f"{workload.name}: no record was acknowledged in {used['seconds']:.0f} s")
    figures |= {"mb_per_second": produced / 1e6 / used["seconds"], "cpu_per_gb": used["cpu"] / produced * 1e9,
                "memory_mb": max(memory), "busy_percent": busy_percent(used),
                "consumed_mb_per_second": figures["consumed_bytes"] / 1e6 / used["seconds"]}
    figures["broker_cores"] = used["cpu"] / used["seconds"]
    figures["other_cores"] = figures["busy_percent"] / 100 * os.sysconf("SC_NPROCESSORS_ONLN") - figures["broker_cores"]
    if workload.share_consumers and figures["consumed_bytes"]:
        figures["received_per_byte"] = figures["share_bytes"] / figures["consumed_bytes"]
    if not cluster.store:
        return figures

    def growth(name: str) -> list[float]:
        return [end[name] - start[name] for start, end in zip(first, last, strict=True)]

    compacted, third = growth("compaction_bytes_written_total"), len(memory) // 3
    planned = planned_costs(cluster, workload)
    return figures | {
        "written_per_byte": used["written"] / produced,
        "read_per_byte": used["read"] / produced,
        "puts_per_second": used["puts"] / used["seconds"],
        "gets_per_second": used["gets"] / used["seconds"],
        "dollars_per_gb": (used["puts"] * PUT_DOLLARS + used["gets"] * GET_DOLLARS) / produced * 1e9,
        "planned_dollars_per_gb": planned["Milepost"],
        "kafka_dollars_per_gb": planned["Apache Kafka"],
        "compacted_per_byte": sum(compacted) / produced,
        "cleaned_per_byte": sum(growth("cleaning_bytes_read_total")) / produced,
        "busiest_per_mean": max(compacted) * len(compacted) / max(sum(compacted), 1),
        "throttled_shards": throttled,
        "first_age": max(ages[:third]),
        "last_age": max(ages[-third:]),
        "first_memory_mb": max(memory[:third]),
        "last_memory_mb": max(memory[-third:]),
    }


def planned_costs(cluster: Cluster, workload: Workload) -> Figures:
    command = [cluster.binary, "cost", "--json", f"--mb-per-second={workload.mb_per_second}", f"--brokers={workload.brokers}",
               f"--topics={workload.topics}", f"--partitions={workload.topics * workload.partitions}",
               f"--fan-out={workload.fan_out}"]
    return {row["system"]: row["dollars_per_gb"] for row in json.loads(subprocess.check_output(command))["systems"]}


def steady(cluster: Cluster, workload: Workload, warm_up: float, seconds: float) -> Rows:
    with start_load(cluster, workload) as results:
        time.sleep(warm_up)
        yield workload.name, observe(cluster, workload, results, seconds)


def backlog(cluster: Cluster, workload: Workload, warm_up: float, seconds: float) -> Rows:
    """Writes 2 GB and replays it, first alone and then beside the workload. Compaction puts nothing into the caches."""
    wide = replace(workload, name="wide", mb_per_second=50, fan_out=0, configs=KEPT)
    narrow = replace(wide, name="narrow", mb_per_second=5, partitions=1, batch_bytes=1_000_000)
    with start_load(cluster, narrow, keep=True), start_load(cluster, wide, keep=True) as results:
        written = 0.0
        while written < 2e9:
            time.sleep(1)
            written += results()["produced_bytes"]
    while any(broker["write_ahead_pointer_age_seconds"] for _ in range(2) for broker in cluster.metrics()):
        time.sleep(SAMPLE_SECONDS)
    yield "1 of 240 partitions", replay(cluster, "wide", "-p", "7")
    for name, topic, records in [("240 partitions", "wide", 2000), ("1 partition", "narrow", 100_000)]:
        for caches in ["cold", "warm"]:
            yield f"end of {name}, {caches}", replay(cluster, topic, "-o", f"-{records}")
    yield "240 partitions", replay(cluster, "wide")
    with start_load(cluster, workload) as results:
        time.sleep(warm_up / 2)
        yield "before the backlog", observe(cluster, workload, results, seconds / 2)
        drained = replay(cluster, "wide")
        yield "backlog", results() | {name: drained[name] for name in ["replay_mb", "replay_mb_per_second"]}


def ten_replays(cluster: Cluster, workload: Workload, warm_up: float, seconds: float) -> Rows:
    """Compaction, log cleaning and ten replays at once."""
    keyed = replace(COMPACTED, mb_per_second=10)
    with start_load(cluster, keyed), start_load(cluster, workload) as results, ThreadPoolExecutor(10) as pool:
        time.sleep(warm_up)
        end = time.monotonic() + seconds

        def repeat(delay: int) -> float:
            time.sleep(delay)
            delivered = 0.0
            while time.monotonic() < end:
                delivered += replay(cluster, workload.name, "-c", "600000")["replay_mb"]
            return delivered

        replays = pool.map(repeat, range(10))
        yield workload.name, observe(cluster, workload, results, seconds) | {"replay_mb": sum(replays)}
