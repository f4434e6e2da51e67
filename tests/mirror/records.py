"""The cases of records.sh."""

import json
import random
import time
from itertools import count, pairwise

import kafka_client
from clusters import (
    DAY_MS,
    TEST_DIR,
    check,
    command,
    compare,
    describe,
    eventually,
    kafka,
    milepost,
    mirror,
    numbered,
    results,
    run,
    same,
    send,
    shell,
    transact,
    verify,
    wait_copied,
    wait_for,
)
from confluent_kafka import KafkaError, KafkaException
from confluent_kafka.admin import NewPartitions

CODECS = ["none", "gzip", "snappy", "lz4", "zstd"]
APPEND_TIME, TRANSACTIONAL, CONTROL, DELETE_HORIZON = 0x08, 0x10, 0x20, 0x40
HIGH_START = 5_000_000_000
COMPACT = {"cleanup.policy": "compact", "segment.ms": 500, "min.cleanable.dirty.ratio": 0}
# The topics whose bytes stay equal, and those that will fail.
EXACT = ["codecs", "append-time", "transactions", "cleaned", "cleaned-often", "trimmed", "emptied", "empty", "high", "epochs"]
FAILING = {"recreated": "created another one", "lost-tail": "in leader epoch", "stale": "delete.retention.ms"}

kafka.wait_ready()
producer, fillers, rng = kafka.producer(linger_ms=100), count(), random.Random(1)
open_transactions, before_failure = [], {}


def write(topic, numbers, partitions=1, batch_records=50):
    records = numbered(numbers, partitions)
    for first in range(0, len(records), batch_records):
        send(producer, topic, records[first : first + batch_records])


def keyed(keys, value="value"):
    return [{"key": f"key-{key}", "value": value} for key in keys]


def shapes(topic):
    batches = kafka.batches(topic)
    tests = {
        "gap": any(a.end < b.offset for a, b in pairwise(batches)),
        "hole": any(0 < batch.records <= batch.last_delta for batch in batches),
        "horizon": any(batch.attributes & DELETE_HORIZON and batch.base_timestamp > batch.max_timestamp for batch in batches),
        "empty transactional": any(not b.records and b.attributes & (TRANSACTIONAL | CONTROL) == TRANSACTIONAL for b in batches),
        "empty marker": any(not batch.records and batch.attributes & CONTROL for batch in batches),
    }
    return {name for name, holds in tests.items() if holds}


def clean_until(topic, condition):
    """Kafka only cleans after new records have rolled a segment."""
    def attempt():
        send(producer, topic, [{"key": f"filler-{next(fillers)}", "value": "filler"}])
        check(condition(), f"Kafka does not clean {topic} as expected: {shapes(topic)}")

    eventually(attempt, 1)


def restart_kafka_3(change_files):
    shell("kafka_kill", 3)
    change_files()
    shell("kafka_launch", 3)
    kafka.wait_ready()


def only_segment(topic):
    """Of broker 3. Removes the files that Kafka derives from it."""
    directory = TEST_DIR / "kafka" / "broker-3" / f"{topic}-0"
    for pattern in ("*index", "*.snapshot"):
        for path in directory.glob(pattern):
            path.unlink()
    [segment] = directory.glob("*.log")
    return segment


def fill_plain():
    kafka.create("codecs", len(CODECS), {"retention.ms": 30 * DAY_MS, "max.message.bytes": 4 << 20})
    kafka.create("append-time", len(CODECS), {"message.timestamp.type": "LogAppendTime"})
    now = int(time.time() * 1000)
    for index, codec in enumerate(CODECS):
        compressing = kafka.producer(compression_type=codec, linger_ms=100, enable_idempotence=index % 2 == 0,
                                     message_max_bytes=4 << 20)
        for batch in range(6):
            # Times are not in order, in a batch and between batches.
            records = [{**record, "partition": index, "timestamp": now - rng.randrange(100_000) + 20_000 * (batch - 6)}
                       for record in numbered(range(40))]
            send(compressing, "codecs", records)
            send(compressing, "append-time", records)
        send(compressing, "codecs", [{"value": rng.randbytes(2 << 20 if index == 0 else 10)}, {"key": ""}], index)
        check(index in {batch.attributes & 7 for batch in kafka.batches("codecs", index)}, f"no batch has {codec}")
    check(all(batch.attributes & APPEND_TIME for batch in kafka.batches("append-time")), "a batch has no append time")
    for topic in ("trimmed", "emptied", "empty", "recreated"):
        kafka.create(topic)
    for topic in ("trimmed", "emptied", "recreated"):
        write(topic, range(200))
    inside = next(batch.offset + 5 for batch in kafka.batches("trimmed")[1:] if batch.records > 10)
    kafka.delete_records("trimmed", [inside])
    kafka.delete_records("emptied", [200])


