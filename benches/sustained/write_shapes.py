"""The loads of applications that were not tuned for a bucket."""

import time
from dataclasses import replace

from measure import observe
from processes import Cluster, Figures, start_load
from workloads import COMPARED, STEADY, Workload

WINDOW_SECONDS = 5
UNTUNED_SECONDS = 70
WIDE = next(workload for workload in COMPARED if workload.name == "10000-partitions")
UNTUNED = Workload("untuned", 1, mb_per_second=5, producers=1, batch_bytes=0)

# With their storage classes.
WRITE_SHAPES = {workload.name: (workload, classes) for workload, classes in [
    (UNTUNED, ["auto", "regional"]),
    (WIDE, ["regional"]),
    (replace(WIDE, name="100-of-10000", partitions=10), ["regional"]),
    (STEADY, ["regional", "journal"]),
    # Below the load at which `auto` takes the bucket.
    (replace(STEADY, name="steady-light", mb_per_second=1), ["auto", "journal"]),
    (Workload("many-clients", 60, mb_per_second=2, producers=60, consumers=60, batch_bytes=0), ["regional"]),
    (Workload("one-at-a-time", 1, mb_per_second=1, producers=1, batch_bytes=0, waits_for_each=True), ["auto"]),
]}


def total(cluster: Cluster, series: str) -> float:
    return sum(value for broker in cluster.metrics() for name, value in broker.items() if name.startswith(series))


def measure_writes(cluster: Cluster, workload: Workload, seconds: float) -> Figures:
    with start_load(cluster, workload) as results:
        if workload.name == UNTUNED.name:
            samples = [(time.monotonic(), 0.0)]
            for _ in range(UNTUNED_SECONDS):
                time.sleep(1)
                figures = results()
                samples.append((time.monotonic(), samples[-1][1] + figures["produced_bytes"]))
            # The JVM starts in the first window.
            windows = zip(samples[WINDOW_SECONDS:], samples[2 * WINDOW_SECONDS:], strict=False)
            worst = min((last - first) / (end - start) for (start, first), (end, last) in windows)
            return figures | {"mb_per_second": samples[-1][1] / 1e6 / (samples[-1][0] - samples[0][0]), "worst_mb_per_second": worst / 1e6}
        time.sleep(seconds / 2)
        series = ["journal_chunks_total", 'requests_total{api="Produce"']
        before = [total(cluster, name) for name in series]
        figures = observe(cluster, workload, results, seconds)
        chunks, requests = (total(cluster, name) - earlier for name, earlier in zip(series, before, strict=True))
        return figures | ({"chunks_per_request": chunks / requests} if chunks else {})
