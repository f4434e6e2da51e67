"""Mistakes in one topic or group are undone by the commands that Milepost has printed, through kills and garbage collection."""

import json
import re
import threading
import time
from concurrent.futures import ThreadPoolExecutor

from cluster import HTTP, ZONES, http, spawn
from confluent_kafka import Producer, ShareConsumer
from dead_letters import prepare
from waiting import wait_until

PARTITIONS = 3
CLEANED = "--config cleanup.policy=compact --config segment.ms=1000 --config max.compaction.lag.ms=1000"
# The configs of each topic, and its mistake.
MISTAKES = {
    "expired": ("", "topics alter {} --config retention.ms=1"),
    "trimmed": ("", "topics trim {} --to-latest --execute"),
    "cleaned": ("", f"topics alter {{}} {CLEANED}"),
    "purged": ("--config message.timestamp.type=LogAppendTime", "topics delete {} --purge"),
    "journal": ("--config milepost.storage.class=journal", "topics delete {} --purge"),
    "compacted": (CLEANED, "topics delete {} --purge"),
}


def run(cluster, words):
    result = cluster.command(words, seconds=240)
    assert result.returncode == 0, f"{words}: {result.stderr}"
    return result


def printed_command(result):
    words = re.search(r"milepost ((topics|groups) restore .*|mirror promote .*)", result.stderr + result.stdout)[1]
    return re.sub(r"-before-\d+", "-before", words)


def refused(cluster, words, reason):
    result = cluster.command(words)
    assert result.returncode == 1 and reason in result.stderr, f"{words}: {result.stderr}"


def contents(cluster, topic):
    records = cluster.read(ZONES[1], [(topic, partition) for partition in range(PARTITIONS)])
    return sorted((r.partition(), r.offset(), r.timestamp(), r.key(), r.value(), r.headers()) for r in records)


def write(producer, topics, text, count=300):
    for topic in topics:
        for n in range(count):
            producer.produce(topic, f"{text}-{n}".ljust(2000), f"key-{n % 30}", partition=n % PARTITIONS, headers={"n": str(n)})
    assert producer.flush(60) == 0


def transactional(cluster):
    producer = Producer(cluster.client(ZONES[0], transactional_id="writer", transaction_timeout_ms=600000, batch_num_messages=40))
    producer.init_transactions(60)
    return producer


def write_transactions(producer, topics):
    for text, end in ("first", producer.commit_transaction), ("aborted", producer.abort_transaction), ("last", producer.commit_transaction):
        producer.begin_transaction()
        write(producer, topics, text)
        end(60)


def metric(cluster, pattern):
    lines = (line for n in cluster.all for line in http(n, HTTP, "/metrics").splitlines())
    return sum(float(line.split()[-1]) for line in lines if re.match(f"milepost_{pattern}", line))


def wait_for_collections(cluster, count):
    def cycles():
        return metric(cluster, "lifecycle_jobs_total.*garbage_collection.*complete")

    wanted = cycles() + count
    wait_until(lambda: cycles() >= wanted, "garbage collection", 120, pause=2)


def write_beside(cluster, stop, results):
    producer = Producer(cluster.client(ZONES[2], enable_idempotence=True))
    while not stop.wait(0.2):
        producer.produce("other", b"x", on_delivery=lambda error, _: results.append(error))
        producer.poll(0)
    results += ["not sent"] * producer.flush(90)


