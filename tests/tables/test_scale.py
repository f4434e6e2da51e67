"""Limits that only a long run reaches. They need PROFILE=release."""

import json
import random
import re
import time
from contextlib import suppress
from pathlib import Path

import pytest
from harness import Topic, ended

MEMORY_MIB = 64


def write_backlog(topic, count, text_bytes, timestamp):
    rng = random.Random(1)
    for n in range(count):
        value = json.dumps({"n": n, "text": rng.randbytes(text_bytes // 2).hex()})
        topic.producer.produce(topic.name, value, partition=n // 20 % topic.partitions, timestamp=timestamp(n))
        if n % 20_000 == 0:
            topic.producer.flush()
    topic.producer.flush()
    topic.count = count


def run_within_memory(topic):
    writer, peak = topic.start("--once", "--memory", f"{MEMORY_MIB}MiB", interval="1min"), 0
    while writer.poll() is None:
        # The peak from `wait4` would include this process, before the exec.
        with suppress(TypeError):
            peak = int(re.search(r"VmHWM:\s*(\d+)", Path(f"/proc/{writer.pid}/status").read_text())[1]) / 1024
        time.sleep(0.02)
    ended(writer)
    print(f"peak: {peak:.0f} of {MEMORY_MIB} MiB")
    assert 0 < peak <= MEMORY_MIB


def test_a_backlog_of_ten_times_the_memory_in_1000_partitions(broker, lake, processes):
    topic = Topic(broker, lake, processes, partitions=1000)
    write_backlog(topic, 10 * MEMORY_MIB * 1024, 1024, lambda _: 1)
    run_within_memory(topic)
    topic.check()


def test_timestamps_of_10000_days(topic, duck):
    write_backlog(topic, 20_000, 10, lambda n: n % 10_000 * 86_400_000 + 1)
    run_within_memory(topic)
    assert duck(f"SELECT count(*), count(DISTINCT n) FROM iceberg_scan('{topic.directory()}')") == [(20_000, 20_000)]


@pytest.mark.parametrize("place", ["dir", "rest"])
def test_2000_commits_leave_few_files(topic, place):
    log = topic.commits(2000, "--snapshot-retention", "1s", "--partition-by", "none", rows=5)
    topic.once("--snapshot-retention", "0s")
    topic.check()
    status = topic.status()
    new, merged = (sum(map(int, re.findall(rf"{event} .*bytes=(\d+)", log))) for event in ("committed", "merged"))
    rewritten = sum(map(int, re.findall(r"merged .*rows=(\d+)", log)))
    print(f"{status}; written per byte {1 + merged / new:.2f}, per row {1 + rewritten / topic.count:.2f}")
    assert status["files"] <= 40 and status["manifests"] <= 30 and 0 < merged <= 4 * new and rewritten <= 4 * topic.count
    assert len(list(topic.directory().rglob("*.parquet"))) == status["files"]
    # The refused commits of the probe wait for the sweep.
    refused = 15 if place == "rest" else 0
    assert len(list(topic.directory().rglob("*.avro"))) == status["manifests"] + 1 + refused
    assert len(list(topic.directory().rglob("*.json"))) <= 101 + refused
