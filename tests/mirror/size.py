"""The cases of size.sh."""

import json
import os
import random
import re
import statistics
import subprocess
import sys
import time
from itertools import pairwise
from pathlib import Path
from urllib.request import urlopen

from clusters import (
    SECONDS_MAX,
    TEST_DIR,
    check,
    command,
    describe,
    eventually,
    kafka,
    milepost,
    mirror,
    results,
    run,
    same,
    spawn,
    verify,
    wait_for,
)
from confluent_kafka.admin import NewTopic

MB, MEMORY_MIB, PARTITIONS = (int(os.environ[name]) for name in ("MB", "MEMORY_MIB", "PARTITIONS"))
METRICS, PIDS = os.environ["METRICS"].split(), os.environ["PIDS"].split()
RECORD_BYTES, BACKLOG_PARTITIONS = 1000, 12
BATCHES = {"batch_size": 500_000, "linger_ms": 50, "queue_buffering_max_messages": 200_000}
MIRROR_MAKER = f"""
clusters = kafka, milepost
kafka.bootstrap.servers = {kafka.bootstrap}
milepost.bootstrap.servers = {milepost.bootstrap}
kafka->milepost.enabled = true
kafka->milepost.topics = backlog
offset-syncs.topic.location = target
emit.heartbeats.enabled = false
emit.checkpoints.enabled = false
sync.topic.acls.enabled = false
sync.topic.configs.enabled = false
tasks.max = 3
# With the defaults, it would wait for the PUTs of small batches.
milepost.producer.batch.size = 1000000
milepost.producer.linger.ms = 50
milepost.producer.max.request.size = 8000000
milepost.producer.buffer.memory = 134217728
kafka.consumer.max.poll.records = 10000
"""
rates = {}


def metric(pattern):
    texts = [urlopen(f"http://{address}/metrics", timeout=60).read().decode() for address in METRICS]
    return sum(float(value) for text in texts for value in re.findall(rf"^milepost_{pattern}.* (\S+)$", text, re.MULTILINE))


def cpu_seconds():
    return sum(int(n) for pid in PIDS for n in Path(f"/proc/{pid}/stat").read_text().split()[13:15]) / os.sysconf("SC_CLK_TCK")


def largest_memory_mib():
    return max(int(re.search(r"VmHWM:\s*(\d+)", Path(f"/proc/{pid}/status").read_text())[1]) for pid in PIDS) >> 10


def traffic_with_kafka():
    """The bytes that the brokers have received from Kafka, and those of connections between zones. Broker N is in zone N."""
    sockets = subprocess.run(["ss", "-tinpHO"], capture_output=True, text=True, check=True).stdout
    received = crossing = 0
    for line in sockets.splitlines():
        peer, owner = line.split()[4], re.search(r"pid=(\d+)", line)
        if peer in kafka.addresses and owner and owner[1] in PIDS:
            counts = {name: int(count) for name, count in re.findall(r"bytes_(sent|received):(\d+)", line)}
            received += counts.get("received", 0)
            crossing += sum(counts.values()) * (kafka.addresses.index(peer) != PIDS.index(owner[1]))
    return received, crossing


def counters():
    received, crossing = traffic_with_kafka()
    return {"cpu": cpu_seconds(), "puts": metric('store_requests_total.*operation="put"'), "received": received,
            "crossing": crossing + metric("peer_bytes_sent_total")}


def create(cluster, topic, partitions):
    """Kafka has one replica, because the disk would limit the test."""
    new = NewTopic(topic, partitions, 1, config={"min.insync.replicas": "1"}) if cluster is kafka else NewTopic(topic, partitions)
    results(cluster.admin.create_topics([new], request_timeout=SECONDS_MAX, operation_timeout=SECONDS_MAX))


def fill(cluster, topic, records, partitions=BACKLOG_PARTITIONS):
    producers = [cluster.producer(client_id=f"fill,zone=az{n}", **BATCHES) for n in (1, 2, 3)]
    value = random.Random(1).randbytes(RECORD_BYTES)
    for number in range(records):
        # In runs, so that batches are full.
        run_number = number // max(1, min(450, records // partitions))
        producer = producers[run_number % 3]
        while len(producer) > 100_000:
            producer.poll(0.005)
        producer.produce(topic, value, partition=run_number % partitions)
        if number % 1000 == 0:
            for each in producers:
                each.poll(0)
    same([producer.flush(SECONDS_MAX) for producer in producers], [0] * 3, "unacknowledged records")


