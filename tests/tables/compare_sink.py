"""A benchmark beside Iceberg's sink for Kafka Connect: PROFILE=release tests/tables/run.sh -s compare_sink.py"""

import json
import os
import random
import time
from pathlib import Path

from harness import Topic
from servers import classpath, free_port
from waiting import wait_until

ROWS, ROUNDS, INTERVAL_MS = 400_000, 6, 5000


def cpu_seconds(process):
    return sum(map(int, Path(f"/proc/{process.pid}/stat").read_text().split()[13:15])) / os.sysconf("SC_CLK_TCK")


def start_sink(topic):
    files = {
        "worker": f"""bootstrap.servers={topic.broker.address} listeners=http://127.0.0.1:{free_port()} offset.storage.file.filename=offsets
            key.converter=org.apache.kafka.connect.converters.ByteArrayConverter value.converter=org.apache.kafka.connect.json.JsonConverter
            value.converter.schemas.enable=false plugin.discovery=service_load offset.flush.interval.ms={INTERVAL_MS}""",
        "sink": f"""name=sink connector.class=org.apache.iceberg.connect.IcebergSinkConnector topics={topic.name} iceberg.tables=milepost.sink
            iceberg.tables.auto-create-enabled=true iceberg.catalog.type=hadoop iceberg.catalog.warehouse={topic.lake.url}
            iceberg.control.commit.interval-ms={INTERVAL_MS} iceberg.kafka.bootstrap.servers={topic.broker.address}""",
    }
    for name, text in files.items():
        (topic.processes.directory / name).write_text("\n".join(text.split()))
    return topic.processes.start("java", "-Xmx2g", "-cp", classpath("ConnectSink"), "org.apache.kafka.connect.cli.ConnectStandalone", *files)


def test_compare(broker, lake, processes):
    topic = Topic(broker, lake, processes, partitions=12)
    broker.command("topics", "create", "control-iceberg")
    starts = {"sink": lambda: start_sink(topic), "ours": lambda: topic.start("--table", "ours", interval=f"{INTERVAL_MS}ms")}
    running = {name: start() for name, start in starts.items()}
    rng = random.Random(1)
    values = [json.dumps({"id": n, "user": rng.randbytes(16).hex(), "price": rng.randrange(10**5) / 100, "paid": n % 2 == 0, "tags": ["a", "b"],
                          "address": {"city": f"city {n % 500}", "zip": n % 9999}, "note": rng.randbytes(40).hex()}) for n in range(ROWS)]

    def write(count):
        for start in range(0, count, 50_000):
            topic.write(*values[start:min(count, start + 50_000)])
        topic.count += count

    def wait_for(name):
        def rows():
            assert running[name].poll() is None, running[name].log()
            snapshot = lake.load(name).current_snapshot()
            return snapshot and int(snapshot.summary["total-records"])

        wait_until(rows, name, 600, accept=lambda count: count == topic.count, retry_on=(OSError,))

    for _ in range(ROUNDS):
        before = {name: cpu_seconds(process) for name, process in running.items()}
        write(ROWS)
        for name, process in running.items():
            wait_for(name)
            print(f"{name}: {ROWS / (cpu_seconds(process) - before[name]):.0f} rows of {len(values[-1])} bytes per CPU second", flush=True)
    for name, start in starts.items():
        running[name].kill()
        write(100)
        killed_at = time.monotonic()
        running[name] = start()
        wait_for(name)
        print(f"{name}: first commit {time.monotonic() - killed_at:.1f} s after SIGKILL")