def fill_transactions():
    kafka.create("transactions", 2)
    writers = [kafka.producer(transactional_id=f"writer-{n}", transaction_timeout_ms=900_000) for n in range(2)]
    for turn in range(8):
        for writer in writers:
            writer.begin_transaction()
        for writer in writers * 2:
            send(writer, "transactions", numbered(range(10), 2))
        write("transactions", range(4), 2)
        for n, writer in enumerate(writers):
            (writer.abort_transaction if turn >> n & 1 else writer.commit_transaction)(120)
    for writer in writers:
        writer.begin_transaction()
        send(writer, "transactions", numbered(range(10), 2))
    open_transactions.extend(writers)
    write("transactions", range(10), 2)


def fill_cleaned():
    # Each replica cleans on its own, so these have one.
    expected = {"cleaned": {"gap", "hole", "horizon"}, "cleaned-often": {"gap", "hole", "empty transactional", "empty marker"}}
    for topic, retention in [("cleaned", DAY_MS), ("cleaned-often", 100)]:
        kafka.create(topic, 1, {**COMPACT, "delete.retention.ms": retention}, only_at=1)
        for keys in (range(40), range(40, 80), range(0, 40, 3), range(40, 80)):
            send(producer, topic, keyed(keys))
        send(producer, topic, keyed(range(1, 40, 6), None))
        writer = kafka.producer(transactional_id=topic)
        for keys, commit in [(range(80, 90), True), (range(10), False), (range(85, 95), True), (range(20), False)]:
            transact(writer, topic, keyed(keys, f"{commit=}"), commit)
        # The marker that fences a producer stays, as its last batch.
        fenced = kafka.producer(transactional_id=f"{topic}-fenced")
        fenced.begin_transaction()
        send(fenced, topic, keyed(range(5), "fenced"))
        kafka.producer(transactional_id=f"{topic}-fenced")
    for topic, wanted in expected.items():
        clean_until(topic, lambda topic=topic, wanted=wanted: wanted <= shapes(topic))
        # Now neither cluster cleans it.
        kafka.alter(topic, {"min.compaction.lag.ms": DAY_MS, "delete.retention.ms": DAY_MS, "min.cleanable.dirty.ratio": 1})


def kafka_has_logs_of_all_kinds():
    kafka.create("high", only_at=3)
    kafka.create("epochs", 3)
    write("epochs", range(90), 3)
    restart_kafka_3(lambda: (segment := only_segment("high")).rename(segment.with_name(f"{HIGH_START:020}.log")))
    write("high", range(200))
    same(kafka.offsets("high", kafka_client.EARLIEST), [HIGH_START], "the start of high")
    for _ in range(3):
        kafka.move_leaders("epochs")
        write("epochs", range(90), 3)
    check(len({batch.epoch for batch in kafka.batches("epochs")}) >= 4, "epochs has too few leader epochs")
    fill_plain()
    fill_transactions()
    fill_cleaned()
    kafka.create("lost-tail", only_at=3)
    write("lost-tail", range(200))
    kafka.create("stale", 1, {**COMPACT, "delete.retention.ms": 20_000}, only_at=1)
    write("stale", range(50))
    kafka.create("compacted", 1, COMPACT)
    send(producer, "compacted", keyed(range(50)))