def records_in(topic):
    return sum(milepost.offsets(topic))


def copy_rate(topic, records):
    """In bytes per second, from the first record on. So the start of a program does not count."""
    def count_above(least):
        found = records_in(topic)
        check(found > least, f"{topic} has {found} of {records} records")
        return found

    first, started = eventually(lambda: count_above(0), 0.1), time.monotonic()
    eventually(lambda: count_above(records - 1), 0.2)
    return (records - first) * RECORD_BYTES / (time.monotonic() - started)


def wait_compacted(topic):
    def attempt():
        partitions = json.loads(command("topics", "describe", topic, "--json"))["partitions"]
        same(sum(sum(partition["levels"][:1]) for partition in partitions), 0, f"pointers of {topic} to write-ahead objects")

    eventually(attempt, 1)


def measure(name, topic, work):
    """`work` returns its rate. Returns the costs per GB, until the topic is written and until it is compacted."""
    before = counters()
    rates[name] = work()
    written = counters()
    wait_compacted(topic)
    costs = [{key: (after[key] - before[key]) * 1000 / MB for key in before} for after in (written, counters())]
    print(f"{name}: {rates[name] / 1e6:.0f} MB/s; per GB {costs[0]['cpu']:.2f} CPU-s and {costs[0]['puts']:.0f} PUTs, "
          f"with compaction {costs[1]['cpu']:.2f} and {costs[1]['puts']:.0f}")
    return costs


def remove(topic):
    results(milepost.admin.delete_topics([topic], request_timeout=SECONDS_MAX))
    deleted = metric("gc_objects_deleted_total")
    eventually(lambda: check(metric("gc_objects_deleted_total") > deleted, "no object is deleted"), 2)


def start_mirror(topics, *arguments):
    mirror("create", "old", "--topics", topics, *arguments)


def backlog():
    records = MB * 10**6 // RECORD_BYTES

    def produce():
        started = time.monotonic()
        fill(milepost, "produced", records)
        return records * RECORD_BYTES / (time.monotonic() - started)

    def copy():
        start_mirror("backlog")
        return copy_rate("backlog", records)

    def copy_with_mirror_maker():
        (TEST_DIR / "mm2.properties").write_text(MIRROR_MAKER)
        process = spawn("mirror-maker", "java", "-Xmx2g", "-XX:+UseParallelGC", "-Dlog4j2.level=WARN", "-cp",
                        Path(os.environ["MIRROR_MAKER_CLASSPATH"]).read_text(), "org.apache.kafka.connect.mirror.MirrorMaker",
                        TEST_DIR / "mm2.properties", "--clusters", "milepost")
        rate = copy_rate("kafka.backlog", records)
        process.kill()
        return rate

    create(kafka, "backlog", BACKLOG_PARTITIONS)
    fill(kafka, "backlog", records)
    create(milepost, "produced", BACKLOG_PARTITIONS)
    produced = measure("Produce", "produced", produce)
    remove("produced")
    copied = measure("mirror", "backlog", copy)
    stored = metric("mirror_copied_bytes_total") * 1000 / MB
    verify("backlog")
    mirror("delete", "old")
    remove("backlog")
    measure("MirrorMaker", "kafka.backlog", copy_with_mirror_maker)
    remove("kafka.backlog")
    cpu, puts = (" and ".join(f"{a[key] / b[key]:.2f}" for a, b in zip(copied, produced)) for key in ("cpu", "puts"))
    return (f"CPU {cpu} x Produce, PUTs {puts} x; {copied[1]['received'] / stored:.3f} x fetched, "
            f"{copied[1]['crossing'] / stored:.4f} x between zones; {rates['mirror'] / rates['MirrorMaker']:.1f} x MirrorMaker")


