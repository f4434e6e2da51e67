"""The workloads. Records have 1,000 bytes, as in the OpenMessaging benchmark."""

from dataclasses import dataclass, replace

RECORD_BYTES = 1000
KEPT = "retention.ms=604800000"


@dataclass(frozen=True)
class Workload:
    name: str
    # Of each topic.
    partitions: int
    topics: int = 1
    mb_per_second: float = 15
    # How many of the three zones read each partition.
    fan_out: int = 1
    # These take the zones in turn.
    producers: int = 3
    consumers: int = 3
    # With 0, the producers have the client's default settings.
    batch_bytes: int = 65536
    linger_ms: int = 20
    acks: str = "all"
    keys: int = 0
    configs: str = "retention.ms=30000"
    # Of Milepost. Kafka always has three.
    brokers: int = 3
    put_mb_per_second: int = 90
    request_bytes: int = 1 << 20
    # Producers wait while this many records are unread. With 0 there is no limit.
    unread_max: int = 0
    # A producer waits for the acknowledgement of each record.
    waits_for_each: bool = False
    # Each record is a transaction.
    is_transactional: bool = False
    # Exactly-once stages between the producers and the consumers.
    stages: int = 0
    # Members of a share group, which replaces the other consumers.
    share_consumers: int = 0


COMPACTED = Workload("compacted", 16, keys=100_000, configs="cleanup.policy=compact segment.ms=10000")

# These run by default, on both systems.
COMPARED = [
    Workload("1-partition", 1, batch_bytes=1_000_000),
    Workload("100-partitions", 100),
    Workload("100-topics", 1, topics=100, mb_per_second=5),
    COMPACTED,
    Workload("backlog", 240, mb_per_second=20, brokers=6),
    Workload("10000-partitions", 1000, topics=10, mb_per_second=5),
]

# These run by name, on Milepost.
OTHERS = [
    Workload("three-readers", 240, mb_per_second=20, fan_out=3, brokers=6),
    Workload("slow-puts", 240, mb_per_second=45, brokers=6, put_mb_per_second=9, configs="retention.ms=60000"),
    Workload("slow-puts-1-partition", 1, mb_per_second=20, batch_bytes=1_000_000, brokers=6, put_mb_per_second=9,
             configs="retention.ms=60000"),
    Workload("2-mb", 16, mb_per_second=2, fan_out=3),
    Workload("20-kb", 16, mb_per_second=0.02, fan_out=3),
    Workload("ten-replays", 240, mb_per_second=20, configs=KEPT),
]

# The parts of compare.py. The pipeline precedes the single transactions, which are too few to warm up Kafka's code for them.
STEADY = Workload("steady", 12, batch_bytes=262_144, linger_ms=5)
HIGHEST_RATE = Workload("highest-rate", 12, mb_per_second=1000, batch_bytes=1_000_000, request_bytes=16_000_000, unread_max=200_000)
PARTS = {part.name: part for part in [
    STEADY,
    replace(STEADY, name="pipeline", partitions=3, mb_per_second=0.01, stages=3, configs=KEPT),
    Workload("transaction", 1, mb_per_second=0.005, producers=1, batch_bytes=0, is_transactional=True, configs=KEPT),
    replace(STEADY, name="share-group", partitions=3, mb_per_second=0.05, share_consumers=6, configs=KEPT),
    HIGHEST_RATE,
]}