def a_dry_run_creates_nothing():
    preview = json.loads(mirror("create", "old", "--topics", ".*", "--dry-run", "--json"))
    same(sorted(preview["topics"]), sorted([*EXACT, *FAILING, "compacted"]), "the topics")
    same(preview["brokers_reaching_source"], 3, "brokers that reach the source")
    same(json.loads(mirror("describe", "--json"))["mirrors"], [], "the mirrors")


def copies_have_the_same_bytes():
    mirror("create", "old", "--topics", ".*")
    batches = compare(*EXACT, *FAILING)
    _, stable, ends = milepost.bounds("transactions")
    check(stable[0] < ends[0], "no transaction is open")
    return f"{batches} batches"


def copies_have_the_effective_configs():
    names = ["retention.ms", "cleanup.policy", "message.timestamp.type", "max.message.bytes", "delete.retention.ms",
             "min.compaction.lag.ms", "compression.type"]
    for topic in EXACT:
        found, expected = milepost.configs(topic), kafka.configs(topic)
        same({name: found[name] for name in names}, {name: expected[name] for name in names}, f"the configs of {topic}")


def clients_cannot_change_a_copy():
    errors, local = [], milepost.producer()
    local.produce("trimmed", "local", partition=0, on_delivery=lambda error, _: errors.append(error and error.code()))
    local.flush(120)
    same(errors, [KafkaError.POLICY_VIOLATION], "the result of Produce")
    changes = {
        "DeleteRecords": lambda: milepost.delete_records("trimmed", [150]),
        "CreatePartitions": lambda: results(milepost.admin.create_partitions([NewPartitions("trimmed", 2)])),
        "IncrementalAlterConfigs": lambda: milepost.alter("trimmed", {"retention.ms": 1}),
    }
    for name, change in changes.items():
        try:
            change()
            code = None
        except KafkaException as error:
            code = error.args[0].code()
        same(code, KafkaError.POLICY_VIOLATION, f"the result of {name}")


def changes_of_the_source_follow():
    open_transactions[0].commit_transaction(120)
    open_transactions[1].abort_transaction(120)
    for _ in range(2):
        kafka.move_leaders("epochs")
        write("epochs", range(90), 3)
    results(kafka.admin.create_partitions([NewPartitions("epochs", 5)]))
    eventually(lambda: same(len(kafka.offsets("epochs")), 5, "partitions"))
    send(kafka.producer(), "epochs", numbered(range(100), 5))
    kafka.alter("codecs", {"retention.ms": 40 * DAY_MS})
    kafka.delete_records("trimmed", [163])
    kafka.delete_records("high", [HIGH_START + 200])
    write("emptied", range(30))
    kafka.create("new", 2)
    write("new", range(100), 2)
    EXACT.append("new")
    eventually(lambda: same(milepost.configs("codecs")["retention.ms"], str(40 * DAY_MS), "retention.ms of codecs"))
    wait_copied("high")
    write("high", range(100))
    return f"{compare('transactions', 'epochs', 'trimmed', 'high', 'emptied', 'new')} batches"


def copies_have_the_same_bytes_after_object_compaction():
    def check_compacted(topic):
        partitions = json.loads(command("topics", "describe", topic, "--json"))["partitions"]
        same(sum(sum(partition["levels"][:1]) for partition in partitions), 0, f"write-ahead pointers of {topic}")

    shell("restart_with_compaction")
    for topic in EXACT:
        eventually(lambda topic=topic: check_compacted(topic), 2)
    return f"{compare(*EXACT)} batches"


def both_clusters_clean_a_topic_to_the_same_values():
    def values(cluster):
        return {key: (offset, value) for _, offset, key, value, *_ in cluster.read("compacted")}

    def clean():
        send(producer, "compacted", keyed(range(0, 50, 2), str(next(fillers))))
        for cluster in (kafka, milepost):
            check(b"key-0" != cluster.read("compacted")[0][2], f"{cluster.name} has not cleaned")

    send(producer, "compacted", keyed(range(1, 50, 10), None))
    eventually(clean, 2)
    wait_copied("compacted")
    same(values(milepost), values(kafka), "the last values")


def verify_passes():
    verify(".*")


