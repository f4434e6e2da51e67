"""Measures the rows of cases.py, and formats the table."""

import json
import os
import statistics
import sys
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace

from cases import CASES, COMPACTING, Case
from cloud import SYNC_MICROS, Cloud
from measure import warm_kafka
from processes import ClientError, Cluster, Figures, Jvm, busy_percent, http
from report import Row, tables
from systems import TOPIC_CONFIGS, Setup, start
from timed_clients import Samples, Topic
from workloads import RECORD_BYTES

# Not measured, at the start of each row.
WARM_UP_SECONDS = 1
# For the JVMs of the clients and of Kafka.
WARM_UP = Case("warm-up", "java", 12, 5000, "linger.ms=0")
NEIGHBOUR = Case("neighbour", "librdkafka", 12, 200)

COLUMNS = [
    {
        "records or transactions per second": "{acknowledged_per_second:,.1f}",
        "offered": "{offered:,.0f}",
        "acknowledged, p50 / p99 ms": "{acknowledged_p50:.1f} / {acknowledged_p99:.0f}",
        "consumed, p50 ms": "{consumed_p50:.1f}",
        "machine busy, %": "{busy_percent:.0f}",
    },
    {
        "MB": "{mb:.1f}",
        "MB/s: cold, warm": "{cold:.1f}, {warm:.1f}",
        "GETs": "{gets:.0f}",
        "loaded per byte": "{loaded_per_byte:.2f}",
    },
]


def fsync_ms() -> float:
    """The median time to append a record to a file and to sync it, on the file system of the brokers."""
    times = []
    with tempfile.TemporaryFile(buffering=0) as file:
        for _ in range(200):
            began = time.perf_counter()
            file.write(bytes(RECORD_BYTES))
            os.fdatasync(file)
            times.append(time.perf_counter() - began)
    return statistics.median(times) * 1000


def summarize(name: str, samples: Samples) -> Figures:
    """Latencies include the time in the queue of the producer. The rate counts from the last result of the warm-up."""
    first = min((sent for sent, _ in samples), default=0)
    begin = max((done for _, done in samples if done < first + WARM_UP_SECONDS * 1e6), default=first)
    latencies = sorted((done - sent) / 1000 for sent, done in samples if done > begin)
    if not latencies:
        raise ClientError(f"no record was {name}")
    return {
        f"{name}_per_second": len(latencies) * 1e6 / (max(done for _, done in samples) - begin),
        f"{name}_p50": latencies[len(latencies) // 2],
        f"{name}_p99": latencies[len(latencies) * 99 // 100],
    }


def measure_producer(topic: Topic, case: Case, seconds: float) -> Figures:
    topic.java("listen", case.partitions)
    figures = summarize("acknowledged", topic.produce(case, WARM_UP_SECONDS + seconds))
    if "transaction" in case.settings:
        # The markers of the last one follow its response.
        time.sleep(0.5)
    return figures | summarize("consumed", topic.java("received")) | ({"offered": case.rate} if case.rate else {})


def measure_backlog(cluster: Cluster, topic: Topic, case: Case) -> Figures:
    topic.produce(case, case.backlog_seconds)
    if cluster.store:
        # Until the journal is in the bucket.
        time.sleep(1.5)
    deadline = time.monotonic() + 120
    while case.setup == COMPACTING and any(broker["write_ahead_pointer_age_seconds"] for _ in range(2) for broker in cluster.metrics()):
        if time.monotonic() > deadline:
            raise ClientError("the backlog was not compacted")
        time.sleep(0.5)
    before = cluster.counters()
    [[records, cold_micros]] = topic.java("replay", case.partitions)
    used, size = cluster.since(before), records * RECORD_BYTES
    [[_, warm_micros]] = topic.java("replay", case.partitions)
    figures = {"mb": size / 1e6, "cold": size / cold_micros, "warm": size / warm_micros}
    return figures | ({"gets": used["gets"], "loaded_per_byte": used["read"] / size} if cluster.store else {})


def measure_case(jvm: Jvm, cluster: Cluster, case: Case, system: str, seconds: float) -> Figures:
    topic = Topic(jvm, cluster.bootstrap, f"{case.name}.{system}")
    with topic.created(case.partitions, TOPIC_CONFIGS[system]):
        if case.backlog_seconds:
            return measure_backlog(cluster, topic, case)
        if not case.beside:
            return measure_producer(topic, case, seconds)
        other = replace(topic, name=f"{topic.name}.neighbour")
        config = TOPIC_CONFIGS[system if case.beside == "same" else case.beside]
        with other.created(NEIGHBOUR.partitions, config), ThreadPoolExecutor() as pool:
            neighbour = pool.submit(other.produce, NEIGHBOUR, WARM_UP_SECONDS + seconds)
            figures = measure_producer(topic, case, seconds)
            neighbour.result()
            return figures


def advised_topics(cluster: Cluster) -> set[str]:
    """The topics of the producers that the console lists as limited by their window. It keeps them for a minute."""
    if not cluster.store:
        return set()
    page = json.loads(http(f"http://{cluster.metrics_addresses[0]}/api/v1/latency"))
    return {producer["client_id"].split(",")[0] for producer in page["limited_producers"]}


def measure_cluster(jvm: Jvm, cluster: Cluster, runs: list[tuple[Case, str]], seconds: float) -> list[Row]:
    rows, advised = [], set()
    for case, system in runs:
        before = cluster.counters()
        try:
            figures = measure_case(jvm, cluster, case, system, seconds)
        except ClientError as error:
            print(error, file=sys.stderr)
            figures = {"errors": 1}
        figures["busy_percent"] = busy_percent(cluster.since(before))
        print(case.name, system, {name: round(value, 1) for name, value in figures.items()}, file=sys.stderr)
        rows.append(Row(case.name, system, figures))
        advised |= advised_topics(cluster)
    for row in rows:
        row.figures["advised"] = f"{row.workload}.{row.system}" in advised
    return rows


def measure_table(cases: list[Case], systems: list[str], seconds: float, emulated: Cloud | None) -> list[Row]:
    by_setup: dict[Setup | None, list[tuple[Case, str]]] = {}
    for case in cases:
        for system in filter(case.systems.__contains__, systems):
            by_setup.setdefault(None if system == "kafka" else case.setup, []).append((case, system))
    rows: list[Row] = []
    with Jvm("-Xms1g") as jvm:
        for setup, runs in by_setup.items():
            with start(setup, emulated) as cluster:
                if emulated and not setup:
                    warm_kafka(cluster)
                if not setup or not rows:
                    measure_case(jvm, cluster, WARM_UP, runs[0][1], seconds if setup else 5 * seconds)
                rows += measure_cluster(jvm, cluster, runs, seconds)
    names = [case.name for case in CASES]
    return sorted(rows, key=lambda row: names.index(row.workload))


def format_table(rows: list[Row], is_cloud: bool) -> str:
    sync_ms = max(fsync_ms(), SYNC_MICROS / 1000 if is_cloud else 0)
    advised = ", ".join(f"{row.workload} ({row.system})" for row in rows if row.figures["advised"])
    return f"{tables(rows, COLUMNS)}One fsync: {sync_ms:.2f} ms.\n\nThe console's window advice names: {advised or 'no row'}.\n"