def undo_topics(cluster):
    cluster.must("config set milepost.restore.window.ms=3600000")
    for topic, (configs, _) in (MISTAKES | {"other": ("", "")}).items():
        cluster.must(f"topics create {topic} --partitions {PARTITIONS} {configs}")
    stop, results = threading.Event(), []
    other = spawn(write_beside, cluster, stop, results)
    producer = transactional(cluster)
    write_transactions(producer, MISTAKES)
    wait_until(lambda: len(contents(cluster, "compacted")) == 30, "log cleaning", 150, pause=3)
    write_transactions(producer, MISTAKES.keys() - {"compacted"})
    cluster.must("topics trim trimmed:0 --to-offset 7 --execute")
    cluster.must("topics trim trimmed:1 --to-latest --execute")
    expected = {topic: contents(cluster, topic) for topic in MISTAKES}
    producer.begin_transaction()
    write(producer, MISTAKES, "open", 30)
    commands = [printed_command(run(cluster, mistake.format(topic))) for topic, (_, mistake) in MISTAKES.items()]
    cluster.must("transactions abort writer")
    for topic, left in ("expired", 0), ("trimmed", 0), ("cleaned", 30):
        wait_until(lambda t=topic, n=left: len(contents(cluster, t)) == n, f"the loss in {topic}", 400, pause=3)
    wait_for_collections(cluster, 2)

    assert "nothing was changed" in cluster.must(commands[0].replace("--execute", ""))
    refused(cluster, "topics restore expired --to 1s --as other --execute", "is taken")
    refused(cluster, "topics restore expired --to 2h --as old-before --execute", "before the oldest restore point")
    refused(cluster, "topics restore missing --to 1s --as missing-before --execute", "there was no topic")
    refused(cluster, "topics restore expired --to 1s --as __consumer_offsets --execute", "choose another")
    assert "-before" not in cluster.must("topics list")

    with ThreadPoolExecutor(3) as pool:
        restores = pool.map(lambda words: run(cluster, words), commands[:3])
        wait_until(lambda: cluster.must("topics list").count("-before") == 3, "the new topics", 90, pause=0.1)
        cluster.restart(cluster.shards()[0]["leader"])
        restored = [*restores, *pool.map(lambda words: run(cluster, words), commands[3:])]
    run(cluster, commands[0])
    refused(cluster, "topics trim expired-before --to-latest --execute", "cannot trim")
    run(cluster, printed_command(restored[0]))

    # The copies must not depend on the old objects, and what has left the window must not return.
    cluster.must("config unset milepost.restore.window.ms")
    wait_for_collections(cluster, 3)
    assert metric(cluster, "gc_objects_deleted_total") > 0
    refused(cluster, commands[3].replace("-before", "-again"), "before the oldest restore point")
    run(cluster, "topics restore trimmed --to 1s --as empty --execute")
    cluster.restart(*cluster.all)
    assert contents(cluster, "empty") == []
    for topic, records in expected.items():
        assert contents(cluster, f"{topic}-before") == records, topic
    # An open transaction would hide these.
    write(Producer(cluster.client(ZONES[0])), ["expired-before"], "new", 3)
    wait_until(lambda: len(contents(cluster, "expired-before")) == len(expected["expired"]) + 3, "new records", 30)
    stop.set()
    other.join()
    assert results and not any(results) and len(contents(cluster, "other")) == len(results)
    cluster.must(f"audit --store {cluster.store}")
    print(f"{sum(map(len, expected.values()))} records restored; {len(results)} written to another topic")


def undo_continues(cluster):
    """A copy keeps its restore point beyond the window, and the next controller continues in its middle."""
    cluster.must(f"topics create large --partitions {PARTITIONS}")
    write(Producer(cluster.client(ZONES[0])), ["large"], "x", 60000)
    expected = contents(cluster, "large")
    cluster.restart(*cluster.all)
    restore = printed_command(run(cluster, "topics delete large --purge"))
    # Only the objects with records fail, so garbage collection continues.
    cluster.refused_requests = rb"GET [^ ?]*/(wal|data)/"
    restoring = ThreadPoolExecutor().submit(run, cluster, restore)
    wait_until(lambda: "large-before" in cluster.must("topics list"), "the new topic", 60)
    wait_for_collections(cluster, 4)
    refused(cluster, "mirror promote --force --topics large-before", "still being restored")
    controller = cluster.shards()[0]["leader"]
    cluster.refused_requests = None
    wait_until(lambda: cluster.must("read large-before --count 1"), "the first records", 90, pause=0.02)
    cluster.restart(controller)
    assert "copied" in restoring.result().stderr
    assert contents(cluster, "large-before") == expected


