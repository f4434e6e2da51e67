"""The reads of consumers that are behind: a Java consumer with default settings, and brokers that have just restarted."""

import json
import math
import time
from collections.abc import Iterator
from dataclasses import dataclass, field, replace
from urllib.request import Request

from measure import GET_DOLLARS, PUT_DOLLARS
from processes import Cluster, Figures, Jvm, http
from workloads import KEPT, RECORD_BYTES

# The GETs of S3 with all delays multiplied by four, so that the store limits a read on a small machine too.
GET_P50_MS, GET_P99_MS, GET_BYTES_PER_SECOND = 80, 320, 22_500_000
GET_MEAN_SECONDS = GET_P50_MS / 1000 * math.exp((math.log(GET_P99_MS / GET_P50_MS) / 2.326) ** 2 / 2)
STORE_LATENCY = f"--get-latency-ms {GET_P50_MS} --get-p99-ms {GET_P99_MS}"

FAST_PUTS = {"MILEPOST_PUTS_PER_SECOND": "1000", "MILEPOST_GC_INTERVAL": "1h"}
# Records are not compacted if they expire long before `compaction_delay_max`.
UNCOMPACTED, SHORT_LIVED = FAST_PUTS | {"MILEPOST_COMPACTION_DELAY_MAX": "4h"}, "retention.ms=3600000"
COMPACTED = FAST_PUTS | {"MILEPOST_COMPACTION_DELAY_MAX": "5s"}
DEFAULTS = {"MILEPOST_COMPACTION_DELAY_MAX": "10min", "MILEPOST_GC_INTERVAL": "1h"}


@dataclass(frozen=True)
class Backlog:
    partitions: int
    requests: int
    # In each request, beside `other_bytes` of another topic.
    records: int
    other_bytes: int = 0
    keys: int = 0
    # Between two requests of a zone.
    pause_ms: int = 0
    configs: str = SHORT_LIVED
    settings: dict[str, str] = field(default_factory=lambda: UNCOMPACTED, hash=False)


@dataclass(frozen=True)
class ReadShape:
    description: str
    backlog: Backlog
    # A command of Backlog.java. `read` has the number of readers, their `max.poll.records`, and their pause in ms.
    command: str = "read 1 500 0"


EXTENTS = Backlog(16, 300, 2000, configs=KEPT, settings=COMPACTED)
CLEANED = "cleanup.policy=compact segment.ms=1000 min.cleanable.dirty.ratio=0.01"
WARM_UP = ReadShape("compiles the client", Backlog(16, 100, 2000), "read 3 500 0")
READ_SHAPES = {
    "A": ReadShape("4 MB in 400 write-ahead objects", Backlog(1, 400, 10)),
    "B": ReadShape("27 MB in 9,000 write-ahead objects", Backlog(1, 9000, 3)),
    "C": ReadShape("1 KB in each of 9,000 objects of 170 KB", Backlog(4, 9000, 1, other_bytes=170_000)),
    "D": ReadShape("100 s of 30 kB/s beside 1.5 MB/s", Backlog(4, 3000, 1, 50_000, pause_ms=100, configs=KEPT, settings=DEFAULTS)),
    "E": ReadShape("90 MB in 180 write-ahead objects", Backlog(16, 180, 500)),
    "F": ReadShape("600 MB of extents, 16 partitions", EXTENTS),
    "G": ReadShape("the same, 1 partition", replace(EXTENTS, partitions=1)),
    "H": ReadShape("the same, 240 partitions", replace(EXTENTS, partitions=240)),
    "I": ReadShape("a changelog of 500,000 keys", replace(EXTENTS, requests=225, keys=500_000, configs=CLEANED), "read 1 1000 0"),
    "J": ReadShape("a search by time in F", EXTENTS, "search"),
    "K": ReadShape("the first record after a seek in F", EXTENTS, "seek"),
    "L": ReadShape("ten readers of F at once", EXTENTS, "read 10 500 0"),
    "M": ReadShape("a reader of F with 50 MB/s", EXTENTS, "read 1 500 9"),
}


def wait_for_compaction(cluster: Cluster, is_complete: bool) -> None:
    """Until the store has been quiet for some seconds, and all records are in extents if `is_complete`."""
    deadline = time.monotonic() + 300
    while time.monotonic() < deadline:
        before = cluster.counters()
        time.sleep(3)
        used = cluster.since(before)
        waits = is_complete and any(broker["write_ahead_pointer_age_seconds"] for _ in range(2) for broker in cluster.metrics())
        if not waits and used["read"] + used["written"] < 100_000:
            return
    raise SystemExit("compaction has not ended after five minutes")


def write(jvm: Jvm, cluster: Cluster, backlog: Backlog) -> None:
    jvm.call("create", cluster.bootstrap, "backlog", backlog.partitions, backlog.configs)
    jvm.call("create", cluster.bootstrap, "other", 1, backlog.configs)
    arguments = backlog.requests, backlog.records, backlog.keys, backlog.other_bytes, backlog.pause_ms
    jvm.call("write", cluster.bootstrap, "backlog", *arguments)
    if cluster.store:
        wait_for_compaction(cluster, backlog.settings is COMPACTED)


def read(jvm: Jvm, cluster: Cluster, shape: ReadShape, refused_share: float) -> Figures:
    if cluster.store:
        cluster.pids = cluster.restart()
        wait_for_compaction(cluster, is_complete=False)
    if cluster.store and refused_share:
        fault = {"operation": "get", "rate": refused_share, "fault": "slow_down"}
        http(Request(f"{cluster.store}/_milepost/faults", json.dumps(fault).encode()))
    command, *arguments = shape.command.split()
    before = cluster.counters()
    readers = jvm.call(command, cluster.bootstrap, "backlog", *arguments)
    used, seconds = cluster.since(before), max(nanos for _, nanos in readers) / 1e9
    figures = {"read_seconds": seconds, "memory_mb": cluster.memory_mb()}
    if not cluster.store:
        return figures
    http(Request(f"{cluster.store}/_milepost/faults", method="DELETE"))
    if command == "read":
        figures["loaded_per_byte"] = used["read"] / (readers[0][0] * RECORD_BYTES)
    busy_seconds = used["gets"] * GET_MEAN_SECONDS + used["read"] / GET_BYTES_PER_SECOND
    return figures | {"gets": used["gets"], "loaded_mb": used["read"] / 1e6, "gets_in_flight": busy_seconds / seconds}


def measure_reads(jvm: Jvm, cluster: Cluster, shapes: list[ReadShape], refused_share: float) -> Iterator[Figures]:
    """The shapes have the same backlog. The bill of each has the requests of writing and compacting it."""
    if cluster.store:
        settings = json.dumps({"get_bytes_per_second": GET_BYTES_PER_SECOND}).encode()
        http(Request(f"{cluster.store}/_milepost/settings", settings, method="PUT"))
    before = cluster.counters()
    write(jvm, cluster, shapes[0].backlog)
    written = cluster.since(before)
    for shape in shapes:
        figures = read(jvm, cluster, shape, refused_share)
        if cluster.store:
            figures["cents"] = 100 * (written["puts"] * PUT_DOLLARS + (written["gets"] + figures["gets"]) * GET_DOLLARS)
        yield figures
