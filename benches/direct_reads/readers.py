"""readers.py BROKER_PID METRICS_ADDRESS S3_URL MB NAME READERS COMMAND…: runs readers at once, and prints one row."""

import json
import os
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from urllib.request import urlopen

PID, METRICS, S3, MB, NAME, READERS, *COMMAND = sys.argv[1:]
BYTES = int(MB) * 10**6


def counters() -> list[float]:
    """The CPU seconds and the sent bytes of the broker; the GETs and the sent bytes of the store."""
    ticks = sum(map(int, Path(f"/proc/{PID}/stat").read_text().split()[13:15]))
    lines = urlopen(f"http://{METRICS}/metrics").read().decode().splitlines()
    sent = sum(float(line.split()[-1]) for line in lines if line.startswith('milepost_client_bytes_total{direction="sent"'))
    store = json.load(urlopen(f"{S3}/_milepost/stats"))
    return [ticks / os.sysconf("SC_CLK_TCK"), sent, store["requests"]["get"], store["bytes_out"]]


def read(_: int) -> int:
    """Returns the largest resident size in KiB."""
    reader = subprocess.Popen(COMMAND, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL)
    printed = int(subprocess.check_output(["wc", "-c"], stdin=reader.stdout))
    _, status, usage = os.wait4(reader.pid, 0)
    if (status, printed) != (0, BYTES):
        sys.exit(f"{NAME} printed {printed} bytes, and ended with status {status}")
    return usage.ru_maxrss


def main() -> None:
    readers, before, started = int(READERS), counters(), time.monotonic()
    memory = max(ThreadPoolExecutor(readers).map(read, range(readers)))
    seconds, total = time.monotonic() - started, BYTES * readers
    # The broker adds up the traffic of its connections once a second.
    time.sleep(2)
    cpu, sent, gets, loaded = (new - old for new, old in zip(counters(), before, strict=True))
    print(
        f"{readers} x {NAME}: {total / seconds / 1e6:.0f} MB/s, {memory >> 10} MiB; "
        f"broker {cpu:.2f} CPU-s, {sent / total:.3%} of the bytes; store {gets:.0f} GETs, {loaded / total:.3f} x"
    )


main()