def committed(cluster, group):
    report = json.loads(cluster.must(f"groups reset {group} --to-earliest --json"))
    return {(of["topic"], of["partition"]): of["committed_offset"] for of in report["partitions"]}


def undo_groups(cluster):
    cluster.must("config set milepost.restore.window.ms=3600000")
    prepare(cluster)
    member = ShareConsumer(cluster.client(ZONES[0], group_id="workers"))
    member.subscribe(["jobs"])
    wait_until(lambda: member.poll(1), "records", 90)
    wait_until(lambda: "it has members" in cluster.command("groups restore workers --to 1s --execute").stderr, "the refusal", 30)
    member.close()
    for group in "billing", "workers":
        wait_until(lambda g=group: run(cluster, f"groups reset {g} --topic jobs --to-offset 70 --execute"), "no members", 60, retry_on=AssertionError)
        expected = committed(cluster, group)
        assert list(expected.values()) == [70] * 3
        restore = printed_command(run(cluster, f"groups reset {group} --to-latest --execute"))
        cluster.must(restore.replace("--execute", ""))
        assert committed(cluster, group) != expected
        run(cluster, restore)
        assert committed(cluster, group) == expected
        run(cluster, printed_command(run(cluster, f"groups delete {group}")))
        assert committed(cluster, group) == expected

    cluster.must("groups reset billing --topic dlq.jobs --to-earliest --execute")
    restore = printed_command(run(cluster, "groups delete billing"))
    for words in "trim jobs:0 --to-offset 100 --execute", "delete dlq.jobs --purge", "create dlq.jobs --partitions 2":
        cluster.must(f"topics {words}")
    warnings = run(cluster, restore).stderr
    assert "30 unread records" in warnings and "dlq.jobs is left out" in warnings, warnings
    assert committed(cluster, "billing") == expected | {("jobs", 0): 100}

    restore_topic = printed_command(run(cluster, "topics delete jobs --purge"))
    run(cluster, printed_command(run(cluster, restore_topic.replace("jobs-before", "jobs"))))
    run(cluster, restore)
    assert committed(cluster, "billing") == expected | {("jobs", 0): 100}


def undo_after_restore(cluster):
    """To a time before the restore of the cluster, and to one after it, whose log has the gap."""
    cluster.must("config set milepost.restore.window.ms=3600000")
    cluster.must(f"topics create orders,audit --partitions {PARTITIONS}")
    write_transactions(transactional(cluster), ["orders", "audit"])
    cluster.must("groups reset billing --topic audit --to-offset 5 --execute")
    expected = contents(cluster, "orders")
    commands = [printed_command(run(cluster, words)) for words in ("topics delete orders --purge", "groups delete billing")]
    # The restore of the cluster replays these entries of the root shard.
    run(cluster, commands[0].replace("orders-before", "first-copy"))
    cluster.must(f"topics create later --partitions {PARTITIONS}")
    write(Producer(cluster.client(ZONES[0])), ["later"], "x", 60)
    time.sleep(3)  # the records are archived
    cluster.stop_brokers(*cluster.all)
    run(cluster, f"restore --execute --force --offset-gap 5000000000 --accept-loss --store {cluster.store}")
    cluster.restart(*cluster.all)
    write_transactions(transactional(cluster), ["audit"])
    with_gap = contents(cluster, "audit")
    assert with_gap[-1][1] > 5000000000
    assert (contents(cluster, "first-copy"), len(contents(cluster, "later"))) == (expected, 60)
    for words in commands:
        run(cluster, words)
    run(cluster, printed_command(run(cluster, "topics trim audit --to-latest --execute")))
    assert (contents(cluster, "orders-before"), contents(cluster, "audit-before")) == (expected, with_gap)
    assert set(committed(cluster, "billing").values()) == {5}
    cluster.must(f"audit --store {cluster.store}")


SCENARIOS = [undo_topics, undo_continues, undo_groups, undo_after_restore]
