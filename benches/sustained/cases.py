"""The rows of the table. Each has one producer with default settings, and keyed records of 1,000 bytes."""

from dataclasses import dataclass, field, replace

from systems import Setup

DURABLE = ("regional", "journal", "kafka")
# For producers with acks=1, which is the default of Sarama.
WITH_EARLY = ("regional", "journal", "early", "kafka")


@dataclass(frozen=True)
class Case:
    name: str
    client: str
    partitions: int
    # Records per second. With 0, each record or transaction waits for the one before.
    rate: int = 0
    # Of the producer. `transaction` is the number of records in each one.
    settings: str = ""
    has_zone: bool = False
    systems: tuple[str, ...] = DURABLE
    setup: Setup = field(default_factory=Setup)
    # Another producer writes 200 records per second to a topic of this system, or of the `same` one.
    beside: str = ""
    # The producer writes for this time. What is measured is a Java consumer in another zone, afterwards.
    backlog_seconds: float = 0


def zonal_cases(suffix: str, put_ms: int, puts_per_second: int | None) -> list[Case]:
    alone = Case(f"zonal{suffix}", "java", 1, systems=("zonal",), setup=Setup(put_ms, True, puts_per_second))
    return [alone, replace(alone, name=f"{alone.name}-beside", beside="regional")]


LARGE, IDEMPOTENT = "batch.size=1000000", "enable.idempotence=true"
COMPACTING = Setup(compaction_delay="2s")

CASES = [
    *(Case(f"java-{partitions}", "java", partitions, 15_000) for partitions in [1, 12, 100]),
    Case("java-1-large-batches", "java", 1, 15_000, LARGE),
    Case("kafka-python-1", "kafka-python", 1, 2000),
    Case("librdkafka-1", "librdkafka", 1, 5000),
    Case("sarama-1", "sarama", 1, 5000, systems=WITH_EARLY),
    Case("kafkajs-1", "kafkajs", 1, 2000),
    *(Case(f"light-{client}", client, 12, 200) for client in ["java", "kafka-python", "librdkafka", "kafkajs"]),
    Case("light-sarama", "sarama", 12, 200, systems=WITH_EARLY),
    Case("light-java-puts-600ms", "java", 12, 200, systems=("regional", "journal"), setup=Setup(put_ms=600)),
    Case("idempotent", "librdkafka", 100, 200, IDEMPOTENT),
    Case("idempotent-with-zone", "librdkafka", 100, 200, IDEMPOTENT, has_zone=True, systems=("regional", "journal")),
    Case("one-at-a-time", "java", 1),
    Case("one-at-a-time-acks-1", "java", 1, settings="acks=1", systems=WITH_EARLY),
    Case("one-at-a-time-beside", "java", 1, beside="same"),
    Case("transactions-java", "java", 12, settings="transaction=10"),
    Case("transactions-java-beside", "java", 12, settings="transaction=10", beside="same"),
    Case("transactions-librdkafka", "librdkafka", 100, settings="transaction=100"),
    *(Case(f"backlog-{partitions}", "java", partitions, 40_000, LARGE, has_zone=True, setup=COMPACTING, backlog_seconds=2.5)
      for partitions in [1, 12]),
    Case("backlog-uncompacted", "java", 1, 100, has_zone=True, backlog_seconds=40),
    *zonal_cases("", 60, None),
    # Regional PUTs take 100 times as long as zonal ones, and the budget is no limit.
    *zonal_cases("-puts-500ms", 500, 1000),
]
