"""Reads a compacted backlog with kcat and with `milepost read`, each after a restart of the only broker."""

import argparse
import os
import re
import subprocess
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from subprocess import DEVNULL, PIPE

from processes import Cluster, Figures, start_cluster
from report import Row, publish, tables
from workloads import RECORD_BYTES, Workload

BACKLOG = Workload("backlog", 8, brokers=1)
SETTINGS = {
    "AUDIT": "1",
    "MILEPOST_DIRECT_READS": "signed",
    "MILEPOST_COMPACTION_DELAY_MAX": "10s",
    "MILEPOST_GC_INTERVAL": "2s",
    "MILEPOST_RESTORE_WINDOW": "0s",
    "CLUSTER_S3_ARGS": "--get-latency-ms 30",
}
# With its default pause of a second after a full queue, kcat would mostly wait.
KCAT = "kcat -C -q -e -X queued.max.messages.kbytes=262144 -X queued.min.messages=1000000"

COLUMNS = [{
    "MB/s in total": "{mb_per_second:.0f}",
    "CPU-s of the broker": "{cpu:.2f}",
    "bytes from the broker, per byte": "{sent_per_byte:.5f}",
    "GETs": "{gets:.0f}",
    "loaded per byte": "{loaded_per_byte:.3f}",
    "MiB of memory per reader": "{memory_mib:.0f}",
}]


def milepost(cluster: Cluster, *arguments: str) -> list[str]:
    return [cluster.binary, *arguments, "--bootstrap", cluster.bootstrap]


def write_backlog(cluster: Cluster, mb: int) -> None:
    """Waits up to 150 s until the backlog is compacted."""
    subprocess.run(milepost(cluster, "topics", "create", BACKLOG.name, f"--partitions={BACKLOG.partitions}"), check=True)
    megabyte = (b"0" * (RECORD_BYTES - 1) + b"\n") * (10**6 // RECORD_BYTES)
    with subprocess.Popen(milepost(cluster, "write", BACKLOG.name), stdin=PIPE) as writer:
        assert writer.stdin
        writer.stdin.writelines(megabyte for _ in range(mb))
    if writer.returncode:
        raise SystemExit("the backlog was not written")
    for _ in range(10):
        time.sleep(15)
        result = subprocess.run(milepost(cluster, "read", BACKLOG.name, "--format=batches"), stdout=DEVNULL, stderr=PIPE, check=False)
        if re.search(rb"^(99|100) %", result.stderr, re.MULTILINE):
            return


def read(command: list[str], size: int) -> int:
    """Returns the largest resident size in KiB."""
    reader = subprocess.Popen(command, stdout=PIPE, stderr=DEVNULL)
    printed = int(subprocess.check_output(["wc", "-c"], stdin=reader.stdout))
    _, status, usage = os.wait4(reader.pid, 0)
    if (status, printed) != (0, size):
        raise SystemExit(f"{' '.join(command)} printed {printed} bytes, and ended with status {status}")
    return usage.ru_maxrss


def sent_bytes(cluster: Cluster) -> float:
    return sum(value for name, value in cluster.metrics()[0].items() if name.startswith('client_bytes_total{direction="sent"'))


def measure_readers(cluster: Cluster, command: list[str], readers: int, size: int) -> Figures:
    sent, before = sent_bytes(cluster), cluster.counters()
    with ThreadPoolExecutor(readers) as pool:
        memory = max(pool.map(read, [command] * readers, [size] * readers))
    seconds, total = cluster.since(before)["seconds"], size * readers
    # The broker adds up the traffic of its connections once a second.
    time.sleep(2)
    used = cluster.since(before)
    return {"mb_per_second": total / seconds / 1e6, "cpu": used["cpu"], "sent_per_byte": (sent_bytes(cluster) - sent) / total,
            "gets": used["gets"], "loaded_per_byte": used["read"] / total, "memory_mib": memory >> 10}


def measure_all(mb: int, counts: list[int]) -> Iterator[Row]:
    with start_cluster("Milepost", BACKLOG, **SETTINGS) as cluster:
        write_backlog(cluster, mb)
        commands = {
            "kcat": [*KCAT.split(), "-b", cluster.bootstrap, "-t", BACKLOG.name],
            "read --no-direct": milepost(cluster, "read", BACKLOG.name, "--no-direct"),
            "read": milepost(cluster, "read", BACKLOG.name),
        }
        for readers in counts:
            for name, command in commands.items():
                cluster.pids = cluster.restart()
                yield Row(f"{readers} x {name}", "Milepost", measure_readers(cluster, command, readers, mb * 10**6))


def main() -> None:
    parser = argparse.ArgumentParser(prog="run.sh direct-reads", description=__doc__)
    parser.add_argument("mb", type=int, nargs="?", default=1000, help="size of the backlog (default: %(default)s)")
    parser.add_argument("readers", type=int, nargs="*", default=[1, 10], help="numbers of readers at once (default: 1 10)")
    parser.add_argument("--out", type=Path, required=True, help="directory for the results")
    args = parser.parse_args()
    if min(args.mb, *args.readers) <= 0:
        parser.error("the size and the numbers of readers must be positive")
    rows = list(measure_all(args.mb, args.readers))
    publish(args.out / "report", rows, tables(rows, COLUMNS))


if __name__ == "__main__":
    main()