def three_faults_fail_only_their_topics():
    def cut_tail():
        segment = only_segment("lost-tail")
        segment.write_bytes(b"".join(batch.data for batch in kafka_client.split_batches(segment.read_bytes())[:2]))

    before_failure.update({topic: milepost.batches(topic) for topic in FAILING})
    mirror("pause", "old")
    wait_for("stale", lambda topic: topic["state"] == "paused")
    results(kafka.admin.delete_topics(["recreated"], operation_timeout=60))
    restart_kafka_3(cut_tail)
    send(producer, "stale", keyed([7], None))
    [end], writer = kafka.offsets("lost-tail"), kafka.producer()
    check(end < 200, "Kafka has not lost the tail")
    # A batch begins where the copy ends, so only the leader epochs show the loss.
    for numbers in (range(1000 + end, 1200), range(1200, 1300)):
        send(writer, "lost-tail", numbered(numbers))
    kafka.create("recreated")
    send(kafka.producer(), "recreated", numbered(range(1000, 1300)))
    # This is no fault: the source deletes records before they are copied.
    write("trimmed", range(100))
    kafka.delete_records("trimmed", [300])
    write("trimmed", range(100))
    clean_until("stale", lambda: all(record[2] != b"key-7" for record in kafka.read("stale")))
    mirror("resume", "old")
    for topic, reason in FAILING.items():
        report = wait_for(topic, lambda topic: topic["state"] == "failed")
        check(reason in report["problems"][0], f"the reason of {topic}: {report['problems']}")
        same(milepost.batches(topic), before_failure[topic], f"the batches of the failed topic {topic}")
    write("epochs", range(90), 3)
    compare("epochs", "trimmed")
    wait_for("trimmed", lambda topic: topic["skipped_records"] == 100)
    for topic in [*EXACT, "compacted"]:
        wait_for(topic, lambda topic: topic["state"] == "mirroring" and not topic["problems"])


def verify_finds_the_replaced_tail():
    check("lost-tail" in verify("lost-tail", succeeds=False), "verify does not name the topic")


def a_failed_topic_is_only_promoted_by_force():
    check("--force" in mirror("promote", "old", "--topics", "stale", succeeds=False), "the error does not name --force")
    mirror("promote", "old", "--topics", "stale", "--force")
    send(milepost.producer(), "stale", keyed(["local"]))
    same(milepost.read("stale")[-1][1:3], (50, b"key-local"), "the last record")


def recopy_repairs_failed_topics():
    mirror("recopy", "old", "--topics", "recreated,lost-tail")
    for topic in ("recreated", "lost-tail"):
        wait_for(topic, lambda topic: topic["state"] == "mirroring")
    compare("recreated", "lost-tail")
    eventually(lambda: same(describe()["problems"], [], "the problems of the mirror"))


def promoted_copies_continue_at_their_ends():
    mirror("promote", "old", "--topics", ",".join(EXACT), "--quiet", "1s")
    local = milepost.producer(transactional_id="writer-0")
    for topic in EXACT:
        expected, end = kafka.read(topic), kafka.offsets(topic)[0]
        transact(local, topic, keyed(["local"]))
        eventually(lambda topic=topic, end=end: same(milepost.offsets(topic, committed=True)[0], end + 2, f"the end of {topic}"))
        found = milepost.read(topic)
        same([record[:2] for record in found if record[2] == b"key-local"], [(0, end)], f"the new record of {topic}")
        same([record for record in found if record[2] != b"key-local"], expected, f"the copied records of {topic}")


run(
    kafka_has_logs_of_all_kinds,
    a_dry_run_creates_nothing,
    copies_have_the_same_bytes,
    copies_have_the_effective_configs,
    clients_cannot_change_a_copy,
    changes_of_the_source_follow,
    copies_have_the_same_bytes_after_object_compaction,
    both_clusters_clean_a_topic_to_the_same_values,
    verify_passes,
    three_faults_fail_only_their_topics,
    verify_finds_the_replaced_tail,
    a_failed_topic_is_only_promoted_by_force,
    recopy_repairs_failed_topics,
    promoted_copies_continue_at_their_ends,
)