def memory():
    records = 20 * MEMORY_MIB * 2**20 // RECORD_BYTES
    create(kafka, "large", BACKLOG_PARTITIONS)
    fill(kafka, "large", records)
    for pid in PIDS:
        # Resets the largest resident size.
        Path(f"/proc/{pid}/clear_refs").write_text("5")
    start_mirror("large")
    rates["large"] = copy_rate("large", records)
    wait_compacted("large")
    largest = largest_memory_mib()
    check(largest <= MEMORY_MIB, f"a broker has used {largest} MiB")
    verify("large")
    mirror("delete", "old")
    remove("large")
    return f"{records * RECORD_BYTES / 1e9:.1f} GB at {rates['large'] / 1e6:.0f} MB/s, at most {largest} of {MEMORY_MIB} MiB"


def latencies_ms(seconds):
    """The median and the 99th percentile of 100 records per second from each zone."""
    producers = [milepost.producer(client_id=f"light,zone=az{n}", enable_idempotence=False, linger_ms=0) for n in (1, 2, 3)]
    found = []
    for producer in producers:
        producer.produce("light", "first", partition=0)
        producer.flush(SECONDS_MAX)
    end = time.monotonic() + seconds
    while time.monotonic() < end:
        for producer in producers:
            producer.produce("light", bytes(RECORD_BYTES), partition=0, on_delivery=lambda _, sent: found.append(sent.latency()))
            producer.poll(0)
        time.sleep(0.01)
    for producer in producers:
        producer.flush(SECONDS_MAX)
    percentiles = statistics.quantiles(found, n=100)
    return 1000 * percentiles[49], 1000 * percentiles[98]


def neighbours():
    check("large" in rates, "this case needs the case `memory` before it")
    create(milepost, "light", 1)
    rate = int(rates["large"] / 2)
    seconds = min(40, 16 * MEMORY_MIB * 2**20 / rate)
    alone = latencies_ms(seconds)
    start_mirror("large", "--rate", f"{rate}B")
    eventually(lambda: check(records_in("large") > 0, "nothing is copied"))
    before, beside = records_in("large"), latencies_ms(seconds)
    copied = (records_in("large") - before) * RECORD_BYTES / seconds
    mirror("delete", "old")
    remove("large")
    return (f"p50 and p99 {alone[0]:.0f} and {alone[1]:.0f} ms alone, {beside[0]:.0f} and {beside[1]:.0f} ms "
            f"beside {copied / 1e6:.0f} MB/s: {beside[1] / alone[1]:.2f} x")


def partitions():
    topics = [f"many-{n}" for n in range(PARTITIONS // 500)]
    for topic in topics:
        create(kafka, topic, 500)
        fill(kafka, topic, 500 * 20, 500)

    def wait_copied(records):
        def attempt():
            found = [topic["progress"] for topic in describe()["topics"].values() if topic["progress"]]
            same([(progress["records"], progress["lag_records"]) for progress in found], [(records, 0)] * len(topics), "progress")

        eventually(attempt, 2)

    times = [time.monotonic()]
    start_mirror("many-.*", "--groups", ".*")
    wait_copied(500 * 20)
    times.append(time.monotonic())
    cpu = cpu_seconds()
    time.sleep(30)
    cpu = (cpu_seconds() - cpu) / 30
    for topic in topics:
        fill(kafka, topic, 500, 500)
    kafka.commit("reader", topics[0], [7] * 500)
    wait_copied(500 * 21)
    wait_for(topics[0], lambda topic: topic["groups"] == {"reader": "equal"})
    times.append(time.monotonic())
    verify("many-.*")
    times.append(time.monotonic())
    mirror("promote", "old", "--topics", "many-.*")
    times.append(time.monotonic())
    same([topic["end_offsets"] for topic in describe()["topics"].values()], [[21] * 500] * len(topics), "the ends")
    copy, _, verified, promoted = (later - earlier for earlier, later in pairwise(times))
    return (f"{PARTITIONS} copied in {copy:.0f} s, verified in {verified:.0f} s, promoted in {promoted:.0f} s; "
            f"idle, the three brokers use {cpu:.2f} cores; at most {largest_memory_mib()} MiB")


kafka.wait_ready()
run(*(globals()[name] for name in sys.argv[1:] or ["backlog", "memory", "neighbours", "partitions"]))
